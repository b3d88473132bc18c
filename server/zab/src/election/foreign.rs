//! Votes from a server of another ensemble (spec: election, section 10.2).
//!
//! Such a vote is never counted. It can only show that the receiver is the one in the wrong place.

use quorate_proto::Zxid;

use super::Notification;
use super::rival::is_same_server;
use super::view::View;
use super::vote::{ReceivedVote, Vote};
use crate::{EnsembleId, Membership, Millis, Role, ServerId};

/// The vote of a server that serves in another ensemble.
#[derive(Debug, Clone, Copy)]
pub(super) struct ForeignVote {
    ensemble_id: EnsembleId,
    received: ReceivedVote,
}

impl View {
    /// Records a foreign vote. Returns it if the member is to join that ensemble.
    pub(super) fn count_foreign(
        &mut self,
        now: Millis,
        from: ServerId,
        notification: &Notification,
    ) -> Option<Vote> {
        if !self.is_candidate(from) {
            return None;
        }
        let (ensemble_id, claim) = (notification.ensemble_id, ReceivedVote::from(notification));
        self.voters.entry(from).report.foreign = notification.is_serving.then_some(ForeignVote {
            ensemble_id,
            received: claim,
        });
        let role_of = |sid: ServerId| {
            let vote = self.voters[sid].report.foreign?;
            let agrees = vote.ensemble_id == ensemble_id && vote.received.agrees(&claim);
            agrees.then_some(vote.received.state)
        };
        // Rule `follow-quorum`: without these voters, the member's own ensemble has no quorum.
        let is_led = role_of(claim.vote.leader) == Some(Role::Leading)
            && self.is_quorum(|sid| role_of(sid).is_some());
        // A history of a later epoch may be a restore that the others have missed.
        let is_behind =
            i64::from(self.candidacy.last_zxid.max(Zxid(0)).epoch()) <= claim.vote.epoch;
        if !is_led || !is_behind || now < self.next_join_at {
            return None;
        }
        // The voters may have called this member at a stale address. Its own address for their leader
        // then leads elsewhere, and its own ensemble needs time for an election.
        self.next_join_at = now + self.settings.sync_limit;
        Some(claim.vote)
    }

    /// Returns the configuration in a foreign vote, if the member is to adopt it.
    pub(super) fn forgotten_config(
        &self,
        from: ServerId,
        vote: &Notification,
    ) -> Option<Membership> {
        // Rule `unused-ensemble`: members that have lost a reconfiguration with their disks may have
        // founded this ensemble. Without a transaction, it has nothing to lose.
        if self.candidacy.last_zxid != Zxid(0) {
            return None;
        }
        self.other_config(from, &vote.config).filter(|theirs| {
            let [ours, listed] =
                [&self.configs.committed, theirs].map(|it| it.members.servers.get(&self.id));
            let is_listed = ours.zip(listed).is_some_and(|(a, b)| is_same_server(a, b));
            is_listed && theirs.is_change() && self.is_newer(theirs)
        })
    }

    /// Returns whether the voters that have reported belong to different ensembles.
    pub(super) fn hears_two_ensembles(&self) -> bool {
        let ids = || self.voters.iter().map(|(_, it)| it.report.ensemble_id);
        ids().any(|one| ids().any(|other| one.is_foreign(other)))
    }
}
