//! Finding the items that a consumer may try to claim.
//!
//! A client's concurrent calls on one queue share a survey, and each gets another item from it.
//! A survey lists the claims, so one survey for each call would cost the square of their number.

use std::any::TypeId;
use std::collections::HashSet;
use std::iter::repeat;
use std::sync::Arc;

use quorate_client::{Acl, Error as ClientError, HandleKey};

use super::attempts::Attempts;
use super::backlog::{MAX_PROBES, Snapshot};
use super::history::{ClaimHistory, Scrutiny};
use super::listing::Entry;
use super::order::{Order, milliseconds};
use super::view::View;
use super::znodes::Znodes;
use crate::error::Error;
use crate::internal::paths::join;
use crate::internal::requests::Requests;
use crate::internal::runtime::batches::{Batch, Batches, Call, Executor};
use crate::internal::runtime::env::now;
use crate::layout::Layout;

/// What the calls of one survey have in common, so that they can read the same items.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    handle: HandleKey,
    path: String,
    claims: String,
    layout: Layout,
    order: Order,
    acl: Option<Vec<Acl<'static>>>,
    payload: TypeId,
}

/// A call that waits for an [`Assignment`].
type Consumer = (Scrutiny, Arc<ClaimHistory>, Attempts);

/// A survey, and the item that one call tries first.
pub(super) type Assignment = (Arc<Survey>, Option<Entry>);

/// The first items of a queue, and those of them that are not available.
#[derive(Debug, Clone)]
pub(super) struct Survey {
    pub(super) snapshot: Snapshot,
    /// The items that are claimed, unreadable or already tried.
    pub(super) skipped: HashSet<String>,
    attempts: Attempts,
}

impl Survey {
    /// Begins a survey. The `attempts` must have begun before the `claimed` items were listed.
    pub(super) fn new(snapshot: Snapshot, claimed: HashSet<String>, attempts: Attempts) -> Self {
        Survey {
            snapshot,
            skipped: claimed,
            attempts,
        }
    }

    /// Skips the items that a consumer could not read.
    pub(super) fn skip_unreadable(&mut self, history: &ClaimHistory) {
        self.skipped.extend(history.unreadable().keys().cloned());
    }
}

/// The parts of a queue that a survey needs, whatever its payload.
#[derive(Clone, Copy)]
pub(super) struct Surveyor<'a> {
    pub(super) znodes: &'a Znodes,
    pub(super) history: &'a Arc<ClaimHistory>,
}

