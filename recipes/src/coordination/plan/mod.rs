//! The assignment algorithm: a pure function from workers and tasks to the master's next steps.
//!
//! Each task claims a place on its home, or else on its current worker. A worker grants claims up to
//! its share, strongest first, and the remaining tasks fill the places that are left. The cost
//! depends on the number of workers, cohorts and steps, but not on the number of tasks.

mod shares;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::shares::shares;
use super::model::{TaskState, id_of};
use super::step::{Action, Home, MAX_STEPS, Step};
use super::task_table::{Cohort, Cohorts, Suspicion, Timer, fraction};

/// The least probability that a retry leaves the worker on which the task has failed.
const MIN_MOVE_PROBABILITY: f64 = 0.125;

/// The workers, as planning sees them.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// The capacity of each live worker by name; 0 if it may not have tasks.
    pub(super) capacities: BTreeMap<String, u32>,
    /// The workers that keep their tasks, and receive no more.
    pub(super) frozen: BTreeSet<String>,
    /// The workers for which no task is recalled, because they are starting or failing.
    pub(super) unproven: BTreeSet<String>,
    /// The unproven workers that receive only retries.
    pub(super) failing: BTreeSet<String>,
    /// The names of missing workers that have crashed.
    pub(super) crashed: BTreeSet<String>,
    /// Whether the tasks of a crash avoid the unproven workers, which may be the next processes of a
    /// crash loop. That needs half of the workers to be proven.
    pub(super) prefers_proven: bool,
    /// The names of missing workers whose grace period is running.
    pub(super) awaited: BTreeSet<String>,
    /// The ids of workers that are no longer expected to return.
    pub(super) retired: BTreeSet<String>,
    /// More workers are expected, so tasks only return to those that had them.
    pub(super) is_starting: bool,
}

impl Roster {
    /// Returns whether tasks may claim a place on `worker`, their home. A claim of a task that is
    /// on another live worker, or was just recalled from one, would be a recall for the home.
    ///
    /// Nor does a task return from an unproven worker: no other task could take its place, so the
    /// home would be overloaded.
    fn admits(&self, worker: &str, cohort: &Cohort) -> bool {
        let is_proven = |name: &str| !self.unproven.contains(name);
        let is_orphan = |name| !self.capacities.contains_key(name);
        (is_proven(worker) && cohort.worker.as_deref().is_none_or(is_proven))
            || cohort.pinned
            || cohort.worker.as_ref().map_or(self.is_starting, is_orphan)
    }
}

/// Returns the steps to take now, at most one per task. The master plans again afterwards.
pub(super) fn plan(roster: &Roster, cohorts: &Cohorts, max_moves: usize) -> Vec<Step> {
    let mut planner = Planner::new(roster);
    let groups = cohorts
        .iter()
        .filter_map(|(cohort, names)| planner.group(cohort, names));
    let mut groups: Vec<_> = groups.collect();
    groups.sort_by_key(|group| (group.rank, group.cohort.state != TaskState::Open));
    planner.grant_claims(&mut groups);
    planner.count_loads(&groups);
    let mut budget = Budget::new(&groups, max_moves);
    groups.retain(|group| !matches!(group.cohort.timer, Some(Timer::Backoff | Timer::Rejected)));
    for group in groups.iter().filter(|group| !group.is_owned) {
        planner.place(group);
    }
    if !roster.is_starting && !planner.workers.is_empty() {
        groups.retain(|group| group.is_owned && !group.cohort.state.is_stopping());
        // Drains and requested moves precede rebalancing.
        groups.sort_by_key(|group| group.host.is_some() && group.rank != Rank::Pinned);
        for group in &groups {
            planner.relocate(group, &mut budget);
        }
    }
    planner.steps
}

struct Planner<'a> {
    roster: &'a Roster,
    /// The sorted names of the workers that may have tasks. Other fields use indices into this.
    workers: Vec<&'a str>,
    by_id: BTreeMap<&'a str, usize>,
    capacities: Vec<u32>,
    is_unproven: Vec<bool>,
    loads: Vec<Load>,
    /// The number of places that each worker has left.
    room: Vec<usize>,
    steps: Vec<Step>,
}

/// A cohort in relation to the workers.
struct Group<'a> {
    cohort: &'a Cohort,
    names: &'a BTreeSet<Arc<str>>,
    /// Whether the tasks are assigned to a live worker.
    is_owned: bool,
    /// That worker, if it may have tasks.
    host: Option<usize>,
    claim: Option<usize>,
    rank: Rank,
    /// The number of tasks whose claim is granted.
    granted: usize,
}

