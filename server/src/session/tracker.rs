//! Session expiry in buckets of one tick, so that touching a session costs one atomic update.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use quorate_proto::SessionId;

use crate::membership::ServerId;

/// The owner of a session whose server is unknown.
const NO_OWNER: ServerId = ServerId(i64::MIN);

/// The expiry state of a session. Times are in milliseconds on the server's monotonic clock.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    timeout: AtomicU32,
    deadline: AtomicU64,
    /// The end time of the session's bucket, or `u64::MAX` if it is not in a bucket yet.
    bucket: AtomicU64,
    /// The server that the client is connected to.
    owner: AtomicI64,
    /// Whether this is a local session.
    local: AtomicBool,
    /// The address of the last connection to this server that has closed. Boxed, because most
    /// sessions have none.
    last_address: Mutex<Option<Box<SocketAddr>>>,
}

impl Session {
    fn new(id: SessionId) -> Self {
        Session {
            id,
            timeout: AtomicU32::new(0),
            deadline: AtomicU64::new(0),
            bucket: AtomicU64::new(u64::MAX),
            owner: AtomicI64::new(NO_OWNER.0),
            local: AtomicBool::new(false),
            last_address: Mutex::default(),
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

    /// Records activity at `now`, which extends the deadline.
    pub fn touch(&self, now: u64) {
        // A thread that read the clock earlier must not undo a renewal that a client relies on.
        self.deadline
            .fetch_max(now + u64::from(self.timeout()), Ordering::Relaxed);
    }

    /// Returns whether this is a local session, which exists only on this server.
    pub fn is_local(&self) -> bool {
        self.local.load(Ordering::Relaxed)
    }

    /// Sets whether this is a local session.
    pub fn set_local(&self, local: bool) {
        self.local.store(local, Ordering::Relaxed);
    }

    /// Returns the time of the session's last activity.
    pub fn heard(&self) -> u64 {
        let deadline = self.deadline.load(Ordering::Relaxed);
        deadline.saturating_sub(u64::from(self.timeout()))
    }

    /// Records that the client has connected to the server `sid`.
    pub fn move_to(&self, sid: ServerId) {
        self.owner.store(sid.0, Ordering::Relaxed);
    }

    /// Returns the server that the client was last connected to, if it is known.
    pub(crate) fn owner(&self) -> Option<ServerId> {
        Some(ServerId(self.owner.load(Ordering::Relaxed))).filter(|sid| *sid != NO_OWNER)
    }

    /// Records that the client's connection from `address` has closed.
    pub(crate) fn set_last_address(&self, address: SocketAddr) {
        if let Ok(mut last) = self.last_address.lock() {
            *last = Some(Box::new(address));
        }
    }

    /// Returns the address of the last connection to this server that has closed.
    pub(crate) fn last_address(&self) -> Option<SocketAddr> {
        self.last_address.lock().ok()?.as_deref().copied()
    }

    /// Returns true if the client is known to be connected to the server `sid`.
    pub fn is_known_at(&self, sid: ServerId) -> bool {
        self.owner.load(Ordering::Relaxed) == sid.0
    }

    /// Returns whether server `sid` owns the session. If the owner is unknown, `sid` becomes the
    /// owner.
    pub fn is_at(&self, sid: ServerId) -> bool {
        let claimed =
            self.owner
                .compare_exchange(NO_OWNER.0, sid.0, Ordering::Relaxed, Ordering::Relaxed);
        claimed.is_ok() || claimed == Err(sid.0)
    }
}

/// Tracks sessions and expires them.
///
/// The deadline is stored in the session; its bucket only schedules the next check. When a bucket
/// is due, sessions that have been touched move to a later bucket.
#[derive(Debug)]
pub struct Tracker {
    tick: u64,
    /// Whether this server is responsible for expiring sessions.
    expiring: bool,
    sessions: HashMap<SessionId, Arc<Session>>,
    buckets: BTreeMap<u64, Vec<SessionId>>,
}

impl Tracker {
    /// Creates a tracker with an expiry granularity of `tick` milliseconds.
    pub fn new(tick: u64) -> Self {
        Tracker {
            tick: tick.max(1),
            expiring: true,
            sessions: HashMap::new(),
            buckets: BTreeMap::new(),
        }
    }

    /// Takes responsibility for expiry. Replaces the tracked sessions with `sessions`, each touched
    /// at `now` and with an unknown owner.
    pub fn take_over(&mut self, sessions: impl Iterator<Item = (SessionId, i32)>, now: u64) {
        let mut known = std::mem::take(&mut self.sessions);
        self.buckets.clear();
        self.expiring = true;
        for (id, timeout) in sessions {
            // Keep existing entries, because connections hold references to them.
            if let Some(session) = known.remove(&id) {
                session.bucket.store(u64::MAX, Ordering::Relaxed);
                self.sessions.insert(id, session);
            }
            self.track(id, timeout, now).move_to(NO_OWNER);
        }
    }

    /// Transfers responsibility for expiry to another server. Keeps only the sessions for which
    /// `here` returns true, and those active at or after `since`, which must still be reported to
    /// that server.
    pub fn hand_over(&mut self, since: u64, mut here: impl FnMut(SessionId) -> bool) {
        self.expiring = false;
        self.buckets.clear();
        self.sessions
            .retain(|id, session| session.heard() >= since || here(*id));
    }

    /// Returns the sessions active at or after `since`, with their timeouts, to report to the
    /// leader.
    ///
    /// Sessions for which `here` returns false were kept only for this report. They are removed,
    /// unless this server has become responsible for expiry.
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

    /// Returns the end time of the bucket for a session's deadline, at most one tick after it.
    fn bucket(&self, session: &Session) -> u64 {
        (session.deadline.load(Ordering::Relaxed) / self.tick + 1) * self.tick
    }

    /// Starts tracking a session or updates its timeout (in milliseconds), and touches it.
    pub fn track(&mut self, id: SessionId, timeout: i32, now: u64) -> Arc<Session> {
        let new = || Arc::new(Session::new(id));
        let session = Arc::clone(self.sessions.entry(id).or_insert_with(new));
        let timeout = timeout.max(0).cast_unsigned();
        if session.timeout.swap(timeout, Ordering::Relaxed) > timeout {
            let earlier = now + u64::from(timeout);
            session.deadline.store(earlier, Ordering::Relaxed);
        }
        session.touch(now);
        // A later deadline needs no action: the session moves when its current bucket is due.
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

    /// Starts tracking a session that was removed from another tracker.
    pub fn adopt(&mut self, session: Arc<Session>) {
        self.enqueue(&session);
        self.sessions.insert(session.id, session);
    }

    /// Touches all sessions.
    pub fn refresh(&self, now: u64) {
        self.sessions
            .values()
            .for_each(|session| session.touch(now));
    }

    /// Extends every deadline by `millis` after a server pause, but not beyond a full timeout from
    /// `now`: some sessions have already been touched since the server resumed.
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

    /// Returns the sessions grouped by the end time of their expiry bucket.
    pub fn by_bucket(&self) -> BTreeMap<u64, Vec<SessionId>> {
        let mut buckets: BTreeMap<u64, Vec<SessionId>> = BTreeMap::new();
        for session in self.sessions.values() {
            let bucket = self.bucket(session);
            buckets.entry(bucket).or_default().push(session.id);
        }
        buckets
    }

    /// Removes and returns the sessions that have expired by `now`, sorted by id.
    pub fn expire(&mut self, now: u64) -> Vec<SessionId> {
        let expired = self.take_expired(now);
        expired.iter().map(|session| session.id).collect()
    }

    /// Like [`expire`](Self::expire), and returns the state of each session.
    pub(crate) fn take_expired(&mut self, now: u64) -> Vec<Arc<Session>> {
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
                    // Stale entry: the session has moved to an earlier bucket.
                    continue;
                }
                if self.bucket(&session) <= end {
                    self.sessions.remove(&id);
                    expired.push(session);
                } else {
                    self.enqueue(&session);
                }
            }
        }
        expired.sort_unstable_by_key(|session| session.id);
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: SessionId = SessionId(1);
    const TWO: SessionId = SessionId(2);

    #[test]
    fn idle_session_expires_within_a_tick_of_its_timeout() {
        let mut tracker = Tracker::new(2000);
        tracker.track(ONE, 4000, 1200);
        assert_eq!(tracker.expire(5999), []);
        assert_eq!(tracker.expire(6000), [ONE]);
        assert!(tracker.is_empty());
    }

    #[test]
    fn touch_postpones_expiry() {
        let mut tracker = Tracker::new(2000);
        let session = tracker.track(ONE, 4000, 0);
        session.touch(3000);
        assert_eq!(tracker.expire(6000), []);
        assert_eq!(tracker.expire(7999), []);
        assert_eq!(tracker.expire(8000), [ONE]);
    }

    #[test]
    fn shorter_timeout_applies_immediately_and_expires_once() {
        let mut tracker = Tracker::new(1000);
        tracker.track(ONE, 40_000, 0);
        tracker.track(ONE, 2000, 100);
        assert_eq!(tracker.expire(3000), [ONE]);
        assert_eq!(tracker.expire(100_000), []);
    }

    #[test]
    fn repeatedly_resumed_session_stays_in_one_bucket() {
        let mut tracker = Tracker::new(1000);
        for now in 0..10_000 {
            tracker.track(ONE, 5000, now);
            assert_eq!(tracker.expire(now), []);
        }
        assert_eq!(tracker.buckets.values().map(Vec::len).sum::<usize>(), 1);
        assert_eq!(tracker.expire(15_000), [ONE]);
    }

    #[test]
    fn extend_is_capped_at_a_full_timeout() {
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
    fn removed_session_does_not_expire() {
        let mut tracker = Tracker::new(1000);
        tracker.track(ONE, 2000, 0);
        tracker.remove(ONE);
        assert_eq!(tracker.expire(10_000), []);
    }
}