impl Surveyor<'_> {
    /// Returns an assignment from reads that are sent after the first poll.
    pub(super) async fn assignment(
        self,
        payload: TypeId,
        scrutiny: Scrutiny,
    ) -> Result<Assignment, Error> {
        let settings = &self.znodes.settings;
        let client = &settings.client;
        let batches = client.attachment::<Batches<Key, Consumer, Assignment>>();
        let key = Key {
            handle: client.handle_key(),
            path: settings.path.clone(),
            claims: self.znodes.claims_path(),
            layout: settings.layout,
            order: self.znodes.order,
            acl: settings.acl.clone(),
            payload,
        };
        // The claims that a running survey assigns are sent after the next one's listing.
        let attempts = Attempts::from_now(client, &key.claims);
        let (call, result) = Call::new((scrutiny, Arc::clone(self.history), attempts));
        if let Some(executor) = batches.submit(key, call) {
            let (znodes, history) = (self.znodes.clone(), Arc::clone(self.history));
            client.spawn(async move {
                let (znodes, history) = (&znodes, &history);
                Surveyor { znodes, history }.serve(executor).await;
            });
        }
        result.await.map_err(|_| ClientError::Closed)?
    }

    /// Makes surveys until no call waits.
    async fn serve(self, executor: Executor<Key, Consumer, Assignment>) {
        let mut taken = 0;
        for batch in executor {
            let assigned = tokio::select! {
                biased;
                () = batch.abandoned() => continue,
                assigned = self.assign(&batch, taken) => assigned,
            };
            match assigned {
                Ok((survey, entries)) => {
                    taken = survey.skipped.len();
                    batch.complete(repeat(Arc::new(survey)).zip(entries).map(Ok));
                }
                Err(error) => batch.complete(repeat(Err(error))),
            }
        }
    }

    /// Divides the first available items among calls, in order. About `taken` items are unavailable.
    async fn assign(
        self,
        batch: &Batch<Consumer, Assignment>,
        taken: usize,
    ) -> Result<(Survey, Vec<Option<Entry>>), Error> {
        let client = &self.znodes.settings.client;
        let claims = self.znodes.claims_path();
        let positions = batch.map_awaited(|(.., attempts)| attempts.clone());
        let wanted = taken + positions.len();
        let attempts = positions.into_iter().next();
        let attempts = attempts.unwrap_or_else(|| Attempts::from_now(client, &claims));
        let snapshot = self.history.backlog.snapshot(self.znodes, wanted);
        // In this order, an item that is being completed shows as claimed or as deleted.
        let claimed = Requests::new(client).names(&claims);
        let (claimed, snapshot) = tokio::try_join!(claimed, snapshot)?;
        let claimed = HashSet::from_iter(claimed);
        let calls = batch.map_awaited(Consumer::clone);
        let must_verify = calls.iter().any(|(it, ..)| *it == Scrutiny::Always);
        if let Some(name) = self.claimed_head(&snapshot.view, &claimed)
            && (self.history.is_stuck_at(&name) || must_verify)
        {
            self.verify_claim(&name).await?;
        }
        let mut survey = Survey::new(snapshot, claimed, attempts);
        let mut seen = HashSet::new();
        for (_, history, _) in &calls {
            if seen.insert(Arc::as_ptr(history).addr()) {
                survey.skip_unreadable(history);
            }
        }
        if calls.len() > 1 {
            // One probe serves all calls.
            let count = calls.len().min(MAX_PROBES);
            survey
                .snapshot
                .first(self.znodes, count, i64::MAX, &survey.skipped)
                .await;
        }
        let mut entries = Vec::with_capacity(calls.len());
        for (_, history, _) in &calls {
            if !entries.is_empty() {
                // A probe for each call would take one round trip after the other.
                survey.snapshot.stop_probing();
            }
            entries.push(Surveyor { history, ..self }.next_item(&mut survey).await);
        }
        // A call that splits a batch must find its parts, which precede the items of later calls.
        survey.snapshot.rewind();
        Ok((survey, entries))
    }

    /// Returns an item that no other call of this client tries, and skips it from now on.
    pub(super) async fn next_item(self, survey: &mut Survey) -> Option<Entry> {
        loop {
            let entry = self.choose(survey).await?;
            if survey.attempts.try_record(&entry.name, &mut survey.skipped) {
                survey.skipped.insert(entry.name.clone());
                return Some(entry);
            }
            // The searches would otherwise probe the same items again, and meet again.
            survey.snapshot.stop_probing();
        }
    }

    /// Chooses an item near the head: the very first, unless there was recent contention.
    async fn choose(self, survey: &mut Survey) -> Option<Entry> {
        let last_rank = match self.znodes.order {
            Order::Delay => milliseconds(now(&self.znodes.settings.client)),
            Order::Arrival | Order::Priority => i64::MAX,
        };
        let offset = self.history.draw_offset();
        let first = survey
            .snapshot
            .first(self.znodes, offset + 1, last_rank, &survey.skipped);
        let mut first = first.await;
        let best = first.first()?.rank;
        if self.znodes.order == Order::Priority {
            first.retain(|entry| entry.rank == best);
        }
        Some(first.swap_remove(offset % first.len()))
    }

    /// Returns the name of the first readable item, if it is `claimed`.
    pub(super) fn claimed_head(self, view: &View, claimed: &HashSet<String>) -> Option<String> {
        if claimed.is_empty() {
            return None;
        }
        let listing = view.listing();
        let unreadable = self.history.unreadable();
        let mut names = listing.iter_from(None).map(|entry| &entry.name);
        let head = names.find(|name| !unreadable.contains_key(*name))?;
        claimed.contains(head).then(|| head.clone())
    }

    /// Fails if the claim on an item is persistent. No consumer creates such a znode, but a queue
    /// whose path is the parent of the claims names its items alike.
    pub(super) async fn verify_claim(self, name: &str) -> Result<(), Error> {
        let path = join(&self.znodes.claims_path(), name);
        match self.znodes.settings.requests().stat(&path).await {
            Ok(Some(stat)) if stat.ephemeral_owner == 0 => Err(Error::ForeignChild { path }),
            // Another consumer's ACL may hide its claims.
            Ok(_) | Err(ClientError::NoAuth { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
