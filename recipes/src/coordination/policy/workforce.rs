//! Collects the facts about each worker from the board, and so builds the planner's [`Workforce`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::board::{Board, Round};
use super::plan::Workforce;
use super::standing::{Facts, Standing};
use super::task_table::Loads;
use super::verdicts::Updates;
use super::waits::Awaited;
use crate::coordination::backoff::{FORGET_AFTER, backoff};
use crate::coordination::model::{WorkerRecord, id_of};

/// The number of consecutive rejoins from which a link counts as flapping.
const FLAPPING_REJOINS: u32 = 4;

impl Board {
    /// Starts a round. Returns the input of its plan, and the writes that should precede that plan.
    pub(crate) fn assess(&mut self, round: Round) -> (Workforce, Updates) {
        self.advance(round.now);
        let loads = self.tasks.loads();
        let mut updates = self.recoveries(round, &loads);
        let workforce = self.workforce(round, &loads, &updates);
        updates.extend(self.faults(&loads));
        (workforce, updates)
    }

    /// Returns the workers as planning sees them. The `recoveries` apply before they are written,
    /// so that a rejected write prolongs no backoff.
    fn workforce(&mut self, round: Round, loads: &Loads, recoveries: &Updates) -> Workforce {
        let mut workforce = Workforce::default();
        for (name, (WorkerRecord { info, .. }, _)) in &self.workers {
            let is_drained = self.drained.contains_key(id_of(name));
            let capacity = if is_drained { 0 } else { info.capacity };
            workforce.capacities.insert(name.clone(), capacity);
        }

        workforce.standings = self.live_standings(round, &workforce.capacities, recoveries);

        // Neither the tasks nor the master wait for an id that is back or drained.
        let accepting = workforce.capacities.iter().filter(|(_, it)| **it > 0);
        let mut present = BTreeSet::from_iter(accepting.map(|(name, _)| id_of(name).to_owned()));
        present.extend(self.drained.keys().cloned());
        let homes = self.homes();
        for id in homes.difference(&present) {
            if self.has_retired(id, round) {
                workforce.retired.insert(id.clone());
            }
        }
        appoint_stand_ins(
            &mut workforce.standings,
            homes.len() - workforce.retired.len(),
        );
        for name in loads.keys() {
            if !self.workers.contains_key(name) {
                let standing = self.missing_standing(name, present.contains(id_of(name)), round);
                workforce.standings.insert(name.clone(), standing);
            }
        }
        workforce.expects_more_workers = self.expects_more_workers(loads, round);
        workforce
    }

    fn live_standings(
        &mut self,
        round: Round,
        capacities: &BTreeMap<String, u32>,
        recoveries: &Updates,
    ) -> BTreeMap<String, Standing> {
        let duplicates = self.duplicates(round, capacities);
        let flapping = self.flapping(round);
        let mut workers = BTreeMap::new();
        for (name, (WorkerRecord { info, .. }, _)) in &self.workers {
            let record = match recoveries.get(id_of(name)) {
                Some(update) => update.record.as_ref(),
                None => self.record(id_of(name)),
            };
            let running = self.running.get(name);
            let facts = Facts {
                capacity: capacities[name],
                has_exited: running.is_some_and(|it| it.exited_at.is_some()),
                is_duplicate: duplicates.contains(name),
                is_starting: info.min_ready_millis > 0,
                is_flapping: flapping.contains(name),
                // Failed tasks say nothing about another process with the same id.
                record: record.filter(|it| !it.is_failing || it.worker == *name),
            };
            workers.insert(name.as_str(), facts);
        }
        let is_shortage = is_shortage(&workers);
        let workers = workers.into_iter();
        workers
            .map(|(name, facts)| (name.to_owned(), facts.standing(is_shortage)))
            .collect()
    }

    /// Returns the names of the workers that share an id, while the earlier ones may be dead
    /// processes whose sessions have yet to expire. A task that went to one would wait for that expiry.
    fn duplicates(&mut self, round: Round, capacities: &BTreeMap<String, u32>) -> BTreeSet<String> {
        let overlap = round.grace.saturating_add(round.longest_expiry());
        let mut names = Vec::from_iter(capacities.keys().filter(|name| capacities[*name] > 0));
        names.sort_by_key(|name| (id_of(name), self.workers[*name].1.czxid));
        let mut duplicates = Vec::new();
        let mut successors = Vec::new();
        for with_one_id in names.chunk_by(|a, b| id_of(a) == id_of(b)) {
            if let [earlier @ .., newest] = with_one_id
                && !earlier.is_empty()
                && self.waits.is_running(
                    Awaited::Predecessor((*newest).clone()),
                    overlap,
                    round.now,
                )
            {
                duplicates.extend_from_slice(earlier);
                successors.push(*newest);
            }
        }
        // A cluster whose workers all share ids would otherwise assign no task during the overlap.
        if duplicates.len() + successors.len() < names.len() {
            duplicates.append(&mut successors);
        }
        duplicates.into_iter().cloned().collect()
    }

