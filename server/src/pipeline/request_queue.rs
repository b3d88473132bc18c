//! Requests on their way to the applier: writes, and what has to wait for them.
//!
//! What becomes of a write depends on the [`QueueRole`]: a leader, and a server that stands alone,
//! checks and numbers it here; a learner sends it to its leader.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use hashbrown::HashMap;
use parking_lot::{RwLock, RwLockReadGuard};
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{ErrorCode, Id, OpCode, PathRecord, SessionId, Zxid};

use super::batch::Batch;
use super::commit_queue::PendingRequest;
use super::request::{RequestKind, RequestOrigin};
use crate::membership::ServerId;
use crate::tree::Tree;
use crate::txn::{ClientWrite, Preparer, Requester, Rules, ServerWrite, WantedStats};
use crate::zab::{Input, Link, Packet, Request};

/// Empty batches that are kept for later.
const MAX_SPARE_BATCHES: usize = 4;

/// What a server's connections have asked for, and the applier has not taken yet.
#[derive(Debug)]
pub(crate) struct RequestQueue {
    rules: Rules,
    /// Members that run version 3.4 of Apache ZooKeeper. One transaction that they cannot read, and they
    /// are lost for good.
    oldest: BTreeSet<ServerId>,
    role: QueueRole,
    batch: Batch,
    bodies: Bodies,
    /// Empty batches, for their buffers.
    spare: Vec<Batch>,
    /// Requests whose transactions were taken as proposals, with the zxid of the last of them.
    proposed: Vec<(Batch, Zxid)>,
    /// Counts the announced roles, so that one that ended before it began does not begin.
    term: u64,
    /// The leader numbers no more, and leads until the rest is committed.
    resigned: bool,
    /// Packets of learners that have come before this server begins to lead.
    deferred: Option<Vec<(Link, Packet)>>,
    /// Handshakes that wait for the leader to say whether their session exists.
    revalidating: HashMap<SessionId, (i32, RequestOrigin)>,
    /// The logger, or whoever takes proposals, waits to be woken.
    idle: bool,
    /// Something is queued that the applier has to look at without a transaction.
    applier_wanted: bool,
    stopping: bool,
}

impl RequestQueue {
    /// Creates the queue of a server without a role.
    pub(super) fn new(rules: Rules) -> Self {
        RequestQueue {
            rules,
            oldest: BTreeSet::new(),
            role: QueueRole::Paused,
            batch: Batch::default(),
            bodies: Bodies::default(),
            spare: Vec::new(),
            proposed: Vec::new(),
            term: 0,
            resigned: false,
            deferred: None,
            revalidating: HashMap::new(),
            idle: false,
            applier_wanted: false,
            stopping: false,
        }
    }

    /// Returns true if requests can be queued.
    pub(crate) fn is_open(&self) -> bool {
        !self.resigned && !matches!(self.role, QueueRole::Paused)
    }

    /// Returns true if the server follows a leader on this link.
    pub(super) fn follows(&self, link: Link) -> bool {
        matches!(&self.role, QueueRole::Following(upstream) if upstream.link == link)
    }

    pub(super) fn is_leading(&self) -> bool {
        matches!(self.role, QueueRole::Leading { .. })
    }

