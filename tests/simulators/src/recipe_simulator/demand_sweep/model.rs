//! The record of a run's calls, and the rules that each call must obey.

use std::ops::Range;
use std::time::Duration;

use quorate_simulation::Checked;
use quorate_simulation::world::broken;
use tokio::time::Instant;

use super::resource::{Grant, Resource};

/// How long after its timeout a call may return.
const MAX_LATENESS: Duration = Duration::from_secs(1);
/// Calls that are sent within this time may reach the leader in either order.
const JITTER: Duration = Duration::from_millis(3);

#[derive(Default)]
pub(super) struct Model {
    readers: Holders,
    others: Holders,
    grants: Vec<Instant>,
    /// The longest time by which a call has exceeded its timeout.
    pub(super) lateness: Duration,
}

#[derive(Default)]
struct Holders {
    count: usize,
    /// When the latest call was sent that has been granted so far.
    latest: Option<Instant>,
    /// The highest token so far.
    token: i64,
}

impl Holders {
    /// Checks that none of these holders has overtaken a call that conflicts with them.
    fn check_order(&self, sent: Instant, token: i64) -> Checked {
        if self.token > token {
            return broken("order", format!("{token:x} follows {:x}", self.token));
        }
        if let Some(latest) = self.latest.filter(|latest| *latest > sent + JITTER) {
            let what = format!("a call overtook one sent {:?} earlier", latest - sent);
            return broken("order", what);
        }
        Ok(())
    }
}

impl Model {
    /// Checks the duration of a call.
    pub(super) fn end(&mut self, took: Duration, timeout: Duration, is_granted: bool) -> Checked {
        self.lateness = self.lateness.max(took.saturating_sub(timeout));
        let is_early = took < timeout && !is_granted;
        if is_early || self.lateness > MAX_LATENESS {
            let what = format!("a call with a timeout of {timeout:?} took {took:?}");
            return broken("timeout", what);
        }
        Ok(())
    }

    /// Checks mutual exclusion and FIFO order for the grant of a call that was `sent` at that time.
    pub(super) fn grant(&mut self, sent: Instant, grant: &Grant, resource: Resource) -> Checked {
        self.grants.push(Instant::now());
        let holders = self.holders(grant.is_reader);
        holders.count += 1;
        holders.latest = holders.latest.max(Some(sent));
        holders.token = holders.token.max(grant.token);
        let readers = self.readers.count;
        let others = self.others.count;
        if others > resource.permits() || (others > 0 && readers > 0) {
            let what = format!("the holders are {readers} readers and {others} others");
            return broken("exclusion", what);
        }
        // A semaphore's call has its place only once it has looked for spare permits. The
        // semaphore's scenario checks that order.
        if matches!(resource, Resource::Semaphore(_)) {
            return Ok(());
        }
        if !grant.is_reader {
            self.readers.check_order(sent, grant.token)?;
        }
        self.others.check_order(sent, grant.token)
    }

    pub(super) fn release(&mut self, is_reader: bool) {
        self.holders(is_reader).count -= 1;
    }

    /// Returns the grants per second in a period.
    pub(super) fn rate(&self, period: Range<Instant>) -> f64 {
        let grants = self.grants.iter().filter(|at| period.contains(at));
        grants.count() as f64 / (period.end - period.start).as_secs_f64()
    }

    fn holders(&mut self, is_reader: bool) -> &mut Holders {
        if is_reader {
            &mut self.readers
        } else {
            &mut self.others
        }
    }
}
