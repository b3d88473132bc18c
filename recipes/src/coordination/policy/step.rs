//! The steps of a master, and how each changes a task.

use std::sync::Arc;

use quorate_client::Stat;

use crate::coordination::failure::Failure;
use crate::coordination::model::{Task, TaskState, id_of};

/// The maximum length of a plan, which bounds the master's requests in flight.
pub(crate) const MAX_STEPS: usize = 1000;

/// An action of the master on one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) task: Arc<str>,
    pub(crate) action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Assigns a task that has no worker, or whose worker is gone, to the worker with this name.
    Assign(String, Home),
    /// Unassigns the task from a worker that is gone, or ends a removal that involves no worker.
    Free,
    /// Records a crash that the task may have caused.
    Blame(Failure),
    /// Forgets the crashes or failures of a task that has stayed open.
    Acquit,
    /// Asks the task's worker to stop.
    Recall(Home),
    /// Makes the task's worker its home.
    Rehome,
    /// Accepts an operator's request to move the task to the worker with this id.
    Pin(String),
}

/// Whether a move is temporary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Home {
    Keep,
    /// The next worker becomes the task's home.
    Replace,
}

impl Action {
    /// Returns the task after this action; `None` if it is deleted.
    pub(crate) fn apply(&self, task: &Task, stat: &Stat) -> Option<Task> {
        let mut next = task.clone();
        next.home = match self {
            Action::Assign(_, Home::Replace) | Action::Recall(Home::Replace) => None,
            Action::Rehome => task.worker.as_deref().map(|name| id_of(name).to_owned()),
            _ => task.effective_home(),
        };
        next.pinned &= next.home == task.home;
        match self {
            Action::Assign(worker, _) => {
                next.state = TaskState::Opening;
                next.worker = Some(worker.clone());
                if let Some(failure) = &mut next.failure {
                    failure.end_backoff();
                }
                next.fencing_token = None;
                next.predecessors.clear();
                next.home = next.effective_home();
                // Saturate: any client can write any number to the znode.
                next.epoch = task.current_epoch(stat).saturating_add(1);
            }
            Action::Free => return next.released(),
            Action::Blame(crash) => {
                next.failure = Some(crash.clone());
                // After a first crash, the task still waits for the worker's restart.
                if crash.attempts > 1 {
                    return next.released();
                }
            }
            // The task may have crashed this worker too, which only the session's expiry will show.
            Action::Recall(_) => {
                next.state = TaskState::Closing;
                next.failure = task.crash().cloned();
            }
            Action::Rehome => next.failure = task.crash().cloned(),
            Action::Acquit => next.failure = None,
            Action::Pin(id) => {
                next.home = Some(id.clone());
                next.pinned = true;
                next.failure = None;
            }
        }
        Some(next)
    }
}
