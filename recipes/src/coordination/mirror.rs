//! Keeps a local copy of a cluster's znodes up to date, at a cost that follows the changes.
//!
//! Unlike a [`Cache`](crate::Cache), a mirror stores no data and has no atomic updates. It passes
//! znodes to a [`LocalCopy`] in small batches, so even a full load neither blocks the runtime nor
//! needs a second copy.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt;
use quorate_client::{Client, Error as ClientError, EventKind, PersistentWatch, Stat};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::cluster::Cluster;
use super::model::Folder;
use super::outcome::RETRY_AFTER;
use crate::error::Error;
use crate::internal::paths::join;
use crate::internal::reads::batch_read::BatchReader;
use crate::internal::reads::optional::confirm_support;
use crate::internal::requests::{Found, Requests};
use crate::internal::runtime::background::RetryLoop;

/// The number of znodes that are applied without yielding.
const BATCH: usize = 500;

/// The copy that a [`Mirror`] maintains.
pub(super) trait LocalCopy {
    /// Returns the names that the copy holds for a folder.
    fn names(&self, folder: Folder) -> Vec<String>;

    /// Records the state of the znode at `path`, which may not have changed.
    fn apply(&mut self, folder: Folder, path: &str, found: Found);
}

/// Tracks which children of some folders have changed, and reads them on demand. All methods are
/// cancel safe.
pub(super) struct Mirror {
    client: Client,
    sources: Vec<Source>,
    retries: RetryLoop,
    /// When unreadable znodes are read again.
    retry_at: Option<Instant>,
}

/// The state of one folder. The sets hold the names of children.
struct Source {
    folder: Folder,
    path: String,
    watch: Option<PersistentWatch>,
    /// The changes that the next refresh covers.
    changed: Changes,
    /// The changes that the current refresh has yet to read.
    reading: Changes,
    unreadable: BTreeSet<String>,
}

#[derive(Default)]
struct Changes {
    names: BTreeSet<String>,
    /// Any child may have changed.
    is_incomplete: bool,
}

impl Mirror {
    /// Creates a mirror. A refresh that shows a change in one of `folders` also shows all earlier
    /// changes in the folders after it.
    pub(super) fn new(cluster: &Cluster, folders: &[Folder]) -> Self {
        let source = |&folder| Source {
            folder,
            path: cluster.folder(folder),
            watch: None,
            changed: Changes::default(),
            reading: Changes::default(),
            unreadable: BTreeSet::new(),
        };
        Mirror {
            client: cluster.client().clone(),
            sources: folders.iter().map(source).collect(),
            retries: RetryLoop::new(cluster.client(), "cluster view", cluster.path()),
            retry_at: None,
        }
    }

