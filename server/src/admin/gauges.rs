//! Gauges of the service, the ensemble and the process, sampled when metrics are requested.

pub(super) mod quotas;

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use super::process;
use crate::membership::Roster;
use crate::pipeline::monitoring::metrics::{Metric, Number, Value};
use crate::pipeline::{Mode, Service};
use crate::platform::{self, Memory};

/// ZooKeeper's node table holds the root under two names, so its znode count includes it twice.
pub(super) const COUNTED_TWICE: usize = 1;

/// Builds an array of gauges. Each doc comment becomes the metric's help text.
macro_rules! gauges {
    ($( $(#[doc = $help:literal])+ $name:ident = $value:expr, )+) => {
        [$( Metric {
            name: stringify!($name),
            help: concat!($($help),+),
            label: None,
            value: Value::Gauge($value.into()),
        } ),+]
    };
}

/// Returns the remaining validity of the server's certificates, if it has any. It is reported even
/// when the server is not serving, because an expired certificate may be the cause.
pub(super) fn certificate(service: &Service) -> Option<Metric<'static>> {
    let ends = service.telemetry.stats.certificate_ends();
    let end = ends.lock().values().min().copied()?;
    let end = end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let left = i64::try_from(end).unwrap_or(i64::MAX) - service.clock.time_of_day() / 1000;
    let [metric] = gauges! {
        /// Seconds until the first of this server's certificates expires, if it uses TLS.
        certificate_seconds_left = left,
    };
    Some(metric)
}

/// Samples the service's gauges. Returns none if the server is not serving requests.
pub(super) fn of_service(service: &Service) -> Vec<Metric<'static>> {
    if !service.is_open() && !service.is_read_only() {
        return Vec::new();
    }
    let usage = service.replay.disk_usage();
    let (nodes, size, sessions, ephemerals) = {
        let tree = service.tree();
        let sessions = tree.sessions().len();
        let ephemerals = tree.ephemeral_count();
        (tree.len(), tree.size(), sessions, ephemerals)
    };
    let stats = &service.telemetry.stats;
    let metrics = &service.telemetry.metrics;
    let latency = &stats.latency;
    let [last_response, min_response, max_response] = stats.responses.get();
    let mut gauges = Vec::from(gauges! {
        /// Average request latency, in milliseconds.
        avg_latency = Number::rounded(latency.average()),
        /// Minimum request latency, in milliseconds.
        min_latency = latency.min(),
        /// Maximum request latency, in milliseconds.
        max_latency = latency.max(),
        /// Requests received from clients.
        packets_received = stats.received.load(Relaxed),
        /// Responses and watch events sent to clients.
        packets_sent = stats.sent.load(Relaxed),
        /// Open client connections.
        num_alive_connections = service.connections.len(),
        /// Requests awaiting a response.
        outstanding_requests = stats.outstanding.load(Relaxed),
        /// Size of the last client response, in bytes.
        last_client_response_size = last_response,
        /// Size of the smallest client response, in bytes.
        min_client_response_size = min_response,
        /// Size of the largest client response, in bytes.
        max_client_response_size = max_response,
        /// Client TLS handshakes in progress.
        outstanding_tls_handshake = stats.tls_handshakes.load(Relaxed),
        /// Failed client TLS handshakes.
        auth_failed_count = metrics.unsuccessful_handshake.get(),
        /// Time in the current role, in milliseconds.
        uptime = service.status.mode_age(),
        /// Number of znodes; the root counts twice.
        znode_count = nodes + COUNTED_TWICE,
        /// Watches set by this server's clients.
        watch_count = service.watches.lock().total(),
        /// Number of ephemeral znodes.
        ephemerals_count = ephemerals,
        /// Total size of all paths and data, in bytes.
        approximate_data_size = size,
        /// Number of global sessions.
        global_sessions = sessions,
        /// Number of local sessions on this server.
        local_sessions = service.sessions.table.local().len(),
        /// Probability that a new connection is randomly dropped; always 0.
        connection_drop_probability = Number::Float(0.0),
        /// Maximum number of open file descriptors.
        max_file_descriptor_count = process::max_files(),
        /// Copies in `replaced` with committed data that a leader's history lacked.
        diverged_copies = usage.diverged_copies,
        /// Transaction log files in which this server has found a corrupt record.
        corrupt_log_files = usage.corrupt_logs,
        /// Configured metrics ports that could not be bound at startup.
        unbound_metrics_ports = stats.unbound_metrics_ports.load(Relaxed),
    });
    optional_gauges(service, usage.free, &mut gauges);
    if let Some(roster) = service.roster() {
        gauges_of_member(service, roster, &mut gauges);
    }
    gauges
}

