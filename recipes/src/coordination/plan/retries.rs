//! Where a task that has failed, or may have crashed a worker, is retried.

use super::{Group, Planner, is_suspect};
use crate::coordination::model::TaskState;
use crate::coordination::task_table::Suspicion;
use crate::coordination::task_table::{Cohort, fraction};

/// The least probability that a retry leaves the worker on which the task has failed.
const MIN_MOVE_PROBABILITY: f64 = 0.125;

/// The tasks that a worker has, and that its crash would take out of service.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    tasks: usize,
    is_opening_suspect: bool,
}

impl Load {
    pub(super) fn add(&mut self, tasks: usize, is_opening_suspect: bool) {
        self.tasks += tasks;
        self.is_opening_suspect |= is_opening_suspect;
    }
}

impl Planner<'_> {
    pub(super) fn count_loads(&mut self, groups: &[Group<'_>]) {
        for group in groups {
            let is_opening = group.cohort.state == TaskState::Opening;
            if let Some(host) = group.host {
                self.loads[host].add(group.names.len(), is_opening && is_suspect(group.cohort));
            }
        }
    }

    /// Returns the worker on which a suspect harms the fewest tasks, and a crash would identify it:
    /// one that is proven, and is not opening another suspect.
    pub(super) fn safest_worker(&self, cohort: &Cohort) -> Option<usize> {
        // Many suspects must not overload a small worker, but one can go anywhere.
        let is_sole = cohort.suspicion == Some(Suspicion::Sole);
        (0..self.loads.len()).min_by_key(|&at| {
            let (load, weight) = (
                self.loads[at],
                if is_sole { 1 } else { self.capacities[at] },
            );
            let is_avoided = self.roster.prefers_proven && self.is_unproven[at];
            let tasks = ((load.tasks as u64) << 32) / u64::from(weight);
            (is_avoided, load.is_opening_suspect, tasks)
        })
    }

    /// Draws a worker for the next attempt at a failed task, in proportion to capacity.
    ///
    /// A smaller worker receives only as many retries as it would send back, so the loads remain
    /// proportional when all tasks fail. The other retries stay where they have failed.
    pub(super) fn retry_target(&self, task: &str, cohort: &Cohort) -> Option<usize> {
        let failed = self
            .workers
            .binary_search(&cohort.failed_on.as_deref()?)
            .ok();
        let is_doubtful = |at: usize| self.roster.prefers_proven && self.is_unproven[at];
        // After one failure, which may be transient, an unproven worker is the worse choice.
        let is_avoided = |at: usize| cohort.attempts <= 1 && is_doubtful(at);
        let capacity = |at: usize| f64::from(self.capacities[at]);
        let eligible = (0..self.workers.len()).filter(|at| !is_avoided(*at));
        let mut targets = eligible.clone().filter(|at| Some(*at) != failed);
        let total: f64 = eligible.clone().map(capacity).sum();
        let others: f64 = targets.clone().map(capacity).sum();
        let may_stay = failed.is_some_and(|at| !is_doubtful(at));
        let least = if may_stay { MIN_MOVE_PROBABILITY } else { 1.0 };
        let mut draw = fraction((task, cohort.attempts));
        let target = targets.find(|&at| {
            draw -= capacity(at) / others * (others / (total - capacity(at))).clamp(least, 1.0);
            draw < 0.0
        });
        target.or(failed).or_else(|| eligible.clone().next_back())
    }
}
