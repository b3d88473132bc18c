//! Decides which tasks may have crashed a worker.

use std::collections::BTreeMap;
use std::iter::from_fn;
use std::sync::Arc;

use super::model::{CRASH, SOLE_CRASH, TaskState, id_of};
use super::step::{Action, MAX_STEPS, Step};
use super::task_table::{Entry, TaskTable};

/// Tasks that change within this many milliseconds count as opening together.
const TOGETHER_MILLIS: i64 = 1000;

/// The crashes that are yet to be recorded, by task: its `mzxid` at the time, and the error.
#[derive(Debug, Default)]
pub(super) struct Blame(BTreeMap<Arc<str>, (i64, &'static str)>);

/// The likely cause of a crash.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Worker,
    /// A suspect has also been on another worker that crashed.
    Unclear,
    /// A task that was the only suspect of its last crash has been retried.
    Task,
}

impl Blame {
    /// Suspects the tasks that a lost worker was opening, or had opened last unless they are stable.
    /// If the worker `is_sick`, only a known culprit is suspected.
    pub(super) fn examine(
        &mut self,
        tasks: &mut TaskTable,
        worker: &str,
        is_sick: bool,
        is_stable: impl Fn(&Entry) -> bool,
    ) -> Cause {
        let mut suspects = tasks.assigned_to(worker);
        let has_victims = suspects.len() > 1;
        suspects.retain(|(_, it)| it.task.state != TaskState::Removing && !is_stable(it));
        let culprit = culprit(&suspects).filter(|_| has_victims);
        let latest = suspects
            .iter()
            .map(|(_, it)| it.started_millis)
            .max()
            .unwrap_or(0);
        suspects.retain(|(name, it)| match culprit {
            Some(culprit) => *name == culprit,
            None => {
                !is_sick && (it.opened.is_none() || latest - it.started_millis < TOGETHER_MILLIS)
            }
        });
        let error = if suspects.len() == 1 && has_victims {
            SOLE_CRASH
        } else {
            CRASH
        };
        let mut crashes = suspects.iter().filter_map(|(_, it)| it.task.crash());
        let cause = match culprit {
            Some(_) => Cause::Task,
            None if crashes.any(|it| id_of(&it.worker) != id_of(worker)) => Cause::Unclear,
            None => Cause::Worker,
        };
        for (name, entry) in &suspects {
            let is_blamed = match entry.task.crash() {
                // An earlier master may have recorded this crash.
                Some(crash) => crash.worker != worker,
                // An ordinary restart also leaves open tasks behind.
                None => entry.opened.is_none() || entry.is_suspect,
            };
            if is_blamed {
                self.0.insert(Arc::clone(name), (entry.stat.mzxid, error));
            }
        }
        for name in Vec::from_iter(suspects.into_iter().map(|(name, _)| Arc::clone(name))) {
            tasks.mark_suspect(&name);
        }
        cause
    }

    /// Forgets the tasks that have changed since they were blamed.
    pub(super) fn prune(&mut self, tasks: &TaskTable) {
        self.0.retain(|name, (mzxid, _)| {
            tasks
                .get(name)
                .is_some_and(|(_, stat)| stat.mzxid == *mzxid)
        });
    }

    /// Returns the next steps. Each is attempted only once, so that a rejection delays no task.
    pub(super) fn take_steps(&mut self) -> Vec<Step> {
        let next = from_fn(|| self.0.pop_first()).take(MAX_STEPS);
        next.map(|(task, (_, error))| Step {
            task,
            action: Action::Blame(error),
        })
        .collect()
    }
}

/// Returns the task with the most crashes, at least two, that was the only suspect of its last.
fn culprit<'a>(suspects: &[(&'a Arc<str>, &Entry)]) -> Option<&'a Arc<str>> {
    let crashes = suspects
        .iter()
        .filter_map(|(name, it)| Some((*name, it.task.crash()?)));
    let known = crashes.filter(|(_, it)| it.error == SOLE_CRASH && it.attempts > 1);
    known
        .max_by_key(|(_, it)| it.attempts)
        .map(|(name, _)| name)
}
