//! What an operator can ask of a cluster: draining workers and moving tasks.

use quorate_proto::recipes::names;

use super::cluster::{Cluster, Entry};
use super::model::{Folder, WorkerInfo};
use super::observers::overview::Overview;
use crate::cache::values::read_values;
use crate::error::Error;
use crate::internal::paths::child;
use crate::internal::requests::Requests;

impl Cluster {
    /// Reads the masters, workers and tasks once. Syncs with the leader before reading.
    ///
    /// # Errors
    ///
    /// [`Error::NotFound`] if the path holds no cluster. [`Error::Client`] if the session ends or a
    /// server rejects a request.
    pub async fn overview(&self) -> Result<Overview, Error> {
        self.require_cluster().await?;
        let drained = Requests::new(self.client())
            .children(&self.folder(Folder::Drained))
            .await?;
        Ok(Overview {
            masters: self.masters().await?,
            tasks: self.tasks().await?,
            workers: self.workers().await?,
            drained: drained.into_iter().collect(),
            backoffs: read_values(self.client(), &self.folder(Folder::Backoff)).await?,
        })
    }

    /// Asks the master to move all tasks off the worker with this id, and to assign it no more until
    /// it is [undrained](Self::undrain_worker), even if it restarts. Does not wait for the moves.
    /// The tasks stay only while the master has no other worker to assign them to. It does not know
    /// a handler's limit, and a task that the other workers reject stays offline.
    ///
    /// # Errors
    ///
    /// [`Error::NotFound`] if no worker with this id is live or drained; otherwise the same as
    /// [`overview`](Self::overview).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn drain_worker(&self, id: &str) -> Result<(), Error> {
        if self.has(Folder::Drained, id).await? {
            return Ok(());
        }
        self.require_worker(id).await?;
        self.create(Folder::Drained, id, b"").await.map(drop)
    }

    /// Reverts [`drain_worker`](Self::drain_worker), and ends the id's
    /// [backoff](super::WorkerBackoff), so that the worker's tasks return to it.
    ///
    /// # Errors
    ///
    /// Same as [`drain_worker`](Self::drain_worker).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn undrain_worker(&self, id: &str) -> Result<(), Error> {
        if self.remove(Folder::Drained, id).await? | self.remove(Folder::Backoff, id).await? {
            return Ok(());
        }
        self.require_worker(id).await.map(drop)
    }

    /// Asks the master to move a task to the worker with this id. Does not wait for the move. The
    /// task is then [pinned](super::Task::pinned), so rebalancing moves other tasks instead. This
    /// ends the backoff of both the task and the id.
    ///
    /// # Errors
    ///
    /// [`Error::NotFound`] if the task or the worker does not exist. [`Error::Mismatch`] if the
    /// worker is drained. Otherwise the same as [`overview`](Self::overview).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn move_task(&self, task: &str, id: &str) -> Result<(), Error> {
        let worker = self.require_worker(id).await?;
        if let Entry::Missing | Entry::Replaced(_) = self.entry(task).await? {
            return Err(self.not_found("task", task));
        }
        if worker.capacity == 0 || self.has(Folder::Drained, id).await? {
            return Err(Error::Mismatch {
                path: self.path().to_owned(),
                expected: "a destination that accepts tasks".to_owned(),
                found: format!("{id:?} as a drained worker"),
            });
        }
        self.remove(Folder::Backoff, id).await?;
        // Writing the task here would be unsafe on Apache ZooKeeper, which cannot tell it from a later one.
        let request = child(&self.folder(Folder::Moves), task)?;
        while !self.create(Folder::Moves, task, id.as_bytes()).await?
            && !Requests::new(self.client()).set(&request, id).await?
        {}
        Ok(())
    }

    async fn require_cluster(&self) -> Result<(), Error> {
        let names = Requests::new(self.client()).children(self.path()).await?;
        let is_part = |name: &String| {
            matches!(
                name.as_str(),
                names::TASKS | names::WORKERS | names::ELECTION
            )
        };
        if names.iter().any(is_part) {
            Ok(())
        } else {
            Err(self.not_found("cluster", self.path()))
        }
    }

    async fn require_worker(&self, id: &str) -> Result<WorkerInfo, Error> {
        self.require_cluster().await?;
        let workers = self.workers().await?.into_values();
        let worker = workers
            .filter(|it| it.id == id)
            .max_by_key(|it| it.capacity);
        worker.ok_or_else(|| self.not_found("worker", id))
    }

    pub(super) fn not_found(&self, kind: &'static str, name: &str) -> Error {
        let path = self.path().to_owned();
        let name = name.to_owned();
        Error::NotFound { path, kind, name }
    }

    async fn has(&self, folder: Folder, name: &str) -> Result<bool, Error> {
        let path = child(&self.folder(folder), name)?;
        Ok(Requests::new(self.client()).get(&path).await?.is_some())
    }

    /// Deletes a znode in a folder, and returns whether it existed.
    async fn remove(&self, folder: Folder, name: &str) -> Result<bool, Error> {
        let exists = self.has(folder, name).await?;
        if exists {
            let path = child(&self.folder(folder), name)?;
            Requests::new(self.client()).delete(&path).await?;
        }
        Ok(exists)
    }
}
