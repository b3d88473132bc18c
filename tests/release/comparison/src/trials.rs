//! The list of all trials.

use std::fmt;
use std::path::Path;

use crate::builds::Build;
use crate::faults::{Ending, Fault, Outage};
use crate::incidents::Incident;
use crate::outcomes::Measurement;
use crate::pool::Pool;
use crate::programs::Program;
use crate::scenario::Scenario;
use crate::stories::Story;
use crate::topologies::{Target, Topology};

/// Durations in percent of the session timeout. The client's deadlines are only a tenth of the
/// timeout apart, so the pause of a single server, which all clients feel, uses the fine sweep.
const FINE: &[u32] = &[10, 20, 30, 40, 50, 60, 70, 80, 90];
const COARSE: &[u32] = &[10, 30, 50, 70, 90];
const SPARSE: &[u32] = &[10, 50, 90];

/// Something that happens to both builds in the same way.
pub(crate) enum Trial {
    Scenario(Scenario),
    Story(Story),
}

impl Trial {
    /// Runs the trial on one build, and writes the output of its processes to `logs`.
    ///
    /// # Panics
    /// The trial cannot be carried out, for example because a server does not start.
    pub(crate) fn run(&self, build: &Build, pool: &Pool, logs: &Path) -> Vec<Measurement> {
        match self {
            Trial::Scenario(scenario) => scenario.run(build, pool, logs),
            Trial::Story(story) => story.run(build, logs),
        }
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trial::Scenario(scenario) => scenario.fmt(f),
            Trial::Story(story) => story.fmt(f),
        }
    }
}

/// Returns the trials of one program, or of all.
pub(crate) fn all(only: Option<Program>) -> Vec<Trial> {
    let is_selected = |program: &Program| only.is_none_or(|only| only == *program);
    let mut trials = Vec::new();
    for (topology, fault) in settings() {
        let mut programs = programs_under(fault);
        programs.retain(is_selected);
        if !programs.is_empty() {
            trials.push(Trial::Scenario(Scenario {
                topology,
                fault,
                programs,
            }));
        }
    }
    if is_selected(&Program::Operators) {
        trials.extend(Story::all().map(Trial::Story));
    }
    trials
}

/// Returns each topology with each of its faults. The kinds of trials alternate, which evens out
/// the load and needs few JVMs at a time.
fn settings() -> Vec<(Topology, Fault)> {
    let mut remaining = vec![(Topology::Three, program_faults().into_iter())];
    remaining.extend(Topology::ALL.map(|topology| (topology, faults(topology).into_iter())));
    let mut settings = Vec::new();
    // These take longest, so they start first.
    for incident in [Incident::DatabaseOutage, Incident::BadBuild] {
        settings.push((Topology::Standalone, Fault::Incident(incident)));
    }
    while remaining.iter().any(|(_, faults)| faults.len() > 0) {
        for (topology, faults) in &mut remaining {
            settings.extend(faults.next().map(|fault| (*topology, fault)));
        }
    }
    for topology in [Topology::Standalone, Topology::Three, Topology::Apache] {
        settings.push((topology, Fault::Overload));
    }
    settings
}

/// Returns the faults of the servers and the network.
fn faults(topology: Topology) -> Vec<Fault> {
    let mut faults = vec![Fault::None, Fault::SlowLink { kilobits: 100 }];
    let main = if topology.is_ensemble() {
        faults.extend(slow_disks(Target::All, SPARSE));
        faults.extend(slow_disks(Target::Leader, &[50]));
        faults.extend([Target::Leader, Target::Follower].map(Fault::DeadHost));
        faults.extend(outages(Outage::Pause, Target::Leader, COARSE, 1));
        faults.extend(outages(Outage::Pause, Target::Follower, &[50], 1));
        faults.extend(outages(Outage::Partition, Target::Follower, &[90], 1));
        Target::Leader
    } else {
        faults.extend(slow_disks(Target::Only, COARSE));
        faults.extend(outages(Outage::Pause, Target::Only, FINE, 1));
        Target::Only
    };
    faults.extend(outages(Outage::Pause, main, &[30], 3));
    faults.extend(outages(Outage::Kill, main, &[10], 3));
    faults.extend(outages(Outage::Partition, main, COARSE, 1));
    faults.extend(outages(Outage::Stop, main, &[30], 1));
    faults
}

fn slow_disks(target: Target, sweep: &[u32]) -> impl Iterator<Item = Fault> {
    let fault = move |&percent| Fault::SlowDisk { target, percent };
    sweep.iter().map(fault)
}

fn outages(kind: Outage, target: Target, sweep: &[u32], times: u32) -> impl Iterator<Item = Fault> {
    sweep.iter().map(move |&percent| Fault::Outage {
        kind,
        target,
        percent,
        times,
    })
}

/// Returns the faults of the programs' own processes.
fn program_faults() -> Vec<Fault> {
    let mut faults = Vec::new();
    for is_stuck in [true, false] {
        faults.extend(Ending::ALL.map(|ending| Fault::ProgramEnds { ending, is_stuck }));
    }
    // Only a pause beyond the session timeout gives the paused holder a successor.
    let sweep = SPARSE.iter().chain(&[150]);
    faults.extend(sweep.map(|&percent| Fault::ProgramPauses { percent }));
    faults
}

/// Returns the programs that run under a fault.
fn programs_under(fault: Fault) -> Vec<Program> {
    use Program::*;
    let mut programs = vec![Lock, Election, Queue, Workers];
    match fault {
        Fault::Incident(_) => programs = vec![Store],
        Fault::Overload => programs = vec![HotLock, HotSemaphore, HeldLock, HeldSemaphore],
        Fault::ProgramEnds { is_stuck: true, .. } => programs = vec![Workers],
        Fault::ProgramEnds { .. } => {}
        Fault::ProgramPauses { .. } => programs.push(FastWatcher),
        Fault::None | Fault::SlowLink { .. } | Fault::Outage { times: 2.., .. } => {
            programs.extend([Visitor, FastWatcher, SlowWatcher]);
        }
        // The slow watcher looks too rarely to tell the steps of a sweep apart.
        _ => programs.extend([Visitor, FastWatcher]),
    }
    programs
}
