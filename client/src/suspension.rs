//! Measures the time for which the machine was suspended. On Linux and macOS, Tokio's clock stops
//! during a suspension, but the servers' clocks keep running and expire sessions.

#[cfg(feature = "simulation")]
use std::cell::Cell;
use std::time::Duration;

use crate::platform;

/// The total suspended time of the machine, sampled at some moment.
#[derive(Debug, Clone, Copy)]
pub struct Suspension(Duration);

impl Suspension {
    /// Samples the current total.
    pub fn now() -> Self {
        Suspension(total())
    }

    /// Returns how long the machine has been suspended since this sample.
    pub fn since(self) -> Duration {
        /// Shorter differences are the delay between reading the two clocks, not suspensions.
        const SHORTEST: Duration = Duration::from_millis(10);
        let since = total().saturating_sub(self.0);
        if since < SHORTEST {
            Duration::ZERO
        } else {
            since
        }
    }
}

#[cfg(feature = "simulation")]
thread_local! {
    /// The simulated suspension time.
    static PRETENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Simulates a suspension of the machine for all clients whose tasks run on this thread.
#[cfg(feature = "simulation")]
pub fn pretend_suspension(time: Duration) {
    PRETENDED.set(PRETENDED.get().saturating_add(time));
}

fn total() -> Duration {
    #[cfg(feature = "simulation")]
    return measured() + PRETENDED.get();
    #[cfg(not(feature = "simulation"))]
    measured()
}

fn measured() -> Duration {
    /// A sample is discarded if reading the clocks took longer than this.
    const CLOSE: Duration = Duration::from_millis(1);
    loop {
        let before = platform::time_awake();
        let with_suspensions = platform::time_since_boot();
        if platform::time_awake().saturating_sub(before) < CLOSE {
            return with_suspensions.saturating_sub(before);
        }
    }
}
