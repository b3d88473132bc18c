//! The backlog of a connection, which `srvr` reports.

use quorate_proto::{frame, xid};

use super::interceptor::each_frame;

/// Counts the requests that a server has received on a connection, and has not responded to.
#[derive(Debug, Default)]
pub(super) struct Outstanding {
    pub(super) count: usize,
    /// The start of a request whose rest has not arrived.
    partial: Vec<u8>,
}

impl Outstanding {
    /// Records bytes from the client.
    pub(super) fn received(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        let mut complete = 0;
        each_frame(&mut self.partial, |request| {
            self.count += 1;
            complete += frame::LENGTH_SIZE + request.len();
        });
        self.partial.drain(..complete);
    }

    /// Records frames from the server.
    pub(super) fn sent(&mut self, frames: &mut [u8]) {
        each_frame(frames, |reply| {
            if !reply.starts_with(&xid::NOTIFICATION.to_be_bytes()) {
                self.count = self.count.saturating_sub(1);
            }
        });
    }
}
