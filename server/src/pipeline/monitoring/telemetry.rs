//! Everything that a server records for its operators.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::hosts::Hosts;
use super::load::Load;
use super::metrics::Metrics;
use super::stats::{LocalSizeStats, Stats};
use crate::clock::{Clock, millis};
use crate::config::Config;
use crate::txn::QuotaRefusals;
use crate::zab::Input;

/// A server's metrics and statistics.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) metrics: Metrics,
    pub(crate) stats: Stats,
    pub(crate) hosts: Hosts,
    pub(crate) load: Load,
    pub(crate) quota_refusals: Arc<QuotaRefusals>,
    /// When recording started, in milliseconds since the Unix epoch.
    pub(crate) created: i64,
    fsync_warning_threshold: Duration,
    clock: Clock,
}

impl Telemetry {
    pub(in crate::pipeline) fn new(config: &Config, clock: Clock) -> Self {
        Telemetry {
            metrics: Metrics::default(),
            stats: Stats::default(),
            hosts: Hosts::default(),
            load: Load::new(millis(config.fsync_warning_threshold)),
            quota_refusals: Arc::default(),
            created: clock.time_of_day(),
            fsync_warning_threshold: config.fsync_warning_threshold,
            clock,
        }
    }

    /// Records an fsync that made `txns` transactions durable.
    pub(crate) fn count_fsync(&self, txns: u64, took: Duration) {
        let metrics = &self.metrics;
        metrics.fsynctime.took(took);
        let is_slow = took > self.fsync_warning_threshold;
        self.stats.slow_syncs.fetch_add(is_slow.into(), Relaxed);
        metrics.sync_processor_request_queued.add(txns);
        metrics.sync_processor_batch_size.add(txns, 1);
    }

    /// Records the number and the sizes of a leader's proposals.
    pub(in crate::pipeline) fn count_proposals(&self, proposals: &[Input]) {
        let mut sizes = LocalSizeStats::default();
        for input in proposals {
            if let Input::Propose { entries, .. } = input {
                for entry in entries {
                    sizes.add(entry.bytes.len());
                }
                self.metrics.proposal_count.add(entries.len() as u64);
            }
        }
        self.stats.proposals.add(&sizes);
    }

    /// Calls `log` unless a host has exceeded its rate limit. See [`Hosts::log`].
    pub(in crate::pipeline) fn log_about(&self, host: IpAddr, log: impl FnOnce(Option<u64>)) {
        self.hosts.log(host, self.clock.now(), log);
    }
}
