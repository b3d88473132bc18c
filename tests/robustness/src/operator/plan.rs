//! The settings of an operator plan, and the steps of its rounds.

use std::fmt;
use std::time::Duration;

use quorate_testkit::interpose::Point;

use super::voters::Voters;
use crate::plan::Setup;

/// One run of operator actions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorPlan {
    pub(super) seed: u64,
    /// The number of machines, including spare ones.
    pub(super) hosts: usize,
    pub(super) voters: Voters,
    pub(super) setup: Setup,
    pub(super) settings: Settings,
    pub(super) rounds: Vec<Round>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) reconfig: bool,
    /// Whether only the operator can write to `zoo.cfg` and its directory.
    pub(super) read_only_config: bool,
    /// The value of `db.autocreate`.
    pub(super) autocreate: bool,
    pub(super) unanimous_bootstrap: bool,
    pub(super) weights: bool,
    pub(super) local_sessions: bool,
    pub(super) read_only_mode: bool,
}

/// The steps depend on the voters that the previous round left, so a round has its own seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) seed: u64,
    pub(super) procedure: Procedure,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Procedure {
    Resize,
    Regenerate,
    ReplaceDisks,
    Restore,
    Recover,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Waits briefly for a few acknowledged writes.
    Work,
    Start(usize),
    /// SIGTERM.
    Stop(usize),
    Kill(Vec<usize>),
    /// The hosts die at the point, or else at the end of the next [`Step::Work`].
    KillAt(Vec<usize>, Point),
    Pause(usize),
    SlowDisk(usize, Duration),
    /// Separates the hosts from all others, in place of any earlier partition.
    Partition(Vec<usize>),
    /// Ends partitions, pauses and slow disks.
    Heal,
    /// Configures and starts a spare machine, which keeps any data from an earlier membership.
    Provision(usize),
    Reconfig(Voters),
    /// Kills the server, and writes its `zoo.cfg` anew with the current members.
    Regenerate {
        host: usize,
        /// Whether the dynamic configuration files next to it remain.
        keeps_files: bool,
    },
    /// Kills the server, and leaves only `myid` in its data directory.
    NewDisk(usize),
    Backup(usize),
    Restore {
        host: usize,
        /// Selects a backup, counting back from the newest.
        age: usize,
        /// Whether to pass the `--epoch` that the first restore printed.
        passes_epoch: bool,
    },
    Recover {
        host: usize,
        survivors: Vec<usize>,
    },
}

impl fmt::Display for OperatorPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let procedures: Vec<_> = self.rounds.iter().map(|round| round.procedure).collect();
        writeln!(f, "seed {}: {procedures:?} on {:?}", self.seed, self.voters)?;
        write!(f, "  {:?}\n  {:?}", self.settings, self.setup)
    }
}
