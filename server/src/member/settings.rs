//! Derives the settings of a [`QuorumPeer`](crate::zab::QuorumPeer) from `zoo.cfg`.

use std::time::Duration;

use crate::config::{Config, PeerType};
use crate::pipeline::millis;
use crate::zab::Settings;

/// A leader with a large backlog steps down if a log write takes longer than this.
const MAX_LOG_WRITE_TIME: Duration = Duration::from_secs(1);
/// How long an election waits for a better vote.
const FINALIZE_WAIT: Duration = Duration::from_millis(200);
/// The maximum size of the transactions cached for reconnecting learners.
const COMMIT_LOG_BYTES: usize = 64 << 20;
/// The number of bytes sent to a learner before its link must report that it has drained.
const CHUNK_BYTES: usize = 256 << 10;
/// The minimum number of cached transactions, regardless of `commitLogCount`.
const COMMIT_LOG_COUNT: usize = 500;

/// Returns the Zab settings for a server's configuration.
pub fn settings(config: &Config) -> Settings {
    let ticks = |count: u32| millis(config.tick_time * count);
    Settings {
        id: config.server_id(),
        tick: millis(config.tick_time),
        init_limit: ticks(config.init_limit),
        sync_limit: ticks(config.sync_limit),
        silence_limit: if config.leader_silence_limit.is_zero() {
            ticks(config.sync_limit)
        } else {
            millis(config.leader_silence_limit)
        },
        connect_limit: ticks(
            config
                .connect_to_learner_master_limit
                .unwrap_or(config.init_limit),
        ),
        disk_limit: millis(MAX_LOG_WRITE_TIME),
        notification_interval: (
            millis(config.min_notification_interval),
            millis(config.max_notification_interval),
        ),
        finalize_wait: millis(FINALIZE_WAIT),
        commit_log_count: (config.commit_log_count as usize).max(COMMIT_LOG_COUNT),
        commit_log_bytes: COMMIT_LOG_BYTES,
        chunk_bytes: CHUNK_BYTES,
        force_snapshot: config.force_snapshot_sync,
        observer: config.peer_type == PeerType::Observer,
        reconfig: config.reconfig_enabled,
        unanimous_bootstrap: config.unanimous_bootstrap,
    }
}
