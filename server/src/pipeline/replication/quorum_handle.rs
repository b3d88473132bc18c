//! What the service needs from the module that drives Zab.

use std::fmt::Debug;
use std::net::SocketAddr;

use quorate_proto::Zxid;

use crate::zab::{EnsembleId, Link, Packet, ServerId};

/// The service's handle to the quorum module, which drives Zab.
pub trait QuorumHandle: Debug + Send + Sync {
    /// Sends packets on a link, in order. Does nothing if the link is closed. Called with locks
    /// held, so it must not block or call the service. A standalone server has no links.
    fn send(&self, _link: Link, _packets: &[Packet]) {}

    /// Signals that [`take_proposals`](crate::pipeline::Service::take_proposals) has work. Not called again
    /// until that has returned `None`. Called with no lock held.
    fn proposals(&self);

    /// Returns the number of `sync` requests pending on this leader. Called with no lock held.
    fn pending_syncs(&self) -> usize {
        0
    }

    /// Returns the number of session moves that wait for their commit. Called with no lock held.
    fn uncommitted_moves(&self) -> usize {
        0
    }

    /// Returns the current leader, as far as this server knows. Called with no lock held.
    fn leader(&self) -> Option<ServerId> {
        None
    }

    /// Returns the id of this member's ensemble. Called with no lock held.
    fn ensemble_id(&self) -> EnsembleId {
        EnsembleId::NONE
    }

    /// Returns the non-transient problems that keep this member from connecting to others. Called
    /// with no lock held.
    fn obstacles(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns a warning if the `server` lines differ from the stored voters. Called with no lock held.
    fn lines_warning(&self) -> Option<String> {
        None
    }

    /// Describes the unreachable voters, if the others are not a quorum. Called with no lock held.
    fn missing_quorum(&self) -> Option<String> {
        None
    }

    /// Returns the number of servers of other ensembles that have recently contacted this member.
    fn foreign_servers(&self) -> usize {
        0
    }

    /// Returns the learners of this leader. Called with no lock held.
    fn learners(&self) -> Vec<ConnectedLearner> {
        Vec::new()
    }
}

/// A synchronized learner, as seen by its leader.
#[derive(Debug, Clone, Copy)]
pub struct ConnectedLearner {
    /// The learner's server id.
    pub sid: ServerId,
    /// The learner's remote address.
    pub address: SocketAddr,
    /// Whether the learner is an observer.
    pub observer: bool,
    /// The last zxid that it has acknowledged or, for an observer, has been sent.
    pub zxid: Zxid,
}
