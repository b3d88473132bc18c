//! Expires the sessions whose clients have sent nothing within their timeout.

use std::net::Ipv4Addr;

use parking_lot::MutexGuard;
use quorate_proto::SessionId;

use super::service::Service;
use crate::clock::millis;
use crate::session::{Session, Tracker};

impl Service {
    /// Returns the time of the next check for expired sessions and
    /// [waiting clients](Service::disconnect_waiting_clients), on the service's clock.
    pub fn next_session_check(&self) -> u64 {
        let now = self.now();
        let pause = check_interval(self);
        let regular = (now / pause + 1) * pause;
        let deadline = self.status.leaderless_deadline().filter(|at| *at > now);
        deadline.map_or(regular, |deadline| deadline.min(regular))
    }

    /// Closes expired sessions. Call this as soon after `due` as possible.
    pub fn check_sessions(&self, due: u64) {
        if self.status.decides_expiry() {
            // Heartbeats go unread while a large transaction holds these locks. Waiting for them
            // makes this check late, so that the stall counts against no session.
            drop(self.writes.lock());
            drop(self.tree());
        }
        let now = self.now();
        let late = now.saturating_sub(due);
        let is_late = late > check_interval(self);
        expire(self, now, if is_late { late } else { 0 });
        // Closing a large session is such a stall too.
        let took = self.now() - now;
        if took > check_interval(self) {
            self.sessions.table.global().extend(took, now + took);
            self.sessions.table.local().extend(took, now + took);
        }
    }

    /// Closes a session as if it had expired.
    pub(crate) fn expire_session(&self, session: SessionId) {
        self.writes
            .enqueue(|queue, tree| self.sessions.close(queue, tree, session));
    }
}

/// Buckets end on tick boundaries. Four checks per tick measure a server pause accurately
/// enough: sessions last at least two ticks, and are touched after little more than one.
fn check_interval(service: &Service) -> u64 {
    (millis(service.config.tick_time) / 4).max(1)
}

/// Closes the sessions that have expired by `now`. The last `lost` milliseconds do not count: the
/// server was stalled, by a paused VM or CPU starvation, and heartbeats from that period are still
/// in its socket buffers.
pub(super) fn expire(service: &Service, now: u64, lost: u64) {
    let expire = |mut tracker: MutexGuard<'_, Tracker>| {
        if lost > 0 {
            tracker.extend(lost, now);
        }
        tracker.take_expired(now)
    };
    if service.is_open() || service.is_read_only() {
        let expired = expire(service.sessions.table.local());
        for session in expired {
            report_expiry(service, &session);
            service.connections.close_session(session.id());
        }
    }
    if service.status.decides_expiry() {
        // Decide and propose under one lock, so that a `sync` either renews its session or follows
        // the close (spec: extensions, section 6).
        service.writes.enqueue(|queue, tree| {
            let expired = expire(service.sessions.table.global());
            // Report first: this locks the tree, which `tree` keeps locked from its first use.
            for session in &expired {
                report_expiry(service, session);
            }
            for session in &expired {
                service.sessions.close(queue, tree, session.id());
            }
        });
    }
}

/// Counts and logs an expired session. Only the client's own server knows its address.
fn report_expiry(service: &Service, session: &Session) {
    service.telemetry.metrics.stale_sessions_expired.add(1);
    let here = service.config.server_id();
    let server = session.is_local().then_some(here).or(session.owner());
    let connected = service.connections.address_of(session.id());
    let address = connected.or_else(|| session.last_address());
    let address = address.filter(|_| server.is_none_or(|server| server == here));
    let log = |suppressed: Option<u64>| {
        tracing::info!(
            target: "quorate_server::pipeline::sessions",
            session = format_args!("{:#x}", session.id()),
            address = address.map(tracing::field::display),
            server = server.filter(|_| service.is_member()).map(|sid| sid.0),
            timeout_ms = session.timeout(),
            suppressed,
            "session expired: no request or ping within its timeout"
        );
    };
    // A reconnect loop abandons many sessions, but an expiry that releases a lock must be traceable.
    if service.tree().ephemerals(session.id()).next().is_some() {
        return log(None);
    }
    let ip = address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
    service.telemetry.log_about(ip, log);
}
