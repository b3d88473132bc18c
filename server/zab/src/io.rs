//! The inputs and outputs of a [`QuorumPeer`](super::QuorumPeer).

use quorate_proto::Zxid;

use super::election::Notification;
use super::{
    Entry, Features, Identity, Link, LogRead, Membership, Millis, Packet, Position, ServerId,
};
use crate::epoch::EpochFile;

/// How often a member reports [`Input::Busy`], in milliseconds.
pub const BUSY_INTERVAL: Millis = 100;

/// An input event for a [`QuorumPeer`](super::QuorumPeer).
#[derive(Debug, Clone)]
pub enum Input {
    /// The time returned by [`QuorumPeer::deadline`](super::QuorumPeer::deadline) has passed.
    Wake,

    /// A vote arrived on the election port.
    Notified {
        /// The sender.
        from: ServerId,
        /// The vote.
        notification: Notification,
    },
    /// An election connection was established, lost or refused. The transport discards any vote
    /// that was queued before a connection was established; the peer responds with its current one.
    Reachable {
        /// The other server.
        sid: ServerId,
        /// Whether there is a connection.
        reachable: bool,
    },

    /// A learner connected to this member's quorum port.
    Accepted {
        /// The new connection.
        link: Link,
    },
    /// The connection requested by [`Output::Connect`] is established.
    Connected {
        /// The link of the request.
        link: Link,
    },
    /// A packet arrived. After [`Packet::Snapshot`], the next input for the link is
    /// [`Input::Installed`] or [`Input::Closed`]; the driver detects a stalled snapshot transfer.
    Received {
        /// The link that it arrived on.
        link: Link,
        /// The packet.
        packet: Packet,
    },
    /// The link is alive although it delivers no packets: a large packet is still arriving, or
    /// reading is paused by backpressure or a stall. Reported at most every [`BUSY_INTERVAL`]. It
    /// suspends the link's timeouts, so the driver must limit how long reading is paused.
    Busy {
        /// The link.
        link: Link,
    },
    /// Everything sent on the link before an [`Output::Mark`] has been written to the socket.
    Drained {
        /// The link of the mark.
        link: Link,
    },
    /// A link was closed or failed to connect; also sent after [`Output::Close`]. This is the last
    /// input for the link: if a snapshot is being installed, [`Input::Installed`] comes first.
    Closed {
        /// The closed link.
        link: Link,
    },

    /// All entries up to a position in the log are durable.
    Durable {
        /// The position after the last durable entry.
        position: Position,
    },
    /// An epoch file is durable.
    EpochWritten {
        /// The file.
        file: EpochFile,
        /// The epoch that it holds.
        epoch: u32,
    },
    /// The oldest pending [`Output::WriteIdentity`] is durable.
    IdentityWritten,
    /// The truncation requested by [`Output::Truncate`] is durable.
    Truncated {
        /// The last remaining transaction. `None` means that the log does not reach back that far
        /// and is unchanged, so the leader must send a snapshot.
        last_zxid: Option<Zxid>,
    },
    /// The snapshot that followed [`Packet::Snapshot`] is durable, and all newer data is removed.
    Installed {
        /// The link that it arrived on.
        link: Link,
        /// The snapshot's last transaction.
        zxid: Zxid,
        /// The configuration in the snapshot. It is persisted as a proposed configuration before
        /// the snapshot becomes durable.
        shown: Option<Membership>,
        /// Whether a client has ever written to the snapshot's tree.
        has_client_data: bool,
    },
    /// The response to [`Output::ReadLog`].
    LogRead {
        /// The learner's link, from the request.
        link: Link,
        /// The result.
        read: LogRead,
    },
    /// The snapshot requested by [`Output::SendSnapshot`] is being written. [`Input::Drained`] for
    /// the next [`Output::Mark`] signals that it was sent completely.
    SnapshotBegun {
        /// The learner's link, from the request.
        link: Link,
        /// The last transaction in the snapshot.
        zxid: Zxid,
    },

    /// Transactions for the active leader to propose, with consecutive zxids. Ignored if the member
    /// is no longer the leader.
    Propose {
        /// The epoch in which their zxids were assigned.
        epoch: u32,
        /// The transactions.
        entries: Vec<Entry>,
    },
    /// A `sync` request. The leader responds once all earlier proposals are committed and a quorum
    /// has confirmed its leadership. Ignored if the member is no longer the leader. The responses
    /// are [`Packet::Sync`] or [`Output::Synced`], in request order.
    Sync {
        /// The epoch in which it was requested.
        epoch: u32,
        /// The requesting learner; `None` for a client of the leader itself.
        link: Option<Link>,
    },
    /// Transfer leadership to an up-to-date follower. The caller must have stopped assigning zxids:
    /// no [`Input::Propose`] follows in this epoch. The role ends with [`Output::Looking`], whether
    /// or not a successor was found.
    HandOver {
        /// The next leader; `None` lets the leader choose.
        to: Option<ServerId>,
    },
}

/// The sender of a packet. It accompanies every packet, because the link may have closed and the
/// role may have changed by the time the packet is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PacketSource {
    /// A learner of this member, on this link.
    Learner(Link),
    /// The leader that this member follows, on this link.
    Leader(Link),
}

/// An action that a [`QuorumPeer`](super::QuorumPeer) requests from its driver.
#[derive(Debug, Clone, Hash)]
pub enum Output {
    /// Send a vote, replacing any vote still queued for that server. Never addressed to the member
    /// itself.
    Notify {
        /// The receiver.
        to: ServerId,
        /// The vote.
        notification: Notification,
    },

