//! The master's copy of the tasks, indexed so that planning need not visit each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Stat;
use tokio::time::Instant;

use super::model::{Failure, SOLE_CRASH, Task, TaskState, id_of};

/// The bounds of the delay before a failed task is assigned again. It doubles with each failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The bounds of that delay from the second crash on. It quadruples, since each attempt may take
/// all tasks of a worker out of service.
const MIN_CRASH_BACKOFF: Duration = Duration::from_secs(2);
const MAX_CRASH_BACKOFF: Duration = Duration::from_secs(600);
/// Workers that leave one after another without a drain can make a healthy task a suspect this often.
const DOUBTFUL_CRASHES: u32 = 6;
/// The time after which a task's worker becomes its home, if the task has failed or its home is gone.
pub(super) const SETTLE_AFTER: Duration = Duration::from_secs(600);

/// The names of the tasks in each cohort. A cluster at rest has one cohort per worker.
pub(super) type Cohorts = BTreeMap<Cohort, BTreeSet<Arc<str>>>;

/// All tasks, by name and by cohort.
#[derive(Debug, Default)]
pub(super) struct TaskTable {
    /// Boxed, because a B-tree that is filled in order leaves half of its slots empty.
    entries: BTreeMap<Arc<str>, Box<Entry>>,
    cohorts: Cohorts,
    deadlines: BTreeSet<(Instant, Arc<str>)>,
    /// The number of new failures, until the monitor resets it.
    pub(super) failures: u64,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) task: Task,
    pub(super) stat: Stat,
    /// When this master saw the task open, or cease to be open.
    pub(super) since: Instant,
    /// When this master saw the task open on its current worker. A recall keeps this.
    pub(super) opened: Option<Instant>,
    /// The servers' time of that opening, or else of the assignment.
    pub(super) started_millis: i64,
    /// Whether the task was a suspect when it last lost a worker, and has not settled since.
    pub(super) is_suspect: bool,
    timer: Option<(Timer, Instant)>,
}

/// All that planning knows of a task. The tasks of a cohort are interchangeable.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cohort {
    pub(super) worker: Option<String>,
    pub(super) state: TaskState,
    pub(super) home: Option<String>,
    pub(super) pinned: bool,
    /// The worker whose departure ends the effect of a failure.
    pub(super) failed_on: Option<String>,
    /// The number of failures of a task that is ready for a retry; otherwise 0.
    pub(super) attempts: u32,
    pub(super) timer: Option<Timer>,
}

/// The meaning of a task's running timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// The master leaves the task alone, because its handler or its last update has failed.
    Backoff,
    /// Like `Backoff`, but a server has rejected the update, and may do so indefinitely.
    Rejected,
    /// The task is open again, but its failure still counts.
    Probation,
}

impl TaskTable {
    pub(super) fn cohorts(&self) -> &Cohorts {
        &self.cohorts
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(|name| &**name)
    }

    pub(super) fn get(&self, name: &str) -> Option<(&Task, &Stat)> {
        self.entries
            .get(name)
            .map(|entry| (&entry.task, &entry.stat))
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.entries.iter().map(|(name, entry)| (&**name, &**entry))
    }

    /// Returns the tasks of the worker with this name.
    pub(super) fn assigned_to(&self, worker: &str) -> Vec<(&Arc<str>, &Entry)> {
        let own = self
            .cohorts
            .iter()
            .filter(|(cohort, _)| cohort.worker.as_deref() == Some(worker));
        let names = own.flat_map(|(_, names)| names);
        names.map(|name| (name, &*self.entries[name])).collect()
    }

