//! The faults, and how each is injected.

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use quorate_testkit::process::Signal;

use crate::incidents::Incident;
use crate::processes::Processes;
use crate::topologies::{SESSION_TIMEOUT, Servers, Target};

/// The duration of a fault that is a condition, such as a slow disk. It outlasts a session.
const CONDITION: Duration = Duration::from_secs(13);
/// The duration of an fsync under overload.
const OVERLOAD_FSYNC: Duration = Duration::from_millis(30);
/// The time between two outages.
const RESPITE: Duration = Duration::from_secs(3);

/// A supervisor restarts a program this often, which is enough for a backoff to take effect.
const RESTARTS: u32 = 8;
/// The supervisor kills a program that takes longer than this to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// The time from the restart of a program to its next end.
const LIFETIME: Duration = Duration::from_secs(3);

/// A fault. Each `percent` is a duration relative to the session timeout.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    None,
    Outage {
        kind: Outage,
        target: Target,
        percent: u32,
        times: u32,
    },
    /// A host disappears for good, and closes none of its connections.
    DeadHost(Target),
    /// Every fsync takes this long.
    SlowDisk {
        target: Target,
        percent: u32,
    },
    /// Each connection of a program carries this much per second in each direction.
    SlowLink {
        kilobits: u32,
    },
    /// Slow commits reduce the capacity of a lock, so that little CPU time is needed to exceed it.
    Overload,
    Incident(Incident),
    /// The first process of each program is paused.
    ProgramPauses {
        percent: u32,
    },
    /// The first process of each program keeps ending, and a supervisor restarts it.
    ProgramEnds {
        ending: Ending,
        /// Whether the restarted process is a worker that never finishes loading a task.
        is_stuck: bool,
    },
}

/// A way in which a server is unavailable for a while.
#[derive(Clone, Copy)]
pub(crate) enum Outage {
    Pause,
    /// The server can reach neither its peers nor its clients.
    Partition,
    Kill,
    Stop,
}

/// A way in which the process of a program ends.
#[derive(Clone, Copy)]
pub(crate) enum Ending {
    /// The program handles SIGTERM, and shuts down gracefully.
    Sigterm,
    Sigkill,
    /// `main` returns `Ok`.
    Return,
    /// `main` returns `Err`.
    Error,
    Panic,
    /// The program calls `process::exit`.
    Exit,
}

impl Fault {
    /// Injects the fault, and returns when it is over.
    pub(crate) fn inject(self, servers: &mut Servers, processes: &mut Processes) {
        match self {
            Fault::None => {}
            Fault::Incident(incident) => incident.inject(processes),
            Fault::Outage {
                kind,
                target,
                percent,
                times,
            } => {
                kind.inject(servers, target, of_timeout(percent));
                for _ in 1..times {
                    sleep(RESPITE);
                    kind.inject(servers, target, of_timeout(percent));
                }
            }
            Fault::DeadHost(target) => {
                servers.lose_host(servers.find(target)[0]);
                sleep(CONDITION);
            }
            Fault::SlowDisk { target, percent } => {
                delay_fsyncs(servers, target, of_timeout(percent));
            }
            Fault::Overload => delay_fsyncs(servers, Target::All, OVERLOAD_FSYNC),
            Fault::SlowLink { kilobits } => {
                processes.limit_links(Some(kilobits));
                sleep(CONDITION);
                processes.limit_links(None);
            }
            Fault::ProgramPauses { percent } => {
                processes.signal_victims(Signal::STOP);
                sleep(of_timeout(percent));
                processes.signal_victims(Signal::CONT);
            }
            Fault::ProgramEnds { ending, is_stuck } => ending.repeat(processes, is_stuck),
        }
    }

    /// Returns how the programs end when they are asked to.
    pub(crate) fn ending(self) -> Ending {
        match self {
            Fault::ProgramEnds { ending, .. } => ending,
            _ => Ending::Return,
        }
    }
}

impl Outage {
    fn inject(self, servers: &mut Servers, target: Target, duration: Duration) {
        let id = servers.find(target)[0];
        let cluster = servers.cluster_mut();
        match self {
            Outage::Pause => cluster.pause(id),
            Outage::Partition => cluster.network().isolate(id),
            Outage::Kill => cluster.kill(id),
            Outage::Stop => drop(cluster.stop(id)),
        }
        sleep(duration);
        match self {
            Outage::Pause => cluster.resume(id),
            Outage::Partition => cluster.network().rejoin(id),
            Outage::Kill | Outage::Stop => cluster.restart(id),
        }
    }
}

impl Ending {
    pub(crate) const ALL: [Ending; 6] = [
        Ending::Sigterm,
        Ending::Sigkill,
        Ending::Return,
        Ending::Error,
        Ending::Panic,
        Ending::Exit,
    ];

    /// Returns the name by which the programs know the ending.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Ending::Sigterm => "SIGTERM",
            Ending::Sigkill => "SIGKILL",
            Ending::Return => "return",
            Ending::Error => "error",
            Ending::Panic => "panic",
            Ending::Exit => "exit",
        }
    }

    fn repeat(self, processes: &mut Processes, is_stuck: bool) {
        let signal = match self {
            Ending::Sigterm => Signal::TERM,
            Ending::Sigkill => Signal::KILL,
            _ => Signal::USR1,
        };
        for _ in 0..RESTARTS {
            processes.signal_victims(signal);
            processes.reap_victims(STOP_TIMEOUT);
            sleep(RESTART_DELAY);
            processes.restart_victims(is_stuck.then_some("stuck-worker"));
            sleep(LIFETIME);
        }
    }
}

fn delay_fsyncs(servers: &Servers, target: Target, latency: Duration) {
    let ids = servers.find(target);
    servers.set_fsync_latency(&ids, latency);
    sleep(CONDITION);
    servers.set_fsync_latency(&ids, Duration::ZERO);
}

fn of_timeout(percent: u32) -> Duration {
    SESSION_TIMEOUT * percent / 100
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Fault::None => write!(f, "no fault"),
            Fault::Overload => write!(f, "overload"),
            Fault::Incident(incident) => incident.fmt(f),
            Fault::Outage {
                kind,
                target,
                percent,
                times,
            } => {
                write!(f, "{target} {kind} for {percent} %")?;
                if times > 1 {
                    write!(f, ", {times} times")?;
                }
                Ok(())
            }
            Fault::DeadHost(target) => write!(f, "host of {target} dead"),
            Fault::SlowDisk { target, percent } => write!(f, "fsyncs of {target} take {percent} %"),
            Fault::SlowLink { kilobits } => write!(f, "link of {kilobits} kbit/s"),
            Fault::ProgramPauses { percent } => write!(f, "program paused for {percent} %"),
            Fault::ProgramEnds { ending, is_stuck } => {
                let when = if is_stuck { " while loading" } else { "" };
                write!(f, "program keeps ending by {}{when}", ending.name())
            }
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outage::Pause => "paused",
            Outage::Partition => "partitioned",
            Outage::Kill => "killed",
            Outage::Stop => "stopped",
        })
    }
}
