//! Where a task that has failed, or may have crashed a worker, is retried.

use super::available_worker::AvailableWorker;
use crate::coordination::policy::task_table::{Blame, Cohort, fraction};

/// The least probability that a retry leaves the worker on which the task has failed.
const MIN_MOVE_PROBABILITY: f64 = 0.125;

/// Returns the worker on which a blamed task harms the fewest others, and a crash would identify
/// it: one that has no faults of its own, and is not opening another such task.
pub(super) fn safest_worker(workers: &[AvailableWorker<'_>], cohort: &Cohort) -> Option<usize> {
    // Many blamed tasks must not overload a small worker, but one can go anywhere.
    let is_poison = cohort.blame == Some(Blame::Poison);
    (0..workers.len()).min_by_key(|&at| {
        let worker = &workers[at];
        let load = if is_poison {
            worker.tasks as u64
        } else {
            worker.load()
        };
        let is_avoided = !worker.standing.receives_first_retries();
        (is_avoided, worker.is_opening_blamed_task, load)
    })
}

/// Draws a worker for the next attempt at a failed task, in proportion to capacity.
///
/// A smaller worker receives only as many retries as it would send back, so the loads remain
/// proportional when all tasks fail. The other retries stay where they have failed.
pub(super) fn retry_target(
    workers: &[AvailableWorker<'_>],
    task: &str,
    cohort: &Cohort,
) -> Option<usize> {
    let failed = AvailableWorker::find(workers, cohort.failed_on.as_deref()?);
    let is_preferred = |at: usize| workers[at].standing.receives_first_retries();
    let capacity = |at: usize| f64::from(workers[at].capacity);
    // When most workers fail, their tasks must not all go to the few others.
    let preferred = (0..workers.len()).filter(|at| is_preferred(*at));
    let whole: f64 = (0..workers.len()).map(capacity).sum();
    let would_overload = 2.0 * preferred.map(capacity).sum::<f64>() < whole;
    // A task that fails repeatedly may be one that only a restricted worker can serve.
    let is_open_to_all = cohort.attempts > 1 || would_overload;
    let eligible = (0..workers.len()).filter(|at| is_open_to_all || is_preferred(*at));
    let mut targets = eligible.clone().filter(|at| Some(*at) != failed);
    let total: f64 = eligible.clone().map(capacity).sum();
    let others: f64 = targets.clone().map(capacity).sum();
    let may_stay = failed.is_some_and(is_preferred);
    let least = if may_stay { MIN_MOVE_PROBABILITY } else { 1.0 };
    let mut draw = fraction((task, cohort.attempts));
    let target = targets.find(|&at| {
        draw -= capacity(at) / others * (others / (total - capacity(at))).clamp(least, 1.0);
        draw < 0.0
    });
    target.or(failed).or_else(|| eligible.clone().next_back())
}