    /// Queues a client's write.
    pub(crate) fn push_write(
        &mut self,
        tree: &LazyTree<'_>,
        origin: RequestOrigin,
        write: ClientWrite<'_>,
    ) {
        let write = write.without_stat();
        if self.is_beyond_members(&write) {
            return self.refuse(ErrorCode::UNIMPLEMENTED, origin);
        }
        let (op, batch) = (write.op(), &mut self.batch);
        match &mut self.role {
            QueueRole::Paused => not_open(&origin),
            QueueRole::Leading { preparer, .. } => {
                let requester = origin.requester();
                match preparer.prepare_write(tree.get(), requester, &write, &mut batch.records) {
                    Some(zxid) => self.push_txn(zxid, op, Some(origin)),
                    None => self.refuse(ErrorCode::MARSHALLING_ERROR, origin),
                }
            }
            // What this server could not decode, or understands in another way than the client, goes no further: the
            // leader may be another version.
            QueueRole::Following(upstream) => match self.rules.check_write(&write) {
                Ok(()) => {
                    let plain = match origin.stats {
                        WantedStats::None => None,
                        _ => write.body_without_stats(),
                    };
                    let copy = || self.bodies.copy(write.body());
                    let body = plain.map_or_else(copy, Bytes::from);
                    let asker = (origin.session, origin.xid);
                    upstream.forward(asker, op, body.clone(), Arc::clone(&origin.ids));
                    let sent = Some(body);
                    batch
                        .requests
                        .push((origin, RequestKind::Write { op, sent }));
                }
                Err(err) => self.refuse(err, origin),
            },
        }
    }

    /// Takes note of whether a member runs version 3.4. Returns true if that is news.
    pub(super) fn note_version(&mut self, member: ServerId, is_3_4: bool) -> bool {
        if is_3_4 {
            self.oldest.insert(member)
        } else {
            self.oldest.remove(&member)
        }
    }

    /// Returns true if there is a member that could not read what the write becomes.
    fn is_beyond_members(&self, write: &ClientWrite<'_>) -> bool {
        !self.oldest.is_empty() && write.is_newer_than_3_4()
    }

    /// Queues an error as the answer to a request.
    pub(crate) fn refuse(&mut self, err: ErrorCode, origin: RequestOrigin) {
        self.answer_in_turn(origin, RequestKind::Refused(err));
    }

    /// Queues what the applier can answer as soon as everything before it is.
    fn answer_in_turn(&mut self, origin: RequestOrigin, kind: RequestKind) {
        self.batch.requests.push((origin, kind));
        self.applier_wanted = true;
    }

    /// Queues a write that a learner has forwarded. `moved` if its session is at another server
    /// now.
    pub(super) fn push_forwarded(
        &mut self,
        tree: &LazyTree<'_>,
        requester: Requester<'_>,
        write: &ClientWrite<'_>,
        moved: bool,
    ) {
        let refusal = if moved {
            Some(ErrorCode::SESSION_MOVED)
        } else {
            let is_refused = self.is_beyond_members(write);
            is_refused.then_some(ErrorCode::UNIMPLEMENTED)
        };
        let QueueRole::Leading { preparer, .. } = &mut self.role else {
            return;
        };
        if self.resigned {
            return;
        }
        let records = &mut self.batch.records;
        let prepared = match refusal {
            Some(err) => Some(preparer.refuse(requester, err, records)),
            None => preparer.prepare_write(tree.get(), requester, write, records),
        };
        let zxid = prepared
            .unwrap_or_else(|| preparer.refuse(requester, ErrorCode::MARSHALLING_ERROR, records));
        self.push_txn(zxid, write.op(), None);
    }

    /// Queues a transaction that does nothing but show, to all servers and later leaders, that the client of a
    /// session is elsewhere now. Returns false if that is not possible now.
    ///
    /// The present leader knows that without it. The next one would believe the first server that asks, which may
    /// be one where the client has left a write behind.
    pub(super) fn push_move(&mut self, requester: Requester<'_>) -> bool {
        let QueueRole::Leading { preparer, .. } = &mut self.role else {
            return false;
        };
        if self.resigned {
            return false;
        }
        let zxid = preparer.refuse(requester, ErrorCode::OK, &mut self.batch.records);
        self.push_txn(zxid, OpCode::Error, None);
        true
    }

