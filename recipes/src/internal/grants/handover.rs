//! The hand-over from a holder to its successors without a listing (spec: recipes, section 3.1.1).
//!
//! The deletion of a predecessor does not prove that a waiter is first, because the predecessor may
//! have withdrawn. An exclusive holder therefore creates and deletes a *marker* in the transaction
//! that deletes its znode. No listing ever contains the marker, but a watch on it fires.
//!
//! The event proves that the waiter is first: the holder had no contender ahead of it, the waiter's
//! listing had no conflicting contender between the two, and only a downgrade inserts a znode ahead
//! of an existing one. So waiters, readers and writers that downgrade never create a marker.
//!
//! [`is_announced`] is the holder's half of the rule, and [`proof`] the waiter's.

use futures::FutureExt;
use quorate_client::{
    Client, CreateMode, Error, EventKind, OneshotWatch, Stat, Transaction, WatchedEvent,
};
use tracing::warn;

use crate::internal::grants::role::Role;
use crate::internal::requests::Requests;
use crate::internal::writes::acl::{Explicit, options};
use crate::layout::Sequence;

/// Returns whether a holder creates a marker when it releases. A writer that downgrades never does.
pub(crate) fn is_announced(holder: Role, sequence: Sequence, has_waited: bool) -> bool {
    match holder {
        _ if sequence.is_ambiguous() => false,
        // Other readers may precede it.
        Role::Reader => false,
        // The next writer has to rule out a downgrade.
        Role::Writer => true,
        // The successor of a holder that never waited sees no other predecessor.
        _ => has_waited,
    }
}

/// Returns what will prove that a waiter is first once its predecessor is gone.
pub(crate) fn proof(waiter: Role, sequence: Sequence, ahead: Ahead) -> Proof {
    match waiter {
        // A later contender may get a lower number.
        _ if sequence.is_ambiguous() => Proof::Listing,
        // A downgrade replaces the predecessor with a reader, which a writer has to wait for.
        Role::Writer if ahead.has_same_role => Proof::Marker,
        _ if ahead.is_only => Proof::Deletion,
        // The predecessor is a reader, which creates no marker.
        Role::Writer => Proof::Listing,
        _ => Proof::Marker,
    }
}

/// What a waiter's listing shows about its predecessor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ahead {
    /// Whether no other conflicting contender precedes the waiter.
    pub(crate) is_only: bool,
    /// Whether its name shows the waiter's own role.
    pub(crate) has_same_role: bool,
}

/// Returns the path of the marker of the contender at `node`.
fn marker_of(node: &str) -> String {
    format!("{node}-released")
}

/// Returns the transaction that deletes an exclusive holder's znode and notifies its successors.
pub(crate) fn announced_release(client: &Client, node: &str, acl: Explicit<'_>) -> Transaction {
    let marker = marker_of(node);
    let options = options(CreateMode::Ephemeral, acl);
    let announced = client.transaction().create(&marker, "", options);
    announced.delete(&marker, None).delete(node, None)
}

/// What proves that a waiter is first once its predecessor is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The deletion itself: the predecessor is the only one, and cannot downgrade.
    Deletion,
    /// The predecessor's marker, or else a new listing.
    Marker,
    /// Only a new listing.
    Listing,
}

/// The nearest conflicting contender ahead of a waiter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Predecessor {
    pub(crate) path: String,
    pub(crate) proof: Proof,
}

impl Predecessor {
    /// Waits until the predecessor is gone. Returns whether that proves that the waiter is first,
    /// provided that the connection has not changed since the listing.
    pub(crate) async fn departure(&self, client: &Client) -> Result<bool, Error> {
        let path = &self.path;
        let warn_if_persistent = |stat: &Stat| {
            if stat.ephemeral_owner == 0 {
                warn!(
                    path,
                    "waiting for a persistent znode that will never expire, as after a backup \
                     restore; delete it if it has no live holder"
                );
            }
        };
        let gone = deletion(client, path, warn_if_persistent);
        let (marker, event) = tokio::join!(biased; self.watch_marker(client), gone);
        let event = event?;
        // The marker's event precedes that of the deletion. It has arrived, or it never will.
        let marker = marker.and_then(|watch| watch.now_or_never()?.ok());
        let is_first = self.proof == Proof::Deletion
            || marker.is_some_and(|event| event.kind == EventKind::Created);
        // An event without a zxid does not keep the client from failing over to a server that lacks
        // the previous holder's writes. A reply does.
        let is_unnumbered = event.is_some_and(|event| event.zxid.is_none());
        if is_first && is_unnumbered {
            Requests::new(client).sync(path).await?;
        }
        Ok(is_first)
    }

    /// Watches the marker, if one is expected. Errors are ignored: without the watch, the waiter
    /// lists the queue.
    async fn watch_marker(&self, client: &Client) -> Option<OneshotWatch> {
        if self.proof != Proof::Marker {
            return None;
        }
        let (_, watch) = client.exists_watched(&marker_of(&self.path)).await.ok()?;
        Some(watch)
    }
}

/// Waits until a znode is deleted, ignoring changes of its data.
pub(crate) async fn deleted(client: &Client, path: &str) -> Result<(), Error> {
    deletion(client, path, |_| {}).await.map(drop)
}

/// Waits until a znode is deleted, passing each stat that is read to `inspect`. Returns the event,
/// or `None` if a read found that the znode does not exist.
pub(crate) async fn deletion(
    client: &Client,
    path: &str,
    inspect: impl Fn(&Stat),
) -> Result<Option<WatchedEvent>, Error> {
    let requests = Requests::new(client);
    while let Some((_, stat, watch)) = requests.data_watched(path).await? {
        inspect(&stat);
        let event = requests.wait(watch).await?;
        if event.kind == EventKind::Deleted {
            return Ok(Some(event));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::Proof::{Deletion, Listing, Marker};
    use super::*;

    #[test]
    fn rule_matches_the_table_for_every_role_that_queues() {
        // The holder's columns: it was granted immediately, or has waited.
        let waits = [false, true];
        // The waiter's columns: behind one contender or several, of its own role and of another.
        let queues = [(true, true), (false, true), (true, false), (false, false)].map(
            |(is_only, has_same_role)| Ahead {
                is_only,
                has_same_role,
            },
        );
        #[rustfmt::skip]
        let table = [
            (Role::Lock,   [false, true],  [Deletion, Marker, Deletion, Marker]),
            (Role::Leader, [false, true],  [Deletion, Marker, Deletion, Marker]),
            (Role::Turn,   [false, true],  [Deletion, Marker, Deletion, Marker]),
            (Role::Reader, [false, false], [Deletion, Marker, Deletion, Marker]),
            (Role::Writer, [true,  true],  [Marker,   Marker, Deletion, Listing]),
        ];
        for (role, announced, proofs) in table {
            let row = |number| {
                let sequence = Sequence::parse(number).unwrap();
                (
                    waits.map(|has_waited| is_announced(role, sequence, has_waited)),
                    queues.map(|ahead| proof(role, sequence, ahead)),
                )
            };
            for unique in ["0000000000", "2147483646", "-000000001"] {
                assert_eq!(row(unique), (announced, proofs), "{role:?} {unique}");
            }
            for ambiguous in ["2147483647", "-2147483648"] {
                assert_eq!(
                    row(ambiguous),
                    ([false; 2], [Listing; 4]),
                    "{role:?} {ambiguous}"
                );
            }
        }
    }
}
