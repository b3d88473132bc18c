//! Determines which heartbeats have reached the leader, and hence the time until which the session
//! cannot expire.
//!
//! Only the leader expires sessions, one timeout after it last received a heartbeat for them. A
//! reply from the connected server does not prove that the leader received anything: a follower
//! serves pings and reads locally, even for some time after it has been partitioned. A holder's
//! heartbeat is therefore a `sync`, which passes through the leader.
//!
//! A leader uses either the timeout with which the session was created or that of a later
//! handshake. The timeout of a lease is therefore the shortest that the session has been granted,
//! and the client requests that one whenever it resumes the session.
//!
//! # Replies that report a renewal
//!
//! If the reply to a `sync` that was sent at `s` reports a renewal (spec: extensions, section 6),
//! the session lives for at least one timeout after `s`:
//!
//! 1. The leader decides to expire a session and proposes its close in one step. So either it
//!    renewed the session on receiving the `sync`, after `s`, or the close precedes the `sync`. In
//!    that case the connected server, whether leader, follower or observer, has applied the close
//!    before it responds, and it reports no renewal for a session that is not in its tree.
//! 2. The leader completed the `sync` only after a quorum had confirmed it, after `s`. Every later
//!    leader therefore starts after `s`, and gives the session its full timeout then. Apache
//!    ZooKeeper and all releases of Quorate do that.
//!
//! Each reply speaks only for the leader that completed its `sync`, so the leader may change to any
//! other while the connection stays open. A local session is not in the tree, and gets no such
//! reply until its upgrade. The client sends no `sync` heartbeats to a read-only server.
//!
//! The feature `CONFIRMS` implies only step 2, so a reply that reports no renewal counts as one of
//! the other replies.
//!
//! # Other replies
//!
//! With any other server or leader, activity is known to reach the leader in two ways:
//!
//! * A handshake reaches it immediately: the leader creates or revalidates the session before the
//!   follower replies. Creation needs a quorum. Revalidation does not, so a deposed leader keeps
//!   revalidating sessions for a while after its successor has taken over. A resumed session
//!   therefore counts as renewed only after the leader has proven its quorum: with a `sync` if it
//!   has the feature `CONFIRMS`, and otherwise by committing an empty transaction.
//! * Everything else reaches it in a report. The leader sends its followers a PING every half tick,
//!   and each replies with the sessions that were active since the last one. A `sync` passes
//!   through the leader, but does not renew the session on Apache ZooKeeper.
//!
//! Leader and follower share one connection, which is FIFO in each direction. Two consecutive
//! `sync`s therefore prove that a report has arrived. In the worst case:
//!
//! ```text
//! client → follower   a   sync 1                           sync 2
//! leader → follower                PING       reply 1               reply 2
//! follower → leader         sync 1      report of a          sync 2
//! ```
//!
//! 1. The follower responded to a request that was sent at `a`.
//! 2. The first `sync` was sent more than half a tick after `a`. In between, the leader sent a
//!    PING, which reached the follower before the reply to this `sync`. So the follower had
//!    reported `a` by the time the client received that reply.
//! 3. The second `sync` was sent after that reply, so it reached the leader after the report. Its
//!    reply proves that the report has arrived.
//!
//! The session then lives for at least one timeout after `a`. The client does not know the tick,
//! but servers grant no timeout below two ticks unless `minSessionTimeout` is lowered, so half a
//! tick is at most a quarter of the timeout. Apache ZooKeeper does not expose that setting to
//! clients, so the client logs a warning if a held session has a timeout below two default ticks.
//!
//! A new leader gives every session its full timeout again, which is harmless unless the old leader
//! still responds. A Quorate leader that has lost its quorum responds to no `sync`. An Apache
//! leader does, for up to one and a half ticks longer than its followers wait for it. A holder that
//! is partitioned together with such a leader overruns its lease by at most that much, and only if
//! its timeout is below six ticks; the default 30 s is fifteen.
//!
//! Apache observers that connect through a follower (`observerMasterPort`) report through that
//! follower, which can take a whole tick. With them, a holder needs a timeout of at least four
//! ticks.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::session::margin::{Basis, Margins};
use crate::suspension::Suspension;

/// Apache ZooKeeper's customary `tickTime`.
const USUAL_TICK: Duration = Duration::from_secs(2);

/// A request and its reply.
#[derive(Debug, Clone, Copy)]
struct Exchange {
    sent: Instant,
    answered: Instant,
}

/// A request that is known to have renewed the session on the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Proof {
    pub(crate) sent: Instant,
    pub(crate) basis: Basis,
}

impl Proof {
    fn renewal(sent: Instant) -> Self {
        let basis = Basis::Renewal;
        Proof { sent, basis }
    }

    fn report(sent: Instant) -> Self {
        let basis = Basis::Report;
        Proof { sent, basis }
    }
}

