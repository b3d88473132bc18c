//! The queue between connections and the applier: writes, and the requests ordered behind them.
//!
//! The [`QueueRole`] determines how a write is handled. A leader or standalone server validates it
//! and assigns its zxid here; a learner forwards it to the leader. "Changes of role" in
//! `docs/ARCHITECTURE.md` shows when that role changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use hashbrown::HashMap;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{ErrorCode, Id, OpCode, PathRecord, SessionId, Zxid};

use super::batch::Batch;
use crate::membership::ServerId;
use crate::pipeline::apply::commit_queue::PendingRequest;
use crate::pipeline::database::LazyTree;
use crate::pipeline::request::{RequestKind, RequestOrigin};
use crate::txn::{ClientWrite, Preparer, Requester, Rules, ServerWrite, WantedStats};
use crate::zab::{Input, Link, Packet, Request};

/// The number of empty batches kept for reuse.
const MAX_SPARE_BATCHES: usize = 4;

/// Client requests that the applier has not taken yet.
#[derive(Debug)]
pub(crate) struct RequestQueue {
    rules: Rules,
    /// Members that run ZooKeeper 3.4. A single transaction that they cannot parse breaks them
    /// permanently.
    members_on_3_4: BTreeSet<ServerId>,
    /// Members that run any version of Apache ZooKeeper.
    apache_members: BTreeSet<ServerId>,
    /// Whether the server belongs to an ensemble.
    is_member: bool,
    role: QueueRole,
    batch: Batch,
    bodies: Bodies,
    /// Empty batches, kept to reuse their buffers.
    spare: Vec<Batch>,
    /// Requests whose transactions have been proposed, with the last zxid of each batch.
    proposed: Vec<(Batch, Zxid)>,
    /// Counts announced roles, so that a role that has already ended is not started.
    term: u64,
    /// Packets that learners sent before this server started leading.
    deferred: Option<Vec<(Link, Packet)>>,
    /// Handshakes waiting for the leader to revalidate their session.
    revalidating: HashMap<SessionId, (i32, RequestOrigin)>,
    /// The thread that takes proposals is idle and must be woken.
    idle: bool,
    /// A queued request needs the applier even though it has no transaction.
    applier_wanted: bool,
    stopping: bool,
}

impl RequestQueue {
    /// Creates the queue of a server without a role.
    pub(in crate::pipeline) fn new(rules: Rules, is_member: bool) -> Self {
        RequestQueue {
            rules,
            members_on_3_4: BTreeSet::new(),
            apache_members: BTreeSet::new(),
            is_member,
            role: QueueRole::Paused,
            batch: Batch::default(),
            bodies: Bodies::default(),
            spare: Vec::new(),
            proposed: Vec::new(),
            term: 0,
            deferred: None,
            revalidating: HashMap::new(),
            idle: false,
            applier_wanted: false,
            stopping: false,
        }
    }

    /// Returns whether requests can be queued.
    pub(crate) fn is_open(&self) -> bool {
        match self.role {
            QueueRole::Paused | QueueRole::Rejoining(_) => false,
            QueueRole::Leading { resigned, .. } => !resigned,
            QueueRole::Following(_) => true,
        }
    }

    /// Returns whether the server follows a leader on this link.
    pub(in crate::pipeline) fn follows(&self, link: Link) -> bool {
        match &self.role {
            QueueRole::Following(upstream) => upstream.link == link,
            QueueRole::Rejoining(own) => *own == link,
            QueueRole::Paused | QueueRole::Leading { .. } => false,
        }
    }

