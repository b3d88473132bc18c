//! The master's copy of the tasks, indexed so that planning need not visit each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Stat;
use tokio::time::Instant;

use super::model::{Failure, SOLE_CRASH, Task, TaskState, backoff, id_of, millis};

/// The time after which a task's worker becomes its home, if the task has failed or its home is gone.
pub(super) const SETTLE_AFTER: Duration = Duration::from_secs(600);
/// A task that has been open for this long is no suspect.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(120);
/// The longest backoff of a suspect.
pub(super) const MAX_CRASH_BACKOFF: Duration = Duration::from_secs(600);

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
    /// The workers on which a healthy task has failed, until the master has judged them.
    pub(super) failing: BTreeSet<String>,
    /// An instant, and the wall-clock time at that instant in milliseconds.
    pub(super) clock: Option<(Instant, u64)>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) task: Task,
    pub(super) stat: Stat,
    /// When this master saw the task open, or cease to be open.
    pub(super) since: Instant,
    timer: Option<(Timer, Instant)>,
}

/// All that planning knows of a task. The tasks of a cohort are interchangeable.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cohort {
    pub(super) worker: Option<String>,
    pub(super) state: TaskState,
    pub(super) home: Option<String>,
    pub(super) pinned: bool,
    pub(super) suspicion: Option<Suspicion>,
    /// The worker whose departure ends the effect of a handler's failure.
    pub(super) failed_on: Option<String>,
    /// The number of failures of a task that is ready for a retry; otherwise 0.
    pub(super) attempts: u32,
    pub(super) timer: Option<Timer>,
}

/// The evidence that a task crashes its workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    /// One crash, which any task can suffer. The task moves like any other.
    Once,
    Repeated,
    /// Like `Repeated`, and the task was the only suspect of the last crash.
    Sole,
}

impl Suspicion {
    pub(super) fn of(crash: &Failure) -> Self {
        match crash.attempts {
            ..=1 => Suspicion::Once,
            _ if crash.error == SOLE_CRASH => Suspicion::Sole,
            _ => Suspicion::Repeated,
        }
    }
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

    /// Returns the wall-clock time of `now` in milliseconds.
    pub(super) fn wall_millis(&self, now: Instant) -> u64 {
        self.clock.map_or(0, |(at, wall)| wall + millis(now - at))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(|name| &**name)
    }

    pub(super) fn get(&self, name: &str) -> Option<(&Task, &Stat)> {
        self.entries
            .get(name)
            .map(|entry| (&entry.task, &entry.stat))
    }

    pub(super) fn entries(&self) -> impl ExactSizeIterator<Item = (&str, &Entry)> {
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
        let mut since = now;
        if let Some(before) = before.filter(|it| it.stat.czxid == stat.czxid) {
            let open_epoch = |task: &Task| (task.state == TaskState::Open).then_some(task.epoch);
            if open_epoch(&before.task) == open_epoch(&task) {
                since = before.since;
            }
            if let Some(failure) = &task.failure
                && task.failure != before.task.failure
            {
                self.failures += 1;
                if failure.attempts == 1 && task.crash().is_none() {
                    self.failing.insert(failure.worker.clone());
                }
            }
            // A worker of release 0.2.0 erases the destination of a move when it returns the task.
            if before.task.pinned && task.home.is_none() {
                (task.home, task.pinned) = (before.task.home, true);
            }
        }
        let timer = failure_timer(&task, self.wall_millis(now));
        let entry = Entry {
            task,
            stat,
            since,
            timer: timer.map(|(timer, delay)| (timer, now + delay)),
        };
        self.insert(name, entry);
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
        let is_home = self.task.home.as_deref() == Some(id_of(failed_on));
        self.task
            .worker
            .as_ref()
            .filter(|_| !is_home)
            .or(Some(failed_on))
    }

    fn cohort(&self) -> Cohort {
        let (task, suspicion) = (&self.task, self.task.crash().map(Suspicion::of));
        let is_due = task.worker.is_none() && self.timer.is_none() && suspicion.is_none();
        Cohort {
            worker: task.worker.clone(),
            state: task.state,
            home: task.effective_home(),
            pinned: task.pinned,
            suspicion,
            failed_on: self.failed_on().filter(|_| suspicion.is_none()).cloned(),
            attempts: task
                .failure
                .as_ref()
                .filter(|_| is_due)
                .map_or(0, |it| it.attempts),
            timer: self.timer.map(|(timer, _)| timer),
        }
    }
}

/// Returns the timer of a task that has failed.
fn failure_timer(task: &Task, now_millis: u64) -> Option<(Timer, Duration)> {
    let failure = task.failure.as_ref()?;
    let remaining = Duration::from_millis(failure.until_millis.saturating_sub(now_millis));
    match (task.state, task.crash()) {
        (TaskState::Open, None) => Some((Timer::Probation, SETTLE_AFTER)),
        (TaskState::Open, Some(_)) => Some((Timer::Probation, STABLE_AFTER)),
        _ if task.worker.is_some() => None,
        // A worker whose clock is behind must not cause a busy loop.
        (_, None) => Some((Timer::Backoff, backoff(failure.attempts))),
        (_, Some(_)) => Some((Timer::Backoff, remaining.min(MAX_CRASH_BACKOFF))),
    }
}

/// Hashes a value to a number in `0.0..1.0`.
pub(super) fn fraction(value: impl Hash) -> f64 {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
    fastrand::Rng::with_seed(hash).f64()
}
