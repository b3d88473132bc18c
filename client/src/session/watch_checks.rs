//! Periodic checks of one-shot watches, for servers that withhold events without saying so (spec:
//! client behaviour, section 6.6).

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{ErrorCode, OpCode, Stat, WatchedRequest};
use tokio::time::{Instant, Sleep, sleep};

use crate::net::wire::Frame;
use crate::session::pipeline::{Pipeline, Role};
use crate::watch::registry::Registry;

/// The maximum number of znodes to check in one interval.
const CHECKS_PER_INTERVAL: usize = 256;

/// Reads the stat of each znode that has a one-shot watch, in rounds.
pub(super) struct WatchChecks {
    interval: Duration,
    timer: Pin<Box<Sleep>>,
    /// The paths that this round has not checked yet.
    round: BTreeSet<Box<str>>,
    /// The paths of this round whose check has failed.
    failed: BTreeSet<Box<str>>,
    /// Whether the server reports withheld events, so that only failed checks are repeated.
    is_last_round: bool,
}

impl WatchChecks {
    pub(super) fn new(interval: Duration) -> Self {
        WatchChecks {
            interval,
            timer: Box::pin(sleep(interval)),
            round: BTreeSet::new(),
            failed: BTreeSet::new(),
            is_last_round: false,
        }
    }

    /// Starts the last round, because the server reports withheld events from now on. An earlier
    /// server may have withheld some.
    pub(super) fn start_last_round(&mut self, registry: &Registry) {
        self.round = registry.oneshot_paths();
        self.is_last_round = true;
    }

    /// Sends the checks that are due, and wakes the task for the next ones.
    pub(super) fn send_due(
        &mut self,
        cx: &mut Context<'_>,
        pipeline: &mut Pipeline,
        registry: &Registry,
    ) {
        while !self.is_finished() && self.timer.as_mut().poll(cx).is_ready() {
            self.timer.as_mut().reset(Instant::now() + self.interval);
            if self.round.is_empty() {
                let failed = std::mem::take(&mut self.failed);
                self.round = registry.oneshot_paths();
                self.round
                    .retain(|path| !self.is_last_round || failed.contains(path));
            }
            let paths = std::iter::from_fn(|| self.round.pop_first());
            let watched = paths.filter(|path| !registry.is_unwatched(path));
            for path in watched.take(CHECKS_PER_INTERVAL) {
                let xid = pipeline.write(OpCode::Exists, |out| {
                    let path = &*path;
                    let watch = false;
                    WatchedRequest { path, watch }.encode(out);
                });
                pipeline.wait_for(xid, Role::WatchCheck(path));
            }
        }
    }

    /// Handles the reply to a check. A missing permission does not show a change, so the watch
    /// stays until a later round can read the stat.
    pub(super) fn checked(&mut self, path: Box<str>, reply: &Frame, registry: &mut Registry) {
        let zxid = reply.header.zxid;
        match (reply.header.err, Stat::from_slice(&reply.body)) {
            (ErrorCode::OK, Ok(stat)) => registry.miss_outdated(&path, Some(&stat), zxid),
            (ErrorCode::NO_NODE, _) => registry.miss_outdated(&path, None, zxid),
            _ => drop(self.failed.insert(path)),
        }
    }

    fn is_finished(&self) -> bool {
        self.is_last_round && self.round.is_empty() && self.failed.is_empty()
    }
}
