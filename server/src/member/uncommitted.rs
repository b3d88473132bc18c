//! Tracks how long a member's proposals have waited for their commit.

use std::collections::VecDeque;

use quorate_proto::Zxid;

use crate::zab::{Entry, Millis};

/// How long a proposal waits before it counts as slow. A client's canary starts later than this, so it
/// sees a slow handshake, but takes an ensemble that is merely busy for working (spec: client
/// behaviour, section 2.2).
const SLOW_COMMIT: Millis = 100;

/// The proposals that a member has accepted, and has not seen committed.
#[derive(Debug, Default)]
pub(super) struct Uncommitted {
    /// Oldest first.
    batches: VecDeque<Batch>,
}

#[derive(Debug)]
struct Batch {
    last: Zxid,
    proposals: usize,
    accepted_at: Millis,
}

impl Uncommitted {
    pub(super) fn accept(&mut self, entries: &[Entry], now: Millis) {
        self.batches.extend(entries.last().map(|entry| Batch {
            last: entry.zxid,
            proposals: entries.len(),
            accepted_at: now,
        }));
    }

    pub(super) fn commit(&mut self, entries: &[Entry]) {
        let committed = entries.last().map(|entry| entry.zxid);
        let count = self
            .batches
            .partition_point(|it| Some(it.last) <= committed);
        self.batches.drain(..count);
    }

    /// Forgets all proposals, because the next leader may drop them.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    /// Returns the number of proposals whose commit is slow.
    pub(super) fn count_slow(&self, now: Millis) -> usize {
        let batches = self.batches.iter();
        let slow = batches.take_while(|it| it.accepted_at + SLOW_COMMIT <= now);
        slow.map(|it| it.proposals).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entries(zxids: impl IntoIterator<Item = i64>) -> Vec<Entry> {
        let entry = |zxid| Entry {
            zxid: Zxid(zxid),
            bytes: Bytes::new(),
        };
        zxids.into_iter().map(entry).collect()
    }

    #[test]
    fn proposal_is_slow_from_its_own_arrival_until_its_commit() {
        let mut uncommitted = Uncommitted::default();
        uncommitted.accept(&entries(1..=2), 0);
        uncommitted.accept(&entries([3]), 50);
        assert_eq!(
            [99, 100, 150].map(|now| uncommitted.count_slow(now)),
            [0, 2, 3]
        );
        uncommitted.commit(&entries(1..=2));
        assert_eq!([149, 150].map(|now| uncommitted.count_slow(now)), [0, 1]);
        uncommitted.commit(&entries([3]));
        assert_eq!(uncommitted.count_slow(1_000), 0);
    }
}
