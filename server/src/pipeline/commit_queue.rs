//! Requests that wait for transactions to be committed, on a member of an ensemble. They are kept
//! by session, so that each session gets its answers in the order of its requests, and reads what
//! it wrote.

use std::collections::VecDeque;

use hashbrown::HashMap;
use quorate_proto::{OpCode, SessionId, TxnHeader, Zxid};

use super::batch::Batch;
use super::request::{RequestKind, RequestOrigin};

/// A request that has to wait for its turn.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) origin: RequestOrigin,
    pub(super) kind: RequestKind,
    /// What it waits for besides the answers to the requests before it.
    awaited: Option<Awaited>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaited {
    /// The transaction that the request becomes.
    OwnTxn,
    /// The leader's answer to a `sync`.
    Sync,
    /// On the leader: that everything up to this transaction is applied.
    Applied(Zxid),
}

/// A session that waits at a barrier; `None` once it no longer does.
type BlockedSession = Option<SessionId>;

/// The pending requests of all sessions.
#[derive(Debug, Default)]
pub(super) struct CommitQueue {
    /// An empty queue stays for the session's next request.
    sessions: HashMap<SessionId, VecDeque<PendingRequest>>,
    /// With more sessions than these, empty queues are removed.
    max_sessions: usize,
    /// Sessions that wait for a `sync`, or to be resumed after one, in the order in which the leader
    /// answers.
    syncs: VecDeque<BlockedSession>,
    /// On the leader: sessions being resumed, each with the last transaction that it waits for.
    resumed: VecDeque<(BlockedSession, Zxid)>,
}

/// Empty queues are kept for at least this many sessions.
const MIN_KEPT_SESSIONS: usize = 1 << 10;

impl CommitQueue {
    /// Adds the requests of a batch, in order. `last_zxid` is the last transaction numbered so far,
    /// on the leader. Requests that need not wait are given to `ready` instead.
    pub(super) fn push(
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

    /// Unblocks the requests before the write that has become this transaction: the leader had them
    /// before it numbered the transaction. Returns true if there were any.
    pub(super) fn unblock_before(&mut self, header: &TxnHeader) -> bool {
        if self.syncs.is_empty() && self.resumed.is_empty() {
            return false;
        }
        let Some(queue) = self.sessions.get_mut(&header.session_id) else {
            return false;
        };
        let is_write = |request: &PendingRequest| matches!(request.kind, RequestKind::Write { .. });
        let Some(write) = queue.iter().position(is_write) else {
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

    /// Removes and returns the write that has become this transaction, if it is the session's first
    /// pending request.
    pub(super) fn pop_write(&mut self, header: &TxnHeader) -> Option<RequestOrigin> {
        let queue = self.sessions.get_mut(&header.session_id)?;
        let write = queue.pop_front_if(|first| first.is_for(header))?;
        Some(write.origin)
    }

    /// Removes and returns the session's first pending request, unless it is blocked.
    pub(super) fn pop_ready(&mut self, session: SessionId) -> Option<PendingRequest> {
        let queue = self.sessions.get_mut(&session)?;
        queue.pop_front_if(|first| first.awaited.is_none())
    }

    /// Unblocks a session that could not be resumed before `zxid` was applied, and returns it. To
    /// be called until it returns `None`.
    pub(super) fn unblock_resumed(&mut self, zxid: Zxid) -> Option<SessionId> {
        while let Some((held, last)) = self.resumed.pop_front_if(|(_, last)| *last <= zxid) {
            if let Some(session) = self.unblock(held, Awaited::Applied(last)) {
                return Some(session);
            }
        }
        None
    }

    /// Unblocks the oldest `sync`, and returns its session if it still waits.
    pub(super) fn unblock_sync(&mut self) -> Option<SessionId> {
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

    /// Removes a session that has ended, and returns the requests that will never be answered.
    pub(super) fn remove_session(
        &mut self,
        session: SessionId,
    ) -> impl Iterator<Item = PendingRequest> {
        self.sessions.remove(&session).into_iter().flatten()
    }

    /// Ends the role. If the outcome of any request of a session is `unknown`, all of that
    /// session's requests are given to `lost`; the other sessions keep waiting.
    pub(super) fn end_role(
        &mut self,
        unknown: impl Fn(&PendingRequest) -> bool,
        mut lost: impl FnMut(PendingRequest),
    ) {
        self.syncs.clear();
        self.resumed.clear();
        self.sessions.retain(|_, queue| {
            if queue.iter().any(&unknown) {
                queue.drain(..).for_each(&mut lost);
            }
            !queue.is_empty()
        });
    }

    /// Removes and returns all requests, each session's in order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = PendingRequest> {
        std::mem::take(&mut self.sessions).into_values().flatten()
    }
}

impl PendingRequest {
    /// Returns true if this write has become the transaction.
    fn is_for(&self, header: &TxnHeader) -> bool {
        let RequestKind::Write { op, .. } = self.kind else {
            return false;
        };
        // A session that expires ends without having asked for it. And most clients number their
        // requests anew on each connection: one that has moved on may give the same number to
        // something else.
        let is_outcome = header.op == op.number() || header.op == OpCode::Error.number();
        self.origin.xid == header.cxid && is_outcome
    }
}