    /// Queues a write of a session about itself. Returns false if that is not possible now.
    pub(crate) fn push_session_write(
        &mut self,
        tree: &LazyTree<'_>,
        origin: RequestOrigin,
        write: ServerWrite<'_>,
    ) -> bool {
        let requester = Requester {
            session: origin.session,
            cxid: origin.xid,
            // It is free to do so.
            ids: &[],
            time: origin.time,
            local: origin.local,
        };
        self.push_internal(tree, requester, Some(origin), write)
    }

    /// Queues a write of the server itself. Returns false if that is not possible now.
    pub(crate) fn push_server_write(
        &mut self,
        tree: &LazyTree<'_>,
        requester: Requester<'_>,
        write: ServerWrite<'_>,
    ) -> bool {
        self.push_internal(tree, requester, None, write)
    }

    fn push_internal(
        &mut self,
        tree: &LazyTree<'_>,
        requester: Requester<'_>,
        origin: Option<RequestOrigin>,
        write: ServerWrite<'_>,
    ) -> bool {
        let op = write.op();
        let is_beyond_members = op == OpCode::DeleteContainer && !self.oldest.is_empty();
        if self.stopping || self.resigned || is_beyond_members {
            return false;
        }
        match (&mut self.role, origin) {
            (QueueRole::Leading { preparer, .. }, origin) => {
                let records = &mut self.batch.records;
                let zxid = preparer.prepare_internal(tree.get(), requester, write, records);
                self.push_txn(zxid, op, origin);
                true
            }
            // The leader does this by itself.
            (QueueRole::Following(_), None) if op != OpCode::CreateSession => false,
            (QueueRole::Following(upstream), origin) => {
                let body = Bytes::from(match write {
                    ServerWrite::CreateSession(timeout) => timeout.to_vec(),
                    _ => Vec::new(),
                });
                let asker = (requester.session, requester.cxid);
                upstream.forward(asker, op, body.clone(), Arc::default());
                let sent = Some(body);
                let asked = origin.map(|origin| (origin, RequestKind::Write { op, sent }));
                self.batch.requests.extend(asked);
                true
            }
            _ => false,
        }
    }

    /// Queues a request again that has waited since the last role.
    pub(super) fn requeue(
        &mut self,
        tree: &LazyTree<'_>,
        request: PendingRequest,
        time: i64,
        local: bool,
    ) {
        let PendingRequest {
            mut origin, kind, ..
        } = request;
        (origin.time, origin.local) = (time, local);
        match kind {
            RequestKind::Write { op, sent } => {
                // What this server has numbered itself ended with its role.
                let Some(body) = sent else {
                    return not_open(&origin);
                };
                let internal = match op {
                    OpCode::CloseSession => ServerWrite::CloseSession,
                    OpCode::CreateSession => ServerWrite::CreateSession(timeout_in(&body)),
                    _ => return self.push_write(tree, origin, ClientWrite::decode(op, &body)),
                };
                self.push_session_write(tree, origin, internal);
            }
            RequestKind::Read { op, body } => self.push_read(op, &body, origin, false),
            // The session may be over by now.
            RequestKind::SessionResumed { timeout, .. } => {
                self.revalidating.insert(origin.session, (timeout, origin));
            }
            RequestKind::SessionUnknown => self.push_resumed(false, 0, origin),
            RequestKind::Refused(err) => self.refuse(err, origin),
        }
    }

    /// Queues the answer to a handshake that wants to resume a session.
    pub(super) fn push_resumed(&mut self, known: bool, timeout: i32, origin: RequestOrigin) {
        let after_sync = false;
        let kind = if known {
            RequestKind::SessionResumed {
                timeout,
                after_sync,
            }
        } else {
            RequestKind::SessionUnknown
        };
        self.answer_in_turn(origin, kind);
    }

    /// Queues the answer to a handshake whose session the leader knows.
    ///
    /// Clients number their requests anew on each connection. So the tree must first show whatever
    /// the session has asked for elsewhere, or the outcome of request 1 there would pass for that of
    /// request 1 here.
    pub(super) fn push_revalidated(&mut self, timeout: i32, origin: RequestOrigin) {
        if let QueueRole::Following(upstream) = &mut self.role {
            upstream.sync((origin.session, origin.xid));
            let after_sync = true;
            let kind = RequestKind::SessionResumed {
                timeout,
                after_sync,
            };
            self.answer_in_turn(origin, kind);
        }
    }

