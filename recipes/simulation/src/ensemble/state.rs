//! The parts of an ensemble: its members, the links between them, and the changes of operators.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use quorate_proto::Acl;
use quorate_server::config::{self, Config, Members};
use quorate_server::pipeline::connection_driver::ConnectionDriver;
use quorate_server::pipeline::{Clock, Service};
use quorate_server::tree::Tree;
use quorate_server::zab::{Entry, Link, Packet, ServerId};

use crate::Outbound;
use crate::faults::{FaultProfile, Millis};

/// A member's own view of its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Looking,
    Leading,
    Following(Link),
}

/// A server.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) service: Arc<Service>,
    pub(super) outbound: Arc<Outbound>,
    pub(super) role: Role,
    pub(super) up: bool,
    /// Whether it is partitioned from its peers.
    pub(super) cut: bool,
    /// Whether it refuses connections.
    pub(super) refuses: bool,
    /// Whether it rejects credentials.
    pub(super) denies: bool,
    /// Whether it has resumed sessions of the ensemble without a leader.
    pub(super) usurps: bool,
    /// The number of committed transactions delivered to the service.
    pub(super) given: usize,
    pub(super) apply_due: Millis,
    /// Whether a run of the applier is scheduled.
    pub(super) applies: bool,
}

impl Member {
    pub(super) fn new(
        at: usize,
        profile: &FaultProfile,
        clock: &Arc<AtomicU64>,
        tree: Tree,
    ) -> Self {
        let mut config = Config::new("/data");
        config.tick_time = Duration::from_millis(profile.tick());
        config.extended_types_enabled = true;
        config.enforce_quota = profile.enforces_quotas;
        config.digest_enabled = false;
        config.max_client_cnxns = None;
        config.read_only_mode_enabled = profile.read_only;
        config.ensemble = Some(config::Ensemble::new(sid(at), Members::default()));
        let clock = Clock::simulated(Arc::clone(clock));
        let outbound = Arc::<Outbound>::default();
        let past = profile.repeats_replies.then(|| Arc::clone(&outbound) as _);
        let service = Service::new(config, tree, clock, Arc::clone(&outbound) as _, past);
        Member {
            service,
            outbound,
            role: Role::Looking,
            up: true,
            cut: false,
            refuses: false,
            denies: false,
            usurps: false,
            given: 0,
            apply_due: 0,
            applies: false,
        }
    }

    /// Returns whether it can lead or follow.
    pub(super) fn is_healthy(&self) -> bool {
        self.up && !self.cut
    }

    /// Accepts a connection.
    pub(super) fn accept(&self) -> ConnectionDriver {
        ConnectionDriver::new(&self.service, SocketAddr::from((Ipv4Addr::LOCALHOST, 1)))
    }
}

impl Drop for Member {
    /// The applier and its service keep each other alive until they have stopped.
    fn drop(&mut self) {
        self.service.stopped(None);
        while self.service.run_applier() {}
    }
}

/// Returns the server id of a member.
pub(super) fn sid(at: usize) -> ServerId {
    ServerId(at as i64 + 1)
}

/// A message between a learner and its leader.
#[derive(Debug)]
pub enum Message {
    /// A packet for the service.
    Packet(Packet),
    /// The number of committed transactions.
    Committed(usize),
}

/// An entry in the commit queue.
#[derive(Debug)]
pub(super) enum Proposal {
    Txn(Entry),
    /// A `sync` from a learner, or from a client of the leader.
    Sync(Option<Link>),
}

/// A leader and its learner, with the arrival time of the last message to each.
#[derive(Debug)]
pub(super) struct LinkEnds {
    pub(super) leader: usize,
    pub(super) learner: usize,
    pub(super) delivered: [Millis; 2],
}

/// An operator's change to one znode.
#[derive(Debug)]
pub(super) struct Mistake {
    /// The index of the fault in the plan.
    pub(super) fault: usize,
    pub(super) path: String,
    /// The znode's previous ACL; `None` if the operator created the znode.
    pub(super) acl: Option<Vec<Acl<'static>>>,
    /// Whether the change is due to be reverted.
    pub(super) is_over: bool,
}