/// Adds the gauges that depend on a setting or on the operating system.
fn optional_gauges(service: &Service, free_disk: Option<u64>, gauges: &mut Vec<Metric<'static>>) {
    if let Some(limit) = service.config.memory_limit {
        gauges.extend(gauges! {
            /// Memory that counts toward `memoryLimit`, if that is set, in bytes.
            tree_memory_bytes = service.tree().memory(),
            /// The value of `memoryLimit`, if it is set, in bytes.
            tree_memory_limit_bytes = limit,
        });
    }
    if let Some(audit) = &service.audit {
        gauges.extend(gauges! {
            /// Audit lines that were dropped because the log was blocked, if auditing is enabled.
            audit_lines_lost = audit.lost(),
        });
    }
    if let Some(open) = platform::open_files() {
        gauges.extend(gauges! {
            /// Number of open file descriptors.
            open_file_descriptor_count = open,
        });
    }
    if let Some(free) = free_disk {
        gauges.extend(gauges! {
            /// Free space on the data or transaction log disk, whichever is lower, in bytes.
            disk_free_bytes = free,
        });
    }
}

/// Adds the gauges of the ensemble, as seen by this member.
fn gauges_of_member(service: &Service, roster: &Roster, gauges: &mut Vec<Metric<'static>>) {
    let leads = service.mode() == Mode::Leading;
    let voters = roster.committed().members.voters().count();
    // Learners are counted only once they are synchronized.
    let [followers, others, observers] = roster.learners();
    gauges.extend(gauges! {
        /// Number of voting members.
        quorum_size = voters,
        /// Observers synchronized with this server.
        synced_observers = observers,
        /// Servers of other ensembles that have contacted this one in the last minute.
        foreign_servers = service.quorum.foreign_servers(),
    });
    if !leads {
        return;
    }
    let [last_proposal, min_proposal, max_proposal] = service.telemetry.stats.proposals.get();
    gauges.extend(gauges! {
        /// Time since this server became leader, in milliseconds.
        leader_uptime = service.status.mode_age(),
        /// Followers and observers of this leader.
        learners = followers + others + observers,
        /// Followers and observers of this leader: the name of `learners` before ZooKeeper 3.6.
        followers = followers + others + observers,
        /// Voting followers synchronized with this leader.
        synced_followers = followers,
        /// Synchronized followers that do not vote yet.
        synced_non_voting_followers = others,
        /// Sync requests waiting for earlier proposals to commit.
        pending_syncs = service.quorum.pending_syncs(),
        /// Size of the last proposal, in bytes.
        last_proposal_size = last_proposal,
        /// Size of the smallest proposal, in bytes.
        min_proposal_size = min_proposal,
        /// Size of the largest proposal, in bytes.
        max_proposal_size = max_proposal,
    });
}

/// Returns the process metrics, under the standard names of Prometheus client libraries.
pub(super) fn of_process(service: &Service) -> Vec<Metric<'static>> {
    let memory = Memory::now();
    let mut metrics = Vec::from(gauges! {
        /// Total CPU time, in seconds.
        process_cpu_seconds_total = Number::Float(platform::cpu_seconds()),
        /// Process start time, in seconds since the Unix epoch.
        process_start_time_seconds = Number::Float(service.telemetry.created as f64 / 1000.0),
        /// Number of open file descriptors.
        process_open_fds = platform::open_files().unwrap_or(0),
        /// Maximum number of open file descriptors.
        process_max_fds = process::max_files(),
        /// Virtual memory size, in bytes.
        process_virtual_memory_bytes = memory.reserved,
        /// Resident memory size, in bytes.
        process_resident_memory_bytes = memory.resident,
    });
    // There is no JVM, but existing alerts monitor heap usage under both the old and the new names.
    let heap = gauges! {
        /// Memory allocated by the process, in bytes.
        jvm_memory_bytes_used = memory.allocated,
        /// Memory limit of the process, in bytes.
        jvm_memory_bytes_max = memory.limit,
        /// Memory allocated by the process, in bytes.
        jvm_memory_used_bytes = memory.allocated,
        /// Memory limit of the process, in bytes.
        jvm_memory_max_bytes = memory.limit,
    };
    metrics.extend(heap.map(|metric| Metric {
        label: Some(("area", Cow::Borrowed("heap"))),
        ..metric
    }));
    metrics
}
