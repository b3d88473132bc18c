//! The background task that keeps a cache up to date.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use quorate_client::{
    Client, Error as ClientError, EventKind, PersistentWatch, State as Connection, WatchedEvent,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::loader::Loader;
use super::state::{Progress, Shared};
use super::update::is_snapshot;
use crate::error::Error;
use crate::internal::reads::optional::confirm_support;
use crate::internal::reads::watched_read::MAX_READS_IN_FLIGHT;
use crate::internal::requests::Requests;
use crate::internal::runtime::background::RetryLoop;

/// The maximum jitter before a full resync, so that caches do not all reload together after a
/// reconnect.
const RESYNC_JITTER: Duration = Duration::from_millis(200);

/// The number of reads after which an update is published even if it does not show one point in
/// time. A subtree that changes this fast would otherwise never be updated.
const MAX_READS_PER_UPDATE: usize = 16;
/// The time after which the same applies.
const MAX_UPDATE_TIME: Duration = Duration::from_millis(500);
/// The number of reads that an update gets regardless of the time, so that a single stall does not
/// tear a transaction.
const MIN_READS_PER_UPDATE: usize = 3;

/// The number of consecutive loads after which one is published even if events were missed during
/// it, as when permissions keep changing.
const MAX_LOADS_PER_UPDATE: usize = 4;

/// The bounds of the interval at which unreadable znodes are retried.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The task that keeps the cache up to date.
pub(super) struct CacheTask {
    client: Client,
    shared: Arc<Shared>,
    loader: Loader,
}

/// The events of the subtree that the cache has not published yet.
struct EventLog {
    shared: Arc<Shared>,
    watch: PersistentWatch,
    events: Vec<WatchedEvent>,
    /// Events were missed, so anything may have changed.
    missed: bool,
}

impl CacheTask {
    pub(super) fn new(client: &Client, shared: &Arc<Shared>) -> Self {
        CacheTask {
            client: client.clone(),
            shared: Arc::clone(shared),
            loader: Loader::new(client, shared),
        }
    }

    /// Runs until a fatal error occurs.
    pub(super) async fn run(&mut self) -> Error {
        let mut retries = RetryLoop::new(&self.client, "cache", &self.shared.root);
        loop {
            let Err(error) = self.follow(&mut retries).await else {
                return ClientError::Closed.into();
            };
            self.shared.set_stale();
            let report = |error: &Error| {
                let refused = Progress::Rejected(error.clone());
                self.shared.progress.send_replace(refused);
            };
            if let Err(error) = retries.back_off_reporting(error, report).await {
                return error;
            }
        }
    }

    /// Applies changes for the duration of one session. Returns `Ok` if the client is closed.
    async fn follow(&mut self, retries: &mut RetryLoop) -> Result<(), ClientError> {
        let client = self.client.clone();
        let root = self.shared.root.clone();
        // Watch first, then read, so that no change is missed.
        let requests = Requests::new(&client);
        let watching = requests.retry(|| client.watch_recursive(&root)).await;
        let mut log = EventLog::new(&self.shared, watching?);
        let mut states = client.states();
        confirm_support(&client);
        // Once the pending changes are published, the cache is complete as of this connection.
        let mut connection = Some(self.load(&mut log, retries).await?);
        let mut retry_interval = MIN_RETRY_INTERVAL;
        let mut last_retry = Instant::now();
        loop {
            if self.must_reload(&log) {
                self.prepare_reload(&mut log).await?;
                connection = Some(self.load(&mut log, retries).await?);
                retry_interval = MIN_RETRY_INTERVAL;
                last_retry = Instant::now();
            }
            if let Some(connection) = connection.take() {
                retries.mark_healthy();
                self.shared.set_ready(connection);
            }
            let retry = self.loader.has_unreadable();
            tokio::select! {
                biased;
                Some(state) = states.next() => {
                    if state.is_connected() && !self.shared.is_following() {
                        connection = Some(client.watch_state());
                        // Events for all changes visible to this read arrive before its reply.
                        log.drain_during(requests.stat(&root)).await?;
                    }
                }
                () = sleep_until_some(retry.then_some(last_retry + retry_interval)) => {
                    log.drain_during(self.loader.retry_unreadable()).await?;
                    retry_interval = MAX_RETRY_INTERVAL.min(retry_interval * 2);
                    last_retry = Instant::now();
                }
                has_events = log.wait() => if !has_events? {
                    return Ok(());
                },
            }
            self.update(&mut log).await?;
        }
    }

    fn must_reload(&self, log: &EventLog) -> bool {
        log.missed || self.loader.has_access_changed()
    }