    pub(in crate::pipeline) fn is_leading(&self) -> bool {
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
        if self.needs_newer_members(&write) {
            return self.reject(ErrorCode::UNIMPLEMENTED, origin);
        }
        let op = write.op();
        let batch = &mut self.batch;
        match &mut self.role {
            QueueRole::Paused | QueueRole::Rejoining(_) => not_open(&origin),
            QueueRole::Leading { preparer, .. } => {
                let requester = origin.requester();
                match preparer.prepare_write(tree.get(), requester, &write, &mut batch.records) {
                    Some(zxid) => {
                        batch.end_record(zxid);
                        let body = self.is_member.then(|| self.bodies.copy(write.body()));
                        batch
                            .requests
                            .push((origin, RequestKind::Write { op, body }));
                    }
                    None => self.reject(ErrorCode::MARSHALLING_ERROR, origin),
                }
            }
            // Do not forward a write that this server cannot decode or interprets differently from
            // the client: the leader may run another version.
            QueueRole::Following(upstream) => match self.rules.check_write(&write) {
                Ok(()) => {
                    let plain = match origin.stats {
                        WantedStats::None => None,
                        _ => write.body_without_stats(),
                    };
                    let copy = || self.bodies.copy(write.body());
                    let body = plain.map_or_else(copy, Bytes::from);
                    let request_id = (origin.session, origin.xid);
                    upstream.forward(request_id, op, body.clone(), Arc::clone(&origin.ids));
                    let body = Some(body);
                    batch
                        .requests
                        .push((origin, RequestKind::Write { op, body }));
                }
                Err(err) => self.reject(err, origin),
            },
        }
    }

    /// Records whether a member runs ZooKeeper 3.4. Returns whether that is a change.
    pub(in crate::pipeline) fn note_version(&mut self, member: ServerId, is_3_4: bool) -> bool {
        if is_3_4 {
            self.members_on_3_4.insert(member)
        } else {
            self.members_on_3_4.remove(&member)
        }
    }

    /// Records whether a member runs Apache ZooKeeper.
    pub(in crate::pipeline) fn note_implementation(&mut self, member: ServerId, is_apache: bool) {
        if is_apache {
            self.apache_members.insert(member);
        } else {
            self.apache_members.remove(&member);
        }
    }

    pub(in crate::pipeline) fn has_apache_members(&self) -> bool {
        !self.apache_members.is_empty()
    }

    /// Returns whether some member could not parse the write's transaction.
    fn needs_newer_members(&self, write: &ClientWrite<'_>) -> bool {
        !self.members_on_3_4.is_empty() && write.is_newer_than_3_4()
    }

    /// Queues an error response.
    pub(crate) fn reject(&mut self, err: ErrorCode, origin: RequestOrigin) {
        self.respond_in_order(origin, RequestKind::Rejected(err));
    }

    /// Queues a request that completes as soon as all earlier ones have.
    fn respond_in_order(&mut self, origin: RequestOrigin, kind: RequestKind) {
        self.batch.requests.push((origin, kind));
        self.applier_wanted = true;
    }

    /// Queues a write forwarded by a learner. `moved` means that another server now owns its
    /// session.
    pub(in crate::pipeline) fn push_forwarded(
        &mut self,
        tree: &LazyTree<'_>,
        requester: Requester<'_>,
        write: &ClientWrite<'_>,
        moved: bool,
    ) {
        let rejection = if moved {
            Some(ErrorCode::SESSION_MOVED)
        } else {
            let is_rejected = self.needs_newer_members(write);
            is_rejected.then_some(ErrorCode::UNIMPLEMENTED)
        };
        let Some(preparer) = self.role.active_preparer() else {
            return;
        };
        let records = &mut self.batch.records;
        let prepared = match rejection {
            Some(err) => Some(preparer.refuse(requester, err, records)),
            None => preparer.prepare_write(tree.get(), requester, write, records),
        };
        let zxid = prepared
            .unwrap_or_else(|| preparer.refuse(requester, ErrorCode::MARSHALLING_ERROR, records));
        self.batch.end_record(zxid);
    }