/// The strength of a claim, strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// An operator has chosen the home. The claim is granted even beyond the worker's share.
    Pinned,
    AtHome,
    Returning,
    /// The task has failed on a live worker, or is a repeated suspect. It keeps its place at home
    /// wherever it is retried, so neither a broken task nor a broken worker moves healthy tasks.
    Failed,
    /// The home is unavailable, so the task claims its current worker.
    Guest,
    Unclaimed,
}

/// The number of recalls that the limit on moves still allows.
struct Budget {
    any: usize,
    /// Those of open tasks, which also wait for the tasks that are offline or opening.
    open: usize,
}

impl<'a> Planner<'a> {
    fn new(roster: &'a Roster) -> Self {
        let available = roster
            .capacities
            .iter()
            .filter(|(name, capacity)| **capacity > 0 && !roster.frozen.contains(*name));
        let workers: Vec<_> = available.map(|(name, _)| name.as_str()).collect();
        Planner {
            roster,
            by_id: workers.iter().copied().map(id_of).zip(0..).collect(),
            capacities: Vec::from_iter(workers.iter().map(|it| roster.capacities[*it])),
            is_unproven: Vec::from_iter(workers.iter().map(|it| roster.unproven.contains(*it))),
            loads: vec![Load::default(); workers.len()],
            room: vec![usize::MAX; workers.len()],
            workers,
            steps: Vec::new(),
        }
    }

