//! A trial in which programs run while a fault strikes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use crate::builds::Build;
use crate::events::{self, Window, max, mean};
use crate::faults::Fault;
use crate::inspection;
use crate::outcomes::{Measurement, Outcome};
use crate::pool::Pool;
use crate::processes::Processes;
use crate::programs::Program;
use crate::topologies::{Servers, Topology};
use crate::waits::remaining_after;

/// The time before the fault, in which heartbeats and the assignment of tasks become steady.
const WARM_UP: Duration = Duration::from_secs(4);
/// The time after the fault in which the programs are still observed.
const RECOVERY: Duration = Duration::from_secs(6);
/// How much longer the servers may take to serve, and the queue to deliver its items.
const GRACE: Duration = Duration::from_secs(20);

/// Programs that share the servers of a topology, and one fault.
pub(crate) struct Scenario {
    pub(crate) topology: Topology,
    pub(crate) fault: Fault,
    pub(crate) programs: Vec<Program>,
}

impl Scenario {
    pub(crate) fn run(&self, build: &Build, pool: &Pool, logs: &Path) -> Vec<Measurement> {
        let mut servers = pool.take(self.topology, build);
        let mut processes = Processes::start(self, build, &servers);
        sleep(WARM_UP);

        let start = events::now();
        processes.take_bytes();
        self.fault.inject(&mut servers, &mut processes);
        // The grants of a recovery would hide a collapse under overload.
        if !matches!(self.fault, Fault::Overload) {
            sleep(RECOVERY);
        }
        let mut aftermath = Aftermath {
            window: start..events::now(),
            bytes: processes.take_bytes(),
            processes,
            servers,
        };

        // The operators come first, because their outcome waits for the servers.
        let mut measurements = aftermath.measure(Program::Operators);
        for &program in &self.programs {
            measurements.extend(aftermath.measure(program));
        }
        aftermath.processes.save_logs(logs);
        inspection::save_logs(aftermath.servers.cluster(), logs);
        drop(aftermath.processes);
        pool.give_back(self.topology, aftermath.servers);
        measurements
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.topology, self.fault)
    }
}

/// A scenario after its recovery. The programs and the servers still run.
struct Aftermath {
    /// The time from the start of the fault to the end of the recovery.
    window: Window,
    bytes: BTreeMap<Program, u64>,
    // Declared before the servers, so that the proxies are dropped within the servers' network.
    processes: Processes,
    servers: Servers,
}

impl Aftermath {
    fn measure(&mut self, program: Program) -> Vec<Measurement> {
        let exits = self.processes.exits(program);
        let events = self.processes.events(program);
        let window = &self.window;
        let cluster = self.servers.cluster();
        // A program that reports nothing gets the worst value that it could have reported.
        let length = window.end - window.start;
        let value = |outcome| match outcome {
            Outcome::Exits => exits as f64,
            Outcome::Restarts => events.within("started", window).len() as f64,
            Outcome::FailedCalls => events.within("failed", window).len() as f64,
            Outcome::SlowestCall => match &events.call_durations(window)[..] {
                [] => length,
                durations => max(durations),
            },
            Outcome::LostGuards => events.within("lost", window).len() as f64,
            Outcome::Overlaps => events.overlaps() as f64,
            Outcome::TimeWithoutService => events.longest_gap("served", window),
            Outcome::TimeWithoutHolder => events.longest_gap("held", window),
            Outcome::UnservedShare => events.unheld_share(window),
            Outcome::UnservedAtEnd => {
                events.unheld_share(&(window.end - RECOVERY.as_secs_f64()..window.end))
            }
            Outcome::TimePerGrant => {
                let grants = events.within("granted", window).len();
                1e3 * length / grants.max(1) as f64
            }
            Outcome::MeanLateness => mean(&events.numbers("late", window)).unwrap_or(1e3 * length),
            Outcome::MaxLateness => max(&events.numbers("late", window)),
            Outcome::Age => mean(&events.numbers("age", window)).unwrap_or(length),
            Outcome::Bytes => self.bytes[&program] as f64 / 1e3,
            Outcome::MissingZnodes => {
                let absolute = |path| format!("{}{path}", self.servers.chroot());
                let created = Vec::from_iter(events.subjects("created").into_iter().map(absolute));
                inspection::missing(cluster, &created) as f64
            }
            Outcome::MissingItems => self.never_taken(program, &events.subjects("put")) as f64,
            Outcome::RepeatedItems => {
                let taken = events.within("took", &(0.0..f64::INFINITY));
                (taken.len() - events.subjects("took").len()) as f64
            }
            Outcome::IdleServers => remaining_after(GRACE, || inspection::idle(cluster)) as f64,
        };
        let measurement = |&outcome| Measurement {
            program,
            outcome,
            value: value(outcome),
        };
        program.outcomes().iter().map(measurement).collect()
    }

    fn never_taken(&self, program: Program, items: &BTreeSet<&str>) -> usize {
        remaining_after(GRACE, || {
            let events = self.processes.events(program);
            items.difference(&events.subjects("took")).count()
        })
    }
}
