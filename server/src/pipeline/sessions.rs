//! The session lifecycle: opening, resuming, moving between servers, and closing. The
//! [`session`](crate::session) module lists where each part of a session's state is kept.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_proto::{ErrorCode, OpCode, SessionId};

use super::apply::commit_queue::PendingRequest;
use super::clients::connection::Connection;
use super::clients::connections::Connections;
use super::database::LazyTree;
use super::request::{RequestKind, RequestOrigin, requester_now};
use super::write::request_queue::{RequestQueue, timeout_in};
use crate::clock::{Clock, millis};
use crate::config::{Config, Embedding};
use crate::membership::ServerId;
use crate::session::{Session, SessionIds, Sessions};
use crate::storage::epoch::is_across_recovery;
use crate::tree::Tree;
use crate::txn::{ClientWrite, ServerWrite};

/// The xid of the transaction that records a session's move. No client uses this xid.
const MOVE: i32 = i32::MIN;

/// The minimum interval between a learner's session reports. Clients rely on every PING from a
/// leader that pings less often than this getting a full report.
const MIN_REPORT_INTERVAL_MILLIS: u64 = 10;

/// Keeps the session table in step with the request queue, which callers pass in locked.
#[derive(Debug)]
pub(crate) struct SessionManager {
    pub(crate) table: Sessions,
    /// On a learner: when session activity was last reported to the leader.
    last_report: AtomicU64,
    clock: Clock,
    me: ServerId,
    /// Whether the server belongs to an ensemble.
    is_member: bool,
    local_sessions_enabled: bool,
    /// Whether a local session may become a global one.
    upgrading_enabled: bool,
}

/// Opening and resuming.
impl SessionManager {
    pub(super) fn new(config: &Config, clock: Clock) -> Self {
        let me = config.server_id();
        let ensemble = config.ensemble.as_ref();
        // The session ids of a standalone server contain the server id 1.
        let id_prefix = ensemble.map_or(ServerId(1), |ensemble| ensemble.my_id);
        let started = clock.time_of_day().cast_unsigned();
        let ids = match config.embedding {
            Some(Embedding::Replica) if config.demands_login() => SessionIds::secret(id_prefix),
            Some(Embedding::Replica) => SessionIds::for_replica(id_prefix, started),
            _ => SessionIds::new(id_prefix, started),
        };
        SessionManager {
            table: Sessions::new(me, ids, millis(config.tick_time)),
            last_report: AtomicU64::new(0),
            clock,
            me,
            is_member: ensemble.is_some(),
            local_sessions_enabled: config.local_sessions_enabled,
            upgrading_enabled: config.local_sessions_upgrading_enabled,
        }
    }

    /// Opens a session for a waiting connection. Returns false if the queue is not accepting
    /// requests.
    pub(super) fn open(
        &self,
        queue: &mut RequestQueue,
        tree: &LazyTree<'_>,
        timeout: i32,
        origin: RequestOrigin,
    ) -> bool {
        let now = self.clock.now();
        if self.local_sessions_enabled && self.is_member {
            if queue.is_open() {
                self.table.open_local(origin.session, timeout, now);
                queue.push_resumed(true, timeout, origin);
            }
            return queue.is_open();
        }
        self.table.open(origin.session, timeout, self.me, now);
        queue.push_session_write(tree, origin, ServerWrite::CreateSession(timeout))
    }

    /// Resumes a session, while the queue is open. The response follows all of the session's
    /// requests on earlier connections, so that it reads its own writes.
    ///
    /// The session keeps the timeout that it was created with, because every new leader reads that
    /// from its tree while the client stays connected. `requested` stands in for it on a learner
    /// that has not applied the creation yet, until the [confirmation](Self::confirm_timeout).
    pub(super) fn resume(
        &self,
        queue: &mut RequestQueue,
        tree: &LazyTree<'_>,
        requested: i32,
        origin: RequestOrigin,
    ) {
        let recorded = tree.get().session_timeout(origin.session);
        let tracked = || Some(self.table.get(origin.session)?.timeout().cast_signed());
        let timeout = recorded.or_else(tracked).unwrap_or(requested);
        if self.table.is_local(origin.session) {
            if self.local_sessions_enabled {
                let now = self.clock.now();
                self.table.open_local(origin.session, timeout, now);
                return queue.push_resumed(true, timeout, origin);
            }
            // It was opened in read-only mode, and the leader would reject all its writes.
            self.table.local().remove(origin.session);
        }
        if !queue.is_leading() {
            return queue.push_revalidation(timeout, origin);
        }
        match self.move_to(queue, origin.session, timeout, self.me) {
            Some(known) => queue.push_resumed(known, timeout, origin),
            None => origin.connection.close(),
        }
    }

