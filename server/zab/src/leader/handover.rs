//! Leadership transfer without an election.
//!
//! ```text
//! follower 2                 leader 1                      follower 3
//! REQUEST a ->               PROPOSAL 2.7 (a) -> both
//! REQUEST b ->               proposes nothing more
//! ACK 2.7 ->                 COMMIT 2.7 -> both            <- ACK 2.7
//!                            HANDOVER to 3 -> both         leads epoch 3
//! REQUEST b -> 3
//! ```
//!
//! HANDOVER guarantees that every proposal is committed and that the receiver has seen all commits,
//! so the successor needs no election.

use super::Leader;
use super::learner_progress::{JoinStage, LearnerProgress};
use crate::peer_state::{PeerState, RoleEnded, StepResult};
use crate::{Millis, Output, Packet, ServerId};

/// A leadership transfer that is waiting for all proposals to commit.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct PendingHandover {
    pub(super) to: Option<ServerId>,
    pub(super) until: Millis,
}

/// Why a leader transfers leadership on its own initiative.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) enum Resignation {
    /// It needs a new epoch for this reason, and can succeed itself.
    NewEpoch(&'static str),
    /// Its followers commit, but its own disk makes no progress.
    StalledDisk,
}

impl Leader {
    /// Requests that the service stop proposing, so that a new epoch can start.
    pub(super) fn resign(&mut self, member: &mut PeerState, resignation: Resignation) {
        if self.resignation.is_some() || self.handover.is_some() {
            return;
        }
        self.resignation = Some(resignation);
        let reason = match resignation {
            Resignation::NewEpoch(reason) => reason,
            Resignation::StalledDisk => "fsync is too slow",
        };
        member.out.push(Output::Resign { reason });
    }

    /// Steps down once everything is committed. Nothing more will be proposed.
    pub(crate) fn hand_over(&mut self, member: &mut PeerState, to: Option<ServerId>) -> StepResult {
        if !self.is_active() {
            return Err(RoleEnded::because("leadership transfer requested"));
        }
        let settings = &member.settings;
        let (to, limit) = match self.resignation {
            None => (to, settings.sync_limit),
            Some(Resignation::NewEpoch(_)) => (to.or(Some(member.id())), settings.sync_limit),
            // Backpressure from the disk may keep the last ACKs unread.
            Some(Resignation::StalledDisk) => (to, settings.disk_limit),
        };
        let until = member.now + limit;
        self.handover.get_or_insert(PendingHandover { to, until });
        self.try_hand_over(member)
    }

    /// Returns whether this member could transfer leadership now and then stop: the remaining
    /// voters are a quorum and support HANDOVER.
    pub(crate) fn can_hand_over(&self, member: &PeerState) -> bool {
        self.is_quorum_without_itself(member, understands_handover)
            && self.handover_obstacle(member, None).is_none()
    }

    /// Returns whether a transfer may soon be possible: a quorum is connected, and none of it is
    /// known to lack HANDOVER support.
    pub(crate) fn may_hand_over(&self, member: &PeerState) -> bool {
        self.is_quorum_without_itself(member, |r| {
            let is_known = r.stage > JoinStage::AwaitingEpochAck;
            r.stage >= JoinStage::Introduced && (!is_known || r.features.extended())
        })
    }

    /// Returns why no follower, or not the one named by `to`, can take over.
    fn handover_obstacle(&self, member: &PeerState, to: Option<ServerId>) -> Option<&'static str> {
        if !self.is_quorum(member, understands_handover) {
            return Some("cannot transfer leadership: no quorum supports HANDOVER");
        }
        let mut learners = self.learners.values();
        let has_successor =
            to == Some(member.id()) || learners.any(|r| can_take_over(member, to, r));
        (!has_successor).then_some("cannot transfer leadership: no eligible follower")
    }

    /// Ends the role in favor of an up-to-date follower, if there is one.
    pub(super) fn try_hand_over(&mut self, member: &mut PeerState) -> StepResult {
        let Some(handover) = self.handover else {
            return Ok(());
        };
        if let Some(obstacle) = self.handover_obstacle(member, handover.to) {
            return Err(RoleEnded::because(obstacle));
        }
        let last = member.history.last();
        if member.history.applied() < last {
            return Ok(());
        }
        let reason = "transferring leadership";
        if handover.to == Some(member.id()) {
            return self.end_in_favour_of(member, member.id(), reason);
        }
        let ready = self.learners.values().filter(|r| {
            can_take_over(member, handover.to, r) && r.acked >= last && r.has_sent_commit(last)
        });
        match ready.map(|learner| learner.sid).max() {
            Some(to) => self.end_in_favour_of(member, to, reason),
            None => Ok(()),
        }
    }

    /// Ends the role and sends HANDOVER to all extended learners that have seen every commit. It
    /// guarantees that none of their other requests was or will be executed.
    pub(super) fn end_in_favour_of(
        &mut self,
        member: &mut PeerState,
        to: ServerId,
        reason: &'static str,
    ) -> StepResult {
        for (link, learner) in &self.learners {
            if understands_handover(learner) && learner.has_sent_commit(member.history.last()) {
                member.send(*link, Packet::HandOver { to });
            }
        }
        Err(RoleEnded {
            reason,
            next_leader: Some(to),
            handed_over: true,
        })
    }
}

fn understands_handover(learner: &LearnerProgress) -> bool {
    learner.stage == JoinStage::Serving && learner.features.extended()
}

/// Returns whether this learner can be the next leader once it has caught up.
fn can_take_over(member: &PeerState, to: Option<ServerId>, learner: &LearnerProgress) -> bool {
    let named = to.is_none_or(|to| to == learner.sid);
    let is_electable = !learner.observer && member.in_use.is_electable(learner.sid);
    named && is_electable && understands_handover(learner)
}
