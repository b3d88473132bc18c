//! The data that masters and workers exchange through znodes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::Stat;
pub(super) use quorate_proto::recipes::names::worker_id as id_of;
pub(super) use quorate_proto::recipes::task::STOP;
use quorate_proto::recipes::task::{REPLACED, TaskRecord, may_be_served};
use serde::{Deserialize, Serialize};

use super::backoff::millis;
use super::failure::Failure;
use crate::cache::values::decode_or_skip;
use crate::error::Error;
use crate::fencing::{FencedTransaction, FencingToken};
use crate::internal::requests::Found;
use crate::internal::writes::if_version::IfVersion;
use crate::payload::{Json, Payload, encode};

/// A child of the cluster's znode whose children the master follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Folder {
    Tasks,
    Workers,
    Drained,
    Moves,
    Running,
    Backoff,
}

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TaskState {
    /// Not assigned to any worker, or closed by a worker that is restarting.
    Offline,
    /// Assigned to a worker that is not [ready](super::ServedTask::ready) yet.
    Opening,
    /// Served by a worker, unless that worker is gone and the master has not reassigned it yet.
    Open,
    /// Recalled or failed. Its worker may still use it.
    Closing,
    /// Like `Closing`, but the task is deleted afterwards.
    Removing,
    /// Not assigned, because a [predecessor](Task::predecessors) may still be served.
    Waiting,
}

impl TaskState {
    pub(super) fn is_stopping(self) -> bool {
        matches!(self, TaskState::Closing | TaskState::Removing)
    }
}

/// A task and its assignment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Task {
    /// The state.
    pub state: TaskState,
    /// The name of the worker's znode; `None` if the task is not assigned.
    pub worker: Option<String>,
    /// A number that increases with each assignment, even if the task is removed and re-added.
    pub epoch: u64,
    /// The id of the worker to which the task returns after a restart or a drain.
    #[serde(default)]
    pub home: Option<String>,
    /// Whether an operator has [chosen](super::Cluster::move_task) the home, so that rebalancing
    /// does not change it.
    #[serde(default)]
    pub pinned: bool,
    /// The last failure. That of a handler is cleared by a move, or once the task has been open for
    /// 30 seconds. A crash is cleared once the task has been open for two minutes, or the worker
    /// has rejoined.
    #[serde(default)]
    pub failure: Option<Failure>,
    /// The [token](super::ServedTask::fencing_token) of the assignment, at the latest once the task
    /// has opened.
    #[serde(default)]
    pub fencing_token: Option<FencingToken>,
    /// The tasks that this one [replaces](super::Cluster::replace_tasks), until it is first assigned.
    /// The master neither assigns nor deletes it before all of them have stopped.
    #[serde(default)]
    pub predecessors: Vec<Predecessor>,
    /// Whether the task is being removed because it has been replaced.
    #[serde(default)]
    pub replaced: bool,
}

/// A replaced task that a worker may still be serving.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Predecessor {
    /// The name of the task.
    pub name: String,
    /// The epoch of its last assignment, which tells it from every later task with its name.
    pub epoch: u64,
}

impl Predecessor {
    /// Returns whether this predecessor may be served, given the task that has its name.
    ///
    /// The `czxid` must not decide that: on Apache ZooKeeper, a delayed replacement can retire a later
    /// znode than it has read.
    pub(super) fn is_assigned(&self, task: &Task) -> bool {
        may_be_served(self.epoch, task.worker.as_deref(), task.epoch)
    }
}

impl Task {
    pub(super) const NEW: Task = Task {
        state: TaskState::Offline,
        worker: None,
        epoch: 0,
        home: None,
        pinned: false,
        failure: None,
        fencing_token: None,
        predecessors: Vec::new(),
        replaced: false,
    };

    /// Returns the data for the znode at `path`.
    pub(super) fn encode(self, path: &str) -> Result<Vec<u8>, Error> {
        let stored = TaskRecord {
            state: self.state,
            worker: self.worker,
            epoch: self.epoch,
            home: self.home,
            pinned: self.pinned,
            failure: self.failure,
            fencing_token: self.fencing_token.map(FencingToken::get),
            predecessors: self.predecessors,
            replaced: self.replaced,
        };
        encode(path, &Json(stored))
    }

    /// Returns the home, which defaults to the worker that has the task and is not giving it up.
    pub(super) fn effective_home(&self) -> Option<String> {
        let worker = self.worker.as_deref().filter(|_| !self.state.is_stopping());
        self.home
            .as_deref()
            .or(worker.map(id_of))
            .map(str::to_owned)
    }

    /// Returns whether a worker may be serving this task, or one that it replaces.
    pub(super) fn may_be_in_use(&self) -> bool {
        self.worker.is_some() || !self.predecessors.is_empty()
    }

    /// Returns whether the task is being removed, and its znode goes with it.
    pub(super) fn is_being_deleted(&self) -> bool {
        self.state == TaskState::Removing && !self.replaced
    }

    /// Returns the task without its worker; `None` if it is to be removed.
    pub(super) fn released(self) -> Option<Task> {
        (self.state != TaskState::Removing).then_some(Task {
            state: TaskState::Offline,
            worker: None,
            fencing_token: None,
            ..self
        })
    }

