//! A server's table of global and local sessions.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::SessionId;

use super::{Session, SessionIds, Tracker};
use crate::membership::ServerId;

/// The sessions of this server's clients. On a leader or standalone server, all global sessions.
#[derive(Debug)]
pub(crate) struct Sessions {
    me: ServerId,
    ids: SessionIds,
    /// Global sessions, which are replicated in the tree.
    global: Mutex<Tracker>,
    /// Local sessions, which exist only on this server.
    local: Mutex<Tracker>,
}

impl Sessions {
    /// Creates the table for server `me`, with an expiry granularity of `tick` milliseconds.
    pub(crate) fn new(me: ServerId, ids: SessionIds, tick: u64) -> Self {
        Sessions {
            me,
            ids,
            global: Mutex::new(Tracker::new(tick)),
            local: Mutex::new(Tracker::new(tick)),
        }
    }

    /// Returns an id for a new session.
    pub(crate) fn next_id(&self) -> SessionId {
        self.ids.next()
    }

    /// Locks the global sessions.
    pub(crate) fn global(&self) -> MutexGuard<'_, Tracker> {
        self.global.lock()
    }

    /// Locks the local sessions.
    pub(crate) fn local(&self) -> MutexGuard<'_, Tracker> {
        self.local.lock()
    }

    /// Returns a tracked session, global or local.
    pub(crate) fn get(&self, session: SessionId) -> Option<Arc<Session>> {
        let known = self.global().get(session).cloned();
        known.or_else(|| self.local().get(session).cloned())
    }

    /// Returns whether the session is local.
    pub(crate) fn is_local(&self, session: SessionId) -> bool {
        self.local().get(session).is_some()
    }

    /// Starts tracking a new session owned by server `sid`, ahead of its createSession transaction.
    pub(crate) fn open(&self, session: SessionId, timeout: i32, sid: ServerId, now: u64) {
        self.global().track(session, timeout, now).move_to(sid);
    }

    /// Opens a local session, or updates its timeout.
    pub(crate) fn open_local(&self, session: SessionId, timeout: i32, now: u64) -> Arc<Session> {
        let session = self.local().track(session, timeout, now);
        session.set_local(true);
        session
    }

    /// Upgrades a local session to a global one, ahead of its createSession transaction. Returns
    /// `None` if the session has just ended.
    pub(crate) fn upgrade(&self, session: SessionId) -> Option<Arc<Session>> {
        let session = self.local().remove(session)?;
        session.set_local(false);
        session.move_to(self.me);
        self.global().adopt(Arc::clone(&session));
        Some(session)
    }

    /// On the leader: touches the sessions that a learner reported as active.
    ///
    /// A learner of Apache ZooKeeper may have granted a longer timeout, which then applies. A
    /// shorter one does not: the client may have left that learner since.
    pub(crate) fn touch_reported(&self, heard: impl Iterator<Item = (SessionId, i32)>, now: u64) {
        let mut tracker = self.global();
        for (session, timeout) in heard {
            if let Some(known) = tracker.get(session) {
                let timeout = timeout.max(known.timeout().cast_signed());
                tracker.track(session, timeout, now);
            }
        }
    }

    /// On a learner: stops tracking a disconnected session, unless it was active since
    /// `last_report`. That activity must still reach the leader, because the client relies on it.
    pub(crate) fn disconnected(&self, session: SessionId, last_report: u64) {
        let mut tracker = self.global();
        let reported = |found: &Arc<Session>| found.heard() < last_report;
        if tracker.get(session).is_some_and(reported) {
            tracker.remove(session);
        }
    }
}
