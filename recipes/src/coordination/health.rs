//! Finds the workers that keep crashing or failing, and limits the tasks that they receive.
//!
//! A worker that is lost before any of its tasks is stable earns its id a *strike*. After two, the
//! next process is on *trial*: it waits, receives one task, and receives more once that is stable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::Stat;
use tokio::time::Instant;

use super::blame::{Blame, Cause};
use super::model::{TaskState, WorkerInfo, id_of};
use super::task_table::{Cohorts, Entry, SETTLE_AFTER, TaskTable};

/// How long a task must be open to be stable, in addition to the session timeout.
const STABLE_AFTER: Duration = Duration::from_secs(60);
const STRIKES_FOR_TRIAL: u32 = 2;
/// The bounds of the wait for the first task of a trial, in addition to the session timeout.
const MIN_WAIT: Duration = Duration::from_secs(10);
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Once its first task is stable, a worker's allowance doubles at this interval, this many times.
const DOUBLING_INTERVAL: Duration = Duration::from_secs(5);
const DOUBLINGS: u64 = 12;
/// A worker that joins sooner than this after another is not taken for its replacement.
const MIN_RESTART: Duration = Duration::from_secs(1);

type Workers = BTreeMap<String, (WorkerInfo, Stat)>;

/// What one master has seen of the workers.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) blame: Blame,
    /// The live workers by name.
    processes: BTreeMap<String, Process>,
    /// The last departure of each id, for ten minutes.
    departures: BTreeMap<String, Departure>,
    session_timeout: Duration,
    /// When the master last lost or regained contact with the ensemble.
    outage: Option<Instant>,
    is_loaded: bool,
}

#[derive(Debug, Default)]
struct Process {
    /// `None` if the worker was there before the master.
    joined: Option<Instant>,
    strikes: u32,
    /// When the worker was last seen opening tasks without having an open one.
    loading: Option<Instant>,
    is_draining: bool,
    /// A task that failed here has opened elsewhere, and none has been open here since.
    is_failing: bool,
}

#[derive(Debug)]
struct Departure {
    joined: Option<Instant>,
    left: Instant,
    strikes: u32,
}

/// A limit on the tasks of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restriction {
    /// The worker keeps its tasks, and receives no more.
    Frozen,
    /// The worker's share is at most this.
    Trial(usize),
    /// Like `Trial`, but an operator can still move tasks to the worker.
    Failing(usize),
}

impl Health {
    /// Excuses the departures of the next two session timeouts.
    pub(super) fn note_outage(&mut self, now: Instant) {
        self.outage = Some(now);
    }

    /// Returns whether a worker has left since the last update.
    pub(super) fn has_departure(&self, workers: &Workers) -> bool {
        self.processes
            .keys()
            .any(|name| !workers.contains_key(name))
    }

