//! Applies committed transactions to the tree, and answers requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::jute::Encode;
use quorate_proto::{
    ConnectResponse, Create2Response, CreateResponse, ErrorCode, EventType, MultiResponse,
    MultiResult, OpCode, Perms, ReplyHeader, SessionId, StatResponse, Txn, TxnEntry, WatcherEvent,
    Zxid, frame, xid,
};

use super::audit::AuditLog;
use super::commit_queue::PendingRequest;
use super::metrics::Metrics;
use super::request::{RequestKind, RequestOrigin};
use super::stats::Seen;
use super::{Connection, Flag, Service, millis, reads};
use crate::session::{PASSWORD_BYTES, password};
use crate::tree::{AclList, Applied, Observer, Tree};
use crate::txn::WantedStats;
use crate::watches::Watches;

/// Requests handled before the tree's lock is released, so that reads need not wait for long.
pub(super) const REQUESTS_PER_TREE_LOCK: usize = 64;

/// A buffer that has grown beyond this is not kept.
const MAX_KEPT_BYTES: usize = 1 << 20;

/// Every server keeps the digest of its tree after the same transactions, so that operators can
/// compare them.
const ZXIDS_PER_DIGEST: i64 = 128;
const MAX_DIGESTS: usize = 1024;

/// Applies transactions and answers requests.
#[derive(Debug)]
pub(super) struct Applier {
    service: Arc<Service>,
    /// Replies and events are encoded here.
    scratch: Vec<u8>,
    /// Connections whose outbox was empty when the tree was locked.
    filled: Vec<Arc<Connection>>,
    tally: Tally,
    /// True while clients are disconnected instead of being told of changes.
    lagging: bool,
    /// The [generation](Service::generation) of the tree that is compared with the digests of
    /// transactions.
    compared: u64,
    /// The generation whose tree is known to differ: each later transaction finds that again.
    differs: Option<u64>,
    slow: SlowRequests,
}

/// Logs requests that take longer than syncs of the log may (`fsync.warningthresholdms`).
#[derive(Debug)]
struct SlowRequests {
    /// In milliseconds.
    threshold: u64,
    /// Nothing is logged before this time on the service's clock.
    silent_until: u64,
    /// How many were not logged since the last that was.
    left_out: u64,
}

/// Milliseconds between two lines about slow requests.
const SLOW_REQUEST_PAUSE_MILLIS: u64 = 1000;

impl SlowRequests {
    fn report(&mut self, op: OpCode, origin: &RequestOrigin, now: u64) {
        if now < self.silent_until {
            self.left_out += 1;
            return;
        }
        tracing::warn!(
            ?op,
            session = format_args!("{:#x}", origin.session),
            xid = origin.xid,
            address = %origin.connection.address(),
            millis = now - origin.received,
            left_out = self.left_out,
            "slow request"
        );
        self.silent_until = now + SLOW_REQUEST_PAUSE_MILLIS;
        self.left_out = 0;
    }
}

/// What was answered since the tree was locked.
#[derive(Debug, Default)]
struct Tally {
    /// When the tree was locked: on the service's clock, and since 1970.
    now: u64,
    time: i64,
    zxid: Zxid,
    answers: u64,
    answer_sizes: Seen,
    events: u64,
    event_bytes: u64,
}

impl Applier {
    pub(super) fn new(service: Arc<Service>) -> Self {
        let threshold = millis(service.config.fsync_warning_threshold);
        Applier {
            service,
            scratch: Vec::new(),
            filled: Vec::new(),
            tally: Tally::default(),
            lagging: false,
            compared: 0,
            differs: None,
            slow: SlowRequests {
                threshold,
                silent_until: 0,
                left_out: 0,
            },
        }
    }

    /// Sets whether clients that watch what changes are disconnected instead of being told. They
    /// look again when they are back, as after any lost connection.
    pub(super) fn set_lagging(&mut self, lagging: bool) {
        if lagging && !self.lagging {
            tracing::warn!(
                "the tree is far behind what is committed: disconnecting clients that watch what \
                 changes, because they would hear of it too late"
            );
        }
        self.lagging = lagging;
    }

    /// Compares the tree with the digests of transactions from now on. To be called when a role
    /// begins: a tree that was received before shows parts of later transactions, too, because it
    /// changed while it was sent, and all of them are applied by then.
    pub(super) fn compare_digests(&mut self) {
        self.compared = self.service.generation();
    }

    /// Prepares for answers. Called when the tree has just been locked.
    pub(super) fn begin(&mut self, tree: &Tree) {
        self.tally = Tally {
            now: self.service.now(),
            time: self.service.clock.time_of_day(),
            zxid: tree.last_zxid(),
            ..Tally::default()
        };
    }

