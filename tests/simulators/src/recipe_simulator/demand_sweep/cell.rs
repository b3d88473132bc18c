//! The combinations of the sweep.

use std::fmt;
use std::time::Duration;

use super::resource::Resource;

/// One simulated run.
#[derive(Debug, Clone, Copy)]
pub struct Cell {
    /// What the callers acquire.
    pub resource: Resource,
    /// How they call.
    pub callers: Callers,
    /// The demand, as a multiple of the capacity.
    pub load: f64,
    /// The timeout of each call.
    pub timeout: Duration,
    /// The number of sessions that the callers share.
    pub sessions: usize,
    /// Whether the connections pause before the measurement.
    pub has_pause: bool,
}

/// The source of the demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// Requests arrive at random times, and make one call each.
    Arrivals,
    /// Requests arrive at random times, and make up to five calls each.
    Retries,
    /// A fixed number of callers call again as soon as they have finished. Their demand is the
    /// rate of their calls if all of them time out.
    Loops,
}

/// The callers, the load and the timeout in milliseconds. High loads have short timeouts, because
/// the cost of a run grows with the length of the queue.
const DEMANDS: [(Callers, f64, u64); 8] = [
    (Callers::Arrivals, 0.5, 1_000),
    (Callers::Arrivals, 2.0, 1_000),
    (Callers::Arrivals, 5.0, 500),
    (Callers::Arrivals, 20.0, 200),
    (Callers::Retries, 0.7, 1_000),
    (Callers::Loops, 0.5, 100),
    (Callers::Loops, 2.0, 100),
    (Callers::Loops, 20.0, 100),
];

impl Cell {
    /// Returns all cells of a resource.
    pub fn all(resource: Resource) -> Vec<Cell> {
        let mut cells = Vec::new();
        for (callers, load, millis) in DEMANDS {
            let timeout = Duration::from_millis(millis);
            for (sessions, has_pause) in [(3, false), (3, true), (100, false), (100, true)] {
                cells.push(Cell {
                    resource,
                    callers,
                    load,
                    timeout,
                    sessions,
                    has_pause,
                });
            }
        }
        cells
    }

    /// Returns the share of the capacity that must be granted in every window: half of it, or most
    /// of a demand that is no higher than that.
    pub fn goal(self) -> f64 {
        f64::min(0.5, 0.8 * self.load)
    }

    /// Returns the time in which the demand and the queue reach their full size.
    pub(super) fn warm_up(self) -> Duration {
        2 * self.timeout
    }

    /// Returns the number of windows to measure. Retries take long to build up.
    pub(super) fn windows(self) -> u32 {
        match self.callers {
            Callers::Retries => 5,
            Callers::Arrivals | Callers::Loops => 1,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pause = if self.has_pause { "paused" } else { "steady" };
        write!(
            f,
            "{:?} {:?} load={} timeout={:?} sessions={} {pause}",
            self.resource, self.callers, self.load, self.timeout, self.sessions
        )
    }
}
