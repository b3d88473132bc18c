//! Access to the traffic of a run, for tests that emulate faulty clients and servers.

use quorate_proto::{SessionId, Zxid, frame};
use quorate_server::zab::{Entry, Packet};

/// The id of a client connection.
pub type ConnId = u64;

/// Rewrites messages in transit. `()` leaves them unchanged.
pub trait Interceptor: Send {
    /// Rewrites the frames of a session, which arrive at a server with this last zxid.
    fn requests(&mut self, _: ConnId, _: SessionId, _: Zxid, _frames: &mut [u8]) {}

    /// Rewrites a server's frames.
    fn responses(&self, _: ConnId, _frames: &mut [u8]) {}

    /// Returns whether a member's packet reaches its peer.
    fn forwards(&mut self, _member: usize, _: &Packet) -> bool {
        true
    }

    /// Returns additional packets for a member to send to its new leader.
    fn follows(&mut self, _member: usize, _committed: &[Entry]) -> Vec<Packet> {
        Vec::new()
    }

    /// Rewrites a proposal.
    fn proposal(&self, _: &mut Entry) {}

    /// Rewrites the result of a log read that ends at this zxid.
    fn log_read(&self, _: &mut [Entry], _: Zxid) {}
}

impl Interceptor for () {}

/// Calls `change` on each complete frame.
pub fn each_frame(frames: &mut [u8], mut change: impl FnMut(&mut [u8])) {
    let mut at = 0;
    while let Ok(Some(whole)) = frame::split(&frames[at..], usize::MAX) {
        let begin = at + frame::LENGTH_SIZE;
        at = begin + whole.len();
        change(&mut frames[begin..at]);
    }
}