    fn push_txn(&mut self, zxid: Zxid, op: OpCode, origin: Option<RequestOrigin>) {
        self.batch.end_record(zxid);
        let asked = origin.map(|origin| (origin, RequestKind::Write { op, sent: None }));
        self.batch.requests.extend(asked);
    }

    /// Queues a request that has to wait for those before it. `unanswered` if the connection has
    /// requests under way: the applier looks at the queue after each answer anyway.
    pub(crate) fn push_read(
        &mut self,
        op: OpCode,
        body: &[u8],
        origin: RequestOrigin,
        unanswered: bool,
    ) {
        let bytes = self.bodies.copy(body);
        if !op.asks_leader() {
            // On a leader the applier hears of it when proposals are taken.
            self.applier_wanted |= !unanswered || self.is_leading();
        } else if op == OpCode::Sync && PathRecord::from_slice(body).is_err() {
            return self.refuse(ErrorCode::MARSHALLING_ERROR, origin);
        } else if let QueueRole::Following(upstream) = &mut self.role {
            upstream.sync((origin.session, origin.xid));
        } else {
            self.push_sync(None);
        }
        let kind = RequestKind::Read { op, body: bytes };
        self.batch.requests.push((origin, kind));
    }

    /// Has the leader end a session that may have its client at another server.
    pub(super) fn forward_end(&mut self, session: SessionId, timeout: i32) {
        if let QueueRole::Following(upstream) = &mut self.role {
            // It ends sessions only for the servers that they belong to.
            upstream.revalidate(session, timeout);
            let op = OpCode::CloseSession;
            upstream.forward((session, 0), op, Bytes::new(), Arc::default());
        }
    }

    /// Has a `sync` answered once everything queued so far is committed: to a learner, or to a
    /// client of this server.
    pub(super) fn push_sync(&mut self, link: Option<Link>) {
        debug_assert!(self.is_leading(), "only a leader answers a sync");
        self.batch.push_sync(link);
    }

    /// Asks the leader whether the session exists. An earlier handshake for it is forgotten.
    pub(super) fn push_revalidation(&mut self, timeout: i32, origin: RequestOrigin) {
        if let QueueRole::Following(upstream) = &mut self.role {
            upstream.revalidate(origin.session, timeout);
            self.revalidating.insert(origin.session, (timeout, origin));
        } else {
            not_open(&origin);
        }
    }

    /// Removes and returns the handshake that waits for this session.
    pub(super) fn revalidated(&mut self, session: SessionId) -> Option<(i32, RequestOrigin)> {
        self.revalidating.remove(&session)
    }

    /// Removes and returns all handshakes that wait for the leader.
    pub(super) fn take_revalidating(&mut self) -> HashMap<SessionId, (i32, RequestOrigin)> {
        std::mem::take(&mut self.revalidating)
    }

    /// Returns true if the logger, or whoever takes proposals, has to be woken. The caller must do
    /// so.
    pub(super) fn wants_logger(&mut self) -> bool {
        !self.batch.is_empty() && std::mem::take(&mut self.idle)
    }

    /// Returns true if there is something to send to the leader.
    pub(super) fn has_requests(&self) -> bool {
        matches!(&self.role, QueueRole::Following(upstream) if !upstream.packets.is_empty())
    }

    /// Swaps the packets for the leader with an empty list, and returns the link to send them on;
    /// `None` if there are none.
    pub(super) fn take_requests(&mut self, packets: &mut Vec<Packet>) -> Option<Link> {
        match &mut self.role {
            QueueRole::Following(upstream) if !upstream.packets.is_empty() => {
                std::mem::swap(&mut upstream.packets, packets);
                Some(upstream.link)
            }
            _ => None,
        }
    }