    /// Connect to a server's quorum port, and report [`Input::Connected`] or [`Input::Closed`]. The
    /// peer assigns the link ID, counting down from `u64::MAX`.
    Connect {
        /// The new link.
        link: Link,
        /// The server.
        to: ServerId,
    },
    /// Send a packet.
    Send {
        /// The link to send it on.
        link: Link,
        /// The packet.
        packet: Packet,
    },
    /// Send the same transactions to several followers, as PROPOSALs.
    Broadcast {
        /// The followers' links.
        links: Vec<Link>,
        /// The transactions.
        entries: Vec<Entry>,
    },
    /// Report [`Input::Drained`] once everything sent on the link so far has been written to the
    /// socket.
    Mark {
        /// The link.
        link: Link,
    },
    /// Flush and close a link. The link also closes if the other end stops reading.
    Close {
        /// The link.
        link: Link,
        /// The reason, for the log.
        reason: &'static str,
    },
    /// Finish all pending applies, then send a snapshot: report [`Input::SnapshotBegun`], and send
    /// [`Packet::Snapshot`] and the tree ahead of any later packets on the link.
    SendSnapshot {
        /// The learner's link.
        link: Link,
        /// The snapshot must include this transaction and all before it.
        zxid: Zxid,
    },
    /// Read a batch of transactions from the log, of any size, and report [`Input::LogRead`].
    ReadLog {
        /// The learner that needs them; the response carries its link.
        link: Link,
        /// The exclusive lower bound.
        after: Zxid,
        /// The inclusive upper bound.
        upto: Zxid,
    },

    /// Append to the log, fsync, then report [`Input::Durable`]. One fsync may cover many appends
    /// (group commit).
    Append {
        /// The transactions.
        entries: Vec<Entry>,
        /// The position after the last of them.
        position: Position,
    },
    /// Write an epoch file, after everything appended so far, then report [`Input::EpochWritten`].
    WriteEpoch {
        /// The file.
        file: EpochFile,
        /// The epoch to write.
        epoch: u32,
    },
    /// Write the file `ensembleId`, then report [`Input::IdentityWritten`].
    WriteIdentity(Identity),
    /// Keep a copy of all data, because the history of another ensemble is about to replace it.
    SetAside {
        /// The start of that ensemble's epoch.
        zxid: Zxid,
    },
    /// Truncate the log after a transaction, roll the tree back if it has applied more, then report
    /// [`Input::Truncated`].
    Truncate {
        /// The last transaction to keep.
        zxid: Zxid,
    },
    /// Apply transactions to the tree. They are committed if the member is serving; before that
    /// they may still be truncated.
    Apply {
        /// The transactions, right after those applied before.
        entries: Vec<Entry>,
    },

    /// The role has ended: stop serving, proposing and forwarding.
    Looking {
        /// The reason, for the log.
        reason: &'static str,
        /// Whether all proposals were committed and the former leader will propose no more.
        handed_over: bool,
        /// The leader under which the member was serving, unless its end was planned.
        lost_leader: Option<ServerId>,
    },
    /// The leader is stepping down: stop assigning zxids, queue new requests, and send
    /// [`Input::HandOver`] after the last [`Input::Propose`].
    Resign {
        /// The reason, for the log.
        reason: &'static str,
    },
    /// Start serving as the leader. All transactions are applied; assign zxids from the start of
    /// this epoch.
    Lead {
        /// The new epoch.
        epoch: u32,
    },
    /// Start serving as a learner from the applied state, and forward writes on this link.
    Follow {
        /// The leader's epoch.
        epoch: u32,
        /// The leader.
        leader: ServerId,
        /// The link to it.
        link: Link,
        /// The leader's features.
        features: Features,
        /// Whether this member is an observer.
        observer: bool,
    },
    /// A learner is synchronized and may send requests, which arrive as [`Output::Deliver`].
    LearnerJoined {
        /// The learner's link.
        link: Link,
        /// The learner's id.
        sid: ServerId,
        /// Whether it is an observer.
        observer: bool,
    },
    /// A learner that had joined has left.
    LearnerLeft {
        /// The learner's link.
        link: Link,
    },
    /// A session or request packet for the service. From a learner: a REQUEST, a REVALIDATE, or a
    /// PING response with the active sessions. From the leader: a SYNC, a REVALIDATE response, or a
    /// PING.
    Deliver {
        /// The sender.
        from: PacketSource,
        /// The packet.
        packet: Packet,
    },
    /// The member has transactions from a newer epoch than the leader's: the other servers have
    /// lost them, or belong to another ensemble. It keeps them and does not follow until an
    /// operator intervenes.
    Ahead {
        /// The leader.
        leader: ServerId,
        /// The member's last transaction.
        last_zxid: Zxid,
    },
    /// A learner's history differs from this leader's at the same zxid. The learner is sent a
    /// snapshot and keeps a copy of its data: only the operator can decide which history is right.
    Differs {
        /// The learner.
        sid: ServerId,
        /// The last transaction of both.
        last_zxid: Zxid,
    },
    /// The oldest pending [`Input::Sync`] of a local client completes once the tree has applied all
    /// earlier [`Output::Apply`]s.
    Synced,
    /// A configuration was proposed: persist it, so that it survives a restart.
    ProposeConfig {
        /// The configuration.
        config: Membership,
    },
    /// Another voter reports a proposed configuration that this member does not know: keep its
    /// servers reachable until the next [`Output::ProposeConfig`] or [`Output::Activate`].
    HeardOfConfig {
        /// The configuration.
        config: Membership,
    },
    /// Replace the stored membership, while the member keeps using its `server` lines.
    StoreConfig {
        /// The committed configuration; `None` removes the stored membership.
        config: Option<Membership>,
    },
    /// A configuration was committed: connect to its members and to no others.
    Activate {
        /// The configuration.
        config: Membership,
    },
}
