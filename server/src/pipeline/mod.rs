//! The request pipeline: requests in order, replies in order. It owns no sockets or threads.
//!
//! [`Service`] holds the state that connections share, in parts that each own their data:
//!
//! | Part | State |
//! |---|---|
//! | `status` | The server's role and lifecycle phase, which decide whether it serves clients |
//! | `database` | The tree, and how far it is up to date |
//! | `sessions` | The session table, and the lifecycle of a session |
//! | `ports`, `connections` | The client ports, and the open connections |
//! | `limits` | The `budget` and the `token_bucket`s that keep one client from starving the others |
//! | `buffers` | The memory of unsent responses: `output` and `backlogs` |
//! | `write_path`, `apply_queue` | The requests before and after their commit |
//! | `replay` | Access to the log, to recover lost replies and events |
//! | `telemetry`, `audit` | `metrics`, `stats`, the `load` of paths and `hosts`, and the audit log |
//!
//! The stages of a request work on these parts:
//!
//! | Stage | Module |
//! |---|---|
//! | Decode requests and send responses | `connection_driver`, with shared state in `connection` |
//! | Serve a read immediately, under the tree's read lock | `reads`, `multi_read` |
//! | Validate a write and assign its zxid, or forward it to the leader | `request_queue`, `batch`; `learner_packets` on the leader |
//! | [Propose](Service::take_proposals) it and receive the [commit](Service::apply): after an fsync on a standalone server, or after a quorum of acknowledgements on a leader | `zab_outputs` |
//! | Apply it, notify watchers and respond to the waiting request | `apply_jobs`, `applier`, `commit_queue`, `response` |
//!
//! The server's own writes come from `expiry`, `reaping` and `admin_requests`.
//!
//! During a leader change, connections stay open and their requests stay queued; see `resubmission`.
//!
//! Lock order: queue, tree, watches, a connection's outbox.

#[cfg(feature = "http")]
pub(crate) mod admin_requests;
mod applier;
mod apply_jobs;
mod apply_queue;
mod audit;
mod auth;
mod backlogs;
mod batch;
mod budget;
mod buffers;
mod commit_queue;
mod connection;
pub mod connection_driver;
mod connections;
mod database;
mod expiry;
mod hosts;
mod leader_packets;
mod learner_packets;
mod limits;
mod load;
pub(crate) mod metrics;
mod multi_read;
mod output;
mod ports;
mod quorum_handle;
mod reads;
mod reaping;
pub mod replay;
mod request;
mod request_queue;
mod response;
mod resubmission;
mod service;
mod session_list;
mod sessions;
mod stats;
mod status;
mod telemetry;
mod token_bucket;
mod write_path;
mod zab_outputs;

use std::sync::Arc;

pub use crate::clock::Clock;
pub(crate) use crate::clock::millis;
use crate::config::Config;
use crate::tree::Tree;

use apply_jobs::MemberApplier;
pub(crate) use audit::AuditEvent;
#[cfg(feature = "http")]
pub(crate) use auth::authenticate;
pub(crate) use auth::{KerberosStep, add_subject, nonce};
pub(crate) use connection::{Connection, Flag};
pub(crate) use ports::ClientPort;
pub use quorum_handle::{ConnectedLearner, QuorumHandle};
pub(crate) use reaping::{reap, reapable};
use replay::History;
pub use service::Service;
pub(crate) use stats::Summary;
pub use status::Mode;
pub(crate) use status::{Admission, Phase};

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
