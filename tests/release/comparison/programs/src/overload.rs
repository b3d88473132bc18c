//! Services that acquire a lock or a permit with a timeout for each of their requests.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_recipes::{Error, Guard, Lock, Semaphore};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::events::{checked, report};
use crate::{Result, sessions};

type Acquired = std::result::Result<Guard, Error>;

const TIMEOUT: Duration = Duration::from_millis(400);
/// The sessions of a service. A single session would be overloaded itself.
const SESSIONS: u32 = 12;
/// The time between two requests of one session.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which a request holds its grant.
const WORK: Duration = Duration::from_millis(20);

/// Requests a lock more often than it can be granted.
pub(crate) async fn request_lock(servers: &str) -> Result {
    sessions::run(servers, SESSIONS, async |client, _| {
        let lock = Lock::new(client, "/hot-lock");
        serve(async || lock.acquire_timeout(TIMEOUT).await).await
    })
    .await
}

/// Requests a permit more often than it can be granted.
pub(crate) async fn request_permit(servers: &str) -> Result {
    sessions::run(servers, SESSIONS, async |client, _| {
        let semaphore = Semaphore::new(client, "/hot-semaphore", 2);
        serve(async || semaphore.acquire_timeout(TIMEOUT).await).await
    })
    .await
}

/// Requests a lock whose holder stays, one call at a time.
pub(crate) async fn request_held_lock(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        let lock = Lock::new(client, "/held-lock");
        loop {
            let holder = lock.acquire().await?;
            wait_behind(holder, async || lock.acquire_timeout(TIMEOUT).await).await;
        }
    })
    .await
}

/// Requests a permit whose holder stays, one call at a time.
pub(crate) async fn request_held_permit(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        let semaphore = Semaphore::new(client, "/held-semaphore", 1);
        loop {
            let holder = semaphore.acquire().await?;
            wait_behind(holder, async || semaphore.acquire_timeout(TIMEOUT).await).await;
        }
    })
    .await
}

/// Repeats a request until the holder loses its grant, as it can on a server that is still warming up.
async fn wait_behind(holder: Guard, acquire: impl AsyncFn() -> Acquired) {
    while !holder.state().is_lost() {
        handle(acquire()).await;
    }
    report("lost", holder.path());
}

/// Starts requests at a fixed rate, whether or not the earlier ones have ended.
async fn serve(acquire: impl AsyncFn() -> Acquired) -> Result {
    let mut arrivals = interval(REQUEST_INTERVAL);
    arrivals.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut requests = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = arrivals.tick() => requests.push(handle(acquire())),
            Some(()) = requests.next() => {}
        }
    }
}

/// Reports a grant, or by how many milliseconds the call has exceeded its timeout.
async fn handle(acquisition: impl Future<Output = Acquired>) {
    let started = Instant::now();
    match acquisition.await {
        Ok(guard) => {
            report("granted", guard.path());
            sleep(WORK).await;
            checked(guard.release().await);
        }
        Err(Error::TimedOut { .. }) => match started.elapsed().checked_sub(TIMEOUT) {
            Some(lateness) => report("late", lateness.as_millis()),
            None => report("failed", "the call timed out early"),
        },
        Err(error) => {
            report("failed", error);
            sleep(sessions::RETRY_DELAY).await;
        }
    }
}