    /// Marks the cache as stale, and waits for a random delay.
    async fn prepare_reload(&self, log: &mut EventLog) -> Result<(), ClientError> {
        debug!(
            path = self.shared.root,
            "cache missed events; reloading the subtree"
        );
        self.shared.set_stale();
        let jitter = sleep(RESYNC_JITTER.mul_f64(fastrand::f64()));
        log.drain_during(jitter.map(Ok)).await
    }

    /// Reads and publishes the whole subtree until a load misses no events. Returns the connection on
    /// which that one began.
    async fn load(
        &mut self,
        log: &mut EventLog,
        retries: &mut RetryLoop,
    ) -> Result<watch::Receiver<Connection>, ClientError> {
        let mut loads = 0;
        loop {
            // The load covers all pending changes.
            log.events = Vec::new();
            log.missed = false;
            let connection = self.client.watch_state();
            log.drain_during(self.loader.read_all()).await?;
            self.update(log).await?;
            if !self.must_reload(log) {
                return Ok(connection);
            }
            loads += 1;
            if loads >= MAX_LOADS_PER_UPDATE {
                self.loader.publish(&log.events, true, None);
                self.shared.set_loaded();
                retries.mark_healthy();
            }
            self.prepare_reload(log).await?;
        }
    }

    /// Reads the znodes that have changed until they show one point in time, and publishes them.
    /// Publishes nothing if events were missed.
    async fn update(&mut self, log: &mut EventLog) -> Result<(), ClientError> {
        // The number of events whose znodes have been read.
        let mut read = 0;
        let mut is_torn = !log.events.is_empty();
        let mut volatile = BTreeSet::new();
        let started = Instant::now();
        let mut last_read = started;
        for reads in 0..MAX_READS_PER_UPDATE {
            let is_overdue = reads >= MIN_READS_PER_UPDATE && started.elapsed() >= MAX_UPDATE_TIME;
            if !is_torn || log.missed || is_overdue {
                break;
            }
            let unread = log.events[read..].iter();
            let mut paths: BTreeSet<_> = unread.map(|event| event.path.clone()).collect();
            let staged = self.loader.staged();
            let again = paths.iter().filter(|path| staged.contains_key(*path));
            volatile.extend(again.filter(|_| read > 0).cloned());
            // Add the znodes that keep changing, if they are few.
            if paths.union(&volatile).count() <= MAX_READS_IN_FLIGHT {
                paths.extend(volatile.iter().cloned());
            }
            read = log.events.len();
            last_read = Instant::now();
            let is_atomic = log.drain_during(self.loader.read(&paths)).await?;
            let (read, unread) = log.events.split_at(read);
            let atomic = is_atomic.then_some(&paths);
            is_torn = !is_snapshot(self.loader.staged(), read, unread, atomic);
        }
        if !log.missed {
            let pending_since = (read < log.events.len()).then_some(last_read);
            self.loader.publish(&log.events, is_torn, pending_since);
            log.events.drain(..read);
        }
        Ok(())
    }
}

/// Stops the cache even if the task panics or the runtime drops it.
impl Drop for CacheTask {
    fn drop(&mut self) {
        self.shared.end(ClientError::Closed.into());
    }
}

async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

impl EventLog {
    fn new(shared: &Arc<Shared>, watch: PersistentWatch) -> Self {
        EventLog {
            shared: Arc::clone(shared),
            watch,
            events: Vec::new(),
            missed: false,
        }
    }

    /// Waits until there are events. Returns `false` if the client is closed.
    async fn wait(&mut self) -> Result<bool, ClientError> {
        while self.events.is_empty() && !self.missed {
            match self.watch.next().await {
                Some(event) => self.record(event?),
                None => return Ok(false),
            }
        }
        self.drain()?;
        Ok(true)
    }

    /// Awaits `reading` while draining events. The client's event buffer is bounded, and an
    /// overflow would force a busy subtree to reload repeatedly.
    async fn drain_during<T>(
        &mut self,
        reading: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let mut reading = pin!(reading);
        loop {
            tokio::select! {
                biased;
                read = &mut reading => {
                    let read = read?;
                    self.drain()?;
                    return Ok(read);
                }
                Some(event) = self.watch.next() => self.record(event?),
            }
        }
    }

    /// Drains the buffered events.
    fn drain(&mut self) -> Result<(), ClientError> {
        while let Some(Some(event)) = self.watch.next().now_or_never() {
            self.record(event?);
        }
        Ok(())
    }

    fn record(&mut self, event: WatchedEvent) {
        if event.kind == EventKind::Missed {
            self.missed = true;
            self.shared.set_stale();
        } else if self.shared.covers(&event.path) {
            if self.events.is_empty() {
                self.shared.state.lock().flaws.pending_since = Some(Instant::now());
            }
            self.events.push(event);
        }
    }
}
