//! What a master knows of its cluster, including how long workers have been missing.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use quorate_client::Stat;
use tokio::time::Instant;

use super::mirror::Replica;
use super::model::{Folder, WorkerBackoff, WorkerInfo, decoded, id_of, name_of, store};
use super::plan::Roster;
use super::task_table::{SETTLE_AFTER, TaskTable};
use crate::internal::requests::Found;

/// A master's copy of the znodes.
#[derive(Debug, Default)]
pub(super) struct Board {
    pub(super) tasks: TaskTable,
    pub(super) workers: BTreeMap<String, (WorkerInfo, Stat)>,
    /// The requested moves by task: the id of the destination, and the version of the request.
    pub(super) moves: BTreeMap<String, (String, i32)>,
    pub(super) drained: BTreeMap<String, ()>,
    /// The [markers](super::marker) by worker name, and whether the worker was last seen within
    /// its `min_ready`.
    pub(super) running: BTreeMap<String, bool>,
    pub(super) backoffs: BTreeMap<String, WorkerBackoff>,
    /// Whether the cluster has been seen without workers, or at first without assignments.
    has_seen_start: Option<bool>,
    waits: Waits,
}

/// Something that the master awaits for a limited time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    /// More workers, after the first has joined.
    Start,
    /// The restart of the missing worker with this name.
    Restart(String),
    /// The end of the earlier sessions of the worker with this name.
    Predecessor(String),
    /// The return of a worker with this id, which is still the home of some tasks.
    Home(String),
    /// The return of a drained worker with this id.
    Drained(String),
}

/// The start times of the waits. A wait that a round does not ask for is forgotten.
#[derive(Debug, Default)]
struct Waits {
    current: BTreeMap<Awaited, Instant>,
    previous: BTreeMap<Awaited, Instant>,
    deadline: Option<Instant>,
}

impl Board {
    pub(super) const FOLDERS: [Folder; 6] = [
        Folder::Moves,
        Folder::Tasks,
        Folder::Running,
        Folder::Workers,
        Folder::Drained,
        Folder::Backoff,
    ];

