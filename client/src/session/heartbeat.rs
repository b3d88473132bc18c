//! Heartbeats and failure detection on one connection.
//!
//! An idle connection sends pings. While the session is held, it also sends periodic `sync`
//! requests, which pass through the leader and extend the [`SessionLease`].

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_proto::jute::Reader;
use quorate_proto::{Extensions, OpCode, PathRecord, xid};
use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::warn;

use crate::net::dial::Handshake;
use crate::net::reconnect::Timing;
use crate::net::transport::Transport;
use crate::net::wire::{Wire, write_request};
use crate::session::lease::SessionLease;
use crate::session::margin::Margins;
use crate::session::pipeline::{Pipeline, Role};
use crate::session::status::Status;

/// Whether the leader that accepted a connection's handshake is known to have had a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quorum {
    /// The handshake has created the session, or a later reply has proven the quorum.
    Proven,
    /// The handshake has resumed the session, which a deposed leader also does.
    Unknown,
    /// This leader's reply to a `sync` proves nothing, so the heartbeat is an empty transaction.
    NeedsTransaction,
}

/// The heartbeat timers of a connection.
pub(super) struct Heartbeats {
    timing: Timing,
    quorum: Quorum,
    pub(super) lease: SessionLease,
    /// The send times of the pings in flight, oldest first.
    pub(super) pings: VecDeque<Instant>,
    /// When the `sync` heartbeat in flight was sent.
    sync_sent: Option<Instant>,
    /// The offset of the end of that heartbeat in the connection's output.
    sync_end: u64,
    /// When the first of the consecutive `sync` heartbeats that the server rejected was sent.
    rejected_since: Option<Instant>,
    /// Whether the client is about to give up waiting for a `sync` heartbeat to succeed.
    pub(super) is_late: bool,
    /// Whether failing over could reach another server. If not, the client keeps waiting.
    has_alternative: bool,
    /// When the last bytes of a reply arrived, or the last bytes ahead of a `sync` heartbeat were
    /// sent. Pings and events do not count once complete.
    pub(super) progress: Instant,
    /// When the next `sync` heartbeat is due, if the session is held then.
    next_sync: Instant,
    pub(super) last_sent: Instant,
    pub(super) last_received: Instant,
    timer: Pin<Box<Sleep>>,
    /// Whether to check for due heartbeats without waiting for the timer.
    overdue: bool,
}

impl Heartbeats {
    /// Starts the timers after a handshake.
    pub(super) fn new(handshake: &Handshake, margins: Margins) -> Self {
        let now = Instant::now();
        Heartbeats {
            timing: handshake.timing(),
            quorum: if handshake.is_resumed {
                Quorum::Unknown
            } else {
                Quorum::Proven
            },
            lease: SessionLease::new(handshake.timeout, margins, handshake.sent_at, now),
            pings: VecDeque::new(),
            sync_sent: None,
            sync_end: 0,
            rejected_since: None,
            is_late: false,
            has_alternative: false,
            progress: now,
            next_sync: now,
            last_sent: now,
            last_received: now,
            timer: Box::pin(sleep_until(now)),
            overdue: true,
        }
    }

    /// Handles the reply to a `sync` heartbeat that was sent at `sent`. `leader_confirms` is
    /// whether the leader checks its quorum before it responds.
    pub(super) fn relayed(
        &mut self,
        sent: Instant,
        reply: &[u8],
        leader_confirms: bool,
        status: &Status,
    ) {
        self.sync_sent = None;
        self.rejected_since = None;
        self.is_late = false;
        let now = self.last_received;
        let is_renewed = self.quorum != Quorum::NeedsTransaction && is_renewed(reply);
        let may_be_deposed = !leader_confirms && !is_renewed;
        if may_be_deposed && self.quorum == Quorum::Unknown {
            self.quorum = Quorum::NeedsTransaction;
            return self.check_at(now);
        }
        self.quorum = Quorum::Proven;
        if may_be_deposed
            && self.lease.is_timeout_unsafe()
            && !status.has_warned.swap(true, Ordering::Relaxed)
        {
            warn!(
                "session timeout may be too short for locks and leadership: it must be at least \
                 two ticks (tickTime); check whether the servers' minSessionTimeout allows less"
            );
        }
        let proof = if is_renewed {
            self.lease.renewed(sent, now)
        } else {
            self.lease.relayed(sent, now)
        };
        if let Some(proof) = proof {
            status.confirm(proof);
        }
        self.next_sync = sent + self.timing.sync;
        // After a gap, such as a stall, the deadline could pass before regular syncs extend it.
        if status
            .deadline()
            .is_none_or(|deadline| self.lease.is_behind(deadline, now))
            && let Some(proof) = self.lease.next_proof()
        {
            self.next_sync = self.next_sync.min(proof);
        }
        self.check_at(self.next_sync);
    }

    /// Handles an error reply to a `sync` heartbeat, which may not have reached the leader.
    pub(super) fn rejected(&mut self, sent: Instant) {
        self.sync_sent = None;
        self.rejected_since.get_or_insert(sent);
        self.next_sync = sent + self.timing.sync;
        self.check_at(self.next_sync);
    }

    /// Sends a `sync` heartbeat if one is due and none is in flight.
    pub(super) fn sync_if_due(&mut self, pipeline: &mut Pipeline, now: Instant) {
        if self.sync_sent.is_none() && now >= self.next_sync {
            if self.quorum == Quorum::NeedsTransaction {
                pipeline.send_empty_transaction(Role::Heartbeat);
            } else {
                pipeline.sync(Extensions::PATH, Role::Heartbeat);
            }
            self.sync_sent = Some(now);
            self.sync_end = pipeline.wire.end();
        }
    }

