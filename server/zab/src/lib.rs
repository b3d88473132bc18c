//! Zab, the atomic broadcast protocol that orders transactions across an ensemble
//! (spec: election; quorum protocol; Zab invariants).
//!
//! This crate is sans-I/O. A [`QuorumPeer`] is the protocol state machine of one server: it takes
//! [`Input`]s (a packet arrived, a write is durable, a timer expired) and returns [`Output`]s
//! (send, append, apply). The server's `MemberDriver` connects it to the network,
//! the disk and the service, both in the server and in the deterministic simulator.
//!
//! The driver must execute outputs in order, and deliver the inputs of each source (a connection,
//! the disk) in order. Delays may be arbitrary.

mod contents;
mod edit;
pub mod election;
mod ensemble_id;
mod entry;
pub mod epoch;
mod failure_detector;
mod history;
mod identity;
mod io;
mod leader;
mod learner;
mod logging;
pub mod membership;
mod packet;
mod peer;
mod peer_state;
mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod types;

pub use contents::{ClientData, Contents, TreeSize};
pub use edit::PendingEdit;
pub use ensemble_id::{EnsembleId, IdProposal, Identity};
pub use entry::{Entry, LogRead, follows};
pub use io::{BUSY_INTERVAL, Input, Output, PacketSource};
pub use leader::NEWER_CONFIG;
pub use membership::{Link, Membership, ServerId};
pub use packet::{Features, MORE_FOLLOWS, NEXT_PING_SOON, Packet, Request};
pub use peer::QuorumPeer;
pub use peer_state::Recovered;
pub use settings::Settings;
pub use types::{Millis, Position, Role};
