//! The timeouts and limits of the protocol.

use super::{Millis, ServerId};

/// The protocol settings of a member. Durations are in milliseconds.
#[derive(Debug, Clone, Hash)]
pub struct Settings {
    /// The member's own id.
    pub id: ServerId,
    /// The unit of the following limits (`tickTime`).
    pub tick: Millis,
    /// The timeout for discovery and synchronization (`initLimit` ticks).
    pub init_limit: Millis,
    /// The timeout for heartbeats and ACKs (`syncLimit` ticks).
    pub sync_limit: Millis,
    /// The initial heartbeat timeout for a Quorate leader. A value of `sync_limit` or more disables
    /// fast failure detection.
    pub silence_limit: Millis,
    /// How long a learner tries to reach its leader (`connectToLearnerMasterLimit` ticks).
    pub connect_limit: Millis,
    /// How long a large backlog of committed entries may wait for this leader's disk before it steps
    /// down. A small one may wait for `sync_limit`.
    pub disk_limit: Millis,
    /// The minimum and maximum interval for resending votes.
    pub notification_interval: (Millis, Millis),
    /// How long an election waits for a better vote once a quorum has agreed, if other voters are
    /// reachable.
    pub finalize_wait: Millis,
    /// How many committed transactions are kept in memory for learners that reconnect
    /// (`commitLogCount`).
    pub commit_log_count: usize,
    /// The maximum total size of those transactions.
    pub commit_log_bytes: usize,
    /// The number of bytes sent to a learner before its link must report that it has drained.
    pub chunk_bytes: usize,
    /// Whether learners are always sent a snapshot (`forceSnapshotSync`).
    pub force_snapshot: bool,
    /// Whether this member is an observer (`peerType`).
    pub observer: bool,
    /// Whether dynamic reconfiguration is enabled (`reconfigEnabled`).
    pub reconfig: bool,
    /// Whether a member without data assumes that the ensemble has a history
    /// (`unanimousBootstrap`).
    pub unanimous_bootstrap: bool,
}
