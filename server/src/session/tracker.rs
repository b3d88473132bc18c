//! Tracks when sessions expire, in buckets of one tick, so that hearing from a session costs one
//! store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

use hashbrown::HashMap;
use quorate_proto::SessionId;

use crate::membership::ServerId;

/// The owner of a session whose server is not known.
const NOBODY: ServerId = ServerId(i64::MIN);

/// A session as the server that decides about its expiry sees it. Times are milliseconds of the
/// server's own monotonic clock.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    timeout: AtomicU32,
    deadline: AtomicU64,
    /// The end of the bucket that it is in; `u64::MAX` before it is put into one.
    bucket: AtomicU64,
    /// The server that its client is connected to.
    owner: AtomicI64,
    /// No other server knows it.
    local: AtomicBool,
}

impl Session {
    fn new(id: SessionId) -> Self {
        Session {
            id,
            timeout: AtomicU32::new(0),
            deadline: AtomicU64::new(0),
            bucket: AtomicU64::new(u64::MAX),
            owner: AtomicI64::new(NOBODY.0),
            local: AtomicBool::new(false),
        }
    }

    /// Returns the session's id.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Returns the negotiated timeout in milliseconds.
    pub fn timeout(&self) -> u32 {
        self.timeout.load(Ordering::Relaxed)
    }

    /// Records that the server has heard from the session at `now`.
    pub fn touch(&self, now: u64) {
        self.deadline
            .store(now + u64::from(self.timeout()), Ordering::Relaxed);
    }

    /// Returns true if no other server knows the session.
    pub fn is_local(&self) -> bool {
        self.local.load(Ordering::Relaxed)
    }

    /// Sets whether only this server knows the session.
    pub fn set_local(&self, local: bool) {
        self.local.store(local, Ordering::Relaxed);
    }

    /// Returns when the server has last heard from the session.
    pub fn heard(&self) -> u64 {
        let deadline = self.deadline.load(Ordering::Relaxed);
        deadline.saturating_sub(u64::from(self.timeout()))
    }

    /// Records that the client has connected to the server `sid`.
    pub fn move_to(&self, sid: ServerId) {
        self.owner.store(sid.0, Ordering::Relaxed);
    }

    /// Returns true if the client is known to be connected to the server `sid`.
    pub fn is_known_at(&self, sid: ServerId) -> bool {
        self.owner.load(Ordering::Relaxed) == sid.0
    }

    /// Returns true if the session belongs to the server `sid`. If its owner is not known, the
    /// first server that asks becomes it.
    pub fn is_at(&self, sid: ServerId) -> bool {
        let claimed =
            self.owner
                .compare_exchange(NOBODY.0, sid.0, Ordering::Relaxed, Ordering::Relaxed);
        claimed.is_ok() || claimed == Err(sid.0)
    }
}

/// The sessions that may expire.
///
/// The deadline is in the session; a bucket only says when to look. When its end comes, sessions
/// that were heard from move to a later bucket.
#[derive(Debug)]
pub struct Tracker {
    tick: u64,
    /// This server decides when sessions expire.
    expiring: bool,
    sessions: HashMap<SessionId, Arc<Session>>,
    buckets: BTreeMap<u64, Vec<SessionId>>,
}

impl Tracker {
    /// Creates a tracker that expires sessions in steps of `tick` milliseconds.
    pub fn new(tick: u64) -> Self {
        Tracker {
            tick: tick.max(1),
            expiring: true,
            sessions: HashMap::new(),
            buckets: BTreeMap::new(),
        }
    }

    /// Starts to decide about expiry: tracks these sessions and no others, each as if heard from at
    /// `now`, wherever its client may be.
    pub fn take_over(&mut self, sessions: impl Iterator<Item = (SessionId, i32)>, now: u64) {
        let mut known = std::mem::take(&mut self.sessions);
        self.buckets.clear();
        self.expiring = true;
        for (id, timeout) in sessions {
            // Connections refer to the existing ones.
            if let Some(session) = known.remove(&id) {
                session.bucket.store(u64::MAX, Ordering::Relaxed);
                self.sessions.insert(id, session);
            }
            self.track(id, timeout, now).move_to(NOBODY);
        }
    }

    /// Leaves expiry to another server. Only the sessions that are `here` stay, and those heard
    /// from at `since` or later, which that server has yet to be told.
    pub fn hand_over(&mut self, since: u64, mut here: impl FnMut(SessionId) -> bool) {
        self.expiring = false;
        self.buckets.clear();
        self.sessions
            .retain(|id, session| session.heard() >= since || here(*id));
    }

    /// Returns the sessions heard from at `since` or later, with their timeouts, to be reported to
    /// the server that decides about expiry. Those that are no longer `here` were tracked only for
    /// that, and are removed, unless this server decides by now.
    pub fn report(
        &mut self,
        since: u64,
        here: impl Fn(SessionId) -> bool,
    ) -> Vec<(SessionId, u32)> {
        let heard = self.sessions.values();
        let heard = heard.filter(|session| session.heard() >= since);
        let mut heard: Vec<_> = heard
            .map(|session| (session.id, session.timeout()))
            .collect();
        heard.sort_unstable();
        if !self.expiring {
            for (id, _) in heard.iter().filter(|(id, _)| !here(*id)) {
                self.sessions.remove(id);
            }
        }
        heard
    }

    /// Returns the end of the bucket for a session's deadline: at most one tick after it.
    fn bucket(&self, session: &Session) -> u64 {
        (session.deadline.load(Ordering::Relaxed) / self.tick + 1) * self.tick
    }

