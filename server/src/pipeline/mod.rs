//! The request pipeline: requests in order, replies in order. It owns no sockets or threads.
//!
//! [`Service`] holds the state that connections share, in parts that each own their data:
//!
//! | Part | State |
//! |---|---|
//! | `status` | The server's role and lifecycle phase, which decide whether it serves clients |
//! | `database` | The tree, and how far it is up to date |
//! | `sessions` | The session table, and the lifecycle of a session |
//! | `clients` | The client ports, and the open connections |
//! | `admission` | The limits that keep one client from starving the others |
//! | `responses` | The memory of unsent responses |
//! | `write`, `apply` | The requests before and after their commit |
//! | `replay` | Access to the log, to recover lost replies and events |
//! | `monitoring` | Metrics, statistics, the load of paths and hosts, and the audit log |
//!
//! The stages of a request work on these parts:
//!
//! | Stage | Module |
//! |---|---|
//! | Decode requests and send responses | `connection_driver` |
//! | Serve a read immediately, under the tree's read lock | `read` |
//! | Validate a write and assign its zxid, or forward it to the leader | `write` |
//! | [Propose](Service::take_proposals) it and receive the [commit](Service::apply): after an fsync on a standalone server, or after a quorum of acknowledgements on a leader | `replication` |
//! | Apply it, notify watchers and respond to the waiting request | `apply`, `responses` |
//!
//! The server's own writes come from `expiry`, `write::reaping` and `write::admin_requests`.
//!
//! During a leader change, connections stay open and their requests stay queued; see
//! `write::resubmission`.
//!
//! Lock order: queue, tree, watches, a connection's outbox.

mod admission;
mod apply;
mod clients;
pub mod connection_driver;
mod database;
mod expiry;
pub(crate) mod monitoring;
mod read;
pub mod replay;
mod replication;
mod request;
mod responses;
mod service;
mod sessions;
mod status;
pub(crate) mod write;

use std::sync::Arc;

pub use crate::clock::Clock;
pub(crate) use crate::clock::millis;
use crate::config::Config;
use crate::tree::Tree;

use apply::apply_jobs::MemberApplier;
#[cfg(feature = "http")]
pub(crate) use clients::auth::authenticate;
pub(crate) use clients::auth::{KerberosStep, add_subject, nonce};
pub(crate) use clients::connection::{Connection, Flag};
pub(crate) use clients::ports::ClientPort;
pub(crate) use monitoring::audit::AuditEvent;
pub(crate) use monitoring::stats::Summary;
use replay::History;
pub use replication::quorum_handle::{ConnectedLearner, QuorumHandle};
pub use service::Service;
pub use status::Mode;
pub(crate) use status::{Admission, Phase};
pub(crate) use write::reaping::{reap, reapable};

impl Service {
    /// Creates the service, which serves no clients until it has a role. Without a `history`,
    /// clients cannot replay lost replies and events.
    pub fn new(
        config: Config,
        tree: Tree,
        clock: Clock,
        quorum: Arc<dyn QuorumHandle>,
        history: Option<Arc<dyn History>>,
    ) -> Arc<Self> {
        let service = Arc::new(Service::without_applier(
            config, tree, clock, quorum, history,
        ));
        let applier = MemberApplier::new(Arc::clone(&service));
        service.apply_queue.set_applier(Box::new(applier));
        service.show_config();
        service
    }
}

#[cfg(test)]
mod tests;
