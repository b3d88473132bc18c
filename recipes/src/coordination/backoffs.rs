//! Backs off the ids of workers that keep crashing, or whose tasks fail (spec: recipes,
//! section 3.14). All state is in the znodes below `backoff`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::board::Board;
use super::model::{TaskState, id_of};

/// The bounds of the backoff after crashes, in milliseconds. It starts with the second crash, and
/// doubles with each further one.
const MIN_BACKOFF: u64 = 60_000;
const MAX_BACKOFF: u64 = 300_000;
/// The backoff of a worker whose tasks fail, and the time for which a record outlasts its backoff.
const TEN_MINUTES: u64 = 600_000;

/// The recent crashes or failures of the workers with one id, from [`Overview`](super::Overview).
///
/// The [guide](crate::guide#backoff) describes the effect. The master deletes the record ten
/// minutes after the end of the backoff.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerBackoff {
    /// The reason, for operators.
    pub reason: String,
    /// The end of the backoff, in milliseconds since the Unix epoch. A first crash causes no
    /// backoff, so this is the time at which the master has recorded it.
    pub until_millis: u64,
    /// The number of crashes, without those during a backoff; 0 if the worker's tasks fail.
    pub crashes: u32,
    /// The znode name of the worker that has crashed or failed last.
    pub worker: String,
}

impl WorkerBackoff {
    pub(super) fn is_in_force(&self, now_millis: u64) -> bool {
        now_millis < self.until_millis
    }

    fn after_crash(earlier: Option<&Self>, worker: &str, now_millis: u64) -> Self {
        // A crash during the backoff renews it, and took no new task out of service.
        let crashes = earlier.map_or(1, |it| {
            let is_counted = it.crashes == 0 || !it.is_in_force(now_millis);
            it.crashes.saturating_add(is_counted.into())
        });
        let (reason, delay) = match crashes.checked_sub(2) {
            Some(more) => ("it keeps crashing", MIN_BACKOFF << more.min(10)),
            None => ("it has crashed once", 0),
        };
        WorkerBackoff {
            reason: reason.to_owned(),
            until_millis: now_millis + delay.min(MAX_BACKOFF),
            crashes,
            worker: worker.to_owned(),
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
        let (mut updates, serving) = (BTreeMap::new(), self.serving());
        for (id, it) in &self.backoffs {
            let has_recovered = it.crashes == 0
                && (serving.contains(&it.worker) || !self.workers.contains_key(&it.worker));
            // An end that no backoff can reach comes from a wrong clock.
            let is_too_late = it.until_millis > now_millis + 2 * TEN_MINUTES;
            if has_recovered || is_too_late || it.until_millis + TEN_MINUTES <= now_millis {
                updates.insert(id.clone(), Update::default());
            }
        }
        for worker in &self.tasks.failing {
            let record = Some(WorkerBackoff {
                reason: "its tasks fail, and none has opened".to_owned(),
                until_millis: now_millis + TEN_MINUTES,
                crashes: 0,
                worker: worker.clone(),
            });
            let crashed = None;
            updates.insert(id_of(worker).to_owned(), Update { crashed, record });
        }
        let missing = |name: &&String| !self.workers.contains_key(*name);
        for worker in self.running.keys().filter(missing) {
            let (id, crashed) = (id_of(worker), Some(worker.clone()));
            let record = (!self.drained.contains_key(id))
                .then(|| WorkerBackoff::after_crash(self.backoffs.get(id), worker, now_millis));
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
