//! The timers of a master. They use only its monotonic clock, so no decision compares the clocks of
//! two hosts. In return, a timer starts again on a master that has not followed the cluster.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

/// Something that the master awaits for a limited time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Awaited {
    /// More workers, after the first has joined.
    Start,
    /// The restart of the missing worker with this name.
    Restart(String),
    /// The end of the earlier sessions of the worker with this name.
    Predecessor(String),
    /// A steady connection of the worker with this name, which has rejoined repeatedly.
    Connection(String),
    /// The return of a worker with this id, which is still the home of some tasks.
    Home(String),
    /// The return of a drained worker with this id.
    Drained(String),
    /// The end of the stage that the record of this id has entered at this zxid.
    Stage(String, i64),
    /// Healthy service by the worker with this name, which is on probation.
    Service(String),
}

/// The start times of the waits. A wait that a round does not ask for is forgotten.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    current: BTreeMap<Awaited, Instant>,
    previous: BTreeMap<Awaited, Instant>,
    deadline: Option<Instant>,
}

impl Waits {
    /// Starts a round, in which another timer is due at `deadline`.
    pub(super) fn start_round(&mut self, deadline: Option<Instant>) {
        self.previous = mem::take(&mut self.current);
        self.deadline = deadline;
    }

    /// Starts or continues a wait, and returns whether it has lasted less than `limit`.
    pub(super) fn is_running(&mut self, awaited: Awaited, limit: Duration, now: Instant) -> bool {
        let start = self.previous.get(&awaited).copied().unwrap_or(now);
        self.current.insert(awaited, start);
        let end = start.checked_add(limit).filter(|end| *end > now);
        self.deadline = self.deadline.into_iter().chain(end).min();
        now - start < limit
    }

    pub(super) fn has_started(&self, awaited: &Awaited) -> bool {
        self.previous.contains_key(awaited)
    }

    /// Makes a wait start again in the next round.
    pub(super) fn reset(&mut self, awaited: &Awaited) {
        self.current.remove(awaited);
    }

    /// Returns when the first wait of this round ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }
}
