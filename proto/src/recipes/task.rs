//! The JSON in the znode of a cluster's task (spec: recipes, section 3.14).

use std::ops::Not;

use serde::{Deserialize, Serialize};

/// The data that remains of a replaced task. The znode then holds no task, and only keeps the name.
pub const REPLACED: &[u8] = br#"{"state":"replaced"}"#;

/// The data of an assignment that recalls the task from its worker.
pub const STOP: &str = "stop";

/// A task, whose state is an `S`, whose failure is an `F`, and whose predecessors are `P`s. The
/// fields that have their default are not stored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaskRecord<S, F = FailureRecord, P = PredecessorRecord> {
    /// The state.
    pub state: S,
    /// The name of the worker's znode.
    pub worker: Option<String>,
    /// The number of the assignment.
    pub epoch: u64,
    /// The id of the worker to which the task returns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// Whether an operator has chosen the home.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub pinned: bool,
    /// The last failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<F>,
    /// The token of the assignment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fencing_token: Option<i64>,
    /// The tasks that must stop before this one is assigned or deleted.
    #[serde(default = "Vec::new", skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<P>,
    /// Whether a task that is being removed leaves [`REPLACED`] behind.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub replaced: bool,
}

/// The part of a predecessor that operators see.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PredecessorRecord {
    /// The name of the task.
    pub name: String,
    /// The epoch of its last assignment.
    #[serde(default)]
    pub epoch: u64,
}

/// Returns whether a predecessor with this epoch may be served, given the worker and the epoch of the
/// task that has its name.
pub fn may_be_served(predecessor_epoch: u64, worker: Option<&str>, epoch: u64) -> bool {
    worker.is_some() && epoch <= predecessor_epoch
}

/// The part of a task's last failure that operators see.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FailureRecord {
    /// The number of consecutive failures.
    pub attempts: u32,
    /// The name of the worker's znode.
    pub worker: String,
    /// The start of the error message.
    pub error: String,
    /// The end of the backoff, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub until_millis: u64,
}
