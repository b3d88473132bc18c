//! Requests that wait for transactions to commit, like ZooKeeper's `CommitProcessor`. They are
//! queued per session, so that each session receives responses in request order and reads its own
//! writes.

use std::collections::VecDeque;

use hashbrown::HashMap;
use quorate_proto::{OpCode, SessionId, TxnHeader, Zxid};

use crate::pipeline::request::{RequestKind, RequestOrigin};
use crate::pipeline::write::batch::Batch;

/// A request that cannot complete yet.
#[derive(Debug)]
pub(in crate::pipeline) struct PendingRequest {
    pub(in crate::pipeline) origin: RequestOrigin,
    pub(in crate::pipeline) kind: RequestKind,
    /// The event that blocks it, in addition to the session's earlier requests.
    awaited: Option<Awaited>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaited {
    /// The commit of the request's own transaction.
    OwnTxn,
    /// The leader's response to a `sync`.
    Sync,
    /// On the leader: the application of all transactions up to this zxid.
    Applied(Zxid),
}

/// A session blocked at a barrier; `None` if it was unblocked early.
type BlockedSession = Option<SessionId>;

/// The pending requests of all sessions.
#[derive(Debug, Default)]
pub(in crate::pipeline) struct CommitQueue {
    /// Empty queues are kept for reuse by the session's next request.
    sessions: HashMap<SessionId, VecDeque<PendingRequest>>,
    /// Empty queues are removed when the number of sessions exceeds this.
    max_sessions: usize,
    /// Sessions waiting for a `sync`, or to be resumed after one, in the order of the leader's
    /// responses.
    syncs: VecDeque<BlockedSession>,
    /// On the leader: sessions being resumed, each with the last transaction that it waits for.
    resumed: VecDeque<(BlockedSession, Zxid)>,
}

/// Empty queues are kept for at least this many sessions.
const MIN_KEPT_SESSIONS: usize = 1 << 10;

impl CommitQueue {
    /// Adds the requests of a batch in order. On the leader, `last_zxid` is the last zxid assigned
    /// so far. Requests that can complete immediately are passed to `ready` instead.
    pub(in crate::pipeline) fn push(
        &mut self,
        batch: &mut Batch,
        last_zxid: Option<Zxid>,
        mut ready: impl FnMut(PendingRequest),
    ) {
        if self.sessions.len() > self.max_sessions {
            self.sessions.retain(|_, queue| !queue.is_empty());
            self.max_sessions = MIN_KEPT_SESSIONS.max(2 * self.sessions.len());
        }
        for (origin, kind) in batch.requests.drain(..) {
            let awaited = match kind {
                RequestKind::Write { .. } => Some(Awaited::OwnTxn),
                RequestKind::Read { op, .. } if op.asks_leader() => Some(Awaited::Sync),
                RequestKind::SessionResumed {
                    after_sync: true, ..
                } => Some(Awaited::Sync),
                RequestKind::SessionResumed { .. } => last_zxid.map(Awaited::Applied),
                _ => None,
            };
            let session = origin.session;
            let request = PendingRequest {
                origin,
                kind,
                awaited,
            };
            match awaited {
                Some(Awaited::Sync) => self.syncs.push_back(Some(session)),
                Some(Awaited::Applied(zxid)) => self.resumed.push_back((Some(session), zxid)),
                Some(Awaited::OwnTxn) | None => {}
            }
            let queue = self.sessions.entry(session).or_default();
            if queue.is_empty() && awaited.is_none() {
                ready(request);
            } else {
                queue.push_back(request);
            }
        }
    }

    /// Unblocks the requests that precede this transaction's write: the leader received them before
    /// it assigned the zxid. Returns whether there were any.
    pub(in crate::pipeline) fn unblock_before(&mut self, header: &TxnHeader) -> bool {
        if self.syncs.is_empty() && self.resumed.is_empty() {
            return false;
        }
        let Some(queue) = self.sessions.get_mut(&header.session_id) else {
            return false;
        };
        let Some(write) = queue.iter().position(PendingRequest::is_write) else {
            return false;
        };
        if !queue[write].is_for(header) {
            return false;
        }
        let mut unblocked = false;
        let awaited = queue.range_mut(..write).filter_map(|r| r.awaited.take());
        for awaited in awaited {
            unblocked = true;
            let is_its = |held: &&mut BlockedSession| **held == Some(header.session_id);
            let held = if awaited == Awaited::Sync {
                self.syncs.iter_mut().find(is_its)
            } else {
                self.resumed.iter_mut().map(|(held, _)| held).find(is_its)
            };
            if let Some(held) = held {
                *held = None;
            }
        }
        unblocked
    }

