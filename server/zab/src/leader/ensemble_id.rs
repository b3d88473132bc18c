//! The agreement on an ensemble id: single-decree Paxos, with the epoch as the ballot
//! (spec: election, section 10.1).
//!
//! ```text
//! leader                                   each learner of a quorum
//!                  <- FOLLOWERINFO         reports the newest proposal that it has stored
//! stores it        PROPOSEID ->            stores it
//!                  <- PROPOSEID
//! takes the id     COMMITID ->             takes the id
//! ```
//!
//! A learner that serves has accepted this epoch, so it stores no proposal of an earlier one. Once
//! a quorum has stored a proposal, every later leader finds it, and proposes it again. Members can
//! therefore never take two different ids, which would keep them from electing a leader.
//!
//! An id shuts out every server with another one, so the leader starts the agreement only once its
//! history is worth that protection.

use super::Leader;
use super::learner_progress::{JoinStage, LearnerProgress};
use crate::logging::event;
use crate::peer_state::PeerState;
use crate::{EnsembleId, Entry, IdProposal, Packet};

/// A learner's part in the agreement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum IdStage {
    /// It knows no ensemble ids.
    Unsupported,
    /// It has reported this proposal.
    Reported(IdProposal),
    /// It was sent the leader's proposal.
    Proposed,
    /// It has stored that proposal.
    Accepted,
    /// It was sent the agreed id.
    Informed,
}

impl Leader {
    /// Returns the id with which this leader starts its epoch.
    pub(super) fn initial_id(member: &PeerState) -> EnsembleId {
        match member.ensemble_id().joined() {
            // Rule `single-server`: with numbers, servers that were each tried out alone could not
            // form an ensemble. Without an id, they could win the election of an existing one.
            EnsembleId::NONE if member.in_use.members.servers.len() == 1 => {
                EnsembleId::SINGLE_SERVER
            }
            id => id,
        }
    }

    /// Continues the agreement after a learner has joined or responded, a disk write has completed,
    /// or the first write of a client is committed.
    pub(crate) fn agree_on_id(&mut self, member: &mut PeerState) {
        if self.proposed_id.is_none() && !member.ensemble_id().is_agreed() {
            self.proposed_id = self.propose_id(member);
        }
        if let Some(id) = self.proposed_id
            && member.is_identity_durable()
            && self.is_quorum(member, |it| it.id_stage == IdStage::Accepted)
        {
            event!(INFO, %id, "the members have agreed on the ensemble id");
            self.proposed_id = None;
            member.take_id(self.epoch, id);
        }
        let id = member.ensemble_id();
        let serving = self.learners.values_mut();
        for learner in serving.filter(|it| it.stage == JoinStage::Serving) {
            let (packet, stage) = match (learner.id_stage, self.proposed_id) {
                (IdStage::Unsupported | IdStage::Informed, _) => continue,
                _ if id.is_agreed() => (Packet::CommitId(id), IdStage::Informed),
                (IdStage::Reported(_), Some(id)) => (Packet::ProposeId(id), IdStage::Proposed),
                _ => continue,
            };
            learner.id_stage = stage;
            member.send(learner.link, packet);
        }
    }

    /// Chooses and stores a proposal, once a quorum has reported.
    fn propose_id(&self, member: &mut PeerState) -> Option<EnsembleId> {
        let report_of = |learner: &LearnerProgress| match learner.id_stage {
            IdStage::Reported(proposal) if learner.stage == JoinStage::Serving => Some(proposal),
            _ => None,
        };
        let reports = || self.learners.values().filter_map(report_of);
        let is_alone =
            member.ensemble_id() == EnsembleId::SINGLE_SERVER && reports().next().is_none();
        if is_alone || !self.is_quorum(member, |it| report_of(it).is_some()) {
            return None;
        }
        let own = member.ensemble_id().joined();
        // Rule `reuse-proposal`: a member that is down may have taken it. One from before a restore
        // is the id of the original.
        let is_reusable = |it: &IdProposal| it.id.is_agreed() && !it.id.is_foreign(own);
        let proposals = reports().chain([member.identity.proposal]);
        let newest = proposals.filter(is_reusable).max();
        if !self.deserves_id(member, newest.is_some()) {
            return None;
        }
        let id = newest.map_or_else(|| member.draw_id(own), |newest| newest.id);
        member.accept_id(self.epoch, id);
        Some(id)
    }

    /// Returns whether the ensemble should have an id now. `has_proposal` is whether an earlier leader
    /// has proposed one.
    fn deserves_id(&self, member: &PeerState, has_proposal: bool) -> bool {
        let applied = member.history.applied();
        if self.first_write.is_some_and(|first| first <= applied) {
            return true;
        }
        let is_serving = |sid| {
            let mut learners = self.learners.values();
            sid == member.id() || learners.any(|it| it.sid == sid && it.stage == JoinStage::Serving)
        };
        let has_all_voters = member
            .in_use
            .members
            .voters()
            .all(|(sid, _)| is_serving(sid));
        let is_restored = member.ensemble_id().joined() != EnsembleId::NONE;
        // Rule `id-after-write`: these members may have lost their disks, or have older copies. Until a
        // client writes, an absent voter must still be able to bring its history back.
        self.inherits_client_data && (has_proposal || is_restored || has_all_voters)
    }

    /// Records the first write of a client among the entries that the leader is about to propose.
    pub(super) fn note_first_write(&mut self, member: &PeerState, entries: &[Entry]) {
        if self.first_write.is_none() && !member.ensemble_id().is_agreed() {
            let first = entries.iter().find(|entry| entry.is_client_write());
            self.first_write = first.map(|entry| entry.zxid);
        }
    }
}