    /// Returns the task after a failed attempt.
    pub(super) fn failed(self, worker: &str, error: &str, now_millis: u64) -> Task {
        let earlier = self.failure.as_ref().filter(|it| !it.is_crash());
        let attempts = earlier.map_or(1, |it| it.attempts.saturating_add(1));
        let failure = Failure::of_handler(attempts, worker, error, now_millis);
        Task {
            state: if self.state.is_stopping() {
                self.state
            } else {
                TaskState::Closing
            },
            failure: Some(failure),
            ..self
        }
    }

    /// Returns the last failure if it is a crash.
    pub(super) fn crash(&self) -> Option<&Failure> {
        self.failure.as_ref().filter(|it| it.is_crash())
    }

    /// Returns the epoch, raised above those of earlier tasks with this name if necessary.
    ///
    /// No epoch exceeds the zxid of its assignment, so one up to the creation zxid predates this
    /// znode. Either the task is new, or a master has assigned it from a stale read, which
    /// Apache ZooKeeper admits if a removed task had the same version.
    pub(super) fn current_epoch(&self, stat: &Stat) -> u64 {
        if self.epoch > stat.czxid.unsigned_abs() {
            self.epoch
        } else {
            stat.mzxid.unsigned_abs()
        }
    }
}

/// The description that a worker publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerInfo {
    /// The id of the worker. Tasks return to a worker that restarts with the same id.
    pub id: String,
    /// The worker's advertised address.
    pub address: String,
    /// The worker's weight: tasks are distributed in proportion to capacity. It is
    /// [not a limit](crate::guide#sizing-a-worker).
    pub capacity: u32,
    /// Its load as [reported](crate::coordination::Worker::report), in a unit of the application's
    /// choice. Masters ignore it and count tasks.
    #[serde(default)]
    pub load: u64,
    /// The worker's [`min_ready`](Self::min_ready) in milliseconds. The worker publishes 0 once it
    /// has run for that long.
    #[serde(default)]
    pub min_ready_millis: u64,
}

/// The data of a worker's znode.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WorkerRecord {
    #[serde(flatten)]
    pub(super) info: WorkerInfo,
    /// The names that the worker's process has lost recently, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) former_names: Vec<String>,
}

impl WorkerInfo {
    /// Describes a worker with this id and capacity 1.
    pub fn new(id: impl Into<String>) -> Self {
        WorkerInfo {
            id: id.into(),
            address: String::new(),
            capacity: 1,
            load: 0,
            min_ready_millis: 0,
        }
    }

    /// Sets the worker's advertised address.
    #[must_use]
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = address.into();
        self
    }

    /// Sets the worker's weight, relative to the other running workers.
    ///
    /// The capacity is not a limit: a worker that runs alone gets all tasks. See
    /// [Sizing a worker](crate::guide#sizing-a-worker).
    #[must_use]
    pub fn capacity(mut self, capacity: u32) -> Self {
        self.capacity = capacity;
        self
    }

    /// Sets how long the worker must run before the master starts a rebalancing for it. The
    /// default is zero.
    ///
    /// A process that crashes sooner thus takes no task from a balanced cluster, whatever its id.
    /// Meanwhile the worker is *starting*: it takes its own tasks back after a restart, and its
    /// share of those that are new, drained, or recalled for another worker.
    #[must_use]
    #[doc(alias = "minReadySeconds")]
    pub fn min_ready(mut self, time: Duration) -> Self {
        self.min_ready_millis = millis(time);
        self
    }
}

/// Returns the last component of a path.
pub(super) fn name_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Decodes a znode. Logs an invalid one, which counts as missing.
pub(super) fn decoded<T>(path: &str, found: Found) -> Option<(T, Stat)>
where
    Json<T>: Payload,
{
    let (data, stat) = found?;
    decode_or_skip(path, &data).map(|Json(value)| (value, stat))
}

/// Like [`decoded`], for a znode below `tasks`. A replaced task counts as missing too.
pub(super) fn decoded_task(path: &str, found: Found) -> Option<(Task, Stat)> {
    decoded(path, found.filter(|(data, _)| data != REPLACED))
}

/// Inserts, replaces or removes an entry.
pub(super) fn store<T>(map: &mut BTreeMap<String, T>, name: &str, value: Option<T>) {
    match value {
        Some(value) => map.insert(name.to_owned(), value),
        None => map.remove(name),
    };
}

/// Adds an operation that stores the `next` state of a task, unless the task has changed since
/// `stat`. Without a next state, the task is deleted, or only its name is kept if it is replaced.
pub(super) fn write_task(
    write: FencedTransaction,
    path: &str,
    (task, stat): (&Task, &Stat),
    next: Option<Task>,
) -> Result<FencedTransaction, Error> {
    Ok(match next {
        Some(next) => write.set_data_if(path, &next.encode(path)?, stat),
        None if task.replaced => write.set_data_if(path, REPLACED, stat),
        None => write.delete_if(path, stat),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats without field names cannot decode a value that omits a field.
    #[test]
    fn task_serializes_every_field() {
        let value = serde_json::to_value(Task::NEW).unwrap();
        assert_eq!(value.as_object().unwrap().len(), 9);
    }
}
