//! Deterministic simulation of an ensemble: the production [members](quorate_server::member) and
//! storage, with in-memory disks and a simulated network, clocks and clients.
//!
//! Each seed is one run. It generates an ensemble and a fault schedule ([`plan`]), and injects the
//! faults over several simulated seconds while clients read and write. Then all faults heal, and
//! the ensemble must recover. The invariants are checked at each step ([`checker`]), and the
//! clients' observations at the end ([`history`]). Procedures that discard or fork the history,
//! such as `recover`, have their own plans and checks ([`operator`]).
//!
//! There are no threads and no wall clock. Everything is an event in the queue of the [`world`],
//! and all randomness comes from the seed, so two runs of a seed produce identical traces.

pub mod around;
pub mod checker;
pub mod client;
pub mod clock;
pub mod faults;
pub mod flaw;
pub mod forwarding_bug;
pub mod history;
mod links;
pub mod member;
pub mod member_bug;
pub mod model;
pub mod network;
pub mod operator;
pub mod pipeline_bug;
pub mod plan;
mod process;
pub mod process_disk;
mod reconfig;
pub mod service;
mod show;
mod storing;
pub mod transcript;
pub mod world;
pub mod zoo_cfg;

use clap::ValueEnum;
use fastrand::Rng;
use flaw::Flaw;
use forwarding_bug::ForwardingBug;
use member_bug::MemberBug;
use pipeline_bug::PipelineBug;
use plan::{Plan, Severity};
use quorate_simulation::{Trace, Violation, catch};
use world::World;

/// Simulated time, in microseconds since the start of a run.
pub type Micros = u64;

/// A deliberately injected bug that the checks must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// A bug between a member's peer and its environment.
    Member(MemberBug),
    /// A bug in the request pipeline.
    Pipeline(PipelineBug),
    /// A bug in the resubmission of writes.
    Forwarding(ForwardingBug),
    /// A bug in the disk.
    Disk(Flaw),
    /// The service resends abandoned client requests to the next leader.
    LeftBehind,
    /// Snapshot transfers never time out, on either side.
    EndlessPatience,
    /// Members keep the old tree after a truncation.
    OldTree,
}

impl Mutant {
    /// Returns all mutants.
    pub fn all() -> Vec<Mutant> {
        let of_members = variants().map(Mutant::Member);
        of_members
            .chain(variants().map(Mutant::Pipeline))
            .chain(variants().map(Mutant::Forwarding))
            .chain(variants().map(Mutant::Disk))
            .chain([Mutant::LeftBehind, Mutant::EndlessPatience, Mutant::OldTree])
            .collect()
    }

    /// Its name on the command line.
    pub fn name(self) -> String {
        match self {
            Mutant::Member(bug) => name_of(&bug),
            Mutant::Pipeline(bug) => name_of(&bug),
            Mutant::Forwarding(bug) => name_of(&bug),
            Mutant::Disk(flaw) => format!("disk-{}", name_of(&flaw)),
            Mutant::LeftBehind => "left-behind".to_owned(),
            Mutant::EndlessPatience => "endless-patience".to_owned(),
            Mutant::OldTree => "old-tree".to_owned(),
        }
    }
}

fn variants<T: ValueEnum + 'static>() -> impl Iterator<Item = T> {
    T::value_variants().iter().cloned()
}

/// Returns the command-line name of a variant.
pub fn name_of(variant: &impl ValueEnum) -> String {
    let value = variant.to_possible_value().expect("none is skipped");
    value.get_name().to_owned()
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The violation, if there was one.
    pub violation: Option<Violation>,
    /// The statistics of the run.
    pub counts: Counts,
    /// The last lines of the trace, if tracing was enabled.
    pub trace: Vec<String>,
    /// A hash of the whole trace.
    pub hash: u64,
}

/// The statistics of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Inputs processed by the state machines.
    pub steps: u64,
    /// Leaders that had a quorum.
    pub leaders: u64,
    /// Acknowledged writes.
    pub writes: u64,
    /// Completed reads.
    pub reads: u64,
    /// Processes that died.
    pub crashes: u64,
    /// Log truncations and snapshot installs.
    pub rewrites: u64,
}

impl Counts {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Counts) {
        self.steps += other.steps;
        self.leaders += other.leaders;
        self.writes += other.writes;
        self.reads += other.reads;
        self.crashes += other.crashes;
        self.rewrites += other.rewrites;
    }
}

/// Runs a seed. Every tenth severe seed has a lasting partition instead.
pub fn run(seed: u64, severity: Severity, mutant: Option<Mutant>, traced: bool) -> Outcome {
    let mut rng = Rng::with_seed(seed);
    let plan = match severity {
        Severity::Steady => Plan::draw_steady(&mut rng),
        Severity::Mild => Plan::draw_mild(&mut rng),
        Severity::Severe if seed % 10 != 9 => Plan::draw(&mut rng),
        Severity::Severe | Severity::Lasting => Plan::draw_lasting(&mut rng),
    };
    let mut world = World::new(plan, rng, mutant, Trace::new(traced));
    let checked = catch(|| world.run());
    world.into_outcome(checked)
}
