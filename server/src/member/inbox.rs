//! The receive side of a link.

use std::io;

use bytes::BytesMut;
use quorate_proto::Zxid;

use super::codec::{self, PacketError};
use crate::storage::snapshot::TreeReceiver;
use crate::storage::{StorageError, log};
use crate::tree::Tree;
use crate::zab::{EnsembleId, Millis, Packet, ServerId};

/// The maximum size of a packet from a leader. A learner must accept any entry of the leader's log,
/// or it could never catch up.
const MAX_LEADER_PACKET_BYTES: usize = log::MAX_BODY + 64;

/// Decodes the bytes received on a link into packets and snapshots.
#[derive(Debug)]
pub struct Inbox {
    /// Received bytes that are not decoded yet.
    pub input: BytesMut,
    /// The size limit for the next packet.
    longest: usize,
    /// The size limit that applies once the learner has identified itself.
    longest_later: Option<usize>,
    /// The snapshot that follows a SNAP.
    tree: Option<TreeReceiver>,
    /// The zxid of the DIVERGED packet that preceded the SNAP, if there was one.
    pub(super) diverged_after: Option<Zxid>,
    /// When the peer was last notified of activity on the link.
    pub(super) reported_at: Millis,
}

/// A completely received packet or snapshot.
#[derive(Debug)]
pub enum Received {
    /// A packet.
    Packet(Packet),
    /// The snapshot announced by the preceding packet.
    Tree(Box<Tree>),
}

impl Default for Inbox {
    fn default() -> Self {
        Inbox::from_leader()
    }
}

impl Inbox {
    /// Creates the inbox of a learner.
    pub fn from_leader() -> Self {
        Inbox {
            input: BytesMut::new(),
            longest: MAX_LEADER_PACKET_BYTES,
            longest_later: None,
            tree: None,
            diverged_after: None,
            reported_at: 0,
        }
    }

    /// Creates the leader's inbox for an unidentified learner. After the first packet, the size
    /// limit is `longest`.
    pub fn from_learner(longest: usize) -> Self {
        Inbox {
            longest: codec::MAX_FIRST_PACKET_BYTES,
            longest_later: Some(longest),
            ..Inbox::from_leader()
        }
    }

    /// Returns true while a snapshot is being received. The peer has no timeout during that time,
    /// so the link's reader must detect a stalled transfer.
    pub fn awaits_tree(&self) -> bool {
        self.tree.is_some()
    }

    /// Returns the ids in a learner's first packet, while that is complete and not yet taken.
    pub(crate) fn peek_learner_ids(&self) -> Option<(ServerId, EnsembleId)> {
        self.longest_later?;
        match codec::decode(&mut self.input.clone(), self.longest) {
            Ok(Some(Packet::LearnerInfo { sid, ensemble, .. })) => {
                Some((sid, ensemble.unwrap_or_default().0))
            }
            _ => None,
        }
    }

    /// Removes the next packet or snapshot, if it is complete.
    ///
    /// # Errors
    ///
    /// Fails on a protocol violation. The rest of the input is then unusable.
    pub fn take(&mut self) -> Result<Option<Received>, LinkError> {
        if let Some(receiver) = &mut self.tree {
            let tree = receiver.feed(&mut self.input)?;
            if tree.is_some() {
                self.tree = None;
            }
            return Ok(tree.map(|tree| Received::Tree(Box::new(tree))));
        }
        if self.longest_later.is_some() {
            codec::check_first(&self.input)?;
        }
        let Some(packet) = codec::decode(&mut self.input, self.longest)? else {
            return Ok(None);
        };
        self.longest = self.longest_later.take().unwrap_or(self.longest);
        match packet {
            Packet::Snapshot { zxid } => self.tree = Some(TreeReceiver::new(zxid)),
            Packet::Diverged { after } => self.diverged_after = Some(after),
            _ => {}
        }
        Ok(Some(Received::Packet(packet)))
    }
}

/// The reason why this server closed a link.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The connection has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// An invalid packet was received.
    #[error(transparent)]
    Packet(#[from] PacketError),
    /// An invalid snapshot was received.
    #[error(transparent)]
    Tree(#[from] StorageError),
}

impl LinkError {
    /// Returns a name for the kind of error. Each kind is logged once per unauthenticated address.
    pub fn kind(&self) -> &'static str {
        match self {
            LinkError::Io(_) => "connection",
            LinkError::Packet(error) => error.kind(),
            LinkError::Tree(_) => "tree",
        }
    }
}
