//! A model of a queue, built from the committed transactions, that checks what its calls report.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{SessionId, Txn, TxnEntry, path};
use quorate_recipes::{Error, Outcome};
use quorate_simulation::Checked;
use quorate_simulation::world::broken;

use super::{parts, written};

pub(super) const PATH: &str = "/queue";
pub(super) const DEAD_LETTERS: &str = "/dead";
const CLAIMS: &str = "/queue-locks";

/// A point in the history: the number of transactions before it.
pub(super) type Moment = usize;

/// The state and history of the queue. Each item has a unique payload of the form `<1>`.
#[derive(Default)]
pub(super) struct Model {
    /// The payloads in the queue, by the name of their znode.
    items: BTreeMap<String, String>,
    /// The token of each claim, by name.
    claims: BTreeMap<String, i64>,
    /// The session of each claim, by name, and when each session last held one.
    claimants: BTreeMap<String, SessionId>,
    last_claimed: BTreeMap<SessionId, Moment>,
    /// The payloads whose put has succeeded.
    acknowledged: BTreeSet<String>,
    /// When each item was created or last released, by name.
    available_since: BTreeMap<String, Moment>,
    /// The length before each transaction.
    lengths: Vec<usize>,
    /// The payloads that have entered the queue, and those whose put has certainly failed.
    entered: BTreeSet<String>,
    rejected: BTreeSet<String>,
    /// What happened to the item of each claim that ended with its item, by token.
    fates: BTreeMap<i64, Fate>,
    /// The deleted payloads that no call has reported yet.
    unreported: BTreeSet<String>,
    /// The number of calls that may have deleted an item without reporting it.
    pub(super) open_deletes: usize,
}

/// How an item leaves its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Deleted,
    Requeued,
    DeadLetter,
}

impl Model {
    pub(super) fn now(&self) -> Moment {
        self.lengths.len()
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn apply(&mut self, entry: &TxnEntry<'_>) -> Checked {
        self.lengths.push(self.len());
        let (mut token, mut removed, mut fate) = (None, None, Fate::Deleted);
        for path in parts(entry).iter().flat_map(deleted) {
            let name = path::name(path);
            match path::parent(path) {
                Some(PATH) => removed = self.items.remove(name),
                Some(CLAIMS) => {
                    token = self.claims.remove(name);
                    if let Some(session) = self.claimants.remove(name) {
                        self.last_claimed.insert(session, self.now());
                    }
                    self.available_since.insert(name.to_owned(), self.now());
                }
                _ => {}
            }
        }
        for (path, data) in parts(entry).iter().filter_map(written) {
            let (name, item) = (path::name(path).to_owned(), payload(data));
            let is_moved = removed.as_ref() == Some(&item);
            match path::parent(path) {
                Some(CLAIMS) => {
                    self.claimants.insert(name.clone(), entry.header.session_id);
                    self.claims.insert(name, entry.header.zxid.0);
                }
                Some(DEAD_LETTERS) if is_moved => fate = Fate::DeadLetter,
                Some(PATH) if is_moved || self.entered.insert(item.clone()) => {
                    fate = Fate::Requeued;
                    self.available_since.insert(name.clone(), self.now());
                    self.items.insert(name, item);
                }
                Some(PATH | DEAD_LETTERS) => {
                    return broken("doubled", format!("{item} is copied to {path}"));
                }
                _ => {}
            }
        }
        let Some(item) = removed else { return Ok(()) };
        self.fates.extend(token.map(|token| (token, fate)));
        self.unreported
            .extend((fate == Fate::Deleted).then_some(item));
        Ok(())
    }

    /// Returns the names of the items that have been unclaimed from `begun` until now.
    pub(super) fn available(&self, begun: Moment) -> impl Iterator<Item = &String> {
        let is_open = move |name: &&String| {
            !self.claims.contains_key(*name) && self.available_since[*name] <= begun
        };
        self.items.keys().filter(is_open)
    }

    /// Returns the names of the items whose put has succeeded, claimed or not.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = &String> {
        let items = self.items.iter();
        items.filter_map(|(name, item)| self.acknowledged.contains(item).then_some(name))
    }

