//! What a user sees, and how much of a difference is noise.

use std::fmt;

use crate::programs::Program;

/// A figure that is better when it is lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Processes that have exited without being asked to.
    Exits,
    /// Processes that a supervisor has started again.
    Restarts,
    FailedCalls,
    SlowestCall,
    LostGuards,
    /// Holders that still worked after their successor had begun.
    Overlaps,
    /// The longest time without a completed write, item or visit.
    TimeWithoutService,
    /// The longest time for which a leadership or a task had no holder.
    TimeWithoutHolder,
    /// The share of the tasks that no worker served, over the whole trial.
    UnservedShare,
    /// The same share over the last seconds of the trial.
    UnservedAtEnd,
    /// The inverse of the rate of grants.
    TimePerGrant,
    /// The mean time by which a call that times out exceeds its timeout.
    MeanLateness,
    /// The longest such time.
    MaxLateness,
    /// The mean age of a watched value when the program uses it.
    Age,
    /// The bytes that the servers sent to the program.
    Bytes,
    /// Znodes whose creation was acknowledged, and that a server lacks at the end.
    MissingZnodes,
    /// Items that were put and never taken.
    MissingItems,
    RepeatedItems,
    /// Running servers that do not serve at the end.
    IdleServers,
}

/// The value of an outcome in one run of a trial.
pub(crate) struct Measurement {
    pub(crate) program: Program,
    pub(crate) outcome: Outcome,
    pub(crate) value: f64,
}

impl Outcome {
    /// Returns the highest value that counts as no worse than `base`.
    pub(crate) fn tolerated(self, base: f64) -> f64 {
        use Outcome::*;
        let margin = match self {
            Exits | Overlaps | MissingZnodes | MissingItems | IdleServers => return base,
            LostGuards | RepeatedItems => 1.0,
            FailedCalls => 2.0,
            SlowestCall | TimeWithoutService | TimeWithoutHolder => 1.0,
            TimePerGrant | MeanLateness => 10.0,
            MaxLateness => 200.0,
            Age => 0.5,
            UnservedShare | UnservedAtEnd | Restarts => 3.0,
            Bytes => 20.0,
        };
        base * 1.2 + margin
    }

    /// Formats a value with the precision that it deserves.
    pub(crate) fn format(self, value: f64) -> String {
        use Outcome::*;
        match self {
            SlowestCall | TimeWithoutService | TimeWithoutHolder | Age | UnservedShare => {
                format!("{value:.1}")
            }
            _ => format!("{value:.0}"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Outcome::Exits => "processes that exited",
            Outcome::Restarts => "restarts",
            Outcome::FailedCalls => "failed calls",
            Outcome::SlowestCall => "slowest call (s)",
            Outcome::LostGuards => "lost guards",
            Outcome::Overlaps => "overlapping holders",
            Outcome::TimeWithoutService => "time without service (s)",
            Outcome::TimeWithoutHolder => "time without a holder (s)",
            Outcome::UnservedShare => "tasks not served (%)",
            Outcome::UnservedAtEnd => "not served at the end (%)",
            Outcome::TimePerGrant => "time per grant (ms)",
            Outcome::MeanLateness => "timeout late, mean (ms)",
            Outcome::MaxLateness => "timeout late, max (ms)",
            Outcome::Age => "age of the value (s)",
            Outcome::Bytes => "sent to the client (KB)",
            Outcome::MissingZnodes => "missing znodes",
            Outcome::MissingItems => "missing items",
            Outcome::RepeatedItems => "repeated items",
            Outcome::IdleServers => "servers that do not serve",
        })
    }
}
