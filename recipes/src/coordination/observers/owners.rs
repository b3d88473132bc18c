//! A local view of which worker serves each task, for clients that route requests.

use std::collections::BTreeMap;

use async_stream::try_stream;
use futures::Stream;
use quorate_client::Error as ClientError;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::overview::Overview;
use crate::coordination::cluster::Cluster;
use crate::coordination::mirror::{LocalCopy, Mirror};
use crate::coordination::model::{Folder, TaskState};
use crate::error::Error;
use crate::fencing::FencingToken;
use crate::internal::requests::Found;

/// The owners of a cluster's tasks, from [`Cluster::owners`]. Lookups send no requests.
///
/// The view lags behind the servers, and keeps its last state while the client is disconnected. A
/// worker must therefore reject requests for tasks that it does not [serve](crate::coordination::Worker::task).
/// The view survives session expiry, and stops when all clones and streams are dropped.
#[derive(Debug, Clone)]
pub struct Owners(watch::Receiver<View>);

/// The worker on which a task is open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Owner {
    /// The id of the worker.
    pub id: String,
    /// The worker's advertised address.
    pub address: String,
    /// The [epoch](crate::coordination::ServedTask::epoch) of the assignment.
    pub epoch: u64,
    /// The [token](crate::coordination::ServedTask::fencing_token) that the handler has; `None` if the worker
    /// does not publish it.
    #[serde(default)]
    pub fencing_token: Option<FencingToken>,
}

#[derive(Debug, Default)]
struct View {
    overview: Overview,
    /// The error that has stopped the updates.
    error: Option<Error>,
}

impl View {
    fn owner(&self, task: &str) -> Option<Owner> {
        let worker = self.overview.worker_of(task)?;
        let task = self.overview.tasks.get(task)?;
        (task.state == TaskState::Open).then(|| Owner {
            id: worker.id.clone(),
            address: worker.address.clone(),
            epoch: task.epoch,
            fencing_token: task.fencing_token,
        })
    }
}

impl Cluster {
    /// Loads the owners of all tasks, and keeps them up to date with one read per change.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the client is closed or a server rejects the load.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn owners(&self) -> Result<Owners, Error> {
        let (mut view, owners) = watch::channel(View::default());
        let mut mirror = Mirror::new(self, &[Folder::Tasks, Folder::Workers]);
        mirror.refresh(&mut view).await?;
        self.client().spawn(async move {
            tokio::select! {
                biased;
                () = view.closed() => {}
                Err(error) = follow(mirror, view.clone()) => view.send_modify(|view| view.error = Some(error)),
            }
        });
        Ok(Owners(owners))
    }
}

impl Owners {
    /// Returns the owner of a task; `None` unless the task is open on a live worker.
    pub fn get(&self, task: &str) -> Option<Owner> {
        self.0.borrow().owner(task)
    }

    /// Returns all tasks by name, each with its [owner](Self::get). This copies the view, so keep
    /// the result until the view has [changed](Self::changed).
    ///
    /// During a [replacement](Cluster::replace_tasks), the result can have the old tasks, the new
    /// ones, both or neither. To route a key, pick a task that covers it and has an owner.
    pub fn tasks(&self) -> BTreeMap<String, Option<Owner>> {
        let view = self.0.borrow();
        let names = view.overview.tasks.keys();
        names.map(|name| (name.clone(), view.owner(name))).collect()
    }

    /// Waits until a task is added or removed, or has another owner, since this method last
    /// returned on this handle. Rapid changes may coalesce, and it may also return without one.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the client is closed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<(), Error> {
        let changed = self.0.changed().await;
        self.0.borrow().error.clone().map_or(Ok(()), Err)?;
        Ok(changed.map_err(|_| ClientError::Closed)?)
    }

    /// Returns a stream of a task's current [owner](Self::get) and each change. Rapid changes may
    /// coalesce. The stream ends with an error when the client is closed.
    ///
    /// A change to any task wakes every stream. For many tasks, call [`get`](Self::get) on demand.
    pub fn watch(
        &self,
        task: &str,
    ) -> impl Stream<Item = Result<Option<Owner>, Error>> + Send + Unpin + use<> {
        let mut owners = self.clone();
        let task = task.to_owned();
        Box::pin(try_stream! {
            let mut known = None;
            loop {
                let error = owners.0.borrow_and_update().error.clone();
                error.map_or(Ok(()), Err)?;
                let owner = owners.get(&task);
                if known.as_ref() != Some(&owner) {
                    known = Some(owner.clone());
                    yield owner;
                }
                owners.changed().await?;
            }
        })
    }
}

async fn follow(mut mirror: Mirror, mut view: watch::Sender<View>) -> Result<!, Error> {
    loop {
        mirror.changed().await;
        mirror.refresh(&mut view).await?;
    }
}

impl LocalCopy for watch::Sender<View> {
    fn names(&self, folder: Folder) -> Vec<String> {
        self.borrow().overview.names(folder)
    }

    fn apply(&mut self, folder: Folder, path: &str, found: Found) {
        self.send_modify(|view| view.overview.apply(folder, path, found));
    }
}
