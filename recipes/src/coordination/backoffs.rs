//! Backs off the ids of workers that keep crashing, or whose tasks fail (spec: recipes,
//! section 3.14). All state is in the znodes below `backoff`.

use std::collections::{BTreeMap, BTreeSet};

use super::board::Board;
use super::model::{TaskState, WorkerBackoff, id_of};

/// The bounds of the backoff after crashes, in milliseconds. It starts with the second crash, and
/// doubles with each further one.
const MIN_BACKOFF: u64 = 60_000;
const MAX_BACKOFF: u64 = 300_000;
/// The backoff of a worker whose tasks fail, and the time for which a record outlasts its backoff.
const TEN_MINUTES: u64 = 600_000;

impl WorkerBackoff {
    pub(super) fn is_in_force(&self, now_millis: u64) -> bool {
        now_millis < self.until_millis
    }

    /// Returns the number of crashes after another one.
    fn count_crash(&self, now_millis: u64) -> u32 {
        // A crash during the backoff renews it, and took no new task out of service.
        let is_counted = self.is_failing || !self.is_in_force(now_millis);
        self.crashes.saturating_add(is_counted.into())
    }

    fn after_crashes(crashes: u32, worker: &str, now_millis: u64) -> Self {
        let (reason, delay) = match crashes.checked_sub(2) {
            Some(more) => ("it keeps crashing", MIN_BACKOFF << more.min(10)),
            None => ("it has crashed once", 0),
        };
        WorkerBackoff {
            reason: reason.to_owned(),
            until_millis: now_millis + delay.min(MAX_BACKOFF),
            crashes,
            worker: worker.to_owned(),
            ..WorkerBackoff::default()
        }
    }
}

/// A write to the record of an id.
#[derive(Debug, Default)]
pub(super) struct Update {
    /// The worker whose crash the write records, by deleting its marker.
    pub(super) crashed: Option<String>,
    /// `None` deletes the record.
    pub(super) record: Option<WorkerBackoff>,
}

impl Board {
    /// Returns the writes that are due, by id.
    pub(super) fn backoff_updates(&self, now_millis: u64) -> BTreeMap<String, Update> {
        let (mut updates, serving) = (BTreeMap::<_, Update>::new(), self.serving());
        for (id, it) in &self.backoffs {
            let has_recovered = it.is_failing
                && (serving.contains(&it.worker) || !self.workers.contains_key(&it.worker));
            // An end that no backoff can reach comes from a wrong clock.
            let is_too_late = it.until_millis > now_millis + 2 * TEN_MINUTES;
            if has_recovered || is_too_late || it.until_millis + TEN_MINUTES <= now_millis {
                updates.entry(id.clone()).or_default().record = (has_recovered && it.crashes > 0)
                    .then(|| WorkerBackoff::after_crashes(it.crashes, &it.worker, now_millis));
            }
        }
        for worker in &self.tasks.failing {
            let id = id_of(worker);
            updates.entry(id.to_owned()).or_default().record = Some(WorkerBackoff {
                reason: "its tasks fail, and none has opened".to_owned(),
                until_millis: now_millis + TEN_MINUTES,
                crashes: self.backoffs.get(id).map_or(0, |it| it.crashes),
                is_failing: true,
                was_unproven: false,
                worker: worker.clone(),
            });
        }
        let missing = |it: &(&String, _)| !self.workers.contains_key(it.0);
        for (worker, &was_unproven) in self.running.iter().filter(missing) {
            let (id, crashed) = (id_of(worker), Some(worker.clone()));
            let crashes = (self.backoffs.get(id)).map_or(1, |it| it.count_crash(now_millis));
            let mut record = WorkerBackoff::after_crashes(crashes, worker, now_millis);
            record.was_unproven = was_unproven && crashes == 1;
            let record = (!self.drained.contains_key(id)).then_some(record);
            updates.insert(id.to_owned(), Update { crashed, record });
        }
        updates
    }

    /// Returns the record of a worker's id, if its backoff is in force.
    pub(super) fn backoff_of(&self, worker: &str, now_millis: u64) -> Option<&WorkerBackoff> {
        let record = self.backoffs.get(id_of(worker));
        record.filter(|it| it.is_in_force(now_millis))
    }

    /// Forgets the failures on workers that are gone, have an open task, or are backed off.
    pub(super) fn judge_failures(&mut self, now_millis: u64) {
        let serving = self.serving();
        let is_failing = |name: &&String| {
            self.workers.contains_key(*name)
                && !serving.contains(name)
                && self.backoff_of(name, now_millis).is_none()
        };
        let failing = self.tasks.failing.iter().filter(is_failing);
        self.tasks.failing = failing.cloned().collect();
    }

    /// Returns the names of the workers that have an open task.
    fn serving(&self) -> BTreeSet<&String> {
        let cohorts = self.tasks.cohorts().keys();
        let open = cohorts.filter(|it| it.state == TaskState::Open);
        open.filter_map(|it| it.worker.as_ref()).collect()
    }
}