    /// Queues a no-op transaction that records, for all servers and later leaders, that a session
    /// has moved. Returns false if the server is not accepting proposals.
    ///
    /// The current leader knows this without it. The next leader would accept the first server that
    /// claims the session, which may be one that holds a stale write.
    pub(in crate::pipeline) fn push_move(&mut self, requester: Requester<'_>) -> bool {
        let Some(preparer) = self.role.active_preparer() else {
            return false;
        };
        let zxid = preparer.refuse(requester, ErrorCode::OK, &mut self.batch.records);
        self.batch.end_record(zxid);
        true
    }

    /// Queues a session's own createSession or closeSession. Returns false if the queue is not
    /// accepting it.
    pub(crate) fn push_session_write(
        &mut self,
        tree: &LazyTree<'_>,
        origin: RequestOrigin,
        write: ServerWrite<'_>,
    ) -> bool {
        let requester = Requester {
            session: origin.session,
            cxid: origin.xid,
            // No permission is required.
            ids: &[],
            time: origin.time,
            local: origin.local,
        };
        self.push_internal(tree, requester, Some(origin), write)
    }

    /// Queues a server-initiated write. Returns false if the queue is not accepting it.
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
        let needs_newer_members = op == OpCode::DeleteContainer && !self.members_on_3_4.is_empty();
        if self.stopping || !self.is_open() || needs_newer_members {
            return false;
        }
        let body = Bytes::from(match write {
            ServerWrite::CreateSession(timeout) => timeout.to_vec(),
            _ => Vec::new(),
        });
        match &mut self.role {
            QueueRole::Leading { preparer, .. } => {
                let records = &mut self.batch.records;
                let zxid = preparer.prepare_internal(tree.get(), requester, write, records);
                self.batch.end_record(zxid);
            }
            // Only the leader initiates other writes.
            QueueRole::Following(upstream) if origin.is_some() || op == OpCode::CreateSession => {
                let request_id = (requester.session, requester.cxid);
                upstream.forward(request_id, op, body.clone(), Arc::default());
            }
            _ => return false,
        }
        let body = self.is_member.then_some(body);
        let request = origin.map(|origin| (origin, RequestKind::Write { op, body }));
        self.batch.requests.extend(request);
        true
    }

    /// Requeues a request that was left pending by the previous role.
    pub(in crate::pipeline) fn requeue(
        &mut self,
        tree: &LazyTree<'_>,
        request: PendingRequest,
        time: i64,
        local: bool,
    ) {
        let PendingRequest {
            mut origin, kind, ..
        } = request;
        origin.time = time;
        origin.local = local;
        origin.resubmissions += 1;
        match kind {
            RequestKind::Write { op, body } => {
                // The writes of a standalone server do not survive the end of its role.
                let Some(body) = body else {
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
            // The session may have ended in the meantime.
            RequestKind::SessionResumed { timeout, .. } => {
                self.revalidating.insert(origin.session, (timeout, origin));
            }
            RequestKind::SessionUnknown => self.push_resumed(false, 0, origin),
            RequestKind::Rejected(err) => self.reject(err, origin),
        }
    }

    /// Queues the response to a handshake that resumes a session.
    pub(in crate::pipeline) fn push_resumed(
        &mut self,
        known: bool,
        timeout: i32,
        origin: RequestOrigin,
    ) {
        let after_sync = false;
        let kind = if known {
            RequestKind::SessionResumed {
                timeout,
                after_sync,
            }
        } else {
            RequestKind::SessionUnknown
        };
        self.respond_in_order(origin, kind);
    }

    /// Queues the response to a handshake whose session the leader has revalidated.
    ///
    /// Clients restart their xids on each connection. All of the session's requests on other
    /// servers must therefore be applied first, or the outcome of request 1 there could be mistaken
    /// for that of request 1 here.
    pub(in crate::pipeline) fn push_revalidated(&mut self, timeout: i32, origin: RequestOrigin) {
        if let QueueRole::Following(upstream) = &mut self.role {
            upstream.sync((origin.session, origin.xid));
            let after_sync = true;
            let kind = RequestKind::SessionResumed {
                timeout,
                after_sync,
            };
            self.respond_in_order(origin, kind);
        }
    }

    /// Queues a request behind earlier ones. `has_in_flight` means that the connection has requests
    /// in flight, in which case the applier checks the queue after each response anyway.
    pub(crate) fn push_read(
        &mut self,
        op: OpCode,
        body: &[u8],
        origin: RequestOrigin,
        has_in_flight: bool,
    ) {
        let bytes = self.bodies.copy(body);
        if !op.asks_leader() {
            // A read behind a request in flight is answered when that request completes, so it
            // needs no wake-up of its own. A leader always sets the flag, and checks it when it
            // takes the next proposals.
            self.applier_wanted |= !has_in_flight || self.is_leading();
        } else if op == OpCode::Sync && PathRecord::from_slice(body).is_err() {
            return self.reject(ErrorCode::MARSHALLING_ERROR, origin);
        } else if let QueueRole::Following(upstream) = &mut self.role {
            upstream.sync((origin.session, origin.xid));
        } else {
            self.push_sync(None);
        }
        let kind = RequestKind::Read { op, body: bytes };
        self.batch.requests.push((origin, kind));
    }

    /// Requests that the leader close a session, which another server may own.
    pub(in crate::pipeline) fn forward_end(&mut self, session: SessionId, timeout: i32) {
        if let QueueRole::Following(upstream) = &mut self.role {
            // The leader closes a session only for its owner, so claim it first.
            upstream.revalidate(session, timeout);
            let op = OpCode::CloseSession;
            upstream.forward((session, 0), op, Bytes::new(), Arc::default());
        }
    }

    /// Queues a `sync` from a learner or from a client of this server. It completes once everything
    /// queued so far is committed.
    pub(in crate::pipeline) fn push_sync(&mut self, link: Option<Link>) {
        debug_assert!(self.is_leading(), "only a leader completes a sync");
        self.batch.push_sync(link);
    }

    /// Requests revalidation of a session from the leader, replacing any earlier handshake for it.
    pub(in crate::pipeline) fn push_revalidation(&mut self, timeout: i32, origin: RequestOrigin) {
        if let QueueRole::Following(upstream) = &mut self.role {
            upstream.revalidate(origin.session, timeout);
            self.revalidating.insert(origin.session, (timeout, origin));
        } else {
            not_open(&origin);
        }
    }

    /// Removes and returns the handshake waiting for this session.
    pub(in crate::pipeline) fn revalidated(
        &mut self,
        session: SessionId,
    ) -> Option<(i32, RequestOrigin)> {
        self.revalidating.remove(&session)
    }

    /// Removes and returns all handshakes waiting for the leader.
    pub(in crate::pipeline) fn take_revalidating(
        &mut self,
    ) -> HashMap<SessionId, (i32, RequestOrigin)> {
        std::mem::take(&mut self.revalidating)
    }

    /// Returns true if the caller must wake the thread that takes proposals.
    pub(in crate::pipeline) fn wants_logger(&mut self) -> bool {
        !self.batch.is_empty() && std::mem::take(&mut self.idle)
    }

    /// Returns whether there are packets to send to the leader.
    pub(in crate::pipeline) fn has_requests(&self) -> bool {
        matches!(&self.role, QueueRole::Following(upstream) if !upstream.packets.is_empty())
    }

    /// Swaps the packets for the leader with an empty list, and returns the link to send them on;
    /// `None` if there are none.
    pub(in crate::pipeline) fn take_requests(&mut self, packets: &mut Vec<Packet>) -> Option<Link> {
        match &mut self.role {
            QueueRole::Following(upstream) if !upstream.packets.is_empty() => {
                std::mem::swap(&mut upstream.packets, packets);
                Some(upstream.link)
            }
            _ => None,
        }
    }

    /// Returns true if the caller must wake the applier.
    pub(in crate::pipeline) fn wants_applier(&mut self) -> bool {
        std::mem::take(&mut self.applier_wanted)
    }

    /// Queues a transaction with arbitrary bytes.
    #[cfg(test)]
    pub(crate) fn push_record(&mut self, record: &[u8]) {
        self.batch.records.extend_from_slice(record);
        let zxid = self.last_zxid().unwrap_or_default().next().unwrap();
        self.batch.end_record(zxid);
    }

    pub(in crate::pipeline) fn stop(&mut self) {
        self.stopping = true;
    }

    pub(in crate::pipeline) fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Takes the requests for the applier: on a leader those already proposed, with the last
    /// proposed zxid, and otherwise all queued requests.
    pub(in crate::pipeline) fn take_for_applier(&mut self, out: &mut Vec<(Batch, Option<Zxid>)>) {
        self.applier_wanted &= self.is_leading();
        let proposed = self.proposed.drain(..);
        out.extend(proposed.map(|(batch, last)| (batch, Some(last))));
        if !self.is_leading() && !self.batch.is_empty() {
            out.push((self.take_batch(), None));
        }
    }

    /// Takes the current batch and replaces it with an empty one.
    fn take_batch(&mut self) -> Batch {
        let empty = self.spare.pop().unwrap_or_default();
        std::mem::replace(&mut self.batch, empty)
    }

    /// Returns a batch to the pool, to reuse its buffers.
    pub(in crate::pipeline) fn recycle(&mut self, mut batch: Batch) {
        if self.spare.len() < MAX_SPARE_BATCHES {
            batch.clear();
            self.spare.push(batch);
        }
    }

    /// Takes the queued transactions and syncs, and keeps their requests for the applier. If
    /// nothing is queued, marks the caller as idle so that it is woken later.
    pub(in crate::pipeline) fn take_proposals(&mut self) -> Option<Vec<Input>> {
        let QueueRole::Leading { epoch, .. } = self.role else {
            return None;
        };
        if self.batch.is_empty() {
            self.idle = true;
            return None;
        }
        let mut batch = self.take_batch();
        let proposals = batch.proposals(epoch);
        // Keep the buffer, which has capacity for another batch of this size.
        std::mem::swap(&mut self.batch.records, &mut batch.records);
        // A request without a transaction waits for the previous transaction. A new epoch has none.
        let last = self.last_zxid().filter(|last| last.counter() > 0);
        self.proposed.push((batch, last.unwrap_or_default()));
        Some(proposals)
    }

    /// Discards the pending changes that have been applied to the tree.
    pub(in crate::pipeline) fn applied(&mut self, zxid: Zxid) {
        if let QueueRole::Leading { preparer, .. } = &mut self.role {
            preparer.applied(zxid);
        }
    }

    /// Returns the last assigned zxid, on a leader.
    pub(in crate::pipeline) fn last_zxid(&self) -> Option<Zxid> {
        match &self.role {
            QueueRole::Leading { preparer, .. } => Some(preparer.last_zxid()),
            _ => None,
        }
    }

    /// Announces a role, and returns its term.
    pub(in crate::pipeline) fn announce(&mut self, leads: bool) -> u64 {
        self.term += 1;
        // Followers may be synchronized and send requests before the applier has started this role.
        self.deferred = leads.then(Vec::new);
        self.term
    }

    /// Starts the role announced as `term`, and returns the packets that learners sent in the
    /// meantime. Returns `None` if the role has already ended.
    pub(in crate::pipeline) fn begin(
        &mut self,
        term: u64,
        role: QueueRole,
    ) -> Option<Vec<(Link, Packet)>> {
        if term != self.term {
            return None;
        }
        self.role = role;
        self.idle = true;
        Some(self.deferred.take().unwrap_or_default())
    }

    /// Defers a learner's packet if this server is about to lead, and returns it otherwise.
    pub(in crate::pipeline) fn defer(&mut self, link: Link, packet: Packet) -> Option<Packet> {
        match &mut self.deferred {
            Some(deferred) => {
                deferred.push((link, packet));
                None
            }
            None => Some(packet),
        }
    }

    /// Stops assigning zxids; transactions that have one can still be taken. Cancels a leader role
    /// that has not started yet. Returns false if the server is neither leading nor about to, or
    /// has already resigned.
    pub(in crate::pipeline) fn resign(&mut self) -> bool {
        if self.deferred.take().is_some() {
            self.term += 1;
            return true;
        }
        match &mut self.role {
            QueueRole::Leading { resigned, .. } => !std::mem::replace(resigned, true),
            _ => false,
        }
    }

    /// Ends the role. Queued requests are left to the applier.
    pub(in crate::pipeline) fn pause(&mut self) {
        if self.is_leading() {
            // The batch's transactions are lost, so a handshake must not complete without its move.
            let batch = self.take_batch();
            self.proposed.push((batch, Zxid::MAX));
        }
        self.term += 1;
        self.role = QueueRole::Paused;
        self.deferred = None;
    }

    pub(in crate::pipeline) fn rules(&self) -> &Rules {
        &self.rules
    }
}

/// How a server handles its clients' requests.
#[derive(Debug)]
pub(in crate::pipeline) enum QueueRole {
    /// Accepts no requests.
    Paused,
    /// Accepts no requests until the leader on this link has responded to the
    /// [fence](super::resubmission).
    Rejoining(Link),
    /// Validates writes and assigns their zxids.
    Leading {
        epoch: u32,
        preparer: Box<Preparer>,
        /// The leader assigns no more zxids, and leads only until the remaining proposals commit.
        resigned: bool,
    },
    /// Forwards writes to the leader.
    Following(Upstream),
}

impl QueueRole {
    /// Returns the preparer of a leader that has not resigned.
    fn active_preparer(&mut self) -> Option<&mut Preparer> {
        match self {
            QueueRole::Leading {
                preparer,
                resigned: false,
                ..
            } => Some(preparer),
            _ => None,
        }
    }
}

/// A learner's outgoing queue to its leader.
#[derive(Debug)]
pub(in crate::pipeline) struct Upstream {
    link: Link,
    /// The packets to send once the queue is unlocked.
    packets: Vec<Packet>,
}

impl Upstream {
    pub(in crate::pipeline) fn new(link: Link) -> Self {
        Upstream {
            link,
            packets: Vec::new(),
        }
    }

    fn forward(&mut self, request_id: (SessionId, i32), op: OpCode, body: Bytes, ids: Ids) {
        self.packets.push(Packet::Request(Request {
            session: request_id.0,
            cxid: request_id.1,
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

    /// Requests a `sync`.
    fn sync(&mut self, (session, cxid): (SessionId, i32)) {
        self.packets.push(sync_packet(session, cxid));
    }
}

/// Returns a learner's `sync` request.
pub(in crate::pipeline) fn sync_packet(session: SessionId, cxid: i32) -> Packet {
    Packet::Request(Request {
        session,
        cxid,
        op: OpCode::Sync.number(),
        body: Bytes::from_static(ROOT),
        ids: Arc::default(),
    })
}

/// The jute-encoded path `/`, sent as the body of a `sync`. The leader ignores the path.
pub(in crate::pipeline) const ROOT: &[u8] = b"\0\0\0\x01/";

type Ids = Arc<[Id<'static>]>;

/// A shared buffer for the bodies of many requests.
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

/// Closes the connection of a request that arrived while the queue was not
/// [open](RequestQueue::is_open). Its client would otherwise wait forever.
fn not_open(origin: &RequestOrigin) {
    debug_assert!(false, "a request was queued without a role");
    origin.connection.close();
}

/// Returns the timeout in the body of a createSession request.
pub(in crate::pipeline) fn timeout_in(body: &[u8]) -> i32 {
    i32::from_slice(body).unwrap_or_default()
}
