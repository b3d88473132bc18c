//! Finds the task that crashes its workers (spec: recipes, section 3.14).
//!
//! The first crash makes suspects of the tasks that were new on the worker. After the second, they
//! are retried separately, until a crash has only one.

use std::sync::Arc;
use std::time::Duration;

use super::model::{CRASH, Failure, SOLE_CRASH, TaskState, millis};
use super::step::{Action, Step};
use super::task_table::{
    Entry, MAX_CRASH_BACKOFF, STABLE_AFTER, Suspicion, TaskTable, Timer, fraction,
};

/// The first backoff of a sole suspect. It quadruples with each crash after the second, and once
/// more if the task was still opening, which is stronger evidence.
const MIN_CRASH_BACKOFF: Duration = Duration::from_secs(15);
/// The bounds of the time over which the retries of several suspects are spread. It also quadruples.
const MIN_SPREAD: Duration = Duration::from_secs(4);
const MAX_SPREAD: Duration = Duration::from_secs(30);

/// Returns the steps that record the crash of `worker` in its suspects.
pub(super) fn blame(tasks: &TaskTable, worker: &str, now_millis: u64) -> Vec<Step> {
    let is_candidate = |Entry { task, stat, .. }: &Entry| match task.state {
        TaskState::Removing => false,
        // Without a token, the suspect was assigned to a process that was already dead.
        _ if task.crash().is_some() => task.fencing_token.is_some(),
        TaskState::Opening => true,
        _ => now_millis.saturating_sub(stat.mtime.unsigned_abs()) < millis(STABLE_AFTER),
    };
    let mut suspects = tasks.assigned_to(worker);
    suspects.retain(|(_, it)| is_candidate(it));
    // A task that has opened while another was still opening is as new as that one.
    let opening = (suspects.iter()).filter(|(_, it)| it.task.state == TaskState::Opening);
    let since = opening.map(|(_, it)| it.stat.mzxid).min().unwrap_or(0);
    let rank = |it: &Entry| (it.stat.mzxid >= since, it.task.crash().is_some());
    let top = suspects.iter().map(|(_, it)| rank(it)).max();
    suspects.retain(|(_, it)| Some(rank(it)) == top);
    let is_sole = suspects.len() == 1 && has_room(tasks);
    let step = |(name, Entry { task, .. }): (&Arc<str>, &Entry)| {
        let attempts = task.crash().map_or(1, |it| it.attempts.saturating_add(1));
        let factor = attempts.checked_sub(2).map_or(0, |n| 4_u32.pow(n.min(3)));
        let backoff = match task.state {
            _ if !is_sole => MAX_SPREAD
                .min(MIN_SPREAD * factor)
                .mul_f64(fraction((name, attempts))),
            TaskState::Opening => MIN_CRASH_BACKOFF * factor * 4,
            _ => MIN_CRASH_BACKOFF * factor,
        };
        let crash = Failure {
            attempts,
            worker: worker.to_owned(),
            error: if is_sole { SOLE_CRASH } else { CRASH }.to_owned(),
            until_millis: now_millis + millis(backoff.min(MAX_CRASH_BACKOFF)),
        };
        Step {
            task: Arc::clone(name),
            action: Action::Blame(crash),
        }
    };
    suspects.into_iter().map(step).collect()
}

/// Returns whether another task may get the long backoff. A build that crashes on every worker
/// would otherwise leave all tasks in it after the rollback.
fn has_room(tasks: &TaskTable) -> bool {
    let waiting = tasks.cohorts().iter().filter(|(cohort, _)| {
        cohort.suspicion == Some(Suspicion::Sole) && cohort.timer == Some(Timer::Backoff)
    });
    waiting.map(|(_, names)| names.len()).sum::<usize>() < (tasks.entries().len() / 10).max(2)
}