    /// Starts to track a session, or gives a tracked one a new timeout in milliseconds. It counts as
    /// heard from.
    pub fn track(&mut self, id: SessionId, timeout: i32, now: u64) -> Arc<Session> {
        let new = || Arc::new(Session::new(id));
        let session = Arc::clone(self.sessions.entry(id).or_insert_with(new));
        let timeout = timeout.max(0).cast_unsigned();
        session.timeout.store(timeout, Ordering::Relaxed);
        session.touch(now);
        // Otherwise it moves on when the end of its bucket comes.
        if self.bucket(&session) < session.bucket.load(Ordering::Relaxed) {
            self.enqueue(&session);
        }
        session
    }

    fn enqueue(&mut self, session: &Session) {
        if !self.expiring {
            return;
        }
        let bucket = self.bucket(session);
        session.bucket.store(bucket, Ordering::Relaxed);
        self.buckets.entry(bucket).or_default().push(session.id);
    }

    /// Returns a tracked session.
    pub fn get(&self, id: SessionId) -> Option<&Arc<Session>> {
        self.sessions.get(&id)
    }

    /// Stops tracking a session that is closing or gone.
    pub fn remove(&mut self, id: SessionId) -> Option<Arc<Session>> {
        self.sessions.remove(&id)
    }

    /// Tracks a session that another tracker had.
    pub fn adopt(&mut self, session: Arc<Session>) {
        self.enqueue(&session);
        self.sessions.insert(session.id, session);
    }

    /// Counts all sessions as heard from.
    pub fn refresh(&self, now: u64) {
        self.sessions
            .values()
            .for_each(|session| session.touch(now));
    }

    /// Gives every session `millis` more, but no more than if it were heard from at `now`, as some
    /// have been since the server went on.
    pub fn extend(&self, millis: u64, now: u64) {
        for session in self.sessions.values() {
            let latest = now + u64::from(session.timeout());
            let extended = session.deadline.load(Ordering::Relaxed) + millis;
            let deadline = extended.min(latest);
            session.deadline.fetch_max(deadline, Ordering::Relaxed);
        }
    }

    /// Returns the number of tracked sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns true if no session is tracked.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns the sessions by the end of the bucket in which they would expire.
    pub fn by_bucket(&self) -> BTreeMap<u64, Vec<SessionId>> {
        let mut buckets: BTreeMap<u64, Vec<SessionId>> = BTreeMap::new();
        for session in self.sessions.values() {
            let bucket = self.bucket(session);
            buckets.entry(bucket).or_default().push(session.id);
        }
        buckets
    }

    /// Removes and returns the sessions whose bucket has ended at `now`, in the order of their ids.
    pub fn expire(&mut self, now: u64) -> Vec<SessionId> {
        let mut expired = Vec::new();
        while let Some(entry) = self.buckets.first_entry()
            && *entry.key() <= now
        {
            let (end, ids) = entry.remove_entry();
            for id in ids {
                let Some(session) = self.sessions.get(&id).map(Arc::clone) else {
                    continue;
                };
                if session.bucket.load(Ordering::Relaxed) != end {
                    // It has moved to an earlier bucket.
                    continue;
                }
                if self.bucket(&session) <= end {
                    self.sessions.remove(&id);
                    expired.push(id);
                } else {
                    self.enqueue(&session);
                }
            }
        }
        expired.sort_unstable();
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: SessionId = SessionId(1);
    const TWO: SessionId = SessionId(2);

    #[test]
    fn a_silent_session_expires_within_a_tick_after_its_timeout() {
        let mut tracker = Tracker::new(2000);
        tracker.track(ONE, 4000, 1200);
        assert_eq!(tracker.expire(5999), []);
        assert_eq!(tracker.expire(6000), [ONE]);
        assert!(tracker.is_empty());
    }

    #[test]
    fn a_session_that_is_heard_from_lives_on() {
        let mut tracker = Tracker::new(2000);
        let session = tracker.track(ONE, 4000, 0);
        session.touch(3000);
        assert_eq!(tracker.expire(6000), []);
        assert_eq!(tracker.expire(7999), []);
        assert_eq!(tracker.expire(8000), [ONE]);
    }

    #[test]
    fn a_shorter_timeout_counts_at_once_and_expires_once() {
        let mut tracker = Tracker::new(1000);
        tracker.track(ONE, 40_000, 0);
        tracker.track(ONE, 2000, 100);
        assert_eq!(tracker.expire(3000), [ONE]);
        assert_eq!(tracker.expire(100_000), []);
    }

    #[test]
    fn a_session_that_is_resumed_again_and_again_waits_in_one_place() {
        let mut tracker = Tracker::new(1000);
        for now in 0..10_000 {
            tracker.track(ONE, 5000, now);
            assert_eq!(tracker.expire(now), []);
        }
        assert_eq!(tracker.buckets.values().map(Vec::len).sum::<usize>(), 1);
        assert_eq!(tracker.expire(15_000), [ONE]);
    }

    #[test]
    fn a_session_that_is_heard_from_is_not_granted_more_time() {
        let mut tracker = Tracker::new(1000);
        tracker.track(ONE, 4000, 0);
        tracker.track(TWO, 4000, 0).touch(90_000);
        tracker.extend(88_000, 90_000);
        assert_eq!(tracker.get(ONE).unwrap().heard(), 88_000);
        assert_eq!(tracker.get(TWO).unwrap().heard(), 90_000);
        assert_eq!(tracker.expire(92_999), []);
        assert_eq!(tracker.expire(95_000), [ONE, TWO]);
    }

    #[test]
    fn a_removed_session_does_not_expire() {
        let mut tracker = Tracker::new(1000);
        tracker.track(ONE, 2000, 0);
        tracker.remove(ONE);
        assert_eq!(tracker.expire(10_000), []);
    }
}
