//! Settings and votes for tests, and shortcuts into states that they could reach only slowly.

use quorate_proto::Zxid;

use crate::peer_state::RoleEnded;
use crate::{Millis, QuorumPeer, ServerId, Settings};

/// Returns the default settings of a voter.
pub fn settings(id: i64) -> Settings {
    Settings {
        id: ServerId(id),
        tick: 2000,
        init_limit: 20_000,
        sync_limit: 10_000,
        silence_limit: 700,
        connect_limit: 5_000,
        disk_limit: 1_000,
        notification_interval: (200, 60_000),
        finalize_wait: 200,
        commit_log_count: 500,
        commit_log_bytes: 1 << 20,
        chunk_bytes: 256 << 10,
        force_snapshot: false,
        unanimous_bootstrap: false,
        observer: false,
        reconfig: false,
    }
}

/// Builds the vote of a Quorate server, without a configuration.
#[macro_export]
macro_rules! vote {
    ($state:expr, leader: $leader:expr, zxid: $zxid:expr, round: $round:expr, epoch: $epoch:expr) => {
        $crate::election::Notification {
            state: $state,
            leader: $crate::ServerId($leader),
            zxid: quorate_proto::Zxid($zxid),
            round: $round,
            epoch: $epoch,
            format: 2,
            config: bytes::Bytes::new(),
            proposed: bytes::Bytes::new(),
            features: $crate::Features::ALL,
            is_serving: false,
            is_founding: false,
            awaited: Vec::new(),
            ensemble_id: $crate::EnsembleId::NONE,
        }
    };
}

impl QuorumPeer {
    /// Changes the length of a tick, but none of the limits.
    pub fn set_tick(&mut self, tick: Millis) {
        self.member.settings.tick = tick;
    }

    /// Replaces the history by one that ends at `zxid`.
    pub fn skip_to(&mut self, zxid: Zxid) {
        self.member.history.reset_to(zxid);
    }

    /// Behaves as if the member had served with its current history.
    pub fn assume_served(&mut self) {
        self.member.note_committed();
    }

    /// Ends the role, so that the member connects to `leader` without an election.
    pub fn turn_to(&mut self, leader: ServerId, reason: &'static str) {
        self.end_role(RoleEnded::turning_to(Some(leader), reason));
    }
}
