//! A whole ensemble under one seed: the [members](quorate_server::member) that ship, with their storage on
//! disks in memory, and a network, clocks and clients that are simulated.
//!
//! One seed is one run. It draws an ensemble and what goes wrong ([`plan`]); for some seconds of
//! its own time everything happens that the plan says, while clients read and write. Then
//! everything heals, and the ensemble has to work again. The invariants are checked at each step
//! ([`checker`]), what the clients saw at the end ([`history`]).
//!
//! Nothing here knows of threads or of the time of day: whatever happens is an event in the queue
//! of the [`world`], and whatever is left to chance comes from the seed. Two runs of a seed are the
//! same, line by line.

pub mod around;
pub mod checker;
pub mod client;
pub mod clock;
pub mod faults;
pub mod flaw;
pub mod history;
mod links;
pub mod member;
pub mod member_bug;
pub mod model;
pub mod network;
pub mod pipeline_bug;
pub mod plan;
mod process;
mod reconfig;
pub mod service;
mod show;
mod storing;
pub mod transcript;
pub mod world;

use clap::ValueEnum;
use fastrand::Rng;
use flaw::Flaw;
use member_bug::MemberBug;
use pipeline_bug::PipelineBug;
use plan::Plan;
use quorate_simulation::{Trace, Violation, catch};
use world::World;

/// Time, in microseconds since the beginning of a run.
pub type Micros = u64;

/// A fault that is put in on purpose, and that the checks must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// Between the peer of a member and everything else.
    Member(MemberBug),
    /// Of the way from a client's request to its answer.
    Pipeline(PipelineBug),
    /// Of a disk.
    Disk(Flaw),
    /// Of the service: it asks the next leader for what clients have left behind.
    LeftBehind,
    /// Members wait for ever for a tree, and for whoever is to take one.
    EndlessPatience,
    /// Members go on with the old tree after a truncation.
    OldTree,
}

impl Mutant {
    /// All of them.
    pub fn all() -> Vec<Mutant> {
        let of_members = variants().map(Mutant::Member);
        of_members
            .chain(variants().map(Mutant::Pipeline))
            .chain(variants().map(Mutant::Disk))
            .chain([Mutant::LeftBehind, Mutant::EndlessPatience, Mutant::OldTree])
            .collect()
    }

    /// Its name on the command line.
    pub fn name(self) -> String {
        match self {
            Mutant::Member(bug) => name_of(&bug),
            Mutant::Pipeline(bug) => name_of(&bug),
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

/// The name of a variant in the way of the command line.
fn name_of(variant: &impl ValueEnum) -> String {
    let value = variant.to_possible_value().expect("none is skipped");
    value.get_name().to_owned()
}

/// What a run came to.
#[derive(Debug)]
pub struct Outcome {
    /// What went wrong, if anything did.
    pub violation: Option<Violation>,
    /// What happened in it.
    pub counts: Counts,
    /// The last lines of the trace, if it was written.
    pub trace: Vec<String>,
    /// Stands for the whole trace.
    pub hash: u64,
}

/// What happened in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Inputs that state machines were told.
    pub steps: u64,
    /// Leaders that had a quorum.
    pub leaders: u64,
    /// Writes that clients were acknowledged.
    pub writes: u64,
    /// Reads that they were answered.
    pub reads: u64,
    /// Processes that died.
    pub crashes: u64,
    /// Logs that were cut, and trees that were installed.
    pub rewrites: u64,
}

impl Counts {
    /// Adds what happened in another run.
    pub fn add(&mut self, other: &Counts) {
        self.steps += other.steps;
        self.leaders += other.leaders;
        self.writes += other.writes;
        self.reads += other.reads;
        self.crashes += other.crashes;
        self.rewrites += other.rewrites;
    }
}

/// Runs a seed.
pub fn run(seed: u64, mutant: Option<Mutant>, traced: bool) -> Outcome {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::draw(&mut rng);
    carry_out(plan, rng, mutant, traced)
}

/// Runs a seed in which nothing happens that should cost a leader: packets and disks are slow at times,
/// and members pause for less than the silence limit.
pub fn run_steady(seed: u64, traced: bool) -> Outcome {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::draw_steady(&mut rng);
    carry_out(plan, rng, None, traced)
}

fn carry_out(plan: Plan, rng: Rng, mutant: Option<Mutant>, traced: bool) -> Outcome {
    let mut world = World::new(plan, rng, mutant, Trace::new(traced));
    let checked = catch(|| world.run());
    Outcome {
        violation: checked.err(),
        counts: world.counts(),
        hash: world.trace.hash(),
        trace: world.trace.into_lines(),
    }
}
