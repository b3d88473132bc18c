//! Bounds the memory of unsent responses across all clients (spec: server semantics, section 5).
//!
//! While too much is buffered, reads that would take a connection above its fair share are delayed.
//! To make room for them, the server closes connections that accept no bytes, and those with a much
//! larger or an old backlog. Pings and writes are not affected.

use std::sync::atomic::Ordering::Relaxed;

use super::state::ConnectionDriver;
use crate::pipeline::Flag;
use crate::pipeline::read::reads::{self, is_expensive};
use crate::pipeline::request::ReadRequest;
use crate::pipeline::responses::backlogs::SMALL_BYTES;
use crate::pipeline::responses::buffers::{CONGESTION_BYTES, MAX_TOTAL_UNREAD_BYTES};
use crate::tree::Tree;

/// The limit for a delayed read rises by [`CONGESTION_BYTES`] per second of delay, for at most this
/// many seconds, so that neither slow nor greedy clients starve it.
const MAX_AGING_SECONDS: u32 = 2;
/// After this delay, a read displaces an old backlog of any size.
const OVERDUE_MILLIS: u32 = 4000;
/// How long a client may accept no bytes before it counts as not reading.
const STALL_MILLIS: u32 = 5000;

impl ConnectionDriver {
    /// Returns whether a read is waiting for buffer space. The caller must then retry
    /// [`take_waiting_input`](Self::take_waiting_input) periodically.
    pub(crate) fn is_delayed(&self) -> bool {
        self.delayed.is_running()
    }

    /// On a congested server: returns true if this read must wait.
    #[cold]
    pub(super) fn delays(&mut self, tree: &Tree, request: &ReadRequest<'_>) -> bool {
        let service = &self.service;
        let buffers = &self.service.buffers;
        let backlog = self.output.len();
        let share = buffers.backlogs.fair_share();
        // An earlier estimate may keep a read waiting, but not admit it: the data may have grown.
        let is_still_large = self.is_delayed() && backlog + self.delayed_bytes as usize >= share;
        if !(is_still_large && is_expensive(request.op)) {
            let bytes = reads::estimated_memory(service, tree, request);
            self.delayed_bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        }
        let needed = backlog + self.delayed_bytes as usize;
        if needed < share {
            return false;
        }
        let now = service.now();
        let waited = self.delayed.run(now);
        let seconds = (waited / 1000).min(MAX_AGING_SECONDS);
        let is_delayed = buffers.total() > CONGESTION_BYTES * (1 + seconds as usize);
        if is_delayed {
            buffers.mark_contended(now);
            // Clients with similar responses must rarely displace each other, or none finishes.
            if seconds == MAX_AGING_SECONDS
                && let Some(largest) = buffers.backlogs.largest_above(2 * needed)
            {
                service.connections.discard(largest);
            } else if waited >= OVERDUE_MILLIS
                && let Some(old) = buffers.backlogs.select_old(self.connection.id(), now)
            {
                service.connections.discard(old);
            }
        }
        is_delayed
    }

    /// Records that the socket is full. Returns the size of the backlog if the client has accepted
    /// nothing for long, and reads are waiting for the memory.
    pub(crate) fn stalled_backlog(&mut self) -> Option<usize> {
        let now = self.service.now();
        let is_stalled =
            self.stalled.run(now) >= STALL_MILLIS && self.service.buffers.is_contended(now);
        Some(self.output.len()).filter(|backlog| is_stalled && *backlog >= SMALL_BYTES)
    }

    /// Updates the client's unread byte count. If the total across all clients exceeds the limit,
    /// aborts the connections with the largest backlogs.
    pub(super) fn count_unread(&mut self) {
        let backlogs = &self.service.buffers.backlogs;
        let id = self.connection.id();
        backlogs.update(id, &mut self.backlog, self.output.len(), || {
            self.service.now()
        });
        let now = self.output.private_len();
        let before = self.connection.unread.swap(now, Relaxed);
        if now != before && self.service.buffers.update_unread(before, now) {
            self.service.connections.shed_unread(MAX_TOTAL_UNREAD_BYTES);
        }
    }

    /// Returns whether the total unread output exceeds its limit. The aborted connections must free
    /// their memory before more responses are produced for others.
    pub(crate) fn has_to_yield(&self) -> bool {
        self.service.buffers.unread() > MAX_TOTAL_UNREAD_BYTES
            && !self.connection.has(Flag::Discarded)
    }
}
