//! The state of a whole cluster, for observers.

use std::collections::{BTreeMap, BTreeSet};

use async_stream::try_stream;
use futures::{Stream, TryStreamExt};
use serde::{Deserialize, Serialize};

use crate::cache::Cache;
use crate::coordination::backoff::WorkerBackoff;
use crate::coordination::cluster::Cluster;
use crate::coordination::mirror::{LocalCopy, Mirror};
use crate::coordination::model::{Folder, Task, WorkerInfo, decoded, decoded_task, name_of, store};
use crate::error::Error;
use crate::internal::reads::watched_read::changed;
use crate::internal::requests::{Found, Requests};
use crate::internal::runtime::background::in_any_session;

/// The state of a [`Cluster`], from [`Cluster::overview`] or [`Cluster::observe`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The ids of all masters: the active one, then the standbys in failover order.
    pub masters: Vec<String>,
    /// All workers by znode name.
    pub workers: BTreeMap<String, WorkerInfo>,
    /// All tasks by name.
    pub tasks: BTreeMap<String, Task>,
    /// The ids of the workers that an operator has [drained](Cluster::drain_worker), live or not.
    pub drained: BTreeSet<String>,
    /// The ids that have crashed or failed recently, live or not. The backoff of a task is in its
    /// [`Failure`](crate::coordination::Failure).
    #[serde(default)]
    pub backoffs: BTreeMap<String, WorkerBackoff>,
}

impl Overview {
    /// Returns the worker to which a task is assigned, if any.
    pub fn worker_of(&self, task: &str) -> Option<&WorkerInfo> {
        self.workers.get(self.tasks.get(task)?.worker.as_deref()?)
    }
}

impl LocalCopy for Overview {
    fn names(&self, folder: Folder) -> Vec<String> {
        match folder {
            Folder::Tasks => self.tasks.keys().cloned().collect(),
            Folder::Workers => self.workers.keys().cloned().collect(),
            Folder::Drained => self.drained.iter().cloned().collect(),
            Folder::Backoff => self.backoffs.keys().cloned().collect(),
            Folder::Moves | Folder::Running => Vec::new(),
        }
    }

    fn apply(&mut self, folder: Folder, path: &str, found: Found) {
        let name = name_of(path);
        match folder {
            Folder::Tasks => store(&mut self.tasks, name, decoded_task(path, found).unzip().0),
            Folder::Workers => store(&mut self.workers, name, decoded(path, found).unzip().0),
            Folder::Drained if found.is_some() => drop(self.drained.insert(name.to_owned())),
            Folder::Drained => drop(self.drained.remove(name)),
            Folder::Backoff => store(&mut self.backoffs, name, decoded(path, found).unzip().0),
            Folder::Moves | Folder::Running => {}
        }
    }
}

impl Cluster {
    /// Returns a stream that yields the current [`Overview`], and then a new one after each change
    /// to a master, worker or task.
    ///
    /// Rapid changes may coalesce. The stream survives connection loss and session expiry, and ends
    /// after any other error. Dropping it removes its watches.
    ///
    /// Each item is a copy of all tasks. To route requests, use [`owners`](Self::owners).
    /// The stream collects changes only while it is polled, and reads all tasks again if the caller
    /// falls far behind.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_recipes::Client) -> Result<(), quorate_recipes::Error> {
    /// use futures::StreamExt;
    /// use quorate_recipes::coordination::Cluster;
    ///
    /// let mut changes = Cluster::new(&client, "/store").observe();
    /// while let Some(overview) = changes.next().await.transpose()? {
    ///     println!("{:?} is active", overview.masters.first());
    ///     for task in overview.tasks.keys() {
    ///         println!("{task} is with {:?}", overview.worker_of(task));
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn observe(&self) -> impl Stream<Item = Result<Overview, Error>> + Send + Unpin + use<> {
        let cluster = self.clone();
        Box::pin(try_stream! {
            let folders = [Folder::Tasks, Folder::Workers, Folder::Drained, Folder::Backoff];
            let mut mirror = Mirror::new(&cluster, &folders);
            let mut overview = Overview::default();
            let mut elections = watch_masters(cluster);
            let mut masters = elections.try_next().await;
            loop {
                overview.masters = masters?.unwrap_or(overview.masters);
                mirror.refresh(&mut overview).await?;
                yield overview.clone();
                masters = tokio::select! {
                    biased;
                    masters = elections.try_next() => masters,
                    () = mirror.changed() => Ok(None),
                };
            }
        })
    }
}

/// Returns a stream of the current masters and each change.
///
/// The cache only reports changed ids. It omits an unreadable candidate, so its content could show
/// a standby as the active master.
fn watch_masters(
    cluster: Cluster,
) -> impl Stream<Item = Result<Vec<String>, Error>> + Send + Unpin {
    Box::pin(try_stream! {
        let client = cluster.client();
        let election = cluster.election();
        let cache = Cache::start(client, election.path(), 1);
        let mut updates = cache.updates();
        let mut known = None;
        let read = || async {
            // The cache may skip a short-lived candidate that this read sees.
            let (_, _, watch) = Requests::new(client).names_watched(election.path()).await?;
            Ok((cluster.masters().await?, watch))
        };
        loop {
            let (masters, watch) = in_any_session(client, read).await?;
            if known.as_ref() != Some(&masters) {
                known = Some(masters.clone());
                yield masters;
            }
            let woken = tokio::select! {
                biased;
                update = updates.try_next() => update.map(drop),
                event = changed(client, watch) => event.map_err(Error::from),
            };
            woken?;
        }
    })
}
