//! The server's counters and summaries, under ZooKeeper's metric names (spec: metrics). Gauges are
//! sampled on demand in [`admin`](crate::admin).

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_proto::{EventType, OpCode};

use super::stats::Summary;
use crate::storage::recovery::RecoveryReport;

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl From<&Counter> for u64 {
    fn from(counter: &Counter) -> Self {
        counter.get()
    }
}

/// A summary for which ZooKeeper reports additional quantiles.
type Distribution = Summary;

/// The value of a metric.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'a> {
    Gauge(Number),
    Counter(u64),
    Summary(&'a Summary),
    Distribution(&'a Distribution),
}

/// A metric with its value.
#[derive(Debug)]
pub(crate) struct Metric<'a> {
    pub(crate) name: &'static str,
    /// The help text, in one sentence.
    pub(crate) help: &'static str,
    pub(crate) label: Option<(&'static str, Cow<'static, str>)>,
    pub(crate) value: Value<'a>,
}

impl Metric<'_> {
    /// Returns the metric's name in ZooKeeper 3.10, if it differs.
    pub(crate) fn new_name(&self) -> Option<Cow<'static, str>> {
        let is_renamed = matches!(self.value, Value::Counter(_)) && !self.name.ends_with("_total");
        is_renamed.then(|| Cow::Owned(format!("{}_total", self.name)))
    }
}

/// An integer or floating-point metric value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Number {
    Integer(i64),
    Float(f64),
}

impl Number {
    /// Rounds an average to four decimals, as ZooKeeper does.
    pub(crate) fn rounded(value: f64) -> Self {
        Number::Float((value * 10_000.0).round() / 10_000.0)
    }

    pub(crate) fn to_float(self) -> f64 {
        match self {
            Number::Integer(value) => value as f64,
            Number::Float(value) => value,
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Number::Integer(value) => write!(f, "{value}"),
            Number::Float(value) => write!(f, "{value:?}"),
        }
    }
}

impl From<u64> for Number {
    fn from(value: u64) -> Self {
        Number::Integer(i64::try_from(value).unwrap_or(i64::MAX))
    }
}

impl From<usize> for Number {
    fn from(value: usize) -> Self {
        Number::from(value as u64)
    }
}

impl From<i64> for Number {
    fn from(value: i64) -> Self {
        Number::Integer(value)
    }
}