    /// Determines the claim of a cohort; `None` if its worker is frozen or is expected to restart.
    fn group(&self, cohort: &'a Cohort, names: &'a BTreeSet<Arc<str>>) -> Option<Group<'a>> {
        if (cohort.worker.as_ref()).is_some_and(|name| self.roster.frozen.contains(name)) {
            return None;
        }
        let is_live = |name: &str| self.roster.capacities.contains_key(name);
        let worker = cohort
            .worker
            .as_deref()
            .filter(|_| !cohort.state.is_stopping());
        let host = worker.and_then(|name| self.workers.binary_search(&name).ok());
        // Several workers may share an id.
        let with_id = |id: &str| {
            let own = host.filter(|host| id_of(self.workers[*host]) == id);
            own.or_else(|| self.by_id.get(id).copied())
        };
        let home = cohort.home.as_deref().and_then(with_id);
        // A task that has recovered keeps no place at a home that may be the cause.
        let has_moved =
            cohort.state == TaskState::Open && home.is_none_or(|at| self.is_unproven[at]);
        let has_failed = cohort.failed_on.as_deref().is_some_and(is_live) && !has_moved;
        let has_failed = has_failed || is_suspect(cohort);
        // Tasks that are not admitted remain guests, so they keep their homes and pins.
        let home = home.filter(|at| {
            home == host || has_failed || self.roster.admits(self.workers[*at], cohort)
        });
        let current = worker.map(id_of).and_then(with_id);
        let (claim, rank) = match (home, current) {
            _ if cohort.state == TaskState::Removing => (None, Rank::Unclaimed),
            (None, None) if worker.is_some_and(|name| self.roster.awaited.contains(name)) => {
                return None;
            }
            _ if has_failed => (home, Rank::Failed),
            (Some(_), _) if cohort.pinned => (home, Rank::Pinned),
            (Some(_), _) if home == host => (home, Rank::AtHome),
            (Some(_), _) => (home, Rank::Returning),
            (None, Some(_)) => (current, Rank::Guest),
            (None, None) => (None, Rank::Unclaimed),
        };
        let is_owned = cohort.worker.as_deref().is_some_and(is_live);
        Some(Group {
            cohort,
            names,
            is_owned,
            host,
            claim,
            rank,
            granted: 0,
        })
    }

    /// Gives out the places to groups that are sorted by rank.
    fn grant_claims(&mut self, groups: &mut [Group<'_>]) {
        if !self.roster.is_starting {
            self.room = self.shares(groups);
        }
        for group in groups {
            let wanted = group.names.len();
            let granted = self.reserve(group.claim, wanted);
            let is_pinned = group.cohort.pinned && group.rank < Rank::Guest;
            let is_exempt = is_pinned || !group.needs_place() || is_suspect(group.cohort);
            group.granted = if is_exempt { wanted } else { granted };
        }
    }

    /// Returns the balanced shares that grant the strongest claims, and so move the fewest tasks.
    fn shares(&self, groups: &[Group<'_>]) -> Vec<usize> {
        let mut claims = vec![Vec::new(); self.workers.len()];
        for group in groups {
            if let Some(worker) = group.claim {
                claims[worker].push(group);
            }
        }
        let next_claim = |worker: usize, share| {
            let mut claimed = 0;
            let next = claims[worker].iter().find(|group| {
                claimed += group.names.len();
                claimed > share
            });
            next.map_or(Rank::Unclaimed, |group| group.rank)
        };
        let total = count(groups, Group::needs_place);
        let mut capacities = self.capacities.clone();
        for (name, capacity) in self.workers.iter().zip(&mut capacities) {
            *capacity *= u32::from(!self.roster.failing.contains(*name));
        }
        let balanced = shares(total, &capacities, next_claim);
        if !self.is_unproven.contains(&true) {
            return balanced;
        }
        let held = |claims: &Vec<&Group<'_>>| claims.iter().map(|it| it.names.len()).sum();
        let held = Vec::from_iter(claims.iter().map(held));
        let mut spare = self.spare_tasks(groups, &held);
        let mut quotas = vec![0; held.len()];
        for at in (0..held.len()).filter(|at| self.is_unproven[*at]) {
            let taken = spare.min(balanced[at].saturating_sub(held[at]));
            (capacities[at], quotas[at], spare) = (0, held[at] + taken, spare - taken);
        }
        let rest = total - quotas.iter().sum::<usize>();
        let proven = shares(rest, &capacities, next_claim);
        Vec::from_iter(proven.iter().zip(quotas).map(|(a, b)| a + b))
    }

    /// Returns how many of the tasks without a claim the unproven workers may take.
    fn spare_tasks(&self, groups: &[Group<'_>], held: &[usize]) -> usize {
        let proven = (0..held.len()).filter(|at| !self.is_unproven[*at]);
        let proven = proven.map(|at| (held[at] as f64, f64::from(self.capacities[at])));
        let level = proven
            .clone()
            .fold(0.0, |top, (n, of)| f64::max(top, n / of));
        // The tasks that level the proven workers may have been recalled for that purpose.
        let leveling = proven.map(|(n, of)| level * of - n).sum::<f64>().round();
        let is_loose = |it: &Group<'_>| it.claim.is_none() && it.needs_place();
        let has_crashed = |name| self.roster.prefers_proven && self.roster.crashed.contains(name);
        let orphans = count(groups, |it| {
            is_loose(it) && it.cohort.worker.as_ref().is_some_and(has_crashed)
        });
        count(groups, is_loose).saturating_sub(orphans.max(leveling as usize))
    }

    /// Takes up to `wanted` places of a worker, and returns their number.
    fn reserve(&mut self, worker: Option<usize>, wanted: usize) -> usize {
        worker.map_or(0, |worker| {
            let taken = wanted.min(self.room[worker]);
            self.room[worker] -= taken;
            taken
        })
    }

    /// Assigns tasks that have no live worker.
    fn place(&mut self, group: &Group<'_>) {
        let names = group.names.iter().take(MAX_STEPS - self.steps.len());
        for (at, name) in names.enumerate() {
            let (target, home) = match group.rank {
                _ if group.cohort.state == TaskState::Removing => (None, Home::Keep),
                _ if is_suspect(group.cohort) => (self.safest_worker(group.cohort), Home::Keep),
                Rank::Failed => (self.retry_target(name, group.cohort), Home::Keep),
                _ if at < group.granted => (group.claim, Home::Keep),
                _ if self.roster.is_starting => (None, Home::Keep),
                _ => (self.reserve_anywhere(), group.home_of_surplus()),
            };
            let action = match target {
                Some(worker) => {
                    self.loads[worker].add(1, is_suspect(group.cohort));
                    Action::Assign(self.workers[worker].to_owned(), home)
                }
                None if group.cohort.worker.is_some() => Action::Free,
                None => return,
            };
            self.steps.push(Step {
                task: Arc::clone(name),
                action,
            });
        }
    }

    /// Takes a place of the worker that has the most left.
    fn reserve_anywhere(&mut self) -> Option<usize> {
        let worker = (0..self.room.len()).min_by_key(|at| Reverse(self.room[*at]));
        self.reserve(worker, 1);
        worker
    }

    /// Recalls the tasks that belong on another worker, and settles those that stay for good.
    fn relocate(&mut self, group: &Group<'_>, budget: &mut Budget) {
        let Group {
            cohort,
            names,
            host,
            ..
        } = *group;
        let is_open = cohort.state == TaskState::Open;
        let is_retried = group.rank == Rank::Failed && host.is_some();
        if is_retried && !is_open {
            return;
        }
        if is_open && cohort.suspicion.is_some() && cohort.timer.is_none() {
            return self.add(names.iter(), &Action::Acquit);
        }
        let has_recovered = cohort.failed_on.is_some() && cohort.timer.is_none();
        let is_homeless = cohort
            .home
            .as_ref()
            .is_some_and(|id| self.roster.retired.contains(id));
        if host.is_none() || (group.claim != host && !is_retried) {
            let allowed = budget.take(group.granted, is_open);
            self.add(
                names.iter().rev().take(allowed),
                &Action::Recall(Home::Keep),
            );
        } else if is_open && (has_recovered || is_homeless) {
            self.add(names.iter().rev().take(group.granted), &Action::Rehome);
        }
        let surplus = names.len() - group.granted;
        match self.reserve(host, surplus) {
            0 => {
                let allowed = budget.take(surplus, is_open);
                self.add(
                    names.iter().take(allowed),
                    &Action::Recall(group.home_of_surplus()),
                );
            }
            staying => self.add(names.iter().take(staying), &Action::Rehome),
        }
    }

    fn add<'n>(&mut self, names: impl Iterator<Item = &'n Arc<str>>, action: &Action) {
        let steps = names.take(MAX_STEPS - self.steps.len()).map(|name| Step {
            task: Arc::clone(name),
            action: action.clone(),
        });
        self.steps.extend(steps);
    }
}

impl Group<'_> {
    fn needs_place(&self) -> bool {
        self.cohort.state != TaskState::Removing
            && (self.rank != Rank::Failed || self.claim.is_some())
    }

    /// A task loses its home only if that worker is available and has no place for it.
    fn home_of_surplus(&self) -> Home {
        if self.rank < Rank::Guest {
            Home::Replace
        } else {
            Home::Keep
        }
    }
}

