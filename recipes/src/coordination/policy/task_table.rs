//! The master's copy of the tasks, indexed so that planning need not visit each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Stat;
use tokio::time::Instant;

use crate::coordination::backoff::HEALTHY_SERVICE;
use crate::coordination::failure::{Cause, Failure};
use crate::coordination::model::{Predecessor, Task, TaskState, id_of};

/// A task that has been open for this long is not blamed for a crash.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(120);
/// The longest time for which the master leaves a task offline.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(600);

/// The load of each worker that has tasks, by name.
pub(super) type Loads = BTreeMap<String, Load>;

/// The names of the tasks in each cohort. A cluster at rest has one cohort per worker.
pub(crate) type Cohorts = BTreeMap<Cohort, BTreeSet<Arc<str>>>;

/// All tasks, by name and by cohort.
#[derive(Debug, Default)]
pub(crate) struct TaskTable {
    /// Boxed, because a B-tree that is filled in order leaves half of its slots empty.
    entries: BTreeMap<Arc<str>, Box<Entry>>,
    cohorts: Cohorts,
    deadlines: BTreeSet<(Instant, Arc<str>)>,
    /// The number of new failures, until the monitor resets it.
    pub(crate) failures: u64,
    /// The complaints that the master has yet to dismiss or record.
    pub(super) complaints: Vec<Complaint>,
    /// The former names of the processes that have rejoined.
    rejoined: BTreeSet<String>,
}

/// The first failure of a task, which may be the fault of its worker.
#[derive(Debug)]
pub(super) struct Complaint {
    pub(crate) worker: String,
    /// A zxid at which the task had already failed.
    pub(super) zxid: i64,
    /// Whether the task failed early on that worker, and has now opened on another.
    pub(super) has_opened_elsewhere: bool,
}

/// A summary of one worker's tasks.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub(crate) open: usize,
    /// Whether the worker is opening a task whose handler has not failed before.
    pub(super) is_opening: bool,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) task: Task,
    pub(crate) stat: Stat,
    /// When this master saw the task open, or cease to be open.
    pub(crate) since: Instant,
    /// Whether the master saw that change happen, and did not merely load the task then.
    pub(super) is_since_exact: bool,
    /// Whether the last failure came before the task had given healthy service.
    has_failed_early: bool,
    /// Whether the task has predecessors, and the master has not seen all of them stop.
    is_blocked: bool,
    blame: Option<Blame>,
    timer: Option<(Timer, Instant)>,
}

/// All that planning knows of a task. The tasks of a cohort are interchangeable.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cohort {
    pub(crate) worker: Option<String>,
    pub(crate) state: TaskState,
    pub(super) home: Option<String>,
    pub(super) pinned: bool,
    /// Whether a predecessor may still be served.
    pub(super) is_blocked: bool,
    pub(crate) blame: Option<Blame>,
    /// Whether the task was backed off for a crash, and has not been assigned since.
    pub(super) awaits_crash_retry: bool,
    /// The worker whose departure ends the effect of a handler's failure.
    pub(super) failed_on: Option<String>,
    /// The number of failures of a task that is ready for a retry; otherwise 0.
    pub(crate) attempts: u32,
    pub(crate) timer: Option<Timer>,
}

/// The evidence that a task crashes its workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Blame {
    /// The worker has rejoined, so it had not crashed.
    Withdrawn,
    /// One crash, which any task can suffer. The task moves like any other.
    Once,
    Repeated,
    /// Like `Repeated`, and no other task was blamed for the last crash.
    Poison,
}

/// The meaning of a task's running timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The master leaves the task alone, because its handler or its last update has failed.
    Backoff,
    /// Like `Backoff`, but a server has rejected the update, and may do so indefinitely.
    Rejected,
    /// The task is open again, but its failure still counts.
    Recovery,
}

impl TaskTable {
    pub(crate) fn cohorts(&self) -> &Cohorts {
        &self.cohorts
    }

