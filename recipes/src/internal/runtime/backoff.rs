//! Exponential backoff.

use std::time::Duration;

use tokio::time::sleep;

/// The shortest nonzero delay.
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Exponential backoff with full jitter, for attempts that fail under contention. The jitter keeps
/// clients that failed together from retrying together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backoff {
    next: Duration,
    max: Duration,
}

/// The first retry is immediate.
impl Default for Backoff {
    fn default() -> Self {
        Backoff::between(Duration::ZERO, MAX_BACKOFF)
    }
}

impl Backoff {
    pub(crate) const fn between(initial: Duration, max: Duration) -> Self {
        Backoff { next: initial, max }
    }

    /// Sleeps before the next attempt.
    pub(crate) async fn wait(&mut self) {
        let delay = self.next_delay();
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }

    /// Returns the delay before the next attempt, for a caller that does its own waiting.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.next.mul_f64(fastrand::f64());
        self.next = (self.next * 2).clamp(MIN_BACKOFF, self.max);
        delay
    }
}
