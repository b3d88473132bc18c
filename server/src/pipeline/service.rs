//! The state that all connections share, as a set of parts.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, RwLockReadGuard};
use quorate_proto::SessionId;

use super::admission::limits::Limits;
use super::apply::apply_queue::{ApplyQueue, Job};
use super::clients::connection::Connection;
use super::clients::connections::Connections;
use super::clients::ports::ClientPorts;
use super::database::Database;
use super::monitoring::audit::AuditLog;
use super::monitoring::telemetry::Telemetry;
use super::replay::{History, Replay};
use super::replication::quorum_handle::QuorumHandle;
use super::responses::buffers::Buffers;
use super::sessions::SessionManager;
use super::status::{Mode, Status};
use super::write::write_path::WritePath;
use crate::clock::{Clock, millis};
use crate::config::Config;
use crate::error::ServerError;
use crate::membership::{Membership, Roster};
use crate::session::Session;
use crate::storage::Fingerprint;
use crate::tree::Tree;
use crate::watches::Watches;

/// The state shared by all connections.
pub struct Service {
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) status: Status,

    pub(crate) database: Arc<Database>,
    pub(crate) watches: Mutex<Watches<Arc<Connection>>>,
    pub(crate) sessions: SessionManager,

    pub(crate) ports: ClientPorts,
    pub(crate) connections: Connections,
    pub(crate) limits: Limits,
    pub(super) buffers: Buffers,

    pub(crate) writes: WritePath,
    pub(crate) apply_queue: Arc<ApplyQueue>,
    pub(crate) replay: Replay,

    pub(crate) quorum: Arc<dyn QuorumHandle>,
    /// The ensemble's configuration and the connected learners.
    pub(super) roster: Arc<Roster>,

    pub(crate) telemetry: Telemetry,
    /// The audit log, if enabled.
    pub(crate) audit: Option<AuditLog>,
}

/// Omits the state, which includes all znodes and the identities of clients.
impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service")
            .field("id", &self.config.server_id())
            .field("mode", &self.mode())
            .finish_non_exhaustive()
    }
}

impl Service {
    /// Creates the parts. The apply queue has no applier yet.
    pub(super) fn without_applier(
        config: Config,
        tree: Tree,
        clock: Clock,
        quorum: Arc<dyn QuorumHandle>,
        history: Option<Arc<dyn History>>,
    ) -> Self {
        let members = config.ensemble.as_ref().map(Membership::from);
        let roster = Roster::new(
            config.server_id(),
            members.unwrap_or_default(),
            config.membership_rules(),
        );
        let database = Arc::new(Database::new(tree));
        let apply_queue = Arc::new(ApplyQueue::new(millis(config.tick_time)));
        let telemetry = Telemetry::new(&config, clock.clone());
        let outstanding = Arc::clone(&telemetry.stats.outstanding);
        Service {
            status: Status::new(&config, clock.clone()),
            watches: Mutex::default(),
            sessions: SessionManager::new(&config, clock.clone()),
            ports: ClientPorts::default(),
            connections: Connections::new(&config, clock.clone(), outstanding),
            limits: Limits::new(&config, clock.clone()),
            buffers: Buffers::default(),
            writes: WritePath::new(
                &config,
                Arc::clone(&database),
                Arc::clone(&quorum),
                Arc::clone(&apply_queue),
            ),
            replay: Replay::new(&config, Arc::clone(&database), history),
            roster: Arc::new(roster),
            audit: config.audit_enabled.then(AuditLog::new),
            database,
            apply_queue,
            quorum,
            telemetry,
            clock,
            config,
        }
    }

    /// Locks the committed state for reading.
    pub fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.database.read()
    }

    /// Locks the tree for reading, unless that would have to wait.
    pub(crate) fn try_tree(&self) -> Option<RwLockReadGuard<'_, Tree>> {
        self.database.try_read()
    }

    /// Returns the time on the service's clock, in milliseconds.
    pub fn now(&self) -> u64 {
        self.clock.now()
    }

    /// Returns the server's role.
    pub fn mode(&self) -> Mode {
        self.status.mode()
    }

    /// Returns the fingerprint of the tree, unless the server has no leader. The tree may then
    /// contain transactions that are never committed.
    pub fn served_tree(&self) -> Option<Fingerprint> {
        (!matches!(self.mode(), Mode::Paused(_))).then(|| Fingerprint::of(&self.tree()))
    }

    /// Returns whether the server accepts requests, or would if it were not shutting down.
    pub fn is_open(&self) -> bool {
        self.status.is_open()
    }

    /// Returns whether the server has no leader and is serving in read-only mode.
    pub fn is_read_only(&self) -> bool {
        self.status.is_read_only()
    }

    /// Starts tracking a local session, or updates its timeout.
    pub fn track_locally(&self, session: SessionId, timeout: i32) -> Arc<Session> {
        self.sessions.table.open_local(session, timeout, self.now())
    }

    /// Returns whether the server belongs to an ensemble.
    pub(super) fn is_member(&self) -> bool {
        self.config.ensemble.is_some()
    }

    /// Returns the members of the ensemble, if there is one.
    pub(crate) fn roster(&self) -> Option<&Roster> {
        self.is_member().then_some(&*self.roster)
    }

    /// Writes the configuration to `/zookeeper/config`, unless a transaction has already done so.
    pub(super) fn show_config(&self) {
        if !self.is_member() {
            return;
        }
        let mut tree = self.database.write();
        let config = self.roster.config_at(tree.last_zxid());
        tree.show_config(&config.to_string(), config.version);
    }

    /// Returns the estimated memory usage of the tree, the watches and the connections in bytes, or
    /// `None` if that would have to wait for a lock.
    pub(crate) fn try_memory(&self) -> Option<u64> {
        const CONNECTION_BYTES: u64 = 2 << 10;
        let tree = self.database.try_read()?.memory();
        let watches = self.watches.try_lock()?.memory();
        Some(tree + watches + self.connections.len() as u64 * CONNECTION_BYTES)
    }

    /// Stops accepting requests, and lets those in flight complete.
    pub(crate) fn drain(&self) {
        self.status.drain();
        self.connections.for_each(Connection::drain_requests);
        self.writes.stop();
    }

    /// Marks the server as stopped. Called after its last write.
    pub fn stopped(&self, cause: Option<ServerError>) {
        // Record the cause first: threads that stop as a result also call this method, without a
        // cause.
        self.status.stop(cause, &self.telemetry.metrics);
        self.writes.stop();
        // The applier stops on this job, and then also calls this method.
        self.apply_queue.submit(Job::Stop);
        self.connections.for_each(Connection::close);
    }
}
