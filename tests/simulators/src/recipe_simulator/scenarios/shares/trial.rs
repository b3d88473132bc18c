//! Follows the one task that a worker receives during its probation.

use quorate_proto::TxnEntry;
use quorate_recipes::coordination::{BackoffStage, Task, WorkerBackoff};

use super::PATH;
use crate::recipe_simulator::scenarios::{parts, written};

/// The probation of the workers in one slot.
pub(super) struct Trial {
    /// The start of their ids and names.
    prefix: String,
    is_on_probation: bool,
    task: Option<String>,
    /// The task of a trial that has begun since the last sample.
    unsampled: Option<String>,
}

impl Trial {
    pub(super) fn of_slot(slot: usize) -> Self {
        Trial {
            prefix: format!("{slot}-"),
            is_on_probation: false,
            task: None,
            unsampled: None,
        }
    }

    /// Returns the first task that was assigned during a probation, until another slot gets it. If a
    /// trial has begun and ended since the last sample, it returns that trial's task once.
    pub(super) fn sample(&mut self) -> Option<String> {
        self.unsampled.take().or_else(|| self.task.clone())
    }

    pub(super) fn committed(&mut self, entry: &TxnEntry<'_>) {
        let backoffs = format!("{PATH}/backoff/{}", self.prefix);
        let tasks = format!("{PATH}/tasks/");
        for (path, data) in parts(entry).iter().filter_map(written) {
            if path.starts_with(&backoffs) {
                let backoff: WorkerBackoff = serde_json::from_slice(data).expect("a backoff");
                self.is_on_probation = backoff.stage == Some(BackoffStage::Probation);
            } else if let Some(name) = path.strip_prefix(&tasks) {
                let task: Task = serde_json::from_slice(data).expect("a task");
                // A task that is blamed for the crash waits without a worker.
                if let Some(worker) = &task.worker {
                    self.note_assignment(name, worker);
                }
            }
        }
    }

    fn note_assignment(&mut self, name: &str, worker: &str) {
        if !worker.starts_with(&self.prefix) {
            self.task.take_if(|task| task == name);
        } else if self.is_on_probation && self.task.is_none() {
            self.task = Some(name.to_owned());
            self.unsampled = Some(name.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_between_two_samples_is_sampled_once() {
        let mut trial = Trial::of_slot(0);
        trial.is_on_probation = true;
        trial.note_assignment("task", "0-sick");
        trial.note_assignment("task", "1-healthy");
        assert_eq!(trial.sample().as_deref(), Some("task"));
        assert_eq!(trial.sample(), None);
    }
}