    /// On a learner: continues to resume a session, now that the leader has reported whether it
    /// `exists`.
    pub(super) fn revalidated(&self, queue: &mut RequestQueue, session: SessionId, exists: bool) {
        let Some((timeout, origin)) = queue.revalidated(session) else {
            return;
        };
        if exists {
            self.table
                .global()
                .track(session, timeout, self.clock.now());
            queue.push_revalidated(timeout, origin);
        } else {
            queue.push_resumed(false, timeout, origin);
        }
    }

    /// Returns whether a handshake may grant `timeout`, now that `tree` has caught up with the
    /// leader. If not, the leader was sent the wrong timeout, and the client must try again.
    pub(super) fn confirm_timeout(&self, tree: &Tree, session: SessionId, timeout: i32) -> bool {
        let recorded = tree.session_timeout(session).unwrap_or(timeout);
        if recorded != timeout {
            // The next report corrects an Apache ZooKeeper leader, even if the client is gone.
            let now = self.clock.now();
            self.table.global().track(session, recorded, now);
        }
        recorded == timeout
    }

    /// Upgrades a local session to a global one if this write creates an ephemeral znode.
    ///
    /// # Errors
    ///
    /// Returns the error code for the client if upgrading is disabled.
    pub(super) fn upgrade_for(
        &self,
        queue: &mut RequestQueue,
        tree: &LazyTree<'_>,
        session: &Session,
        write: &ClientWrite<'_>,
    ) -> Result<(), ErrorCode> {
        if !write.makes_ephemerals() {
            return Ok(());
        }
        if !self.upgrading_enabled {
            // In a multi, only the operation that creates the znode fails.
            return match write.op() {
                OpCode::Multi => Ok(()),
                _ => Err(ErrorCode::EPHEMERAL_ON_LOCAL_SESSION),
            };
        }
        if let Some(session) = self.table.upgrade(session.id()) {
            self.queue_upgrade(queue, tree, &session);
        }
        Ok(())
    }

    /// Repeats the upgrade of a connection's local session, unless the previous leader committed it.
    pub(super) fn repeat_upgrade(
        &self,
        queue: &mut RequestQueue,
        tree: &LazyTree<'_>,
        connection: &Connection,
    ) {
        let is_missing =
            |session: &&Arc<Session>| tree.get().session_timeout(session.id()).is_none();
        if let Some(session) = connection.session().filter(is_missing) {
            // A new leader tracks only the sessions in its tree.
            self.table.global().adopt(Arc::clone(session));
            self.queue_upgrade(queue, tree, session);
        }
    }

    fn queue_upgrade(&self, queue: &mut RequestQueue, tree: &LazyTree<'_>, session: &Session) {
        let requester = requester_now(&self.clock, session.id(), 0, &[]);
        let create = ServerWrite::CreateSession(session.timeout().cast_signed());
        queue.push_server_write(tree, requester, create);
    }
}

/// Moving between servers.
impl SessionManager {
    /// Returns whether a session with a connection here is now owned by another server.
    pub(super) fn has_moved(&self, queue: &RequestQueue, session: &Session) -> bool {
        queue.is_leading() && !session.is_at(self.me)
    }

    /// On a new leader: takes the session of a write that its previous role left pending, as the
    /// first write from a learner would. This fences stale requests that the client left at another
    /// server.
    pub(super) fn claim(&self, request: &PendingRequest) {
        let RequestKind::Write { op, body } = &request.kind else {
            return;
        };
        let id = request.origin.session;
        let here = self.me;
        if let (OpCode::CreateSession, Some(body)) = (op, body) {
            // A new leader tracks only the sessions in its tree.
            self.table
                .open(id, timeout_in(body), here, self.clock.now());
        } else if let Some(session) = self.table.global().get(id) {
            session.move_to(here);
        }
    }

    /// On the leader: makes server `sid` the owner of a session, and returns whether the session
    /// exists. Returns `None` if this server is stepping down.
    pub(super) fn move_to(
        &self,
        queue: &mut RequestQueue,
        session: SessionId,
        timeout: i32,
        sid: ServerId,
    ) -> Option<bool> {
        let mut tracker = self.table.global();
        let Some(found) = tracker.get(session) else {
            return Some(false);
        };
        let has_moved = !found.is_known_at(sid) && self.is_member;
        if has_moved && !queue.push_move(requester_now(&self.clock, session, MOVE, &[])) {
            return None;
        }
        tracker
            .track(session, timeout, self.clock.now())
            .move_to(sid);
        Some(true)
    }

