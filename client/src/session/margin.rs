//! The guard margin: how long before the session's deadline guards are lost (spec: client
//! behaviour, section 1.1).

use std::time::Duration;

/// How a session's deadline relates to the time at which the leader may expire the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The deadline counts from a request that renewed the session on the leader. The session may
    /// expire right at the deadline.
    Renewal,
    /// The deadline counts from a request that a follower must have reported even with the longest
    /// possible tick. With a timeout of five ticks or more, the follower has also reported the
    /// heartbeats of the next fifth of the timeout, so the deadline includes a margin already.
    Report,
}

/// The margins of a session with a given timeout.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Margins {
    renewal: Duration,
    report: Duration,
}

impl Margins {
    /// Returns the margins for `timeout`. The application's `chosen` one applies to every deadline.
    pub(crate) fn new(timeout: Duration, chosen: Option<Duration>) -> Self {
        // The minimum covers clock drift and late timers.
        let least = (timeout / 100).max(Duration::from_millis(2));
        let bounded = |margin: Duration| margin.min(timeout * 2 / 5).max(least);
        Margins {
            renewal: bounded(chosen.unwrap_or(timeout / 5)),
            report: bounded(chosen.unwrap_or(Duration::ZERO)),
        }
    }

    /// Returns the margin to subtract from a deadline with this basis.
    pub(crate) fn of(self, basis: Basis) -> Duration {
        match basis {
            Basis::Renewal => self.renewal,
            Basis::Report => self.report,
        }
    }

    /// Returns the time that the holder of a lost guard needs to stop.
    pub(crate) fn time_to_stop(self) -> Duration {
        self.renewal
    }
}
