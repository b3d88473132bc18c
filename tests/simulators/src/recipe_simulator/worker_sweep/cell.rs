//! The dimensions of the sweep.

use std::fmt;
use std::time::Duration;

/// The number of workers in every fleet.
pub const WORKERS: usize = 4;
/// The seconds for which a victim runs between two faults.
const LIFETIMES: [u64; 4] = [1, 10, 45, 300];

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
    /// The number of tasks.
    pub tasks: usize,
    /// Whether the fleet has the guide's `min_ready`, grace period and limit on moves, instead of
    /// the defaults.
    pub follows_guide: bool,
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
}

/// Whom a fault strikes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// Always the same worker.
    One,
    /// Every worker in turn.
    InTurn,
    /// All workers together.
    All,
    /// The worker that serves one particular task.
    Owner,
}

/// How often a fault strikes each victim. The numbers are the seconds between two faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frequency {
    /// Once.
    Once,
    /// Three times.
    Thrice(u64),
    /// Until the run ends.
    Forever(u64),
}

impl Cell {
    /// Returns all cells.
    pub fn all() -> Vec<Cell> {
        let mut frequencies = vec![Frequency::Once];
        frequencies.extend(LIFETIMES.map(Frequency::Thrice));
        frequencies.extend(LIFETIMES.map(Frequency::Forever));
        let mut cells = Vec::new();
        for fault in Fault::ALL {
            for victim in [Victim::One, Victim::InTurn, Victim::All, Victim::Owner] {
                for &frequency in &frequencies {
                    cells.extend(Cell::fleets(fault, victim, frequency));
                }
            }
        }
        cells
    }

    /// Returns one cell for each kind of fleet.
    fn fleets(fault: Fault, victim: Victim, frequency: Frequency) -> Vec<Cell> {
        let mut cells = Vec::new();
        for changes_ids in [false, true] {
            for tasks in [WORKERS, 6 * WORKERS] {
                cells.extend([false, true].map(|follows_guide| Cell {
                    fault,
                    victim,
                    frequency,
                    changes_ids,
                    tasks,
                    follows_guide,
                }));
            }
        }
        cells.retain(|cell| fault.ends_process() || !cell.changes_ids);
        cells
    }

    /// Returns the time that is measured. It covers at least three rounds of a repeated fault.
    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs(match self.frequency {
            Frequency::Thrice(300..) | Frequency::Forever(45..) => 960,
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
        write!(f, "ids={ids} tasks={} {settings}", self.tasks)
    }
}

impl Fault {
    const ALL: [Fault; 9] = [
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
            Frequency::Once => 1,
            Frequency::Thrice(_) => 3,
            Frequency::Forever(_) => usize::MAX,
        }
    }

    /// Returns the time between two faults, over which [`Victim::InTurn`] also spreads a round.
    pub(super) fn lifetime(self) -> Duration {
        match self {
            Frequency::Once => Duration::from_secs(20),
            Frequency::Thrice(seconds) | Frequency::Forever(seconds) => {
                Duration::from_secs(seconds)
            }
        }
    }
}
