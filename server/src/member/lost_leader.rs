//! The warning about a leader that was lost without a leadership transfer.

use crate::zab::{Millis, QuorumPeer, ServerId};

/// How long the warning waits for the next leader. When an operator stops the whole ensemble, the
/// last member briefly outlives its leader or its quorum, and that is no fault.
const GRACE: Millis = 2000;

/// A loss that has not been logged yet.
#[derive(Debug)]
pub(super) struct LostLeader {
    /// The leader, which may be this member.
    pub(super) leader: ServerId,
    pub(super) reason: &'static str,
    pub(super) at: Millis,
}

impl LostLeader {
    /// Returns true once the member has another leader, or has been without one for too long.
    pub(super) fn is_confirmed(&self, peer: &QuorumPeer, now: Millis) -> bool {
        peer.epoch() != 0 || now >= self.at + GRACE
    }

    /// Logs the loss on the member `own_id`.
    pub(super) fn warn(&self, own_id: ServerId, now: Millis) {
        let leader = self.leader;
        let reason = self.reason;
        let ms_ago = now.saturating_sub(self.at);
        if leader == own_id {
            tracing::warn!(reason, ms_ago, "this server lost its leadership");
        } else {
            tracing::warn!(%leader, reason, ms_ago, "lost the leader");
        }
    }
}
