//! Leadership confirmation before a `sync` response, like Raft's ReadIndex.
//!
//! Another leader may have been elected and committed transactions that this one has never seen.
//! The leader therefore pings all learners and waits for a quorum of responses. None of those
//! learners had accepted a newer epoch, so no other leader had committed anything when the round
//! started. `sync`s that arrive during a round share the next one.
//!
//! Committing a transaction proposed after the `sync` proves the same, and so does the request of a
//! follower that is a [quorum](super::quorum_of_two) with the leader.

use std::collections::VecDeque;

use quorate_proto::Zxid;

use super::Leader;
use super::learner_progress::{JoinStage, LeaderStatus, LearnerProgress};
use crate::peer_state::PeerState;
use crate::{Link, Output};

/// Rounds of PINGs that confirm the leader, counted from 1.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct HeartbeatRounds {
    started: u64,
    pub(super) completed: u64,
    /// The highest heartbeat round that a pending `sync` needs to confirm leadership.
    requested: u64,
    /// The `sync`s of the leader's own clients.
    syncs: PendingSyncs,
}

impl HeartbeatRounds {
    /// Returns whether a round is in progress.
    pub(super) fn is_open(&self) -> bool {
        self.started > self.completed
    }
}

/// Pending `sync`s, in order.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct PendingSyncs(VecDeque<PendingSync>);

/// A `sync` that waits until everything up to `zxid` is committed, and for a round.
#[derive(Debug, Clone, Copy, Hash)]
struct PendingSync {
    zxid: Zxid,
    round: u64,
}

impl PendingSyncs {
    /// Removes the `sync`s that are complete for a receiver that has all commits up to
    /// `commit_sent`, and returns their number.
    pub(super) fn take_answerable(&mut self, commit_sent: Zxid, status: &LeaderStatus) -> usize {
        let ready = |sync: &PendingSync| {
            let confirmed = sync.round <= status.confirmed_round || sync.zxid < status.committed;
            sync.zxid <= commit_sent && confirmed
        };
        let count = self.0.iter().take_while(|sync| ready(sync)).count();
        self.0.drain(..count);
        count
    }
}

impl Leader {
    /// Handles a `sync` of a learner, or of a client of the leader itself.
    pub(crate) fn sync(&mut self, member: &mut PeerState, epoch: u32, link: Option<Link>) {
        if !self.is_active() || epoch != self.epoch {
            return;
        }
        let zxid = member.history.last();
        let round = self.rounds.started + 1;
        let status = self.status(member);
        let syncs = match link.map(|link| self.learners.get_mut(&link)) {
            None => &mut self.rounds.syncs,
            Some(Some(learner)) if learner.is_quorum_with_leader(member) => {
                learner.syncs.0.push_back(PendingSync { zxid, round: 0 });
                return learner.answer_syncs(member, &status);
            }
            Some(Some(learner)) if learner.stage == JoinStage::Serving => &mut learner.syncs,
            Some(_) => return,
        };
        syncs.0.push_back(PendingSync { zxid, round });
        self.rounds.requested = round;
        self.confirm_leadership(member);
    }

    /// Returns the number of pending `sync`s.
    pub(crate) fn pending_syncs(&self) -> usize {
        let of_learners = self.learners.values().map(|learner| learner.syncs.0.len());
        self.rounds.syncs.0.len() + of_learners.sum::<usize>()
    }

    /// Completes the current round if a quorum has responded, and starts the next if a `sync` is
    /// waiting for it.
    pub(super) fn confirm_leadership(&mut self, member: &mut PeerState) {
        loop {
            if !self.rounds.is_open() {
                if self.rounds.requested == self.rounds.started {
                    return;
                }
                self.rounds.started += 1;
                for learner in self.learners.values_mut() {
                    learner.begin_round(member);
                }
            }
            if !self.is_quorum(member, LearnerProgress::has_confirmed) {
                return;
            }
            self.rounds.completed = self.rounds.started;
            self.answer_syncs(member);
        }
    }

    /// Responds to the completed `sync`s.
    pub(super) fn answer_syncs(&mut self, member: &mut PeerState) {
        let status = self.status(member);
        for learner in self.learners.values_mut() {
            learner.answer_syncs(member, &status);
        }
        let count = self.rounds.syncs.take_answerable(status.committed, &status);
        member.out.extend((0..count).map(|_| Output::Synced));
    }
}
