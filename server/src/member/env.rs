//! The I/O interface of a member.

use std::sync::Arc;

use quorate_proto::Zxid;

use super::{DiskWork, LinkEnd, SnapshotSender, Socket};
use crate::zab::election::Notification;
use crate::zab::{Input, Link, Membership, Millis, Output, QuorumPeer, ServerId};

/// The environment of a [`MemberDriver`](super::MemberDriver). Methods must not block. Most are
/// called with the peer locked, and must not call back into the member.
pub trait MemberEnv {
    /// A connection to another member.
    type Socket: Socket;

    /// Returns the time on a monotonic clock.
    fn now(&self) -> Millis;

    /// Schedules [`Input::Wake`] for [`handle`](super::MemberDriver::handle), replacing any earlier
    /// deadline.
    fn wake_at(&self, deadline: Option<Millis>);

    /// Sends a vote, replacing any vote still queued for that server.
    fn vote(&self, to: ServerId, notification: Notification);

    /// Connects to a server's quorum port, and reports the result through
    /// [`MemberDriver::connected`](super::MemberDriver::connected) or
    /// [`MemberDriver::closed`](super::MemberDriver::closed).
    fn dial(&self, link: Link, to: ServerId);

    /// Queues an operation for [`MemberDisk`](super::MemberDisk). Operations run in order.
    fn work(&self, work: DiskWork);

    /// Reads transactions from the log, concurrently with queued operations, and reports
    /// [`Input::LogRead`].
    fn read_log(&self, link: Link, after: Zxid, upto: Zxid);

    /// Sends a snapshot in chunks; see
    /// [`MemberDriver::continue_snapshot`](super::MemberDriver::continue_snapshot).
    fn send_snapshot(&self, tree: SnapshotSender<Self::Socket>);

    /// Makes exactly the members of these configurations reachable.
    /// [`configs`](super::MemberDriver::configs) already returns them.
    fn reach(&self, configs: &[Arc<Membership>]);

    /// Resumes reading from a link after its snapshot has been installed.
    fn installed(&self, link: Link);

    /// Returns whether the thread that commits transactions may also apply them.
    fn may_apply(&self) -> bool {
        true
    }

    /// Called before a link is closed, for logging.
    fn closing(&self, _link: &LinkEnd<Self::Socket>, _reason: &'static str) {}

    /// Called when a learner outside every configuration has synchronized, for logging.
    fn non_member_joined(&self, _link: &LinkEnd<Self::Socket>, _sid: ServerId) {}

    // Hooks with which simulators observe the member and inject faults.

    /// Called before the peer handles an input. Returns the input to use, or `None` to drop it.
    fn before_step(
        &self,
        _peer: &QuorumPeer,
        input: Input,
        _outputs: &mut Vec<Output>,
    ) -> Option<Input> {
        Some(input)
    }

    /// Called after the peer has produced its outputs.
    fn after_step(&self, _peer: &QuorumPeer, _outputs: &mut Vec<Output>) {}

    /// Called before an output is executed.
    fn before_output(&self, _output: &Output) {}
}
