//! Plans: the faults to inject, the order of recovery, and the rule that excludes unfair plans.

use std::fmt;
use std::time::Duration;

use quorate_testkit::interpose::Point;

/// One run of the suite.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub(super) seed: u64,
    /// The number of voters at the start.
    pub(super) voters: usize,
    pub(super) setup: Setup,
    /// Each fault begins while the previous one is in effect.
    pub(super) faults: Vec<Fault>,
    /// The time between the last fault and the recovery.
    pub(super) hold: Duration,
    pub(super) recovery: Recovery,
}

/// The settings and the workload of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Setup {
    pub(super) snap_count: u32,
    /// Whether a learner always receives a snapshot instead of a DIFF.
    pub(super) force_snapshot_sync: bool,
    /// Whether the tree is large enough for a snapshot transfer to take many writes.
    pub(super) large_tree: bool,
    /// Whether the `server` lines have host names instead of addresses.
    pub(super) host_names: bool,
    /// Whether a [`Load`](quorate_system_tests::workload::Load) runs too, which checks linearizability.
    pub(super) mixed_load: bool,
    /// The duration of an fsync on a healthy disk.
    pub(super) sync_latency: Duration,
}

/// A member, identified by its role before the first fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Leader,
    Follower(usize),
    /// A non-voting member that a reconfiguration adds.
    Joiner(usize),
    /// The member that leads when the fault is injected.
    CurrentLeader,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) trigger: Trigger,
    pub(super) kind: Kind,
    pub(super) targets: Vec<Role>,
    /// The time until the fault is undone or its targets restart; `None` is until the recovery.
    pub(super) lasts: Option<Duration>,
}

/// When a fault begins, relative to the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Trigger {
    After(Duration),
    /// Each target dies when it reaches the point.
    KillAt(Point),
    /// This member blocks at the point until the fault has been injected.
    Reaches(Role, Point),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    /// SIGKILL.
    Kill,
    /// SIGKILL, and a restart with an empty data directory.
    Wipe,
    /// A wipe that also ends the partitions of its targets, as a move to a new machine does.
    Replace,
    /// SIGKILL, and a restart with a copy of the data directory from before the first fault.
    Rollback,
    /// SIGKILL, and a restart that is followed by a snapshot transfer.
    SnapshotTransfer,
    /// SIGSTOP.
    Pause,
    /// Every fsync takes this long.
    SlowDisk(Duration),
    Partition(Cut),
    /// No host name resolves on any member.
    DnsOutage,
    /// Adds this many joiners and removes the targets, in one request.
    Reconfig {
        joiners: usize,
    },
    /// SIGTERM and a restart, for one target after the other.
    RollingRestart,
}

/// The packets that a partition drops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cut {
    /// All between the targets and the other members.
    Both,
    /// Those from the other members to the targets.
    Inbound,
    /// Those from the targets to the other members.
    Outbound,
    /// All between the targets and one member, so that the remaining members bridge the two sides.
    From(Role),
}

/// The stage between the faults and complete healing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Recovery {
    /// There is no such stage.
    AtOnce,
    /// The group recovers, but is partitioned from the other members for this long.
    Apart(Group, Duration),
    /// All members lose power, and the group boots this long before the others.
    BootsFirst(Group, Duration),
    /// All members lose power, and boot in random order at this interval.
    OneByOne(Duration),
}

/// The members that recover first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Group {
    /// The targets of the faults, whose state is the most likely to be stale or incomplete.
    Victims,
    These(Vec<Role>),
}

/// The reason why a plan is not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    /// The plan may destroy every copy of an acknowledged write.
    DestroysEveryCopy,
    /// The remaining copies of an acknowledged write may be unreachable during an election.
    OnlyCopyUnreachable,
}