    /// Counts the answers and wakes their connections. Called when the tree has just been unlocked.
    pub(super) fn finish(&mut self) {
        let (stats, metrics, tally) = (&self.service.stats, &self.service.metrics, &self.tally);
        stats.sent.fetch_add(tally.answers + tally.events, Relaxed);
        stats.responses.add(&tally.answer_sizes);
        metrics.response_bytes.add(tally.answer_sizes.total);
        if tally.events > 0 {
            metrics.watch_bytes.add(tally.event_bytes);
        }
        // Woken earlier, they would all want the lock that was held.
        self.filled
            .drain(..)
            .for_each(|connection| connection.wake());
    }

    fn answer(&mut self, op: OpCode, origin: &RequestOrigin, write: impl FnOnce(&mut Vec<u8>)) {
        let millis = self.tally.now.saturating_sub(origin.received);
        if millis > self.slow.threshold {
            self.slow.report(op, origin, self.tally.now);
        }
        self.service.stats.latency.add(millis, 1);
        let of_connection = &origin.connection.stats;
        of_connection.latency.add(millis, 1);
        of_connection.sent.fetch_add(1, Relaxed);
        of_connection.last_response.store(self.tally.time, Relaxed);
        of_connection.last_zxid.store(self.tally.zxid.0, Relaxed);
        self.tally.answers += 1;
        let sizes = &mut self.tally.answer_sizes;
        let filled = origin.connection.answer(|out| {
            let before = out.len();
            write(out);
            sizes.add(out.len() - before);
        });
        if filled {
            self.filled.push(Arc::clone(&origin.connection));
        }
    }

    /// Answers a request that has nothing more to wait for.
    pub(super) fn answer_pending(&mut self, tree: &Tree, request: &PendingRequest) {
        let origin = &request.origin;
        let connection = &origin.connection;
        match &request.kind {
            RequestKind::Read { op, body } => self.answer_read(tree, *op, body, origin),
            RequestKind::SessionResumed { timeout, .. } => {
                self.answer(OpCode::CreateSession, origin, |out| {
                    accept(out, connection, origin.session, *timeout);
                });
            }
            RequestKind::SessionUnknown => {
                self.answer(OpCode::CreateSession, origin, |out| {
                    refuse_session(out, connection);
                });
                connection.close();
            }
            RequestKind::Refused(err) => self.answer_refused(tree, *err, origin),
            RequestKind::Write { .. } => {
                debug_assert!(false, "only its transaction answers a write");
                connection.close();
            }
        }
    }

    fn answer_refused(&mut self, tree: &Tree, err: ErrorCode, origin: &RequestOrigin) {
        if let Some(audit) = &self.service.audit {
            audit.refused(origin);
        }
        let (xid, zxid) = (origin.xid, tree.last_zxid().0);
        self.answer(OpCode::Error, origin, |out| {
            frame::write(out, |out| ReplyHeader { xid, zxid, err }.encode(out));
        });
    }

    fn answer_read(&mut self, tree: &Tree, op: OpCode, body: &[u8], origin: &RequestOrigin) {
        let request = reads::ReadRequest {
            connection: &origin.connection,
            ids: &origin.ids,
            xid: origin.xid,
            op,
            body,
        };
        // Not straight into the outbox: answering may need the lock of the watches, which comes
        // before that of an outbox.
        let millis = self.tally.now.saturating_sub(origin.received);
        self.service.metrics.readlatency.add(millis, 1);
        self.service.metrics.count_requests(op, 1);
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        reads::answer(&self.service, tree, &request, &mut scratch);
        self.answer(op, origin, |out| out.extend_from_slice(&scratch));
        scratch.shrink_to(MAX_KEPT_BYTES);
        self.scratch = scratch;
    }

    /// Applies a transaction, and answers the request that `claim` finds for it.
    pub(super) fn apply_record(
        &mut self,
        tree: &mut Tree,
        entry: &TxnEntry<'_>,
        claim: impl FnOnce() -> Option<RequestOrigin>,
    ) {
        let applied = self.apply_entry(tree, entry);
        self.tally.zxid = tree.last_zxid();
        let metrics = &self.service.metrics;
        // The clock of another machine may be ahead.
        if let Ok(late) = u64::try_from(self.tally.time.saturating_sub(entry.header.time)) {
            metrics.propagation_latency.add(late, 1);
        }
        if let Some(origin) = claim() {
            if has_moved(&applied) {
                // Its client is elsewhere, and would not know what to make of an answer.
                origin.connection.close();
            } else {
                let millis = self.tally.now.saturating_sub(origin.received);
                metrics.updatelatency.add(millis, 1);
                metrics.count_requests(entry.txn.op(), 1);
                if let Some(audit) = &self.service.audit {
                    audit.written(&origin, &entry.txn, &applied);
                }
                self.answer(entry.txn.op(), &origin, |out| match &entry.txn {
                    Txn::CreateSession(created) => {
                        let session = entry.header.session_id;
                        accept(out, &origin.connection, session, created.timeout);
                    }
                    _ => reply(out, entry, &applied, &origin.stats),
                });
            }
        }
        if matches!(entry.txn, Txn::CloseSession(_)) {
            self.service
                .connections
                .close_session(entry.header.session_id);
        }
    }

