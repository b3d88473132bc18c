//! Carries pending requests over a leader change, so that their connections stay open.
//!
//! A write is *in doubt* if its role ended before its transaction was applied. It stays in the
//! [`CommitQueue`], where its transaction still completes it while the member synchronizes with the
//! next leader. The writes that remain are submitted again, ahead of all new requests.
//!
//! **Exactly once.** The first submission of a remaining write can never commit:
//!
//! - A leader of a newer epoch has decided the history of all earlier epochs, and the member has
//!   applied that history before its role starts.
//! - The leader of the same epoch may still have the write in its pipeline, so the member first
//!   sends a `sync` as a *fence*. The leader drops a learner's old link when it accepts the new one.
//!   Each request of the old link is therefore discarded, or is ordered before the fence and
//!   applied here before the response.
//!
//! **In order.** Links and the leader's queue are FIFO, and Zab commits a prefix of an epoch's
//! proposals. The remaining writes are therefore a suffix of their session's writes.
//!
//! **Never once it is known to be abandoned.** A client that resumes its session elsewhere may see
//! that its write was not executed, and retry it. A Quorate leader commits a record of the move
//! before the client is served. Either that record has been applied here, and has marked the
//! connection as [abandoned](Flag::Abandoned), or it is the current leader's, which rejects the
//! write because another server owns the session. A connection counts as abandoned too once the
//! server has closed it, or has read the end of its input. The server reads nothing after
//! `closeSession`, so the writes ahead of that request are kept even if the client is gone.
//!
//! **Not forever.** A write may itself end the role, for example by exceeding the leader's packet
//! limit. The requests behind it are then lost with it each time, so the oldest write is given up
//! first, and the others get more attempts.
//!
//! Where a premise does not hold, the connections with a write in doubt are closed:
//!
//! | Case | Reason |
//! |---|---|
//! | The write went to an Apache ZooKeeper leader, or one may have led since | It does not log moves |
//! | The session is local, and the role did not end with a leadership transfer | No log shows that its client has given up |
//! | The tree is replaced, for example by a snapshot | The write's transaction may be skipped |
//! | Transactions are applied before they are known to be committed | A response cannot be revoked |

use super::request_queue::RequestQueue;
use crate::pipeline::apply::commit_queue::{CommitQueue, PendingRequest};
use crate::pipeline::clients::connection::Flag;
use crate::pipeline::database::LazyTree;
use crate::pipeline::service::Service;

/// How often a write is resubmitted if no pending write is older.
const MAX_RESUBMISSIONS_OF_OLDEST: u8 = 2;
/// How often any request is resubmitted.
const MAX_RESUBMISSIONS: u8 = 5;

/// Submits the requests that were left pending in `old_epoch` to the role that starts in `epoch`.
pub(in crate::pipeline) fn resubmit(
    service: &Service,
    commit_queue: &mut CommitQueue,
    queue: &mut RequestQueue,
    tree: &LazyTree<'_>,
    (old_epoch, epoch): (u32, u32),
) {
    let has_missed_a_leader = epoch.saturating_sub(old_epoch) > 1;
    if has_missed_a_leader && queue.has_apache_members() {
        commit_queue.close_sessions_with(PendingRequest::is_write);
    }
    let sessions = &service.sessions;
    service.connections.close_if(|c| c.has(Flag::Abandoned));
    let mut pending: Vec<PendingRequest> = commit_queue.drain().collect();
    pending.retain(|request| !request.origin.connection.is_over());
    // Restore arrival order, to the resolution of the clock.
    pending.sort_by_key(|request| (request.origin.received, request.origin.session));
    drop_exhausted(&mut pending);
    // An upgrade precedes even the session's earlier requests, which are no longer local.
    for request in pending.iter().filter(|request| request.origin.upgraded) {
        sessions.repeat_upgrade(queue, tree, &request.origin.connection);
    }
    for request in pending {
        if queue.is_leading() {
            sessions.claim(&request);
        }
        let local = sessions.table.is_local(request.origin.session);
        queue.requeue(tree, request, service.clock.time_of_day(), local);
    }
    let mut resuming: Vec<_> = queue.take_revalidating().into_values().collect();
    resuming.sort_by_key(|(_, origin)| (origin.received, origin.session));
    for (timeout, origin) in resuming {
        if !origin.connection.is_over() {
            sessions.resume(queue, tree, timeout, origin);
        }
    }
}

/// Closes the connections of the requests that have been resubmitted too often, and removes all
/// their requests from `pending`, which is in arrival order.
fn drop_exhausted(pending: &mut Vec<PendingRequest>) {
    let oldest_write = pending.iter().position(PendingRequest::is_write);
    for (at, PendingRequest { origin, .. }) in pending.iter().enumerate() {
        let limit = if Some(at) == oldest_write {
            MAX_RESUBMISSIONS_OF_OLDEST
        } else {
            MAX_RESUBMISSIONS
        };
        if origin.resubmissions >= limit && !origin.connection.is_over() {
            tracing::warn!(
                session = format_args!("{:#x}", origin.session),
                address = %origin.connection.address(),
                "closing connection: the leader was lost {} times during one of its requests; if \
                 the request is large, check that jute.maxbuffer is the same on all servers",
                origin.resubmissions + 1
            );
            origin.connection.close();
        }
    }
    pending.retain(|request| !request.origin.connection.is_over());
}
