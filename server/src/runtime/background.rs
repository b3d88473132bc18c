//! Background tasks: session expiry, container reaping, disconnecting clients while there is no
//! leader, and autopurge.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};

use super::{snapshots, stop_on_panic};
use crate::pipeline::{Service, reap, reapable};
use crate::storage::Storage;

/// The maximum number of the reaper's deletions in flight, and so ahead of a client's write.
const REAP_BATCH: usize = 1000;
/// The longest delay that the reaper makes up for under a rate limit.
const MAX_CATCH_UP: Duration = Duration::from_secs(1);

/// The running tasks. Dropping this aborts them.
#[derive(Debug)]
pub(crate) struct BackgroundTasks {
    tasks: JoinSet<()>,
}

impl BackgroundTasks {
    pub(crate) fn start(service: &Arc<Service>, storage: &Storage) -> Self {
        let mut background = BackgroundTasks::of_sessions(service);
        if let Some(interval) = service.config.autopurge_purge_interval {
            let purge = purge(Arc::clone(service), storage.clone(), interval);
            let purge = stop_on_panic(Arc::clone(service), purge);
            background.tasks.spawn(purge);
        }
        background
    }

    /// Starts the tasks that need no disk.
    pub(crate) fn of_sessions(service: &Arc<Service>) -> Self {
        let mut tasks = JoinSet::new();
        let service = || Arc::clone(service);
        tasks.spawn(stop_on_panic(service(), expire_sessions(service())));
        tasks.spawn(stop_on_panic(service(), reap_containers(service())));
        BackgroundTasks { tasks }
    }
}

async fn expire_sessions(service: Arc<Service>) {
    loop {
        let due = service.next_session_check();
        sleep(Duration::from_millis(due.saturating_sub(service.now()))).await;
        service.check_sessions(due);
        service.disconnect_waiting_clients();
    }
}

async fn reap_containers(service: Arc<Service>) {
    let config = &service.config;
    let mut next = Instant::now() + config.container_check_interval;
    loop {
        sleep_until(next).await;
        next = Instant::now() + config.container_check_interval;
        let mut mode = service.status.subscribe_mode();
        if !service.status.decides_expiry() {
            continue;
        }
        let now = service.clock.time_of_day();
        let due = reapable(&service, now);
        if !due.is_empty() {
            let znodes = due.len();
            tracing::info!(znodes, "deleting empty containers and expired TTL znodes");
        }
        tokio::select! {
            biased;
            // The proposals of a role that has ended may never commit.
            _ = mode.changed() => {}
            () = reap_all(&service, &due) => {}
        }
    }
}

/// Deletes znodes as fast as the ensemble commits and the rate limit allows.
async fn reap_all(service: &Service, paths: &[String]) {
    let mut pace = Pace::new(service.config.container_max_per_minute);
    for batch in paths.chunks(REAP_BATCH) {
        let mut last = None;
        for path in batch {
            if let Some(zxid) = reap(service, path) {
                tracing::debug!(%path, "deleting an empty container or an expired TTL znode");
                last = Some(zxid);
                pace.wait().await;
            }
            consume_budget().await;
        }
        if let Some(zxid) = last {
            service.database.wait_for_zxid(zxid).await;
        }
    }
}

/// Spaces operations on a fixed schedule, so that timer resolution and commit latency do not lower
/// their rate.
struct Pace {
    period: Duration,
    next: Instant,
}

impl Pace {
    fn new(per_minute: u32) -> Self {
        Pace {
            period: Duration::from_secs(60) / per_minute.max(1),
            next: Instant::now(),
        }
    }

    /// Waits until the next operation is due.
    async fn wait(&mut self) {
        let forfeited = self.next.elapsed().saturating_sub(MAX_CATCH_UP);
        self.next += forfeited + self.period;
        if self.next > Instant::now() {
            sleep_until(self.next).await;
        }
    }
}

/// Purges at startup and after each interval, so that a frequently restarted server also purges.
async fn purge(service: Arc<Service>, storage: Storage, interval: Duration) {
    loop {
        let storage = storage.clone();
        let service = Arc::clone(&service);
        let purge = move || snapshots::autopurge(&storage, &service.config);
        if tokio::task::spawn_blocking(purge).await.is_err() {
            return;
        }
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn seconds_for(operations: u32, pace: &mut Pace) -> f64 {
        let begun = Instant::now();
        for _ in 0..operations {
            pace.wait().await;
        }
        begun.elapsed().as_secs_f64().round()
    }

    #[tokio::test(start_paused = true)]
    async fn pace_achieves_its_rate_and_makes_up_for_only_a_second_of_a_stall() {
        for per_second in [1, 160, 5000] {
            let mut pace = Pace::new(60 * per_second);
            assert_eq!(seconds_for(5 * per_second, &mut pace).await, 5.0);
            sleep(Duration::from_secs(60)).await;
            assert_eq!(seconds_for(5 * per_second, &mut pace).await, 4.0);
        }
    }
}