    /// Returns the names of the workers that keep losing the ensemble, and have only just rejoined.
    /// Any task of theirs would soon be interrupted again. If the outages affect most workers, that
    /// is a shortage, and none is restricted.
    fn flapping(&mut self, round: Round) -> BTreeSet<String> {
        let mut flapping = BTreeSet::new();
        for (name, (worker, _)) in &self.workers {
            let rejoins = u32::try_from(worker.former_names.len()).unwrap_or(u32::MAX);
            if rejoins >= FLAPPING_REJOINS
                && self.waits.is_running(
                    Awaited::Connection(name.clone()),
                    backoff(rejoins),
                    round.now,
                )
            {
                flapping.insert(name.clone());
            }
        }
        flapping
    }

    fn missing_standing(&mut self, name: &str, is_id_present: bool, round: Round) -> Standing {
        let awaited = Awaited::Restart(name.to_owned());
        if self.waits.is_running(awaited, round.grace, round.now) && !is_id_present {
            Standing::Restarting
        } else if self.record(id_of(name)).is_some_and(|it| it.crashes > 0) {
            Standing::Crashed
        } else {
            Standing::Gone
        }
    }

    fn homes(&self) -> BTreeSet<String> {
        let homes = self
            .tasks
            .cohorts()
            .keys()
            .filter_map(|it| it.home.as_ref());
        BTreeSet::from_iter(homes).into_iter().cloned().collect()
    }

    /// Returns whether the master no longer expects an absent home to return.
    fn has_retired(&mut self, id: &str, round: Round) -> bool {
        // Each process of a crash loop may be given a task, but its id never returns. As homes,
        // these ids would make the next processes stand-ins, and the tasks would never escape.
        let limit = match self.record(id) {
            Some(record) if record.was_unproven => Duration::ZERO,
            _ => round.grace.saturating_add(FORGET_AFTER),
        };
        !self
            .waits
            .is_running(Awaited::Home(id.to_owned()), limit, round.now)
    }

    /// Returns whether the first worker joined less than the grace period ago.
    fn expects_more_workers(&mut self, loads: &Loads, round: Round) -> bool {
        if self.workers.is_empty() {
            self.has_seen_start = Some(true);
            return false;
        }
        let is_idle = !loads.keys().any(|name| self.workers.contains_key(name));
        *self.has_seen_start.get_or_insert(is_idle)
            && self
                .waits
                .is_running(Awaited::Start, round.grace, round.now)
    }
}

/// Returns whether the unrestricted workers have less than half of the capacity.
fn is_shortage(workers: &BTreeMap<&str, Facts<'_>>) -> bool {
    let mut unrestricted = 0;
    let mut restricted = 0;
    // Each id counts once, or the dead processes of one crash loop would suspend all backoffs.
    let mut duplicate_ids = BTreeSet::new();
    for (name, facts) in workers {
        if !facts.is_duplicate && facts.restriction().is_none() {
            unrestricted += u64::from(facts.capacity);
        } else if !facts.is_duplicate || duplicate_ids.insert(id_of(name)) {
            restricted += u64::from(facts.capacity);
        }
    }
    unrestricted < restricted
}

/// Makes the starting workers stand in if fewer than half of the live ones are healthy, since the
/// tasks of a crash would overload those few. The number of `homes` bounds that of the workers, or
/// the dead processes of one crash loop would form a majority and keep its tasks offline.
fn appoint_stand_ins(live: &mut BTreeMap<String, Standing>, homes: usize) {
    let healthy = live.values().filter(|it| **it == Standing::Healthy).count();
    let workers = live
        .values()
        .filter(|it| **it != Standing::Draining)
        .count();
    if 2 * healthy < workers.min(homes).max(1) {
        for standing in live.values_mut().filter(|it| **it == Standing::Starting) {
            *standing = Standing::StandIn;
        }
    }
}
