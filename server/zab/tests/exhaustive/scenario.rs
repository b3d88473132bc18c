//! The start and the bounds of a search.

use crate::disk::{Disk, History};
use crate::network::Sid;
use crate::properties::Milestone;

/// Everything that defines a search.
pub(crate) struct Scenario {
    pub(crate) disks: [Disk; 3],
    /// The transactions that clients have seen before the search starts.
    pub(crate) committed: History,
    pub(crate) start: Start,
    pub(crate) elections: Elections,
    pub(crate) budget: Budget,
    /// What must happen in some execution, or the search proves less than it claims.
    pub(crate) milestones: &'static [Milestone],
}

/// The state of the servers when the search starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// All have just started.
    Together,
    /// Server 1 is down and may start at any time, and the others have just started.
    FirstIsLate,
    /// This server has just started. The others have served, and have just lost their leader.
    OneHasRestarted(Sid),
    /// All serve, after an election that took one fixed order of events.
    Serving,
}

/// How the servers find their leader.
#[derive(Clone, Copy)]
pub(crate) enum Elections {
    /// The search appoints any server, up to this epoch. Packets and fsyncs take any order.
    Appointed { last_epoch: u32 },
    /// The servers exchange votes. Packets and disk writes take one fixed order, and overtake them.
    Real(Voting),
}

/// The bounds of real elections.
#[derive(Clone, Copy)]
pub(crate) struct Voting {
    /// A server stops instead of voting in a later round.
    pub(crate) last_round: i64,
    /// The undelivered votes from one server to another. A further one replaces the newest.
    pub(crate) votes_in_flight: usize,
    pub(crate) delays: Delays,
    pub(crate) disturbances: Timing,
    /// Whether a restarted server may stop waiting for a voter that has not reported.
    pub(crate) may_restart_wait_expire: bool,
}

/// The order in which votes arrive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delays {
    /// Any order.
    All,
    /// One fixed order, except for the [`Budget::delays`].
    Budgeted,
}

/// When faults and clients' requests may occur.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// Between any two steps.
    Anytime,
    /// When no packet or disk write is pending, and no vote but a stalled one.
    WhenQuiet,
}

/// How often each disturbance may occur in one execution.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct Budget {
    pub(crate) writes: u8,
    /// Transactions that store no client data.
    pub(crate) sessions: u8,
    pub(crate) syncs: u8,
    /// Reconfigurations that turn a voter into an observer.
    pub(crate) reconfigs: u8,
    /// Leadership transfers.
    pub(crate) transfers: u8,
    /// Power failures, broken connections, and timeouts of a leader that has a follower.
    pub(crate) faults: u8,
    /// How many of the power failures may also destroy the disk.
    pub(crate) lost_disks: u8,
    /// How often the votes from one server to another stall, for any length of time.
    pub(crate) delays: u8,
}

/// Returns `full` if `QUORATE_THOROUGH` is set, which needs an optimized build, and otherwise `quick`.
pub(crate) fn scaled<T>(quick: T, full: T) -> T {
    let is_thorough = std::env::var_os("QUORATE_THOROUGH").is_some_and(|value| !value.is_empty());
    if is_thorough { full } else { quick }
}