/// The evidence from one connection that the session is alive. See the [module](self).
#[derive(Debug)]
pub(crate) struct SessionLease {
    /// The session's timeout.
    timeout: Duration,
    /// The last part of the lease, in which guards are already lost.
    margins: Margins,
    /// Recent requests that received a response, oldest first.
    heard: VecDeque<Exchange>,
    /// The send time of the last request that passed through the leader.
    relayed: Instant,
    /// The reports up to this time are known to have arrived.
    proven: Instant,
    /// When the handshake was sent; `None` once the leader has responded to a later `sync`.
    handshake_sent: Option<Instant>,
    suspension: Suspension,
    /// The end of the last suspension of the machine. Requests sent before it may be older than
    /// their timestamps suggest.
    awake: Instant,
}

impl SessionLease {
    /// Returns whether the timeout is below two ticks of the customary length.
    pub(crate) fn is_timeout_unsafe(&self) -> bool {
        self.timeout < USUAL_TICK * 2
    }

    /// Starts a lease from a handshake that was sent at `sent` and completed at `answered`.
    pub(crate) fn new(
        timeout: Duration,
        margins: Margins,
        sent: Instant,
        answered: Instant,
    ) -> Self {
        SessionLease {
            timeout,
            margins,
            heard: VecDeque::from([Exchange { sent, answered }]),
            relayed: sent,
            proven: sent,
            handshake_sent: Some(sent),
            suspension: Suspension::now(),
            awake: sent,
        }
    }

    /// Returns the time within which a follower reports to the leader: half a tick, plus a margin
    /// for a late PING.
    fn report(&self) -> Duration {
        self.timeout * 27 / 100
    }

    /// Records the response to a request.
    pub(crate) fn heard(&mut self, sent: Instant, answered: Instant) {
        let last = self.heard.back();
        let next = last.map_or(self.awake, |last| last.sent + self.timeout / 16);
        if sent < next {
            return;
        }
        // Only a `sync` uses these entries, and those older than the timeout prove nothing.
        while self
            .heard
            .front()
            .is_some_and(|old| old.sent + self.timeout < answered)
        {
            self.heard.pop_front();
        }
        self.heard.push_back(Exchange { sent, answered });
    }

    /// Records the leader's response to a `sync` that was sent at `sent`, after the reply to the
    /// previous one. Returns the last request that is known to have renewed the session.
    pub(crate) fn relayed(&mut self, sent: Instant, answered: Instant) -> Option<Proof> {
        if !self.suspension.since().is_zero() {
            self.suspension = Suspension::now();
            self.wake(answered);
        }
        self.proven = std::mem::replace(&mut self.relayed, sent);
        debug_assert!(
            self.proven <= sent,
            "syncs complete in the order of sending"
        );
        let handshake_sent = self.handshake_sent.take();
        let report = self.report();
        let reported = |exchange: &&Exchange| exchange.answered + report <= self.proven;
        let reported = self.heard.iter().take_while(reported).count();
        // Only the latest of them still matters.
        self.heard.drain(..reported.saturating_sub(1));
        let reported = self.heard.front().filter(|_| reported > 0);
        let reported = reported.map(|exchange| Proof::report(exchange.sent));
        self.heard(sent, answered);
        let proof = reported.or(handshake_sent.map(Proof::renewal));
        proof.filter(|proof| self.can_extend(*proof))
    }

    /// Like [`relayed`](Self::relayed), for a response that reports a renewal.
    pub(crate) fn renewed(&mut self, sent: Instant, answered: Instant) -> Option<Proof> {
        // The next leader may report none, and then needs this history.
        self.relayed(sent, answered);
        (sent >= self.awake).then_some(Proof::renewal(sent))
    }

    /// Returns whether the next proof can arrive before a lease from `known` ends. A guard that is
    /// granted on a lease without that prospect would be lost although the session is healthy.
    fn can_extend(&self, known: Proof) -> bool {
        let two_syncs = self.timeout / 20;
        let margin = self.margins.of(known.basis);
        self.next_proof()
            .is_none_or(|proof| proof + two_syncs + margin <= known.sent + self.timeout)
    }

    /// Records that the machine was suspended until `now` at the latest.
    fn wake(&mut self, now: Instant) {
        self.awake = now;
        self.heard.clear();
        self.handshake_sent = None;
    }

    /// Returns whether `deadline` is closer than regular `sync`s keep it, or too close for guards.
    pub(crate) fn is_behind(&self, deadline: Instant, now: Instant) -> bool {
        let margin = self.margins.of(Basis::Report);
        deadline < now + (self.timeout / 2).max(margin + self.timeout * 3 / 10)
    }