    /// Waits until a refresh has something to read.
    pub(super) async fn changed(&mut self) {
        let retry_at = self.retry_at;
        let changed = poll_fn(|cx| {
            self.collect_events(cx);
            if self.sources.iter().any(Source::is_stale) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        match retry_at {
            Some(deadline) => drop(timeout_at(deadline, changed).await),
            None => changed.await,
        }
    }

    /// Awaits `future` while collecting events, since a watch buffers only a limited number.
    pub(super) async fn during<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            self.collect_events(cx);
            future.as_mut().poll(cx)
        })
        .await
    }

    /// Makes the next refresh read a znode even if no event reports it.
    pub(super) fn invalidate(&mut self, folder: Folder, name: &str) {
        if let Some(source) = self.sources.iter_mut().find(|it| it.folder == folder) {
            source.changed.names.insert(name.to_owned());
        }
    }

    /// Applies all changes that the client has been notified of. Fails if the client is closed or a
    /// server rejects the first load; logs and retries other errors.
    pub(super) async fn refresh(&mut self, copy: &mut impl LocalCopy) -> Result<(), Error> {
        if self.retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            for source in &mut self.sources {
                source.changed.names.extend(source.unreadable.clone());
            }
        }
        // Setting the watches together saves round trips. The loop below retries a failure.
        let sources = self.sources.iter_mut().filter(|it| it.watch.is_none());
        futures::future::join_all(sources.map(|it| it.start_reading(&self.client))).await;
        for at in 0..self.sources.len() {
            while let Err(error) = self.refresh_source(at, copy).await {
                self.retries.back_off(error.into()).await?;
            }
        }
        self.retries.mark_healthy();
        Ok(())
    }

    async fn refresh_source(
        &mut self,
        at: usize,
        copy: &mut impl LocalCopy,
    ) -> Result<(), ClientError> {
        self.during(async {}).await;
        self.sources[at].start_reading(&self.client).await?;
        if self.sources[at].reading.is_incomplete {
            let client = self.client.clone();
            let path = self.sources[at].path.clone();
            let listed = self
                .during(Requests::new(&client).synced_names(&path))
                .await?;
            let source = &mut self.sources[at];
            let known = copy.names(source.folder);
            source.reading = Changes {
                names: listed.into_iter().chain(known).collect(),
                is_incomplete: false,
            };
            source
                .unreadable
                .retain(|name| source.reading.names.contains(name));
        }
        let mut reader = BatchReader::new(&self.client);
        while !self.sources[at].reading.names.is_empty() {
            let source = &self.sources[at];
            let names = source.reading.names.iter().take(BATCH);
            let paths: Vec<_> = names.map(|name| join(&source.path, name)).collect();
            let results = self.during(reader.data(&paths)).await?;
            let source = &mut self.sources[at];
            for (path, result) in paths.iter().zip(results) {
                let found = source.finish_read(result.map(Some));
                copy.apply(source.folder, path, found);
            }
            if !source.unreadable.is_empty() {
                self.retry_at.get_or_insert(Instant::now() + RETRY_AFTER);
            }
            yield_now().await;
        }
        Ok(())
    }

    fn collect_events(&mut self, cx: &mut Context<'_>) {
        for source in &mut self.sources {
            source.collect_events(cx);
        }
    }
}

impl Source {
    fn is_stale(&self) -> bool {
        let is_pending = |changes: &Changes| changes.is_incomplete || !changes.names.is_empty();
        self.watch.is_none() || is_pending(&self.changed) || is_pending(&self.reading)
    }

    fn collect_events(&mut self, cx: &mut Context<'_>) {
        while let Some(watch) = &mut self.watch
            && let Poll::Ready(event) = watch.poll_next_unpin(cx)
        {
            match event {
                Some(Ok(event)) if event.kind == EventKind::Missed => {
                    self.changed.is_incomplete = true;
                }
                Some(Ok(event)) => {
                    if let Some((parent, name)) = event.path.rsplit_once('/')
                        && parent == self.path
                    {
                        self.changed.names.insert(name.to_owned());
                    }
                }
                // Setting the watch again reports the cause, if it persists.
                Some(Err(_)) | None => self.watch = None,
            }
        }
    }

    /// Sets the watch if necessary, and adds the changes so far to the current refresh.
    async fn start_reading(&mut self, client: &Client) -> Result<(), ClientError> {
        if self.watch.is_none() {
            let watch = || client.watch_recursive(&self.path);
            self.watch = Some(Requests::new(client).retry(watch).await?);
            confirm_support(client);
            self.reading.is_incomplete = true;
        }
        self.reading.is_incomplete |= mem::take(&mut self.changed.is_incomplete);
        self.reading.names.append(&mut self.changed.names);
        Ok(())
    }

    /// Records the result for the first pending name. An unreadable znode counts as missing,
    /// unless only its existence matters.
    fn finish_read(&mut self, result: Result<Found, ClientError>) -> Found {
        let name = self.reading.names.pop_first()?;
        match &result {
            Ok(_) | Err(ClientError::NoNode { .. }) => drop(self.unreadable.remove(&name)),
            Err(ClientError::NoAuth { .. }) if self.folder == Folder::Drained => {
                // The watch may not report its deletion.
                self.unreadable.insert(name);
                return Some((Bytes::new(), Stat::default()));
            }
            Err(error) => {
                if self.unreadable.insert(name) {
                    warn!(%error, "skipping an invalid or unreadable znode");
                }
            }
        }
        result.ok()?
    }
}