macro_rules! metrics {
    ($( $kind:ident { $( $(#[doc = $help:literal])+ $name:ident, )+ } )+) => {
        /// The server's counters and summaries. Field names are the metric names, and their doc
        /// comments are exported as help texts.
        #[derive(Debug, Default)]
        pub(crate) struct Metrics {
            $( $( $(#[doc = $help])+ pub(crate) $name: $kind, )+ )+
        }

        impl Metrics {
            pub(crate) fn all(&self) -> impl Iterator<Item = Metric<'_>> {
                [$( $( Metric {
                    name: stringify!($name),
                    help: concat!($($help),+),
                    label: None,
                    value: Value::$kind((&self.$name).into()),
                } ),+ ),+]
                .into_iter()
            }
        }
    };
}

metrics! {
    Counter {
        /// Request bytes received from clients.
        bytes_received_count,
        /// Response bytes sent to clients.
        response_bytes,
        /// Watch event bytes sent to clients.
        watch_bytes,
        /// Connect requests admitted.
        connection_request_count,
        /// Connect requests to resume an existing session.
        connection_revalidate_count,
        /// Connections rejected by connection limits.
        connection_rejected,
        /// Connections closed by the client, often after a timeout.
        connection_drop_count,
        /// Connections closed because they did not establish a session in time.
        sessionless_connections_expired,
        /// Failed client TLS handshakes.
        unsuccessful_handshake,
        /// Expired sessions.
        stale_sessions_expired,
        /// Transactions proposed as leader.
        proposal_count,
        /// Transactions committed as leader.
        commit_count,
        /// Proposals received from the leader.
        learner_proposal_received_count,
        /// Transactions committed as follower or observer.
        learner_commit_received_count,
        /// Learners that this leader synchronized with a snapshot (SNAP).
        snap_count,
        /// Learners that this leader synchronized with their missing transactions (DIFF).
        diff_count,
        /// Times this server truncated its log to match the leader's (TRUNC).
        learner_truncation_count,
        /// Times this server replaced its history with a snapshot from the leader (SNAP).
        learner_snapshot_count,
        /// Session revalidations requested by followers and observers of this leader.
        revalidate_count,
        /// Times this server entered the LOOKING state.
        looking_count,
        /// Transactions written to the transaction log.
        sync_processor_request_queued,
        /// Transactions after which the tree's digest differed from the leader's.
        digest_mismatches_count,
        /// Fatal errors that stopped the server.
        unrecoverable_error_count,
        /// Snapshot commands that failed to write the snapshot.
        snapshot_error_count,
        /// Always 0, because snapshot commands are not rate limited.
        snapshot_rate_limited_count,
        /// Restore commands whose snapshot could not be received or installed.
        restore_error_count,
        /// Restore commands rejected by the rate limit.
        restore_rate_limited_count,
        /// Requests to add a persistent watch (addWatch).
        op_count_add_watch,
        /// Requests to check whether a watch is set (checkWatches).
        op_count_check_watches,
        /// Sessions closed by clients (closeSession).
        op_count_close_session,
        /// Znodes created by clients, excluding those in a multi.
        op_count_create,
        /// Sessions requested by clients (createSession).
        op_count_create_session,
        /// Znodes deleted by clients, excluding those in a multi.
        op_count_delete,
        /// Requests for the stat of a znode (exists).
        op_count_exists,
        /// Requests for the ACL of a znode (getACL).
        op_count_get_acl,
        /// Requests for the number of descendants (getAllChildrenNumber).
        op_count_get_all_children_number,
        /// Requests for the children of a znode (getChildren).
        op_count_get_children,
        /// Requests for the data of a znode (getData).
        op_count_get_data,
        /// Requests for the ephemeral znodes of a session (getEphemerals).
        op_count_get_ephemerals,
        /// Multi requests, including failed ones.
        op_count_multi,
        /// Requests to read several znodes (multiRead).
        op_count_multi_read,
        /// Heartbeats from idle clients (ping).
        op_count_ping,
        /// Reconfigurations made by clients (reconfig).
        op_count_reconfig,
        /// Requests to remove a watch (removeWatches).
        op_count_remove_watches,
        /// ACL updates by clients (setACL).
        op_count_set_acl,
        /// Data updates by clients (setData), excluding those in a multi.
        op_count_set_data,
        /// Requests to re-register watches after a reconnect (setWatches).
        op_count_set_watches,
        /// Requests to catch up with the leader (sync).
        op_count_sync,
        /// Requests for the identities of a connection (whoAmI).
        op_count_who_am_i,
        /// TTL nodes created.
        ttl_node_created_count,
        /// TTL nodes deleted.
        ttl_node_deleted_count,
    }
    Summary {
        /// Duration of a transaction log fsync, in milliseconds.
        fsynctime,
        /// Transactions made durable per fsync (group commit size).
        sync_processor_batch_size,
        /// Time to write a snapshot, in milliseconds.
        snapshottime,
        /// Duration of a successful restore command, in milliseconds.
        restore_time,
        /// Time to load the snapshot and replay the log at startup, in milliseconds.
        dbinittime,
        /// Time to load the snapshot at startup, in milliseconds.
        startup_snap_load_time,
        /// Time to replay the log at startup, in milliseconds.
        startup_txns_load_time,
        /// Transactions replayed from the log at startup.
        startup_txns_loaded,
        /// Duration of a leader election, in milliseconds.
        election_time,
        /// Time from the end of an election until this follower is synchronized, in milliseconds.
        follower_sync_time,
        /// Time from the end of an election until this observer is synchronized, in milliseconds.
        observer_sync_time,
        /// Time from losing a role until clients are served again, in milliseconds.
        unavailable_time,
        /// Like unavailable_time, but only when this server becomes the leader.
        leader_unavailable_time,
        /// Watches triggered per NodeCreated event.
        node_created_watch_count,
        /// Watches triggered per NodeDeleted event.
        node_deleted_watch_count,
        /// Watches triggered per NodeDataChanged event.
        node_changed_watch_count,
        /// Watches triggered per NodeChildrenChanged event.
        node_children_watch_count,
    }
    Distribution {
        /// Time from receiving a read to responding, in milliseconds.
        readlatency,
        /// Time from receiving a client's write on this server to responding, in milliseconds.
        updatelatency,
        /// Time from zxid assignment until this follower receives the proposal, in milliseconds.
        proposal_latency,
        /// Time from zxid assignment until this leader commits the transaction, in milliseconds.
        quorum_ack_latency,
        /// Time from zxid assignment until this server learns of the commit, in milliseconds.
        commit_propagation_latency,
        /// Time from zxid assignment until this server applies the transaction, in milliseconds.
        propagation_latency,
    }
}

impl Metrics {
    /// Returns the summary that counts the watches triggered by an event type.
    pub(in crate::pipeline) fn triggered_watches(&self, event: EventType) -> &Summary {
        match event {
            EventType::NodeCreated => &self.node_created_watch_count,
            EventType::NodeDeleted => &self.node_deleted_watch_count,
            EventType::NodeDataChanged => &self.node_changed_watch_count,
            _ => &self.node_children_watch_count,
        }
    }

    /// Counts completed requests, if their opcode has a metric.
    pub(in crate::pipeline) fn count_requests(&self, op: OpCode, count: u64) {
        let counter = match op {
            OpCode::AddWatch => &self.op_count_add_watch,
            OpCode::CheckWatches => &self.op_count_check_watches,
            OpCode::CloseSession => &self.op_count_close_session,
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => {
                &self.op_count_create
            }
            OpCode::Delete => &self.op_count_delete,
            OpCode::Exists => &self.op_count_exists,
            OpCode::GetAcl => &self.op_count_get_acl,
            OpCode::GetAllChildrenNumber => &self.op_count_get_all_children_number,
            OpCode::GetChildren | OpCode::GetChildren2 => &self.op_count_get_children,
            OpCode::GetData => &self.op_count_get_data,
            OpCode::GetEphemerals => &self.op_count_get_ephemerals,
            OpCode::Multi => &self.op_count_multi,
            OpCode::MultiRead => &self.op_count_multi_read,
            OpCode::Ping => &self.op_count_ping,
            OpCode::Reconfig => &self.op_count_reconfig,
            OpCode::RemoveWatches => &self.op_count_remove_watches,
            OpCode::SetAcl => &self.op_count_set_acl,
            OpCode::SetData => &self.op_count_set_data,
            OpCode::SetWatches | OpCode::SetWatches2 => &self.op_count_set_watches,
            OpCode::Sync => &self.op_count_sync,
            OpCode::WhoAmI => &self.op_count_who_am_i,
            _ => return,
        };
        if count > 0 {
            counter.add(count);
        }
    }

    /// Returns the total of all per-opcode request counters.
    pub(crate) fn all_requests(&self) -> Metric<'static> {
        let kinds = self.all().filter(|kind| kind.name.starts_with("op_count_"));
        let counts = kinds.map(|kind| match kind.value {
            Value::Counter(count) => count,
            _ => 0,
        });
        Metric {
            name: "op_count_total",
            help: "Sum of all other op_count metrics.",
            label: None,
            value: Value::Counter(counts.sum()),
        }
    }

    /// Records the recovery statistics from startup.
    pub(crate) fn count_start(&self, report: &RecoveryReport) {
        self.dbinittime.took(report.elapsed);
        self.startup_snap_load_time.took(report.loading);
        self.startup_txns_load_time
            .took(report.elapsed.saturating_sub(report.loading));
        self.startup_txns_loaded.add(report.replayed, 1);
    }
}