    /// Returns true if the applier has to look at the queue. The caller must tell it.
    pub(super) fn wants_applier(&mut self) -> bool {
        std::mem::take(&mut self.applier_wanted)
    }

    /// Queues a transaction with arbitrary bytes.
    #[cfg(test)]
    pub(crate) fn push_record(&mut self, record: &[u8]) {
        self.batch.records.extend_from_slice(record);
        let zxid = self.last_zxid().unwrap_or_default().next().unwrap();
        self.push_txn(zxid, OpCode::SetData, None);
    }

    pub(super) fn stop(&mut self) {
        self.stopping = true;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Takes what the applier has to know of: on a leader the proposed requests, with the zxid of
    /// the last proposal, elsewhere all that is queued.
    pub(super) fn take_for_applier(&mut self, out: &mut Vec<(Batch, Option<Zxid>)>) {
        self.applier_wanted &= self.is_leading();
        let proposed = self.proposed.drain(..);
        out.extend(proposed.map(|(batch, last)| (batch, Some(last))));
        if !self.is_leading() && !self.batch.is_empty() {
            out.push((self.take_batch(), None));
        }
    }

    /// Takes what is queued, and leaves an empty batch.
    fn take_batch(&mut self) -> Batch {
        let empty = self.spare.pop().unwrap_or_default();
        std::mem::replace(&mut self.batch, empty)
    }

    /// Takes back a batch, for its buffers.
    pub(super) fn recycle(&mut self, mut batch: Batch) {
        if self.spare.len() < MAX_SPARE_BATCHES {
            batch.clear();
            self.spare.push(batch);
        }
    }

    /// Takes the queued transactions and syncs. The requests that wait for them are kept for the
    /// applier. If nothing is queued, the caller has to be woken.
    pub(super) fn take_proposals(&mut self) -> Option<Vec<Input>> {
        let QueueRole::Leading { epoch, .. } = self.role else {
            return None;
        };
        if self.batch.is_empty() {
            self.idle = true;
            return None;
        }
        let mut batch = self.take_batch();
        let proposals = batch.proposals(epoch);
        // Leaves room for as many records again.
        std::mem::swap(&mut self.batch.records, &mut batch.records);
        // A request without a transaction waits for the last one before it; in a new epoch there is none.
        let last = self.last_zxid().filter(|last| last.counter() > 0);
        self.proposed.push((batch, last.unwrap_or_default()));
        Some(proposals)
    }

    /// Forgets the pending changes that the tree now shows.
    pub(super) fn applied(&mut self, zxid: Zxid) {
        if let QueueRole::Leading { preparer, .. } = &mut self.role {
            preparer.applied(zxid);
        }
    }

    /// Returns the zxid given out last, on a leader.
    pub(super) fn last_zxid(&self) -> Option<Zxid> {
        match &self.role {
            QueueRole::Leading { preparer, .. } => Some(preparer.last_zxid()),
            _ => None,
        }
    }

    /// Announces a role, and returns its term.
    pub(super) fn announce(&mut self, leads: bool) -> u64 {
        self.term += 1;
        // Followers may already be in step, and send requests before the applier has taken up this role.
        self.deferred = leads.then(Vec::new);
        self.term
    }

    /// Begins the role that was announced as `term`, and returns what learners have sent meanwhile;
    /// `None` if the role has ended already.
    pub(super) fn begin(&mut self, term: u64, role: QueueRole) -> Option<Vec<(Link, Packet)>> {
        if term != self.term {
            return None;
        }
        self.role = role;
        self.resigned = false;
        self.idle = true;
        Some(self.deferred.take().unwrap_or_default())
    }

    /// Keeps a learner's packet if this server is about to lead, and returns it otherwise.
    pub(super) fn defer(&mut self, link: Link, packet: Packet) -> Option<Packet> {
        match &mut self.deferred {
            Some(deferred) => {
                deferred.push((link, packet));
                None
            }
            None => Some(packet),
        }
    }

    /// Stops numbering; what was numbered can still be taken. If the server was only about to lead,
    /// it never will. Returns false if it neither leads nor is about to, or has resigned already.
    pub(super) fn resign(&mut self) -> bool {
        if self.deferred.take().is_some() {
            self.term += 1;
            return true;
        }
        self.is_leading() && !std::mem::replace(&mut self.resigned, true)
    }

    /// Ends the role. What is queued is left to the applier.
    pub(super) fn pause(&mut self) {
        self.term += 1;
        self.role = QueueRole::Paused;
        self.deferred = None;
    }

    pub(super) fn rules(&self) -> &Rules {
        &self.rules
    }
}

/// What a server does with the requests of its clients.
#[derive(Debug)]
pub(super) enum QueueRole {
    /// Takes no requests.
    Paused,
    /// Checks and numbers writes.
    Leading { epoch: u32, preparer: Box<Preparer> },
    /// Sends writes to the leader.
    Following(Upstream),
}

/// What a learner sends to its leader.
#[derive(Debug)]
pub(super) struct Upstream {
    link: Link,
    /// What is to be sent once the queue is unlocked.
    packets: Vec<Packet>,
}

impl Upstream {
    pub(super) fn new(link: Link) -> Self {
        Upstream {
            link,
            packets: Vec::new(),
        }
    }

