//! Zab, the atomic broadcast protocol that orders transactions across an ensemble
//! (spec: election; quorum protocol; Zab invariants).
//!
//! This module is sans-I/O. A [`QuorumPeer`] is the protocol state machine of one server: it takes
//! [`Input`]s (a packet arrived, a write is durable, a timer expired) and returns [`Output`]s
//! (send, append, apply). [`MemberDriver`](crate::member::MemberDriver) connects it to the network,
//! the disk and the service, both in the server and in the deterministic simulator.
//!
//! The driver must execute outputs in order, and deliver the inputs of each source (a connection,
//! the disk) in order. Delays may be arbitrary.

pub mod election;
mod failure_detector;
mod history;
mod identity;
mod io;
mod leader;
mod learner;
mod packet;
mod peer;
mod peer_state;
mod settings;
#[cfg(test)]
mod tests;
mod types;

pub use io::{BUSY_INTERVAL, Input, Output, PacketSource};
pub(crate) use leader::NEWER_CONFIG;
pub use packet::{Features, MORE_FOLLOWS, NEXT_PING_SOON, Packet, Request};
pub use peer::QuorumPeer;
pub use peer_state::Recovered;
pub use settings::Settings;
pub use types::{Millis, Position, Role};

pub use crate::membership::{Link, Membership, ServerId};
pub use crate::storage::identity::{EnsembleId, IdProposal, Identity};
pub use crate::storage::log::{Entry, LogRead};