    /// Records that a session's connection has closed.
    pub(super) fn disconnected(&self, queue: &RequestQueue, session: SessionId) {
        // The leader keeps tracking the session until it expires.
        if !queue.is_leading() {
            let last_report = self.last_report();
            self.table.disconnected(session, last_report);
        }
    }

    /// On a learner: returns when session activity was last reported to the leader.
    pub(super) fn last_report(&self) -> u64 {
        self.last_report.load(Relaxed)
    }

    /// On a learner: returns the sessions active since the last report, with their timeouts.
    /// Returns `None` if that report was very recent.
    pub(super) fn report(&self, connections: &Connections) -> Option<Vec<(SessionId, u32)>> {
        let now = self.clock.now();
        let since = self.last_report();
        if now < since + MIN_REPORT_INTERVAL_MILLIS {
            return None;
        }
        self.last_report.store(now, Relaxed);
        let here = |session| connections.has_session(session);
        Some(self.table.global().report(since, here))
    }
}

/// Starting a role.
impl SessionManager {
    /// On the new leader of `epoch`: tracks the sessions in the tree, and closes those that must
    /// not continue.
    pub(super) fn start_leading(
        &self,
        queue: &mut RequestQueue,
        tree: &LazyTree<'_>,
        connections: &Connections,
        epoch: u32,
    ) {
        self.track_connected(connections);
        let mut tracker = self.table.global();
        tracker.take_over(tree.get().sessions(), self.clock.now());
        drop(tracker);
        self.close_orphans(queue, tree);
        self.close_after_recovery(queue, tree, epoch);
    }

    /// On a new learner: tracks only the sessions that are connected here or not yet reported.
    pub(super) fn start_following(&self, connections: &Connections) {
        let last_report = self.last_report();
        self.track_connected(connections);
        let here = |session| connections.has_session(session);
        self.table.global().hand_over(last_report, here);
    }

    /// Tracks the global session of every open connection.
    ///
    /// A leader stops tracking a session when it proposes to close it. If that proposal is lost, the
    /// session continues, and its connection must still be able to renew it.
    fn track_connected(&self, connections: &Connections) {
        let mut connections = connections.all();
        connections.retain(|connection| !connection.is_over());
        let mut tracker = self.table.global();
        for session in connections.iter().filter_map(|it| it.session()) {
            if !session.is_local() && tracker.get(session.id()).is_none() {
                tracker.adopt(Arc::clone(session));
            }
        }
    }

    /// Closes sessions that own znodes but are missing from the tree's session table.
    fn close_orphans(&self, queue: &mut RequestQueue, tree: &LazyTree<'_>) {
        for session in tree.get().orphaning_sessions() {
            let shown = format_args!("{session:#x}");
            tracing::info!(session = shown, "closing orphaned session");
            self.close(queue, tree, session);
        }
    }

    /// On the new leader of `epoch`: closes all sessions if they predate a recovery from a lost
    /// quorum, which may have discarded their writes. New sessions are ordered after these
    /// transactions, so the next leader closes the rest if this one fails.
    fn close_after_recovery(&self, queue: &mut RequestQueue, tree: &LazyTree<'_>, epoch: u32) {
        if !is_across_recovery(tree.get().last_session_zxid().epoch(), epoch) {
            return;
        }
        let mut sessions: Vec<SessionId> = tree.get().sessions().map(|(id, _)| id).collect();
        sessions.sort_unstable();
        tracing::info!(
            count = sessions.len(),
            "closing the sessions from before the recovery"
        );
        for session in sessions {
            self.end(queue, tree, session);
        }
    }
}

/// Closing.
impl SessionManager {
    /// Queues the end of a global session, which any server may own. Returns false if the session
    /// does not exist.
    pub(super) fn end(
        &self,
        queue: &mut RequestQueue,
        tree: &LazyTree<'_>,
        session: SessionId,
    ) -> bool {
        let Some(timeout) = tree.get().session_timeout(session) else {
            return false;
        };
        if queue.is_leading() {
            self.table.global().remove(session);
            self.close(queue, tree, session);
        } else {
            queue.forward_end(session, timeout);
        }
        true
    }

    /// On the leader: queues the transaction that closes a session.
    pub(super) fn close(&self, queue: &mut RequestQueue, tree: &LazyTree<'_>, session: SessionId) {
        let requester = requester_now(&self.clock, session, 0, &[]);
        queue.push_server_write(tree, requester, ServerWrite::CloseSession);
    }
}
