//! The dimensions of the sweep.

use std::fmt;
use std::time::Duration;

/// The number of workers in every fleet, except in a deploy.
const WORKERS: usize = 4;
/// The seconds between the restarts of two workers in a deploy.
const GAPS: [u64; 5] = [10, 15, 25, 40, 60];
/// The average time that a task takes to load in a deploy.
pub(super) const SLOW_LOAD: Duration = Duration::from_secs(10);
/// The seconds for which a victim runs between two faults.
const LIFETIMES: [u64; 4] = [1, 10, 45, 300];
/// The seconds for which a lasting fault continues.
const LENGTHS: [u64; 3] = [30, 90, 300];

/// One combination of the dimensions.
#[derive(Debug, Clone, Copy)]
pub struct Cell {
    /// What happens to a victim.
    pub fault: Fault,
    /// Whom the fault strikes.
    pub victim: Victim,
    /// How often it strikes.
    pub frequency: Frequency,
    /// Whether each process has a new id.
    pub changes_ids: bool,
    /// The number of workers.
    pub workers: usize,
    /// The number of tasks.
    pub tasks: usize,
    /// Whether the fleet has the guide's `min_ready`, grace period and limit on moves, instead of
    /// the defaults.
    pub follows_guide: bool,
    /// Whether a process dies if it loads more than [`memory_limit`](Self::memory_limit) tasks.
    pub has_memory_limit: bool,
    /// Whether a restarted process closes the session of its predecessor.
    pub has_session_file: bool,
}

/// How a process ends, or what it suffers without ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed, and its session expires.
    Kill,
    /// A panic drops the worker and the client.
    Panic,
    /// An error from `main` drops the worker and the client.
    Error,
    /// The program drops the worker, and then closes the client.
    Drop,
    /// The program closes the client.
    Close,
    /// The program shuts the worker down.
    Shutdown,
    /// The process loses the ensemble until its session has expired.
    Outage,
    /// The handlers fail, and so do new ones.
    Fail,
    /// The handlers fail, and new ones hang until their deadline.
    Hang,
    /// The worker gets a build that dies while it loads a task, until a rollback.
    BadLoad,
    /// The worker gets a build that dies soon after it has opened a task, until a rollback.
    BadBuild,
}

/// Whom a fault strikes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// Always the same worker.
    One,
    /// Every worker in turn.
    InTurn,
    /// All workers but one, together.
    Most,
    /// All workers together.
    All,
    /// The worker that serves one particular task.
    Owner,
}

/// How often a fault strikes each victim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frequency {
    /// Once.
    Once,
    /// Three times, with this many seconds in between.
    Thrice(u64),
    /// Until the run ends, with this many seconds in between.
    Forever(u64),
    /// Once, and for this many seconds.
    Lasting(u64),
    /// Once, in a [deploy](Cell::deploy) with this many seconds from one worker to the next.
    Deploy(u64),
}

impl Cell {
    /// Returns all cells.
    pub fn all() -> Vec<Cell> {
        let mut frequencies = vec![Frequency::Once];
        frequencies.extend(LIFETIMES.map(Frequency::Thrice));
        frequencies.extend(LIFETIMES.map(Frequency::Forever));
        let mut cells = Vec::new();
        for fault in Fault::BRIEF {
            for victim in [Victim::One, Victim::InTurn, Victim::All, Victim::Owner] {
                for &frequency in &frequencies {
                    cells.extend(Cell::fleets(fault, victim, frequency));
                }
            }
        }
        for fault in [Fault::Fail, Fault::Hang, Fault::BadLoad, Fault::BadBuild] {
            for victim in [Victim::One, Victim::Most, Victim::All, Victim::Owner] {
                for frequency in LENGTHS.map(Frequency::Lasting) {
                    if victim != Victim::Owner || fault.is_build() {
                        cells.extend(Cell::fleets(fault, victim, frequency));
                    }
                }
            }
        }
        cells.extend(GAPS.into_iter().flat_map(Cell::deploys));
        cells
    }

    /// Returns a rolling restart of twelve workers, `gap` seconds apart, whose tasks load slowly.
    pub fn deploy(gap: u64) -> Cell {
        Cell {
            workers: 12,
            tasks: 96,
            ..Cell::new(Fault::Shutdown, Victim::InTurn, Frequency::Deploy(gap))
        }
    }

    /// Returns one deploy for each kind of fleet.
    fn deploys(gap: u64) -> Vec<Cell> {
        let mut cells = Vec::new();
        for follows_guide in [false, true] {
            for changes_ids in [false, true] {
                cells.push(Cell {
                    changes_ids,
                    follows_guide,
                    ..Cell::deploy(gap)
                });
            }
        }
        cells
    }

    /// Returns the cell with the guide's settings, stable ids and six tasks per worker.
    pub fn new(fault: Fault, victim: Victim, frequency: Frequency) -> Cell {
        Cell {
            fault,
            victim,
            frequency,
            changes_ids: false,
            workers: WORKERS,
            tasks: 6 * WORKERS,
            follows_guide: true,
            has_memory_limit: false,
            has_session_file: false,
        }
    }