    fn apply_entry(&mut self, tree: &mut Tree, entry: &TxnEntry<'_>) -> Applied {
        let mut watches = self.service.watches.lock();
        let mut dispatcher = Dispatcher {
            skip_acl: self.service.config.skip_acl,
            lagging: self.lagging,
            ended: matches!(entry.txn, Txn::CloseSession(_)).then_some(entry.header.session_id),
            audit: self.service.audit.as_ref(),
            watches: &mut watches,
            zxid: entry.header.zxid,
            frame: &mut self.scratch,
            filled: &mut self.filled,
            tally: &mut self.tally,
            metrics: &self.service.metrics,
        };
        let applied = tree.apply(&entry.header, &entry.txn, &mut dispatcher);
        drop(watches);
        self.check_digest(tree, entry);
        applied
    }

    /// Compares the tree's digest with the transaction's, which was computed from the pending
    /// changes, and keeps some for operators.
    fn check_digest(&mut self, tree: &Tree, entry: &TxnEntry<'_>) {
        if self.compared != self.service.generation() {
            return;
        }
        let zxid = entry.header.zxid;
        if zxid.0 % ZXIDS_PER_DIGEST == 0 {
            let mut digests = self.service.digests.lock();
            if digests.len() == MAX_DIGESTS {
                digests.pop_front();
            }
            digests.push_back((zxid, tree.digest()));
        }
        if let Some(digest) = entry.digest
            && digest != tree.digest()
        {
            self.service.metrics.digest_mismatches_count.add(1);
            if self.differs.replace(self.compared) != Some(self.compared) {
                tracing::error!(
                    %zxid,
                    "since this transaction the data of this server and the digests of its leader differ: one of \
                     the two has wrong data, or the leader is an older server of Apache ZooKeeper, which gets some \
                     digests wrong; `quorate-cli doctor` compares the servers, and tells what to do"
                );
            }
        }
    }
}

/// Sends watch events to the connections that wait for them.
struct Dispatcher<'a> {
    /// ACLs are not checked: everybody hears of everything.
    skip_acl: bool,
    /// Watchers are disconnected instead of being told.
    lagging: bool,
    /// The session that the transaction ends.
    ended: Option<SessionId>,
    audit: Option<&'a AuditLog>,
    watches: &'a mut Watches<Arc<Connection>>,
    zxid: Zxid,
    /// The event's frame, encoded once for all watchers.
    frame: &'a mut Vec<u8>,
    filled: &'a mut Vec<Arc<Connection>>,
    tally: &'a mut Tally,
    metrics: &'a Metrics,
}

impl Observer for Dispatcher<'_> {
    fn counts_ttl_node(&mut self, event: EventType) {
        let metrics = self.metrics;
        match event {
            EventType::NodeCreated => metrics.ttl_node_created_count.add(1),
            _ => metrics.ttl_node_deleted_count.add(1),
        }
    }

    fn changed(&mut self, event: EventType, path: &str, acl: &AclList) {
        if let (Some(audit), Some(session), EventType::NodeDeleted) =
            (self.audit, self.ended, event)
        {
            audit.ephemeral_gone(session, path);
        }
        self.frame.clear();
        let public = self.skip_acl || acl.permits(Perms::READ, &[]);
        let mut deprived = Vec::new();
        let mut watchers = 0;
        self.watches.fire(event, path, |connection| {
            watchers += 1;
            if self.frame.is_empty() {
                encode_event(self.frame, self.zxid, event, path);
            }
            if !public && !acl.permits(Perms::READ, &connection.ids()) {
                return;
            }
            if self.lagging {
                deprived.push(Arc::clone(connection));
                return;
            }
            connection.stats.events.fetch_add(1, Relaxed);
            self.tally.events += 1;
            self.tally.event_bytes += self.frame.len() as u64;
            if connection.notify(self.frame) {
                self.filled.push(Arc::clone(connection));
            }
        });
        if watchers > 0 {
            self.metrics.watchers_told(event).add(watchers, 1);
        }
        for connection in deprived {
            // The connection is closing: later events need not find it.
            self.watches.remove_watcher(connection.id());
            if connection.close_after_outbox() {
                self.filled.push(connection);
            }
        }
    }
}