    fn forward(&mut self, asker: (SessionId, i32), op: OpCode, body: Bytes, ids: Ids) {
        self.packets.push(Packet::Request(Request {
            session: asker.0,
            cxid: asker.1,
            op: op.number(),
            body,
            ids,
        }));
    }

    fn revalidate(&mut self, session: SessionId, timeout: i32) {
        let mut data = Vec::with_capacity(12);
        session.encode(&mut data);
        timeout.encode(&mut data);
        self.packets.push(Packet::Revalidate(data.into()));
    }

    /// Asks for a `sync`.
    fn sync(&mut self, asker: (SessionId, i32)) {
        let body = Bytes::from_static(ROOT);
        self.forward(asker, OpCode::Sync, body, Arc::default());
    }
}

/// The body of a `sync`, which leaders do not read.
pub(super) const ROOT: &[u8] = b"\0\0\0\x01/";

type Ids = Arc<[Id<'static>]>;

/// One buffer for the bodies of many requests.
#[derive(Debug, Default)]
struct Bodies(BytesMut);

impl Bodies {
    const BUFFER_BYTES: usize = 64 << 10;

    fn copy(&mut self, body: &[u8]) -> Bytes {
        if self.0.capacity() < body.len() {
            self.0.reserve(body.len().max(Self::BUFFER_BYTES));
        }
        self.0.extend_from_slice(body);
        self.0.split().freeze()
    }
}

/// The tree, locked at the first use.
pub(crate) struct LazyTree<'a> {
    tree: &'a RwLock<Tree>,
    guard: OnceCell<RwLockReadGuard<'a, Tree>>,
}

impl<'a> LazyTree<'a> {
    pub(super) fn new(tree: &'a RwLock<Tree>) -> Self {
        LazyTree {
            tree,
            guard: OnceCell::new(),
        }
    }

    pub(super) fn get(&self) -> &Tree {
        self.guard.get_or_init(|| self.tree.read())
    }
}

/// Ends the connection of a request that came although the queue is not [open](RequestQueue::is_open): its
/// client would wait for ever.
fn not_open(origin: &RequestOrigin) {
    debug_assert!(false, "a request was queued without a role");
    origin.connection.close();
}

/// Returns the timeout in the body of a request for a session.
pub(super) fn timeout_in(body: &[u8]) -> i32 {
    i32::from_slice(body).unwrap_or_default()
}