    /// Advances the timers to `now`. Returns the workers as planning sees them, and when a timer
    /// next changes the plan. The backoff of a worker has no timer, and ends with a later call.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        grace: Duration,
        session_timeout: Duration,
    ) -> (Roster, Option<Instant>) {
        self.waits.previous = mem::take(&mut self.waits.current);
        self.waits.deadline = self.tasks.advance(now);
        self.judge_failures(self.tasks.wall_millis(now));
        // Servers round the expiry up to their next tick, which is at most half a timeout.
        let mut roster = self.live_roster(grace.saturating_add(session_timeout * 3 / 2), now);
        let (cohorts, waits) = (self.tasks.cohorts().keys(), &mut self.waits);
        let busy = BTreeSet::from_iter(cohorts.clone().filter_map(|it| it.worker.as_ref()));
        let available = roster.capacities.iter().filter(|(_, it)| **it > 0);
        let ids = available.clone().map(|(name, _)| id_of(name));
        let known = BTreeSet::from_iter(ids.chain(self.drained.keys().map(String::as_str)));
        // Each process of a crash loop may be given a task, but none is a member of the fleet.
        let is_stray = |id: &&String| self.backoffs.get(*id).is_some_and(|it| it.was_unproven);
        let homes = cohorts.filter_map(|it| it.home.as_ref());
        let (strays, homes): (BTreeSet<_>, _) =
            homes.partition(|id| is_stray(id) && !known.contains(id.as_str()));
        roster.retired.extend(strays.into_iter().cloned());
        // Dead processes count as workers until their sessions expire, so the homes bound the fleet.
        let fleet = available.clone().count().min(homes.len()).max(1);
        let is_proven = |name| !roster.unproven.contains(name) && !roster.frozen.contains(name);
        roster.prefers_proven = 2 * available.filter(|it| is_proven(it.0)).count() >= fleet;
        for &name in busy.iter().filter(|it| !self.workers.contains_key(**it)) {
            let id = id_of(name);
            if waits.is_running(Awaited::Restart(name.clone()), grace, now) && !known.contains(id) {
                roster.awaited.insert(name.clone());
            }
            if self.backoffs.get(id).is_some_and(|it| it.crashes > 0) {
                roster.crashed.insert(name.clone());
            }
        }
        for id in homes.into_iter().filter(|id| !known.contains(id.as_str())) {
            let limit = grace.saturating_add(SETTLE_AFTER);
            if !waits.is_running(Awaited::Home(id.clone()), limit, now) {
                roster.retired.insert(id.clone());
            }
        }
        let is_idle = !busy.iter().any(|name| self.workers.contains_key(*name));
        roster.is_starting = self.is_starting(is_idle, grace, now);
        (roster, self.waits.deadline)
    }

    /// Returns the live workers and their restrictions. A crashed process remains among them for up
    /// to `overlap` after its successor has joined.
    fn live_roster(&mut self, overlap: Duration, now: Instant) -> Roster {
        let (mut roster, mut available) = (Roster::default(), Vec::new());
        let mut crashing = BTreeSet::new();
        for (name, (info, stat)) in &self.workers {
            let is_drained = self.drained.contains_key(id_of(name));
            let capacity = if is_drained { 0 } else { info.capacity };
            roster.capacities.insert(name.clone(), capacity);
            if let Some(is_unproven) = self.running.get_mut(name) {
                *is_unproven = info.min_ready_millis > 0;
            }
            if capacity == 0 {
                continue;
            }
            available.push((id_of(name), stat.czxid, name));
            let backoff = self.backoff_of(name, self.tasks.wall_millis(now));
            let has_crashed = backoff.map(|it| !it.is_failing);
            if has_crashed == Some(false) || self.tasks.failing.contains(name) {
                roster.failing.insert(name.clone());
            } else if has_crashed == Some(true) {
                crashing.insert(name.clone());
            }
            if info.min_ready_millis > 0 || roster.failing.contains(name) {
                roster.unproven.insert(name.clone());
            }
        }
        available.sort_unstable();
        let (mut superseded, mut frozen) = (BTreeSet::new(), BTreeSet::new());
        let (mut healthy, mut total) = (0, 0);
        for namesakes in available.chunk_by(|a, b| a.0 == b.0) {
            let [older @ .., (_, _, newest)] = namesakes else {
                continue;
            };
            let awaited = Awaited::Predecessor((*newest).clone());
            let capacity = u64::from(roster.capacities[*newest]);
            total += capacity;
            if !older.is_empty() && self.waits.is_running(awaited, overlap, now) {
                frozen.extend(namesakes.iter().map(|it| it.2.clone()));
                superseded.extend(older.iter().map(|it| it.2));
            } else if !crashing.contains(*newest) && !roster.failing.contains(*newest) {
                healthy += capacity;
            }
        }
        // Otherwise the healthy workers would get more than twice their share.
        if 2 * healthy >= total {
            frozen.append(&mut crashing);
        } else {
            roster.failing.clear();
        }
        // A worker that waits for its predecessor is better than none.
        if frozen.len() == available.len() {
            frozen.retain(|name| superseded.contains(name));
        }
        Roster { frozen, ..roster }
    }

    /// Returns the drained ids that have had no worker for `expiry`, and restarts their waits. Call
    /// this after each [`advance`](Self::advance).
    pub(super) fn expired_drains(&mut self, expiry: Duration, now: Instant) -> Vec<String> {
        let mut expired = Vec::new();
        for id in self.drained.keys() {
            let is_live = self.workers.keys().any(|name| id_of(name) == id);
            let awaited = Awaited::Drained(id.clone());
            if !is_live && !self.waits.is_running(awaited, expiry, now) {
                self.waits.current.remove(&Awaited::Drained(id.clone()));
                expired.push(id.clone());
            }
        }
        expired
    }

    /// Returns whether the first worker joined less than `grace` ago.
    fn is_starting(&mut self, is_idle: bool, grace: Duration, now: Instant) -> bool {
        if self.workers.is_empty() {
            self.has_seen_start = Some(true);
            return false;
        }
        *self.has_seen_start.get_or_insert(is_idle)
            && self.waits.is_running(Awaited::Start, grace, now)
    }
}

impl Waits {
    /// Starts or continues a wait, and returns whether it has lasted less than `limit`.
    fn is_running(&mut self, awaited: Awaited, limit: Duration, now: Instant) -> bool {
        let start = self.previous.get(&awaited).copied().unwrap_or(now);
        self.current.insert(awaited, start);
        let end = start.checked_add(limit).filter(|end| *end > now);
        self.deadline = self.deadline.into_iter().chain(end).min();
        now - start < limit
    }
}

impl Replica for Board {
    fn names(&self, folder: Folder) -> Vec<String> {
        match folder {
            Folder::Tasks => self.tasks.names().map(str::to_owned).collect(),
            Folder::Workers => self.workers.keys().cloned().collect(),
            Folder::Drained => self.drained.keys().cloned().collect(),
            Folder::Moves => self.moves.keys().cloned().collect(),
            Folder::Running => self.running.keys().cloned().collect(),
            Folder::Backoff => self.backoffs.keys().cloned().collect(),
        }
    }

    fn apply(&mut self, folder: Folder, path: &str, found: Found) {
        let name = name_of(path);
        match folder {
            Folder::Tasks => self.tasks.set(name, decoded(path, found), Instant::now()),
            Folder::Workers => store(&mut self.workers, name, decoded(path, found)),
            Folder::Drained => store(&mut self.drained, name, found.map(drop)),
            Folder::Running => store(&mut self.running, name, found.map(|_| false)),
            Folder::Backoff => {
                // An invalid record counts as expired, so that the master replaces or deletes it.
                let record = |it| decoded(path, Some(it)).unwrap_or_default().0;
                store(&mut self.backoffs, name, found.map(record));
            }
            Folder::Moves => {
                let request = found
                    .map(|(id, stat)| (String::from_utf8_lossy(&id).into_owned(), stat.version));
                store(&mut self.moves, name, request);
            }
        }
    }
}