    /// Records that the socket has accepted the output up to the offset `sent`.
    pub(super) fn wrote(&mut self, sent: u64) {
        self.last_sent = Instant::now();
        // On a slow link, the heartbeat waits behind a large request that the server is receiving.
        if sent < self.sync_end {
            self.progress = self.last_sent;
        }
    }

    /// Records whether failing over could reach another server. Returns whether that has changed.
    pub(super) fn set_alternative(&mut self, has_alternative: bool) -> bool {
        let has_changed = self.has_alternative != has_alternative;
        self.has_alternative = has_alternative;
        self.overdue |= has_changed;
        has_changed
    }

    /// Schedules a check for due heartbeats no later than `when`.
    pub(super) fn check_at(&mut self, when: Instant) {
        self.overdue |= when <= Instant::now();
        if when < self.timer.deadline() {
            self.timer.as_mut().reset(when);
        }
    }

    /// Sends the heartbeats that are due. Ready with an error if the server has timed out.
    ///
    /// `held` is the session's status if it is held.
    pub(super) fn poll_timer(
        &mut self,
        cx: &mut Context<'_>,
        pipeline: &mut Pipeline,
        held: Option<&Status>,
    ) -> Poll<io::Error> {
        // A task that has read a lot may have exhausted its cooperative scheduling budget.
        while std::mem::take(&mut self.overdue)
            || pin!(unconstrained(self.timer.as_mut())).poll(cx).is_ready()
        {
            match self.send_heartbeats(pipeline, Instant::now(), held) {
                Ok(next) => self.timer.as_mut().reset(next),
                Err(error) => return Poll::Ready(error),
            }
        }
        Poll::Pending
    }

    /// Sends heartbeats that are due, and returns when to check again.
    fn send_heartbeats(
        &mut self,
        pipeline: &mut Pipeline,
        now: Instant,
        held: Option<&Status>,
    ) -> io::Result<Instant> {
        // Until then, a holder can wait for this server and still fail over within its session.
        let wait_until = held.and_then(|it| it.deadline()?.checked_sub(self.timing.failover));
        let wait_until = wait_until.unwrap_or(now);
        let read_deadline = wait_until.max(self.last_received + self.timing.read_timeout);
        if now >= read_deadline {
            return Err(timed_out(
                "no response from the server",
                now - self.last_received,
            ));
        }
        let mut next = read_deadline;
        self.is_late = false;
        if let Some(status) = held {
            self.sync_if_due(pipeline, now);
            if self.sync_sent.is_none() {
                next = next.min(self.next_sync);
            }
            let until = wait_until.checked_sub(status.margins().time_to_stop());
            if let Some(check) = self.check_leader(until.unwrap_or(now), now)? {
                next = next.min(check);
            }
        } else {
            self.rejected_since = None;
        }
        let mut due = self.last_sent + self.timing.heartbeat;
        if now >= due {
            self.ping(&mut pipeline.wire, now);
            due = now + self.timing.heartbeat;
        }
        Ok(next.min(due))
    }

    /// Checks how long a `sync` heartbeat has been awaited, and returns when to check again. The
    /// client would like to wait `until` then.
    fn check_leader(&mut self, until: Instant, now: Instant) -> io::Result<Option<Instant>> {
        let Some(since) = self.unconfirmed_since() else {
            return Ok(None);
        };
        let earliest = since + self.timing.min_sync_timeout;
        let deadline = until.clamp(earliest, since + self.timing.max_sync_timeout);
        let late_from = deadline - self.timing.canary_lead;
        self.is_late = now >= late_from;
        if now >= deadline && self.has_alternative {
            let what = "no heartbeat response from the leader through this server";
            return Err(timed_out(what, now - since));
        }
        Ok([late_from, deadline].into_iter().find(|at| *at > now))
    }

    /// Returns since when the client has been waiting for a `sync` heartbeat to succeed.
    fn unconfirmed_since(&self) -> Option<Instant> {
        // Replies arrive in order, so a large reply ahead of the sync extends its timeout.
        let in_flight = self.sync_sent.map(|sent| sent.max(self.progress));
        self.rejected_since.or(in_flight)
    }

    /// Returns how late the timer is, if the runtime has not polled the connection for longer than
    /// a heartbeat interval.
    pub(super) fn stall(&self) -> Option<Duration> {
        let late = Instant::now().saturating_duration_since(self.timer.deadline());
        (late > self.timing.heartbeat).then_some(late)
    }

    fn ping(&mut self, wire: &mut Wire<Transport>, now: Instant) {
        // Pending output serves as a heartbeat.
        if wire.unsent() == 0 {
            wire.shrink_to_minimum();
            write_request(wire.output(), xid::PING, OpCode::Ping, |_| {});
            self.pings.push_back(now);
        }
    }
}

/// Returns whether the reply to a `sync` heartbeat states that the leader has renewed the session
/// (spec: extensions, section 6).
fn is_renewed(reply: &[u8]) -> bool {
    let mut reader = Reader::new(reply);
    reader.read::<PathRecord<'_>>().is_ok() && reader.read().unwrap_or(false)
}

fn timed_out(what: &str, lasted: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{what} for {lasted:?}"))
}
