//! Short, equal timeouts, which make neighbours in a wait queue withdraw concurrently.

use std::time::Duration;

use futures::future::select_all;
use quorate_recipes::Error;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::time::{Instant, sleep};

/// All processes start their attempts at multiples of this time.
const PERIOD: Millis = 250;
/// The timeouts of successive periods.
const TIMEOUTS: [Millis; 4] = [5, 150, 40, 200];
const ATTEMPTS: usize = 4;

/// Runs `request`. Until the faults are over, one call in three first tries `acquire_timeout` with
/// short timeouts, and skips `request` if that succeeds.
pub(super) async fn after_short_timeouts<T, E: From<Error>>(
    host: &Host,
    acquire_timeout: impl AsyncFn(Duration) -> Result<T, Error>,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    if !host.is_over() && fastrand::u32(..3) == 0 {
        for _ in 0..ATTEMPTS {
            if let Some(granted) = attempt(host, &acquire_timeout).await? {
                return Ok(granted);
            }
        }
    }
    request.await
}

/// Makes up to three concurrent calls in the next period, and returns the first grant. An early
/// timeout is returned as an error, which no fault explains.
async fn attempt<T>(
    host: &Host,
    acquire_timeout: &impl AsyncFn(Duration) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    let now = lock(&host.world.ensemble).time_of_day();
    let timeout = Duration::from_millis(TIMEOUTS[(now / PERIOD) as usize % TIMEOUTS.len()]);
    sleep(Duration::from_millis(PERIOD - now % PERIOD)).await;
    let start = Instant::now();
    let calls = (0..fastrand::u32(1..=3)).map(|_| acquire_timeout(timeout));
    // `FuturesUnordered` would poll the calls in the order of their wake-ups, which is random.
    let mut calls: Vec<_> = calls.map(Box::pin).collect();
    while !calls.is_empty() {
        let (outcome, _, remaining) = select_all(calls).await;
        calls = remaining;
        match outcome {
            Err(Error::TimedOut { .. }) if start.elapsed() >= timeout => {
                host.note(|| format!("times out after {timeout:?}"));
            }
            outcome => return outcome.map(Some),
        }
    }
    Ok(None)
}
