//! Accounts for the output that waits to be sent, across all connections.

use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use super::backlogs::Backlogs;
use super::output::SharedBodies;

/// The server is congested while more than this many bytes wait to be sent.
pub(in crate::pipeline) const CONGESTION_BYTES: usize = 64 << 20;

/// How long after delaying a read the server still closes connections that are not reading.
const CONTENTION_MILLIS: u64 = 2000;

/// The maximum unread output across all clients, without shared bodies. Delaying reads keeps
/// responses below it, but watch events cannot be delayed.
pub(in crate::pipeline) const MAX_TOTAL_UNREAD_BYTES: usize = 256 << 20;

/// The unsent output of all connections.
#[derive(Debug, Default)]
pub(in crate::pipeline) struct Buffers {
    /// The large reply bodies that are being sent.
    pub(in crate::pipeline) bodies: SharedBodies,
    pub(in crate::pipeline) backlogs: Backlogs,
    /// The total output that clients have not read yet, in bytes, without shared bodies.
    unread: AtomicUsize,
    /// Until this time on the service's clock, reads count as waiting for buffer space.
    contended_until: AtomicU64,
}

impl Buffers {
    /// Returns the number of bytes that wait to be sent. A shared body counts once.
    pub(in crate::pipeline) fn total(&self) -> usize {
        self.unread() + self.bodies.total()
    }

    /// Returns the number of bytes that wait to be sent, without shared bodies.
    pub(in crate::pipeline) fn unread(&self) -> usize {
        self.unread.load(Relaxed)
    }

    /// Records that a connection's unread output has changed from `before` to `after` bytes.
    /// Returns true if it has grown, and the total exceeds [`MAX_TOTAL_UNREAD_BYTES`].
    pub(in crate::pipeline) fn update_unread(&self, before: usize, after: usize) -> bool {
        let more = after.saturating_sub(before);
        let less = before.saturating_sub(after);
        // `AcqRel`: a thread that sees the total exceeded also sees the per-connection counts.
        let total = self.unread.fetch_add(more, AcqRel) + more;
        self.unread.fetch_sub(less, AcqRel);
        more > 0 && total > MAX_TOTAL_UNREAD_BYTES
    }

    /// Returns whether reads with large responses may have to be delayed.
    pub(in crate::pipeline) fn is_congested(&self) -> bool {
        self.total() > CONGESTION_BYTES
    }

    /// Records that a read is waiting for buffer space.
    pub(in crate::pipeline) fn mark_contended(&self, now: u64) {
        self.contended_until.store(now + CONTENTION_MILLIS, Relaxed);
    }

    /// Returns whether a read has recently waited for buffer space.
    pub(in crate::pipeline) fn is_contended(&self, now: u64) -> bool {
        now < self.contended_until.load(Relaxed)
    }
}