    /// Returns why the worker with this name is backed off, if it is.
    pub(super) fn diagnosis(&self, name: &str) -> Option<&'static str> {
        match self.processes.get(name)? {
            process if process.is_on_trial() => Some("its predecessors kept crashing"),
            process if process.is_failing => Some("its tasks fail, but open on other workers"),
            _ => None,
        }
    }

    /// Records the workers that have joined or left.
    pub(super) fn update(
        &mut self,
        workers: &Workers,
        tasks: &mut TaskTable,
        session_timeout: Duration,
        now: Instant,
    ) {
        self.session_timeout = session_timeout;
        if !self.is_loaded {
            let busy = tasks.cohorts().keys().filter_map(|it| it.worker.as_ref());
            let known = workers.keys().chain(busy);
            self.processes = known
                .map(|name| (name.clone(), Process::default()))
                .collect();
            self.is_loaded = true;
        }
        self.blame.prune(tasks);
        self.departures.retain(|_, it| now - it.left < SETTLE_AFTER);
        let gone = self
            .processes
            .keys()
            .filter(|name| !workers.contains_key(*name));
        let gone = Vec::from_iter(gone.cloned());
        for name in &gone {
            self.depart(name, tasks, now);
        }
        let has_changed = !gone.is_empty() || self.processes.len() < workers.len();
        for (name, (info, _)) in workers {
            let is_draining = info.capacity == 0;
            if let Some(process) = self.processes.get_mut(name) {
                process.is_draining = is_draining;
            } else {
                let process = Process {
                    joined: Some(now),
                    is_draining,
                    ..Process::default()
                };
                self.processes.insert(name.clone(), process);
            }
        }
        if has_changed {
            self.inherit_strikes(now);
        }
    }

    /// Attributes a departure to the worker, to some of its tasks, or to neither.
    fn depart(&mut self, name: &str, tasks: &mut TaskTable, now: Instant) {
        let Some(process) = self.processes.remove(name) else {
            return;
        };
        let timeout = self.session_timeout;
        let is_stable = |entry: &Entry| {
            entry
                .opened
                .is_some_and(|at| now - at >= STABLE_AFTER + timeout)
        };
        let held = tasks.assigned_to(name);
        let is_established = process.joined.is_none() || held.iter().any(|(_, it)| is_stable(it));
        // Only a session that outlasts the restart shows that an idle worker has crashed.
        let has_successor = self
            .processes
            .keys()
            .any(|other| id_of(other) == id_of(name));
        let is_harmless = process.is_draining
            || (held.is_empty() && !has_successor)
            || held
                .iter()
                .any(|(_, it)| it.task.state == TaskState::Offline)
            || self.outage.is_some_and(|at| now - at <= 2 * timeout);
        // If all workers are on trial, a task is the more likely cause.
        let is_sick = process.is_on_trial()
            && self
                .processes
                .values()
                .any(|it| !it.is_on_trial() && !it.is_draining);
        let cause = (!is_harmless).then(|| self.blame.examine(tasks, name, is_sick, is_stable));
        let strikes = match (process.wait_end(timeout), cause) {
            (None, _) if is_established => 0,
            (_, None | Some(Cause::Task)) => process.strikes,
            (Some(end), _) => process.strikes + u32::from(now >= end),
            (None, Some(Cause::Unclear)) => 1,
            (None, Some(Cause::Worker)) => process.strikes + 1,
        };
        let departure = Departure {
            joined: process.joined,
            left: now,
            strikes,
        };
        self.departures.insert(id_of(name).to_owned(), departure);
    }

    /// Passes strikes to the new workers. One with an unknown id is taken for the replacement of the
    /// ids that have crashed and not returned, if at least two of them preceded it.
    fn inherit_strikes(&mut self, now: Instant) {
        let mut live = BTreeMap::<String, usize>::new();
        for name in self.processes.keys() {
            *live.entry(id_of(name).to_owned()).or_default() += 1;
        }
        let vanished = self
            .departures
            .iter()
            .filter(|(id, it)| it.strikes > 0 && !live.contains_key(*id));
        let most = vanished
            .clone()
            .fold(STRIKES_FOR_TRIAL, |most, (_, it)| most.max(it.strikes));
        let starts: BTreeSet<_> = vanished.filter_map(|(_, it)| it.joined).collect();
        let second = starts.iter().nth(1);
        for (name, process) in &mut self.processes {
            let is_new = |joined: &Instant| now - *joined < STABLE_AFTER + self.session_timeout;
            let Some(joined) = process.joined.filter(is_new) else {
                continue;
            };
            let is_replacement =
                live[id_of(name)] == 1 && second.is_some_and(|at| *at + MIN_RESTART <= joined);
            let inherited = match self.departures.get(id_of(name)) {
                Some(departure) => departure.strikes,
                None if is_replacement => most,
                None => 0,
            };
            process.strikes = process.strikes.max(inherited);
        }
    }

    /// Advances the trials, and returns the restricted workers by name.
    pub(super) fn restrictions(
        &mut self,
        cohorts: &Cohorts,
        now: Instant,
    ) -> BTreeMap<String, Restriction> {
        let (loads, mut restrictions) =
            (Load::of_workers(&self.processes, cohorts), BTreeMap::new());
        for ((name, process), load) in self.processes.iter_mut().zip(loads) {
            process.is_failing = load.open == 0 && (process.is_failing || load.is_at_fault);
            if load.open == 0 && load.held > 0 {
                process.loading = Some(now);
            }
            let allowance = process.allowance(self.session_timeout, now);
            if allowance.is_none() && process.is_on_trial() {
                process.strikes = 0;
                self.departures.remove(id_of(name));
            }
            let restriction = match allowance {
                Some(allowance) if load.held >= allowance => Restriction::Frozen,
                // Failed tasks keep their places. Only the last one that settles is replaced.
                _ if process.is_failing => {
                    Restriction::Failing(load.failed_elsewhere + load.failed_here.max(1))
                }
                Some(allowance) => Restriction::Trial(allowance),
                None => continue,
            };
            restrictions.insert(name.clone(), restriction);
        }
        restrictions
    }
}

impl Process {
    fn is_on_trial(&self) -> bool {
        self.strikes >= STRIKES_FOR_TRIAL
    }

    /// Returns when the worker may receive its first task; `None` unless it is on trial.
    fn wait_end(&self, session_timeout: Duration) -> Option<Instant> {
        let factor = 2_u32.saturating_pow(self.strikes.checked_sub(STRIKES_FOR_TRIAL)?);
        Some(self.joined? + session_timeout + MAX_WAIT.min(MIN_WAIT * factor))
    }

    /// Returns the number of tasks that the trial allows; `None` if there is none, or it is over.
    fn allowance(&self, session_timeout: Duration, now: Instant) -> Option<usize> {
        let start = self.wait_end(session_timeout)?;
        let stable = start.max(self.loading.unwrap_or(start)) + STABLE_AFTER + session_timeout;
        if now < stable {
            return Some(usize::from(now >= start));
        }
        let doublings = (now - stable).as_secs() / DOUBLING_INTERVAL.as_secs();
        (doublings < DOUBLINGS).then(|| 2 << doublings)
    }
}

/// The numbers of tasks that show a worker's health.
#[derive(Clone, Copy, Default)]
struct Load {
    held: usize,
    open: usize,
    /// The failed tasks whose home is this worker, by where they have failed last.
    failed_here: usize,
    failed_elsewhere: usize,
    /// Whether a task that has failed here is open again.
    is_at_fault: bool,
}

impl Load {
    /// Returns the load of each of `workers`, in their order.
    fn of_workers(workers: &BTreeMap<String, Process>, cohorts: &Cohorts) -> Vec<Load> {
        let workers = Vec::from_iter(workers.keys().map(String::as_str));
        let by_id: BTreeMap<_, usize> = workers.iter().copied().map(id_of).zip(0..).collect();
        let index = |name: &Option<String>| workers.binary_search(&name.as_deref()?).ok();
        let mut loads = vec![Load::default(); workers.len()];
        for (cohort, names) in cohorts {
            let is_open = cohort.state == TaskState::Open;
            if let Some(at) = index(&cohort.worker) {
                loads[at].held += names.len();
                loads[at].open += if is_open { names.len() } else { 0 };
            }
            let Some((failed, home)) = index(&cohort.failed_on).zip(cohort.home.as_deref()) else {
                continue;
            };
            if id_of(workers[failed]) == home {
                loads[failed].failed_here += names.len();
                loads[failed].is_at_fault |= is_open;
            } else if let Some(&home) = by_id.get(home) {
                loads[home].failed_elsewhere += names.len();
            }
        }
        loads
    }
}