    pub(super) fn loads(&self) -> Loads {
        let mut loads = BTreeMap::<&str, Load>::new();
        for (cohort, names) in &self.cohorts {
            let Some(worker) = &cohort.worker else {
                continue;
            };
            let load = loads.entry(worker).or_default();
            match cohort.state {
                TaskState::Open => load.open += names.len(),
                TaskState::Opening => load.is_opening |= cohort.failed_on.is_none(),
                _ => {}
            }
        }
        loads
            .into_iter()
            .map(|(name, load)| (name.to_owned(), load))
            .collect()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(|name| &**name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<(&Task, &Stat)> {
        self.entries
            .get(name)
            .map(|entry| (&entry.task, &entry.stat))
    }

    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = (&str, &Entry)> {
        self.entries.iter().map(|(name, entry)| (&**name, &**entry))
    }

    /// Returns the tasks of the worker with this name.
    pub(crate) fn assigned_to(&self, worker: &str) -> Vec<(&Arc<str>, &Entry)> {
        let own = self
            .cohorts
            .iter()
            .filter(|(cohort, _)| cohort.worker.as_deref() == Some(worker));
        let names = own.flat_map(|(_, names)| names);
        names.map(|name| (name, &*self.entries[name])).collect()
    }

    /// Records the state of a task; `None` if it is gone.
    pub(crate) fn set(&mut self, name: &str, found: Option<(Task, Stat)>, now: Instant) {
        let known = self.get(name).map(|(_, stat)| stat.mzxid);
        if known == found.as_ref().map(|(_, stat)| stat.mzxid) {
            return;
        }
        let before = self.remove(name);
        let Some((task, stat)) = found else {
            return;
        };
        let blame = self.blame_of(&task);
        let timer = failure_timer(&task, blame);
        let mut entry = Entry {
            is_blocked: !task.predecessors.is_empty(),
            task,
            stat,
            since: now,
            is_since_exact: false,
            has_failed_early: false,
            blame,
            timer: timer.map(|(timer, delay)| (timer, now + delay)),
        };
        if let Some(before) = before.filter(|it| it.stat.czxid == stat.czxid) {
            self.note_failure(&before, &mut entry, now);
            entry.inherit(&before);
        }
        self.insert(name, entry);
    }

    /// Counts a new failure, and notes what the change says about the worker that had failed.
    fn note_failure(&mut self, before: &Entry, after: &mut Entry, now: Instant) {
        let Some(failure) = &after.task.failure else {
            return;
        };
        let earlier = before.task.failure.as_ref();
        let is_new = earlier.is_none_or(|earlier| !earlier.is_same_as(failure));
        self.failures += u64::from(is_new);
        let was_new = before.is_since_exact && now - before.since < HEALTHY_SERVICE;
        after.has_failed_early = if is_new {
            was_new || before.task.state == TaskState::Opening
        } else {
            before.has_failed_early
        };
        let has_opened_elsewhere = after.has_failed_early
            && before.task.state != TaskState::Open
            && after.task.state == TaskState::Open
            && after.task.worker.as_ref() != Some(&failure.worker);
        if (is_new || has_opened_elsewhere) && failure.attempts == 1 && !failure.is_crash() {
            let failed = if is_new { &after.stat } else { &before.stat };
            self.complaints.push(Complaint {
                worker: failure.worker.clone(),
                zxid: failed.mzxid,
                has_opened_elsewhere,
            });
        }
    }

    fn blame_of(&self, task: &Task) -> Option<Blame> {
        let crash = task.crash()?;
        Some(if self.has_rejoined(&crash.worker) {
            Blame::Withdrawn
        } else if crash.cause() == Cause::Poison {
            Blame::Poison
        } else if crash.attempts > 1 {
            Blame::Repeated
        } else {
            Blame::Once
        })
    }

    pub(super) fn has_rejoined(&self, worker: &str) -> bool {
        self.rejoined.contains(worker)
    }

    /// Sets the former names of the processes that have rejoined, and withdraws the blame for their
    /// supposed crashes.
    pub(super) fn set_rejoined(&mut self, names: BTreeSet<String>) {
        let has_grown = !names.is_subset(&self.rejoined);
        self.rejoined = names;
        if !has_grown {
            return;
        }
        let blamed = self
            .cohorts
            .iter()
            .filter(|(it, _)| it.blame >= Some(Blame::Once));
        let blamed = Vec::from_iter(blamed.flat_map(|(_, names)| names).cloned());
        for name in blamed {
            if self.blame_of(&self.entries[&name].task) == Some(Blame::Withdrawn)
                && let Some(mut entry) = self.remove(&name)
            {
                entry.blame = Some(Blame::Withdrawn);
                entry.timer = None;
                self.insert(&name, entry);
            }
        }
    }

    /// Admits the tasks whose predecessors have all stopped to the next plan.
    pub(super) fn unblock(&mut self) {
        let is_assigned = |predecessor: &Predecessor| {
            let found = self.get(&predecessor.name);
            found.is_some_and(|(task, _)| predecessor.is_assigned(task))
        };
        let blocked = self.cohorts.iter().filter(|(it, _)| it.is_blocked);
        let names = blocked.flat_map(|(_, names)| names);
        let due = names.filter(|name| {
            !self.entries[*name]
                .task
                .predecessors
                .iter()
                .any(is_assigned)
        });
        for name in Vec::from_iter(due.cloned()) {
            if let Some(mut entry) = self.remove(&name) {
                entry.is_blocked = false;
                self.insert(&name, entry);
            }
        }
    }

    /// Excludes a task from plans until `deadline`, or until it changes.
    pub(crate) fn postpone(&mut self, name: &str, timer: Timer, deadline: Instant) {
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
        if let Some(mut entry) = self.remove(name) {
            entry.timer = timer;
            // A step may have failed for a predecessor that this table did not show yet.
            entry.is_blocked = !entry.task.predecessors.is_empty();
            self.insert(name, entry);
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
    /// Returns the last crash for which the task is blamed.
    pub(super) fn crash(&self) -> Option<&Failure> {
        self.task
            .crash()
            .filter(|_| self.blame != Some(Blame::Withdrawn))
    }

    /// Returns the number of crashes for which the task is blamed.
    pub(super) fn crashes(&self) -> u32 {
        self.crash().map_or(0, |crash| crash.attempts)
    }

    /// Carries over what an update of the task's znode does not change.
    fn inherit(&mut self, before: &Entry) {
        let open_epoch = |task: &Task| (task.state == TaskState::Open).then_some(task.epoch);
        if open_epoch(&before.task) == open_epoch(&self.task) {
            self.since = before.since;
            self.is_since_exact = before.is_since_exact;
        } else {
            self.is_since_exact = true;
        }
    }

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
        let task = &self.task;
        let is_due = task.worker.is_none() && self.timer.is_none() && self.blame.is_none();
        Cohort {
            worker: task.worker.clone(),
            state: task.state,
            home: task.effective_home(),
            pinned: task.pinned,
            is_blocked: self.is_blocked,
            blame: self.blame,
            awaits_crash_retry: task.crash().is_some_and(|it| it.backoff_millis > 0),
            failed_on: self.failed_on().filter(|_| self.blame.is_none()).cloned(),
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
fn failure_timer(task: &Task, blame: Option<Blame>) -> Option<(Timer, Duration)> {
    let failure = task.failure.as_ref()?;
    match (task.state, blame) {
        (_, Some(Blame::Withdrawn)) => None,
        (TaskState::Open, None) => Some((Timer::Recovery, HEALTHY_SERVICE)),
        (TaskState::Open, Some(_)) => Some((Timer::Recovery, STABLE_AFTER)),
        _ if task.worker.is_some() => None,
        _ => Some((Timer::Backoff, failure.delay().min(MAX_DELAY))),
    }
}

/// Hashes a value to a number in `0.0..1.0`.
pub(super) fn fraction(value: impl Hash) -> f64 {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
    fastrand::Rng::with_seed(hash).f64()
}