    pub(super) fn mark_suspect(&mut self, name: &str) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.is_suspect = true;
        }
    }

    /// Records the state of a task; `None` if it is gone.
    pub(super) fn set(&mut self, name: &str, found: Option<(Task, Stat)>, now: Instant) {
        let known = self.get(name).map(|(_, stat)| stat.mzxid);
        if known == found.as_ref().map(|(_, stat)| stat.mzxid) {
            return;
        }
        let before = self.remove(name);
        let Some((mut task, stat)) = found else {
            return;
        };
        let (mut since, mut is_suspect, mut is_new_failure) = (now, false, true);
        let (mut opened, mut started_millis) =
            ((task.state == TaskState::Open).then_some(now), stat.mtime);
        if let Some(before) = before.filter(|it| it.stat.czxid == stat.czxid) {
            let open_epoch = |task: &Task| (task.state == TaskState::Open).then_some(task.epoch);
            if open_epoch(&before.task) == open_epoch(&task) {
                since = before.since;
            }
            if before.task.epoch == task.epoch && (before.opened.is_some() || opened.is_none()) {
                (opened, started_millis) = (before.opened, before.started_millis);
            }
            is_suspect = before.is_suspect && now - before.since < SETTLE_AFTER;
            is_new_failure = task.failure.is_some() && task.failure != before.task.failure;
            self.failures += u64::from(is_new_failure);
            // A worker of release 0.2.0 erases the destination of a move when it returns the task.
            if before.task.pinned && task.home.is_none() {
                (task.home, task.pinned) = (before.task.home, true);
            }
        }
        let timer =
            failure_timer(name, &task, is_new_failure).map(|(timer, delay)| (timer, now + delay));
        self.insert(
            name,
            Entry {
                task,
                stat,
                since,
                opened,
                started_millis,
                is_suspect,
                timer,
            },
        );
    }

    /// Excludes a task from plans until `deadline`, or until it changes.
    pub(super) fn postpone(&mut self, name: &str, timer: Timer, deadline: Instant) {
        self.set_timer(name, Some((timer, deadline)));
    }

    /// Ends the timers that are due, and returns the next deadline.
    pub(super) fn advance(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let (deadline, name) = self.deadlines.first()?.clone();
            if deadline > now {
                return Some(deadline);
            }
            self.set_timer(&name, None);
        }
    }

    fn set_timer(&mut self, name: &str, timer: Option<(Timer, Instant)>) {
        if let Some(entry) = self.remove(name) {
            self.insert(name, Entry { timer, ..entry });
        }
    }

    fn insert(&mut self, name: &str, entry: Entry) {
        let name = Arc::from(name);
        if let Some((_, deadline)) = entry.timer {
            self.deadlines.insert((deadline, Arc::clone(&name)));
        }
        let cohort = self.cohorts.entry(entry.cohort()).or_default();
        cohort.insert(Arc::clone(&name));
        self.entries.insert(name, Box::new(entry));
    }

    fn remove(&mut self, name: &str) -> Option<Entry> {
        let (name, entry) = self.entries.remove_entry(name)?;
        let cohort = entry.cohort();
        if let Some(names) = self.cohorts.get_mut(&cohort) {
            names.remove(&name);
            if names.is_empty() {
                self.cohorts.remove(&cohort);
            }
        }
        if let Some((_, deadline)) = entry.timer {
            self.deadlines.remove(&(deadline, name));
        }
        Some(*entry)
    }
}

impl Entry {
    /// Returns the worker of the last failure. Unless that is the home, the current worker stands
    /// in for it, or a mass failure would leave a cohort for every triple of workers.
    fn failed_on(&self) -> Option<&String> {
        let failed_on = &self.task.failure.as_ref()?.worker;
        if self.task.crash().is_some() {
            // After its backoff, the task moves like any other.
            let is_resting = self.task.state == TaskState::Open || self.timer.is_some();
            return is_resting.then_some(failed_on);
        }
        let is_home = self.task.home.as_deref() == Some(id_of(failed_on));
        self.task
            .worker
            .as_ref()
            .filter(|_| !is_home)
            .or(Some(failed_on))
    }

    fn cohort(&self) -> Cohort {
        let task = &self.task;
        let is_due = task.worker.is_none() && self.timer.is_none();
        Cohort {
            worker: task.worker.clone(),
            state: task.state,
            home: task.effective_home(),
            pinned: task.pinned,
            failed_on: self.failed_on().cloned(),
            attempts: task
                .failure
                .as_ref()
                .filter(|_| is_due)
                .map_or(0, |it| it.attempts),
            timer: self.timer.map(|(timer, _)| timer),
        }
    }
}

/// Returns the timer of a task that has failed. A crash outlasts moves, but delays only one retry.
fn failure_timer(name: &str, task: &Task, is_new: bool) -> Option<(Timer, Duration)> {
    let failure = task.failure.as_ref()?;
    match task.state {
        TaskState::Open => Some((Timer::Probation, SETTLE_AFTER)),
        _ if task.worker.is_some() => None,
        _ if task.crash().is_none() => Some((Timer::Backoff, backoff(failure.attempts))),
        _ => is_new.then(|| (Timer::Backoff, crash_backoff(name, failure))),
    }
}

fn backoff(attempts: u32) -> Duration {
    let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
    MAX_BACKOFF.min(MIN_BACKOFF * factor)
}

/// Spreads the retries of several suspects over a short time, so that the next crash has only one.
fn crash_backoff(task: &str, crash: &Failure) -> Duration {
    let delay = MIN_CRASH_BACKOFF * 4_u32.saturating_pow(crash.attempts.saturating_sub(2));
    if crash.error == SOLE_CRASH {
        let is_certain = crash.attempts > DOUBTFUL_CRASHES;
        delay.min(if is_certain {
            MAX_CRASH_BACKOFF
        } else {
            MAX_BACKOFF
        })
    } else {
        delay
            .min(MAX_BACKOFF)
            .mul_f64(fraction((task, crash.attempts)))
    }
}

/// Hashes a value to a number in `0.0..1.0`.
pub(super) fn fraction(value: impl Hash) -> f64 {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
    fastrand::Rng::with_seed(hash).f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limit() {
        let delays = [0, 1, 2, 3, 10, u32::MAX].map(|attempts| backoff(attempts).as_millis());
        assert_eq!(delays, [100, 100, 200, 400, 30_000, 30_000]);
    }
}