    /// Returns the earliest time at which a `sync` helps to extend the lease.
    pub(crate) fn next_proof(&self) -> Option<Instant> {
        let mut reported_at = self.heard.iter().map(|it| it.answered + self.report());
        reported_at.find(|at| *at > self.proven)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(100);

    fn margins() -> Margins {
        Margins::new(TIMEOUT, Some(Duration::ZERO))
    }

    fn at(begin: Instant, seconds: u64) -> Instant {
        begin + Duration::from_secs(seconds)
    }

    #[test]
    fn lease_extends_only_once_the_follower_must_have_reported_the_heartbeat() {
        let begin = Instant::now();
        let at = |seconds| at(begin, seconds);
        let mut lease = SessionLease::new(TIMEOUT, margins(), at(0), at(1));
        lease.heard(at(30), at(31));
        // The follower may not have reported it before this reply, but the leader has confirmed the
        // session.
        assert_eq!(lease.relayed(at(40), at(41)), Some(Proof::renewal(at(0))));
        assert_eq!(lease.relayed(at(41), at(42)), Some(Proof::report(at(0))));
        assert_eq!(lease.relayed(at(58), at(59)), Some(Proof::report(at(0))));
        assert_eq!(lease.relayed(at(59), at(60)), Some(Proof::report(at(30))));
    }

    #[test]
    fn lease_ignores_requests_in_flight_during_a_suspension() {
        let begin = Instant::now();
        let at = |seconds| at(begin, seconds);
        let mut lease = SessionLease::new(TIMEOUT, margins(), at(0), at(1));
        lease.wake(at(10));
        lease.heard(at(9), at(10));
        assert_eq!(lease.relayed(at(9), at(10)), None);
        assert_eq!(lease.relayed(at(20), at(21)), None);
        assert_eq!(lease.relayed(at(50), at(51)), None);
        assert_eq!(lease.relayed(at(51), at(52)), Some(Proof::report(at(20))));
    }

    #[test]
    fn lease_ignores_a_renewal_in_flight_during_a_suspension() {
        let begin = Instant::now();
        let at = |seconds| at(begin, seconds);
        let mut lease = SessionLease::new(TIMEOUT, margins(), at(0), at(1));
        lease.wake(at(10));
        assert_eq!(lease.renewed(at(9), at(10)), None);
        assert_eq!(lease.renewed(at(20), at(21)), Some(Proof::renewal(at(20))));
    }

    #[test]
    fn lease_stays_over_half_a_timeout_ahead_with_regular_syncs() {
        let begin = Instant::now();
        let mut lease = SessionLease::new(TIMEOUT, margins(), begin, begin);
        for beat in 1..100 {
            let sent = at(begin, beat * 10);
            let known = lease.relayed(sent, sent + Duration::from_secs(1));
            if beat >= 5 {
                assert!(known.unwrap().sent + TIMEOUT >= sent + TIMEOUT * 6 / 10);
            }
        }
    }

    #[test]
    fn lease_history_is_bounded_on_a_busy_connection() {
        let begin = Instant::now();
        let mut lease = SessionLease::new(TIMEOUT, margins(), begin, begin);
        for second in 0..10_000 {
            lease.heard(at(begin, second), at(begin, second));
        }
        assert!(lease.heard.len() <= 20, "{}", lease.heard.len());
    }

    proptest! {
        /// A follower reports every half tick and is partitioned at some point. The leader must not
        /// expire the session before the client's deadline.
        #[test]
        fn lease_never_outlasts_the_session_on_the_leader(
            first_report in 0u64..25,
            cut in 1u64..400,
            delays in prop::collection::vec(0u64..4, 400),
            pause in 1u64..20,
        ) {
            let begin = Instant::now();
            let mut lease = SessionLease::new(TIMEOUT, margins(), begin, begin);
            // Each report covers everything that the follower received before it.
            let mut touched = 0;
            let (mut heard, mut now, mut known) = (0, 0, begin);
            let mut reports = (0..).map(|n| first_report + n * 25).peekable();
            for [outward, back] in delays.as_chunks().0 {
                now += pause;
                let sent = now;
                let arrived = sent + outward;
                let answered = arrived + back;
                while let Some(report) = reports.next_if(|report| *report <= arrived) {
                    if report < cut && heard > touched {
                        touched = report;
                    }
                }
                heard = arrived;
                if arrived >= cut {
                    break;
                }
                if let Some(proof) = lease.relayed(at(begin, sent), at(begin, answered)) {
                    known = known.max(proof.sent);
                }
                prop_assert!(known <= at(begin, touched), "{known:?} {touched}");
                now = answered;
            }
        }

        /// With a timeout of five ticks or more, a deadline from reports leaves a holder a fifth of
        /// the timeout to stop, whenever its follower is partitioned.
        #[test]
        fn deadline_from_reports_includes_the_default_margin(
            half_tick in 1u64..=10,
            first_report in 0u64..10,
            cut in 1u64..400,
        ) {
            let begin = Instant::now();
            let mut lease = SessionLease::new(TIMEOUT, margins(), begin, begin);
            let reports = Vec::from_iter((0..400).map(|n| first_report % half_tick + n * half_tick));
            for sent in (10..cut).step_by(10) {
                let proof = lease.relayed(at(begin, sent), at(begin, sent));
                // The leader renews the session on the first report after a heartbeat.
                let renewals = (0..sent).step_by(10).filter_map(|heartbeat| {
                    reports.iter().find(|report| (heartbeat..sent).contains(report))
                });
                let renewed = at(begin, renewals.max().copied().unwrap_or(0));
                if let Some(Proof { sent, basis: Basis::Report }) = proof {
                    prop_assert!(sent + TIMEOUT / 5 <= renewed);
                }
            }
        }
    }
}