impl Plan {
    /// Applies the exclusion rule.
    ///
    /// The guarantee under test is: *while a member with the acknowledged history is running and
    /// reachable, no history that lacks it may win.* Therefore:
    ///
    /// - Only a minority of the voters, of both the old and the new configuration, may lose data.
    ///   A write is acknowledged by a majority, so a copy remains.
    /// - A wiped member knows that it may have lost data. It abstains until it has heard from all
    ///   other voters or finds an established leader, so any other fault may accompany a wipe.
    ///   Service is only required once all members are back. A removed member never comes back,
    ///   so a wipe is not combined with a removal.
    /// - A rolled-back member cannot detect its loss unless it reaches a member with the newer
    ///   history. A rollback is therefore the last fault, is not combined with a reconfiguration,
    ///   and is not followed by a staged recovery. Before the member restarts, all other members
    ///   are made to run and to be reachable from it. Partitions among them remain.
    pub fn exclusion(&self) -> Option<Exclusion> {
        let losses = self.faults.iter().filter(|fault| fault.kind.loses_data());
        let lost: usize = losses.map(|fault| fault.targets.len()).sum();
        let reconfig = self.reconfig();
        let new_voters = reconfig.map_or(self.voters, |fault| {
            self.voters + self.joiners() - fault.targets.len()
        });
        if 2 * lost >= self.voters.min(new_voters) {
            return Some(Exclusion::DestroysEveryCopy);
        }
        if lost > 0 && reconfig.is_some_and(|fault| !fault.targets.is_empty()) {
            return Some(Exclusion::OnlyCopyUnreachable);
        }
        let is_rollback = |fault: &Fault| fault.kind == Kind::Rollback;
        let position = self.faults.iter().position(is_rollback)?;
        let is_fair = position == self.faults.len() - 1
            && reconfig.is_none()
            && self.recovery == Recovery::AtOnce;
        (!is_fair).then_some(Exclusion::OnlyCopyUnreachable)
    }

    pub(super) fn reconfig(&self) -> Option<&Fault> {
        let mut faults = self.faults.iter();
        faults.find(|fault| matches!(fault.kind, Kind::Reconfig { .. }))
    }

    pub(super) fn joiners(&self) -> usize {
        self.faults.iter().map(|fault| fault.kind.joiners()).sum()
    }
}

impl Kind {
    pub(super) fn loses_data(&self) -> bool {
        matches!(self, Kind::Wipe | Kind::Replace | Kind::Rollback)
    }

    pub(super) fn joiners(&self) -> usize {
        match self {
            Kind::Reconfig { joiners } => *joiners,
            _ => 0,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { seed, voters, .. } = self;
        writeln!(f, "seed {seed}: {voters} voters, {:?}", self.setup)?;
        for fault in &self.faults {
            writeln!(f, "  {fault}")?;
        }
        write!(f, "  after {:?}: recover {:?}", self.hold, self.recovery)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.trigger {
            Trigger::After(delay) => write!(f, "after {delay:?}")?,
            Trigger::KillAt(point) => write!(f, "{point} of each target")?,
            Trigger::Reaches(role, point) => write!(f, "{point} of {role:?}")?,
        }
        write!(f, ": {:?} {:?}", self.kind, self.targets)?;
        match self.lasts {
            Some(lasts) => write!(f, " for {lasts:?}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(voters: usize, faults: &[(Kind, usize)]) -> Plan {
        let faults = faults.iter().map(|(kind, targets)| Fault {
            trigger: Trigger::After(Duration::ZERO),
            kind: kind.clone(),
            targets: (0..*targets).map(Role::Follower).collect(),
            lasts: None,
        });
        Plan {
            faults: faults.collect(),
            recovery: Recovery::AtOnce,
            ..Plan::generate(0, Some(voters))
        }
    }

    #[test]
    fn exclusion_limits_data_loss_to_a_minority_of_both_configurations() {
        let excluded = Some(Exclusion::DestroysEveryCopy);
        assert_eq!(plan(3, &[(Kind::Wipe, 1)]).exclusion(), None);
        assert_eq!(plan(5, &[(Kind::Wipe, 2)]).exclusion(), None);
        assert_eq!(plan(3, &[(Kind::Wipe, 2)]).exclusion(), excluded);
        let both = [(Kind::Wipe, 1), (Kind::Rollback, 1)];
        assert_eq!(plan(3, &both).exclusion(), excluded);
        let shrink = [(Kind::Reconfig { joiners: 0 }, 2), (Kind::Wipe, 2)];
        assert_eq!(plan(5, &shrink).exclusion(), excluded);
    }

    #[test]
    fn exclusion_keeps_the_newer_history_reachable() {
        let excluded = Some(Exclusion::OnlyCopyUnreachable);
        let (kill, rollback) = ((Kind::Kill, 1), (Kind::Rollback, 1));
        let mut fair = plan(3, &[kill.clone(), rollback.clone()]);
        assert_eq!(fair.exclusion(), None);
        assert_eq!(plan(3, &[rollback.clone(), kill]).exclusion(), excluded);
        let grow = (Kind::Reconfig { joiners: 2 }, 0);
        assert_eq!(plan(3, &[grow, rollback]).exclusion(), excluded);
        let replace = [(Kind::Reconfig { joiners: 1 }, 1), (Kind::Wipe, 1)];
        assert_eq!(plan(3, &replace).exclusion(), excluded);
        fair.recovery = Recovery::BootsFirst(Group::Victims, Duration::from_secs(1));
        assert_eq!(fair.exclusion(), excluded);
    }
}