    /// Returns one cell for each kind of fleet.
    fn fleets(fault: Fault, victim: Victim, frequency: Frequency) -> Vec<Cell> {
        let hosts: &[_] = match frequency {
            Frequency::Lasting(_) if fault.is_build() => {
                &[(true, true), (true, false), (false, true)]
            }
            Frequency::Lasting(_) => &[(true, true), (true, false)],
            Frequency::Once | Frequency::Thrice(..300) => &[(true, true)],
            _ => &[],
        };
        let mut cells = Vec::new();
        for follows_guide in [false, true] {
            let usual = Cell {
                follows_guide,
                ..Cell::new(fault, victim, frequency)
            };
            for changes_ids in [false, true] {
                for tasks in [WORKERS, usual.tasks] {
                    cells.push(Cell {
                        changes_ids,
                        tasks,
                        ..usual
                    });
                }
            }
            for &(has_memory_limit, has_session_file) in hosts {
                cells.push(Cell {
                    has_memory_limit,
                    has_session_file,
                    ..usual
                });
            }
        }
        // Only a new process gets a new id, so other faults would repeat the cells with stable ids.
        cells.retain(|cell| fault.ends_process() || !cell.changes_ids);
        cells
    }

    pub(super) fn is_deploy(&self) -> bool {
        matches!(self.frequency, Frequency::Deploy(_))
    }

    /// Returns the number of tasks of each worker in a balanced cluster.
    pub(super) fn share(&self) -> usize {
        self.tasks / self.workers
    }

    /// Returns the largest share while one worker is down, as the master computes it.
    pub(super) fn share_during_restart(&self) -> usize {
        self.tasks.div_ceil(self.workers - 1)
    }

    /// Returns how long a task takes to load. Slow loads vary by a quarter, so that moves do not
    /// end together.
    pub(super) fn load_time(&self) -> Duration {
        if self.is_deploy() {
            SLOW_LOAD * fastrand::u32(75..=125) / 100
        } else {
            Duration::from_millis(300)
        }
    }

    /// Returns the number of tasks that fit into a process: a little over twice its share, or all.
    pub fn memory_limit(&self) -> usize {
        if self.has_memory_limit {
            2 * self.share() + 1
        } else {
            self.tasks
        }
    }

    /// Returns how long each strike affects its victim.
    pub(super) fn length(&self) -> Duration {
        match self.frequency {
            Frequency::Lasting(seconds) => Duration::from_secs(seconds),
            _ => self.fault.downtime(),
        }
    }

    /// Returns the time that is measured. It covers at least three rounds of a repeated fault.
    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs(match self.frequency {
            Frequency::Thrice(300..) | Frequency::Forever(45..) => 960,
            Frequency::Lasting(300..) => 600,
            Frequency::Deploy(gap) => gap * self.workers as u64 + 300,
            _ => 300,
        })
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = if self.changes_ids { "new" } else { "stable" };
        let settings = if self.follows_guide {
            "guide"
        } else {
            "defaults"
        };
        write!(
            f,
            "{:?} {:?} {:?} ",
            self.fault, self.victim, self.frequency
        )?;
        write!(f, "ids={ids} tasks={} {settings}", self.tasks)?;
        if self.has_memory_limit {
            write!(f, " memory-limit")?;
        }
        if self.has_session_file {
            write!(f, " session-file")?;
        }
        Ok(())
    }
}

impl Fault {
    const BRIEF: [Fault; 9] = [
        Fault::Kill,
        Fault::Panic,
        Fault::Error,
        Fault::Drop,
        Fault::Close,
        Fault::Shutdown,
        Fault::Outage,
        Fault::Fail,
        Fault::Hang,
    ];

    pub(super) fn is_build(self) -> bool {
        matches!(self, Fault::BadLoad | Fault::BadBuild)
    }

    pub(super) fn ends_process(self) -> bool {
        !matches!(self, Fault::Outage | Fault::Fail | Fault::Hang)
    }

    /// Returns how long the fault lasts, or how long the process takes to restart.
    pub fn downtime(self) -> Duration {
        Duration::from_secs(match self {
            Fault::Outage | Fault::Hang => 13,
            Fault::Fail => 2,
            _ => 1,
        })
    }
}

impl Frequency {
    pub(super) fn rounds(self) -> usize {
        match self {
            Frequency::Once | Frequency::Lasting(_) | Frequency::Deploy(_) => 1,
            Frequency::Thrice(_) => 3,
            Frequency::Forever(_) => usize::MAX,
        }
    }

    /// Returns the time between two faults.
    pub(super) fn lifetime(self) -> Duration {
        match self {
            Frequency::Once | Frequency::Lasting(_) => Duration::from_secs(20),
            Frequency::Thrice(seconds)
            | Frequency::Forever(seconds)
            | Frequency::Deploy(seconds) => Duration::from_secs(seconds),
        }
    }
}