/// Appends the frame of a watch event.
pub(crate) fn encode_event(out: &mut Vec<u8>, zxid: Zxid, event: EventType, path: &str) {
    let (xid, zxid, err) = (xid::NOTIFICATION, zxid.0, ErrorCode::OK);
    frame::write(out, |out| {
        ReplyHeader { xid, zxid, err }.encode(out);
        WatcherEvent::new(event, path).encode(out);
    });
}

/// Appends the answer to a write, whenever its client asks for it.
pub(super) fn reply(
    out: &mut Vec<u8>,
    entry: &TxnEntry<'_>,
    applied: &Applied,
    stats: &WantedStats,
) {
    let err = match applied {
        Applied::Failed(err) => *err,
        _ => ErrorCode::OK,
    };
    let (xid, zxid) = (entry.header.cxid, entry.header.zxid.0);
    frame::write(out, |out| {
        ReplyHeader { xid, zxid, err }.encode(out);
        match (&entry.txn, applied) {
            (Txn::Multi(parts), Applied::Multi(applied)) => {
                let parts = parts.iter().zip(applied).enumerate();
                let results = parts
                    .map(|(at, (part, applied))| result(part, applied, stats.has(at)))
                    .collect();
                MultiResponse { results }.encode(out);
            }
            (Txn::Reconfig(txn), Applied::Stat(stat)) => {
                txn.data.encode(out);
                stat.encode(out);
            }
            (_, Applied::Stat(stat)) => match created_path(&entry.txn) {
                Some(path) if is_plain_create(&entry.txn) && !stats.has(0) => {
                    CreateResponse { path }.encode(out);
                }
                Some(path) => Create2Response { path, stat: *stat }.encode(out),
                None => StatResponse { stat: *stat }.encode(out),
            },
            _ => {}
        }
    });
}

/// Returns true if the write was refused because its session is at another server now.
pub(super) fn has_moved(applied: &Applied) -> bool {
    match applied {
        Applied::Failed(err) => *err == ErrorCode::SESSION_MOVED,
        Applied::Multi(parts) => parts.iter().any(has_moved),
        _ => false,
    }
}

/// Appends the answer to a handshake whose session does not exist.
pub(crate) fn refuse_session(out: &mut Vec<u8>, connection: &Connection) {
    let response = ConnectResponse {
        protocol_version: 0,
        timeout: 0,
        session_id: 0,
        password: Some(&[0; PASSWORD_BYTES]),
        read_only: connection.has(Flag::KnowsReadOnly).then_some(false),
    };
    frame::write(out, |out| response.encode(out));
}

/// Appends the answer to a handshake that gets its session.
pub(crate) fn accept(out: &mut Vec<u8>, connection: &Connection, session: SessionId, timeout: i32) {
    connection.set(Flag::Admitted);
    let password = password(session);
    let response = ConnectResponse {
        protocol_version: 0,
        timeout,
        session_id: session.0,
        password: Some(&password),
        read_only: connection
            .has(Flag::KnowsReadOnly)
            .then(|| connection.has(Flag::ReadOnly)),
    };
    frame::write(out, |out| response.encode(out));
}

pub(super) fn created_path<'a>(txn: &Txn<'a>) -> Option<&'a str> {
    match txn {
        Txn::Create(txn) | Txn::Create2(txn) => Some(txn.path),
        Txn::CreateContainer(txn) => Some(txn.path),
        Txn::CreateTtl(txn) => Some(txn.path),
        _ => None,
    }
}

/// Returns true if only the client's wish decides whether it gets the Stat.
fn is_plain_create(txn: &Txn<'_>) -> bool {
    matches!(txn, Txn::Create(_) | Txn::Create2(_))
}

/// Returns the result of one operation of a multi.
fn result<'a>(part: &Txn<'a>, applied: &Applied, with_stat: bool) -> MultiResult<'a> {
    match (applied, created_path(part)) {
        (Applied::Failed(err), _) => MultiResult::Error(*err),
        (Applied::Stat(_), Some(path)) if is_plain_create(part) && !with_stat => {
            MultiResult::Create(CreateResponse { path })
        }
        (Applied::Stat(stat), Some(path)) => {
            MultiResult::Create2(Create2Response { path, stat: *stat })
        }
        (Applied::Stat(stat), None) => MultiResult::SetData(StatResponse { stat: *stat }),
        _ if part.op() == OpCode::Check => MultiResult::Check,
        _ => MultiResult::Delete,
    }
}