    /// Removes and returns the write that produced this transaction, if it is the session's first
    /// pending request.
    pub(in crate::pipeline) fn pop_write(&mut self, header: &TxnHeader) -> Option<RequestOrigin> {
        let queue = self.sessions.get_mut(&header.session_id)?;
        let write = queue.pop_front_if(|first| first.is_for(header))?;
        Some(write.origin)
    }

    /// Removes and returns the session's first pending request, unless it is blocked.
    pub(in crate::pipeline) fn pop_ready(&mut self, session: SessionId) -> Option<PendingRequest> {
        let queue = self.sessions.get_mut(&session)?;
        queue.pop_front_if(|first| first.awaited.is_none())
    }

    /// Unblocks and returns a session whose resumption was waiting for `zxid` to be applied. Call
    /// repeatedly until it returns `None`.
    pub(in crate::pipeline) fn unblock_resumed(&mut self, zxid: Zxid) -> Option<SessionId> {
        while let Some((held, last)) = self.resumed.pop_front_if(|(_, last)| *last <= zxid) {
            if let Some(session) = self.unblock(held, Awaited::Applied(last)) {
                return Some(session);
            }
        }
        None
    }

    /// Unblocks the oldest `sync`, and returns its session if it is still waiting.
    pub(in crate::pipeline) fn unblock_sync(&mut self) -> Option<SessionId> {
        let held = self.syncs.pop_front()?;
        self.unblock(held, Awaited::Sync)
    }

    fn unblock(&mut self, held: BlockedSession, awaited: Awaited) -> Option<SessionId> {
        let session = held?;
        let mut queue = self.sessions.get_mut(&session)?.iter_mut();
        let request = queue.find(|request| request.awaited == Some(awaited))?;
        request.awaited = None;
        Some(session)
    }

    /// Removes a closed session, and returns its requests, which will never complete.
    pub(in crate::pipeline) fn remove_session(
        &mut self,
        session: SessionId,
    ) -> impl Iterator<Item = PendingRequest> {
        self.sessions.remove(&session).into_iter().flatten()
    }

    /// Ends the role. From now on, only a session's own transaction unblocks its requests.
    pub(in crate::pipeline) fn end_role(&mut self) {
        // The next epoch passes these zxids even if their transactions are lost.
        self.resumed.clear();
    }

    /// Returns whether any write is pending.
    pub(in crate::pipeline) fn has_writes(&self) -> bool {
        self.sessions
            .values()
            .flatten()
            .any(PendingRequest::is_write)
    }

    /// Drops all requests of each session that has a matching one, and closes their connections.
    pub(in crate::pipeline) fn close_sessions_with(
        &mut self,
        matches: impl Fn(&PendingRequest) -> bool,
    ) {
        let lost = self
            .sessions
            .extract_if(|_, queue| queue.iter().any(&matches));
        for request in lost.flat_map(|(_, queue)| queue) {
            request.origin.connection.close();
        }
    }

    /// Removes and returns all requests, each session's in order.
    pub(in crate::pipeline) fn drain(&mut self) -> impl Iterator<Item = PendingRequest> {
        std::mem::take(self).sessions.into_values().flatten()
    }
}

impl PendingRequest {
    pub(in crate::pipeline) fn is_write(&self) -> bool {
        matches!(self.kind, RequestKind::Write { .. })
    }

    /// Returns whether this write produced the transaction.
    fn is_for(&self, header: &TxnHeader) -> bool {
        let RequestKind::Write { op, .. } = self.kind else {
            return false;
        };
        // The xid alone is ambiguous. An expiring session is closed without a request, and most
        // clients restart their xids on each connection, so a client that has moved may reuse one
        // for another request.
        let is_outcome = header.op == op.number() || header.op == OpCode::Error.number();
        self.origin.xid == header.cxid && is_outcome
    }
}
