//! Requests for one lock that arrive at a fixed rate, whether or not the earlier ones have ended.
//!
//! `Demand` in `CuratorBenchmark.java` has the same workload and constants.

use std::sync::Arc;
use std::time::Duration;

use quorate_recipes::{Error, Lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const TIMEOUT: Duration = Duration::from_millis(250);
/// The time for which a request holds the lock.
const WORK: Duration = Duration::from_millis(5);
/// The time in which the queue fills, and grants do not count.
const RAMP_UP: Duration = Duration::from_secs(1);
/// Further requests are rejected, because each needs a thread with Curator. Calls that keep their
/// timeout do not reach this limit.
const MAX_IN_FLIGHT: usize = 1000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    /// The requests per second.
    pub(super) rate: u32,
    /// The time in which grants count.
    pub(super) time: Duration,
}

impl Demand {
    /// Spreads the requests evenly over the handles of a lock, and waits until all have ended.
    pub(super) async fn count_grants(self, locks: &[Lock]) -> u32 {
        let mut due = Instant::now();
        let window = due + RAMP_UP..due + RAMP_UP + self.time;
        let slots = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
        let mut requests = JoinSet::new();
        for lock in locks.iter().cycle() {
            if due >= window.end {
                break;
            }
            sleep_until(due).await;
            if let Ok(slot) = Arc::clone(&slots).try_acquire_owned() {
                requests.spawn(request(lock.clone(), slot));
            }
            due += Duration::from_secs(1) / self.rate;
        }
        let grants = requests.join_all().await.into_iter().flatten();
        grants.filter(|time| window.contains(time)).count() as u32
    }
}

/// Returns the time of the grant, unless the request times out.
async fn request(lock: Lock, _slot: OwnedSemaphorePermit) -> Option<Instant> {
    let guard = match lock.acquire_timeout(TIMEOUT).await {
        Err(Error::TimedOut { .. }) => return None,
        result => result.unwrap(),
    };
    let granted = Instant::now();
    sleep(WORK).await;
    guard.release().await.unwrap();
    Some(granted)
}
