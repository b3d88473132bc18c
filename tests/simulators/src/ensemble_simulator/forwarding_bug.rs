//! Injected bugs in the resubmission of writes, which the simulator's checks must detect.
//!
//! A bug alters the packets that a learner's service forwards to its leader.

use clap::ValueEnum;
use quorate_proto::OpCode;
use quorate_server::zab::{Packet, Request};

/// A bug in a learner's forwarding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ForwardingBug {
    /// Resubmits a write twice.
    ResubmitTwice,
    /// Resubmits writes in reverse order.
    ResubmitReversed,
    /// Mistakes a write for an earlier one with the same xid, and resubmits that one. The client
    /// receives the outcome of the wrong request.
    ResubmitByXid,
}

/// A bug in one process.
#[derive(Debug)]
pub(super) struct BuggedForwarder {
    bug: ForwardingBug,
    /// The writes to znodes that the process has forwarded.
    sent: Vec<Request>,
}

impl BuggedForwarder {
    pub(super) fn new(bug: ForwardingBug) -> Self {
        BuggedForwarder {
            bug,
            sent: Vec::new(),
        }
    }

    /// Returns the packets to send instead of `packets`.
    pub(super) fn alter(&mut self, packets: &[Packet]) -> Vec<Packet> {
        let id = |write: &Request| (write.session, write.cxid, write.op);
        let mut altered = Vec::new();
        for packet in packets {
            altered.push(packet.clone());
            let Some(write) = znode_write(packet) else {
                continue;
            };
            let Some(earlier) = self.sent.iter().find(|sent| id(sent) == id(write)) else {
                self.sent.push(write.clone());
                continue;
            };
            match (self.bug, earlier.body == write.body) {
                (ForwardingBug::ResubmitTwice, true) => altered.push(packet.clone()),
                (ForwardingBug::ResubmitReversed, true) => altered.rotate_right(1),
                (ForwardingBug::ResubmitByXid, false) => {
                    altered.pop();
                    altered.push(Packet::Request(earlier.clone()));
                }
                _ => {}
            }
        }
        altered
    }
}

/// Returns the request in a packet, if it writes to a znode.
fn znode_write(packet: &Packet) -> Option<&Request> {
    let Packet::Request(request) = packet else {
        return None;
    };
    let op = OpCode::try_from(request.op).ok()?;
    matches!(op, OpCode::Create | OpCode::SetData | OpCode::Delete).then_some(request)
}
