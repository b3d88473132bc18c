//! The timer thread of a member, which keeps heartbeats flowing while requests are processed.
//!
//! Tokio workers prepare and apply transactions, and block on the locks of the request queue and
//! the tree. One transaction can hold these for seconds, such as the close of a session with
//! 400,000 ephemerals, and then no task may run at all. This thread needs neither a worker nor
//! those locks:
//!
//! - It wakes the peer at its deadlines, so a leader keeps sending PINGs.
//! - It reports links with unread input as [`Input::Busy`]. The peer then does not mistake its own
//!   stall for the other member's silence, and a follower sends PINGs of its own.
//! - It relieves a stalled log thread of its proposals, so the followers keep committing.
//!
//! A link that stays unread for several times `syncLimit` is no longer reported, so a leader that
//! is stuck for good is still replaced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use super::MemberRuntime;
use crate::error::ServerError;
use crate::log_relay;
use crate::member::MemberEnv;
use crate::pipeline::millis;
use crate::runtime::StopOnPanic;
use crate::zab::{BUSY_INTERVAL, Input, Link, Millis};

/// How many times `syncLimit` a link may stay unread. The next leader has to repeat a step that was
/// merely slow, so a short limit would depose one leader after another.
const MAX_STALL_IN_SYNC_LIMITS: u32 = 6;

/// A link whose task has not read its input yet.
#[derive(Debug, Clone, Copy)]
struct Unread {
    /// The link's number of reads when the input was first seen.
    reads: u64,
    since: Millis,
}

impl MemberRuntime {
    /// Starts the thread, which exits when the member stops.
    pub(super) fn start_heartbeat(self: &Arc<Self>) -> Result<(), ServerError> {
        let this = Arc::clone(self);
        let builder = thread::Builder::new().name("heartbeat".to_owned());
        let spawned = builder.spawn(log_relay::inherit(move || this.run_heartbeat()));
        let thread = spawned.map_err(ServerError::Thread)?.thread().clone();
        // Covers a deadline that was set before the thread could be woken.
        self.heartbeat.get_or_init(|| thread).unpark();
        Ok(())
    }

    /// Makes the thread check its deadline, the log thread, and whether the member has stopped.
    pub(super) fn wake_heartbeat(&self) {
        if let Some(thread) = self.heartbeat.get() {
            thread.unpark();
        }
    }

    /// Returns how long a link may stay unread.
    pub(super) fn stall_limit(&self) -> Duration {
        let config = &self.service.config;
        config.tick_time * config.sync_limit * MAX_STALL_IN_SYNC_LIMITS
    }

    fn run_heartbeat(self: Arc<Self>) {
        let _end = StopOnPanic(Arc::clone(&self.service));
        let mut unread = BTreeMap::new();
        let mut next_scan = 0;
        while !self.member.is_stopped() {
            let now = self.now();
            if now >= next_scan {
                unread = self.report_unread_links(&unread, now);
                next_scan = now + BUSY_INTERVAL;
            }
            if now >= self.deadline.load(Relaxed) {
                self.member.handle_without_applying(&self, Input::Wake);
            }
            let due = next_scan.min(self.deadline.load(Relaxed));
            let pause = Duration::from_millis(due.saturating_sub(self.now()).max(1));
            let until_stall = self.relieve_stalled_logger();
            thread::park_timeout(until_stall.map_or(pause, |left| left.min(pause)));
        }
    }

    /// Proposes the transactions that were delegated to the log thread before it stalled. Returns
    /// the time until it must look again.
    fn relieve_stalled_logger(self: &Arc<Self>) -> Option<Duration> {
        let left = self.io.disk.watch()?;
        if !left.is_zero() {
            return Some(left);
        }
        let this = Arc::clone(self);
        // On a worker, because proposing locks the request queue.
        self.spawn(async move { while this.member.propose(&this) {} });
        None
    }

    /// Reports the links with unread input, and returns them for the next scan.
    fn report_unread_links(
        self: &Arc<Self>,
        before: &BTreeMap<Link, Unread>,
        now: Millis,
    ) -> BTreeMap<Link, Unread> {
        let limit = millis(self.stall_limit());
        let mut unread = BTreeMap::new();
        for link in self.io.links.all() {
            if !link.has_unread_input() {
                continue;
            }
            let reads = link.socket.reads();
            let earlier = before.get(&link.id).filter(|seen| seen.reads == reads);
            let since = earlier.map_or(now, |seen| seen.since);
            unread.insert(link.id, Unread { reads, since });
            if now < since + limit {
                let busy = Input::Busy { link: link.id };
                self.member.handle_without_applying(self, busy);
            }
        }
        unread
    }
}
