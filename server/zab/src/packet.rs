//! The packets of the quorum port (spec: quorum protocol, section 1).

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Id, SessionId, Zxid};

use super::{EnsembleId, Entry, IdProposal, ServerId};

/// Extensions to the Apache ZooKeeper quorum protocol. A leader appends its features to LEADERINFO,
/// and only then does a learner append its own to ACKEPOCH. Apache ZooKeeper ignores both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct Features(pub u32);

impl Features {
    /// All features of this version.
    pub const ALL: Features = Features(63);

    /// Returns whether COMMIT and ACK are cumulative, HANDOVER is supported, and REVALIDATE may
    /// carry several sessions.
    pub fn extended(self) -> bool {
        self.0 & 1 != 0
    }

    /// Returns whether [`NEXT_PING_SOON`] is supported.
    pub fn frequent_pings(self) -> bool {
        self.0 & 2 != 0
    }

    /// Returns whether the leader renews the session of every `sync`, unless it has already
    /// proposed to close that session.
    pub fn renews_sessions(self) -> bool {
        self.0 & 4 != 0
    }

    /// Returns whether DURABLE is supported.
    pub fn quorum_of_two(self) -> bool {
        self.0 & 8 != 0
    }

    /// Returns whether a configuration with a
    /// [placeholder](crate::Membership::has_placeholder) is supported.
    pub fn placeholders(self) -> bool {
        self.0 & 16 != 0
    }

    /// Returns whether the leader checks the [expected znodes](quorate_proto::expectation) of a
    /// forwarded write.
    pub fn checks_znodes(self) -> bool {
        self.0 & 32 != 0
    }
}

/// A client's request, forwarded by a learner.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Request {
    /// The client's session.
    pub session: SessionId,
    /// The client's request ID.
    pub cxid: i32,
    /// The operation.
    pub op: i32,
    /// The request without its header.
    pub body: Bytes,
    /// The client's identities, for ACLs.
    pub ids: Arc<[Id<'static>]>,
}

/// The payload of a leader's PING that announces frequent PINGs, so that the learner can use the
/// short timeout.
pub const NEXT_PING_SOON: &[u8] = &[1];

/// Replaces the zxid in a PING response that continues in another packet.
pub const MORE_FOLLOWS: Zxid = Zxid(-1);

/// A packet of the quorum port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Packet {
    /// FOLLOWERINFO, OBSERVERINFO: the first packet of a learner.
    LearnerInfo {
        /// Whether it is an observer.
        observer: bool,
        /// The newest epoch that it has accepted.
        accepted: u32,
        /// The epoch of its last transaction; 0 if it has none or does not report it.
        history: u32,
        /// Its id.
        sid: ServerId,
        /// The version of the configuration that it uses.
        config_version: Zxid,
        /// The ensemble that it wants to join, and the newest id proposal that it has stored; `None`
        /// if it knows no ensemble ids.
        ensemble: Option<(EnsembleId, IdProposal)>,
    },
    /// LEADERINFO: the leader proposes a new epoch.
    LeaderInfo {
        /// The new epoch.
        epoch: u32,
        /// The leader's features.
        features: Features,
        /// The leader's ensemble.
        ensemble_id: EnsembleId,
        /// Whether that ensemble is [unused](crate::ClientData::is_unused).
        is_unused: bool,
    },
    /// ACKEPOCH: the learner accepts the epoch.
    AckEpoch {
        /// The last transaction in its log.
        last_zxid: Zxid,
        /// The epoch of the leader it followed last; `None` if it had accepted this epoch before
        /// and does not count again.
        current: Option<u32>,
        /// The learner's features.
        features: Features,
        /// The digest of its tree after its last transaction, if it knows it. Only for
        /// [`Features::extended`] leaders.
        digest: Option<u64>,
    },
    /// MEMBERS: a configuration that the learner stores before any of the leader's history. Only
    /// between [`Features::extended`] members.
    Members {
        /// Whether it is committed, rather than a proposed edit.
        is_committed: bool,
        /// The configuration, as text.
        config: Bytes,
    },
    /// DIFF: keep everything; the missing transactions follow.
    Diff {
        /// The newest committed transaction.
        zxid: Zxid,
    },
    /// TRUNC: remove everything after `zxid`; the missing transactions follow.
    Truncate {
        /// The last transaction to keep.
        zxid: Zxid,
    },
    /// DIVERGED: precedes SNAP if the leader knows that its history lacks some of the learner's
    /// transactions. Only between [`Features::extended`] members.
    Diverged {
        /// The leader has none of the learner's transactions after this one; -1 if the point of
        /// divergence is unknown.
        after: Zxid,
    },
    /// SNAP: a snapshot follows on the same connection, outside of packets.
    Snapshot {
        /// The snapshot includes at least this transaction.
        zxid: Zxid,
    },
    /// PROPOSAL.
    Proposal(Entry),
    /// COMMIT. Between [`Features::extended`] members it stands for all proposals up to `zxid`.
    Commit {
        /// The transaction.
        zxid: Zxid,
    },
    /// DURABLE: the leader has all proposals up to `zxid` on disk, and is a quorum together with the
    /// receiver. The follower commits them once it has them on disk too.
    Durable {
        /// The transaction.
        zxid: Zxid,
    },
    /// COMMITANDACTIVATE: the commit of a new configuration.
    CommitAndActivate {
        /// The transaction.
        zxid: Zxid,
        /// The leader from now on.
        leader: ServerId,
    },
    /// INFORM: a committed transaction, for observers.
    Inform(Entry),
    /// INFORMANDACTIVATE: a committed new configuration, for observers.
    InformAndActivate {
        /// The transaction.
        entry: Entry,
        /// The leader from now on.
        leader: ServerId,
    },
    /// NEWLEADER: the learner has the leader's history, and acknowledges once it is durable.
    NewLeader {
        /// The epoch.
        epoch: u32,
        /// The leader's newest configuration, as text.
        config: Bytes,
    },
    /// UPTODATE: the learner may serve.
    UpToDate,
    /// ACK.
    Ack {
        /// The transaction; for NEWLEADER and UPTODATE the start of the epoch.
        zxid: Zxid,
    },
    /// PING, or its response.
    Ping {
        /// The last proposal. In a multi-packet response, [`MORE_FOLLOWS`] in all but the last
        /// packet.
        zxid: Zxid,
        /// In a response: the active sessions and their timeouts. From a leader: empty, or
        /// [`NEXT_PING_SOON`].
        sessions: Bytes,
    },
    /// REQUEST.
    Request(Request),
    /// SYNC, or its response, which follows all commits that preceded the request.
    Sync,
    /// REVALIDATE, or its response.
    Revalidate(Bytes),
    /// HANDOVER: the leader steps down and names its successor. Only between [`Features::extended`]
    /// members.
    HandOver {
        /// The next leader.
        to: ServerId,
    },
    /// PROPOSEID: the leader proposes an ensemble id, or a learner has stored that proposal.
    ProposeId(EnsembleId),
    /// COMMITID: a quorum has stored this ensemble id.
    CommitId(EnsembleId),
    /// A packet of an unknown type; it is ignored.
    Unknown {
        /// The type.
        kind: i32,
    },
}
