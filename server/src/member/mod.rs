//! The sans-I/O driver of one ensemble member. It feeds network, disk and timer events to a
//! [`QuorumPeer`](crate::zab::QuorumPeer), and executes the outputs on links, the disk and the service.
//!
//! | Type | Purpose |
//! |---|---|
//! | [`MemberDriver`] | steps the peer and executes its outputs in order |
//! | [`MemberEnv`] | the I/O interface: connections, votes, disk and clock |
//! | [`LinkEnd`], [`Inbox`] | the send and receive sides of a connection to another member |
//! | [`SnapshotSender`] | streams a fuzzy snapshot to a learner |
//! | [`MemberDisk`] | executes disk operations and their effects on the tree |
//!
//! Threads, sockets and clocks come from `runtime` in a server, and from the simulator in tests.
//! Each event source (a link's reader, the disk, the timer, a client with a write) calls the driver
//! on its own thread. The driver blocks only on short locks, which are acquired in this order: the
//! peer's, the service's, a link's.

mod codec;
mod copied_backup;
mod disk;
mod driver;
mod env;
mod inbox;
mod link;
mod lost_leader;
mod metrics;
mod outbox;
mod settings;
mod snapshot_sender;
mod startup;
#[cfg(test)]
mod tests;
mod tree_facts;

pub use self::codec::PacketError;
pub use self::disk::{Backlog, DiskWork, Host, MemberDisk};
pub use self::driver::{MemberDriver, Progress};
pub use self::env::MemberEnv;
pub use self::inbox::{Inbox, LinkError, Received};
pub use self::link::{LinkEnd, Links, Socket};
pub use self::outbox::{Flushed, Outbox};
pub use self::settings::settings;
pub use self::snapshot_sender::{SnapshotProgress, SnapshotSender, TreeReplaced};
pub use self::startup::{Started, Startup};
pub use self::tree_facts::stored_membership;
pub use crate::config::dynamic::{dynamic_files, reject_data_of_a_member};