    /// Returns whether no session but `own` has held a claim after `since`.
    pub(super) fn is_sole_consumer(&self, own: SessionId, since: Moment) -> bool {
        let mut former = self.last_claimed.iter();
        self.claimants.values().all(|session| *session == own)
            && former.all(|(session, last)| *session == own || *last <= since)
    }

    pub(super) fn check_put(&mut self, item: String, result: &Result<(), Error>) -> Checked {
        match outcome(result) {
            Outcome::Happened if !self.entered.contains(&item) => {
                return broken("lost", format!("{item} was put, but never stored"));
            }
            Outcome::DidNotHappen => drop(self.rejected.insert(item)),
            Outcome::Happened => drop(self.acknowledged.insert(item)),
            _ => {}
        }
        Ok(())
    }

    /// Checks that a delivered item is in the queue, unless its claim has been lost since.
    pub(super) fn check_claim(&self, name: &str, token: i64, item: &String) -> Checked {
        if self.claims.get(name) == Some(&token) && self.items.get(name) != Some(item) {
            return broken(
                "doubled",
                format!("{item} is delivered, but is not at {name}"),
            );
        }
        Ok(())
    }

    /// Checks the result of a call that ends the claim `token` with this fate.
    pub(super) fn check_end(&self, token: i64, fate: Fate, result: &Result<(), Error>) -> Checked {
        let actual = self.fates.get(&token);
        match (outcome(result), actual) {
            (Outcome::Happened | Outcome::Unknown, Some(actual)) if *actual == fate => Ok(()),
            (Outcome::DidNotHappen | Outcome::Unknown, None) => Ok(()),
            _ => broken(
                "status",
                format!("{result:?} for {fate:?}, but the item's fate is {actual:?}"),
            ),
        }
    }

    /// Checks the report that a call has deleted `item`.
    pub(super) fn check_deleted(&mut self, item: &str) -> Checked {
        self.open_deletes -= 1;
        if !self.unreported.remove(item) {
            return broken(
                "status",
                format!("the call that consumed {item} did not delete it"),
            );
        }
        Ok(())
    }

    /// Records the error of a call that was to delete an item.
    pub(super) fn delete_failed(&mut self, error: &Error) {
        self.open_deletes -= usize::from(outcome_of(error) == Outcome::DidNotHappen);
    }

    /// Checks that the queue has had a length since `begun` that `fits` what a call reported.
    pub(super) fn check_length(&self, begun: Moment, fits: impl Fn(usize) -> bool) -> Checked {
        let lengths: BTreeSet<_> = self.lengths[begun..]
            .iter()
            .copied()
            .chain([self.len()])
            .collect();
        if !lengths.iter().copied().any(fits) {
            return broken(
                "status",
                format!("the reported length is not in {lengths:?}"),
            );
        }
        Ok(())
    }

    pub(super) fn check_final(&self) -> Checked {
        if let Some(item) = self.rejected.intersection(&self.entered).next() {
            return broken("status", format!("{item} was stored by a put that failed"));
        }
        if self.unreported.len() > self.open_deletes {
            return broken(
                "lost",
                format!("no call has consumed {:?}", self.unreported),
            );
        }
        Ok(())
    }
}

/// Extracts the payload from an item's data.
pub(super) fn payload(data: &[u8]) -> String {
    String::from_utf8_lossy(data)
        .trim_matches(char::is_control)
        .to_owned()
}

fn outcome(result: &Result<(), Error>) -> Outcome {
    result
        .as_ref()
        .map_or_else(outcome_of, |()| Outcome::Happened)
}

/// Returns the outcome that a queue documents for an error: a lost claim has changed nothing.
pub(super) fn outcome_of(error: &Error) -> Outcome {
    match error {
        Error::Lost { .. } | Error::TimedOut { .. } => Outcome::DidNotHappen,
        error => error.outcome(),
    }
}

/// Returns the znodes that an operation deletes.
fn deleted<'t>(part: &Txn<'t>) -> Vec<&'t str> {
    match part {
        Txn::Delete(delete) => vec![delete.path],
        Txn::CloseSession(Some(ephemerals)) => ephemerals.clone(),
        _ => Vec::new(),
    }
}