impl Budget {
    /// Failed and unassignable tasks do not count, or a few broken ones would block all moves.
    fn new(groups: &[Group<'_>], max_moves: usize) -> Self {
        let is_moving = |group: &Group<'_>| match group.cohort.state {
            _ if group.cohort.failed_on.is_some() || is_suspect(group.cohort) => false,
            _ if !group.is_owned => group.cohort.timer != Some(Timer::Rejected),
            state => matches!(state, TaskState::Opening | TaskState::Closing),
        };
        let closing = count(groups, |it| {
            is_moving(it) && it.cohort.state == TaskState::Closing
        });
        Budget {
            any: max_moves.saturating_sub(closing),
            open: max_moves.saturating_sub(count(groups, is_moving)),
        }
    }

    /// Takes up to `wanted` recalls, and returns their number.
    fn take(&mut self, wanted: usize, is_open: bool) -> usize {
        let mut taken = wanted.min(self.any);
        if is_open {
            taken = taken.min(self.open);
            self.open -= taken;
        }
        self.any -= taken;
        taken
    }
}

/// Returns whether the tasks are suspected of several crashes.
fn is_suspect(cohort: &Cohort) -> bool {
    cohort.suspicion > Some(Suspicion::Once)
}

/// Returns the number of tasks in the matching groups.
fn count<'a>(groups: &[Group<'a>], matches: impl Fn(&Group<'a>) -> bool) -> usize {
    let matching = groups.iter().filter(|group| matches(group));
    matching.map(|group| group.names.len()).sum()
}

/// The tasks that a worker has, and that its crash would take out of service.
#[derive(Clone, Copy, Default)]
struct Load {
    tasks: usize,
    is_opening_suspect: bool,
}

impl Load {
    fn add(&mut self, tasks: usize, is_opening_suspect: bool) {
        self.tasks += tasks;
        self.is_opening_suspect |= is_opening_suspect;
    }
}

/// Where a task that has failed, or may have crashed a worker, is retried.
impl Planner<'_> {
    fn count_loads(&mut self, groups: &[Group<'_>]) {
        for group in groups {
            let is_opening = group.cohort.state == TaskState::Opening;
            if let Some(host) = group.host {
                self.loads[host].add(group.names.len(), is_opening && is_suspect(group.cohort));
            }
        }
    }

    /// Returns the worker on which a suspect harms the fewest tasks, and a crash would identify it:
    /// one that is proven, and is not opening another suspect.
    fn safest_worker(&self, cohort: &Cohort) -> Option<usize> {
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
    fn retry_target(&self, task: &str, cohort: &Cohort) -> Option<usize> {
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
