//! The broadcast phase: proposing and committing transactions
//! (spec: quorum protocol, sections 6 and 9).

use quorate_proto::Zxid;

use super::Leader;
use super::handover::Resignation;
use super::learner_progress::{JoinStage, LearnerProgress, UNSENT};
use crate::follows;
use crate::peer_state::{PeerState, RoleEnded, StepResult};
use crate::{Entry, Link, Output, ServerId};

/// The zxid counter at which the leader starts a new epoch to avoid a rollover. It may lead that
/// epoch itself.
const LAST_COUNTER: u32 = 0xffff_0000;

impl Leader {
    /// Logs and broadcasts transactions whose zxids are assigned.
    pub(crate) fn propose(
        &mut self,
        member: &mut PeerState,
        epoch: u32,
        entries: Vec<Entry>,
    ) -> StepResult {
        let Some(newest) = entries.last().map(|entry| entry.zxid) else {
            return Ok(());
        };
        if !self.is_active() || epoch != self.epoch || self.handover.is_some() {
            return Ok(());
        }
        let mut last = member.history.last();
        for entry in &entries {
            if !follows(last, entry.zxid) || entry.zxid.epoch() != epoch {
                return Err(RoleEnded::because("proposed zxids are not consecutive"));
            }
            last = entry.zxid;
        }
        let changes = entries.iter().filter(|entry| entry.is_reconfig()).count();
        if changes > usize::from(member.pending_config().is_none()) {
            return Err(RoleEnded::because(
                "reconfiguration proposed while another is uncommitted",
            ));
        }
        self.note_first_write(member, &entries);
        member.append(entries.clone())?;
        self.broadcast(member, entries, newest);
        if newest.counter() >= LAST_COUNTER {
            self.resign(
                member,
                Resignation::NewEpoch("zxid counter is about to roll over"),
            );
        }
        Ok(())
    }

    fn broadcast(&mut self, member: &mut PeerState, entries: Vec<Entry>, newest: Zxid) {
        let live = self.learners.values().filter(|r| r.is_live_follower());
        let links: Vec<Link> = live.map(|learner| learner.link).collect();
        if links.is_empty() {
            return;
        }
        let bytes = entries.iter().map(|entry| entry.bytes.len()).sum();
        member.out.push(Output::Broadcast {
            links: links.clone(),
            entries,
        });
        for link in links {
            if let Some(learner) = self.learners.get_mut(&link) {
                learner.broadcast(member, newest, bytes);
            }
        }
    }

    pub(super) fn handle_ack(
        &mut self,
        member: &mut PeerState,
        link: Link,
        zxid: Zxid,
    ) -> StepResult {
        let Some(learner) = self.learners.get_mut(&link) else {
            return Ok(());
        };
        // The start of the epoch acknowledges UPTODATE.
        if zxid == Zxid::new(self.epoch, 0) {
            return Ok(());
        }
        if zxid > learner.sent {
            self.drop_learner(member, link, UNSENT);
            return Ok(());
        }
        learner.acknowledged(member, zxid);
        self.advance_commit(member)
    }

    /// Commits all transactions that are durable on a quorum.
    pub(crate) fn advance_commit(&mut self, member: &mut PeerState) -> StepResult {
        if !self.is_active() {
            return Ok(());
        }
        while let Some(zxid) = self.committable(member) {
            self.commit(member, zxid)?;
        }
        self.announce_durable(member);
        self.try_hand_over(member)
    }

    /// Returns the newest uncommitted transaction that is durable on a quorum. A reconfiguration
    /// and all later transactions also need a quorum of the new configuration. Because it changes
    /// the voters, nothing after it is committed in the same step.
    ///
    /// ```text
    ///              durable up to
    /// leader 1     2.4              2.5 is logged, but not synced
    /// follower 2   2.5
    /// follower 3   2.3
    /// ```
    ///
    /// 2.4 is durable on a quorum (1 and 2), so it is committed and applied, and only then does the
    /// client get its response. 2.5 must wait, even though a follower has it.
    fn committable(&self, member: &PeerState) -> Option<Zxid> {
        let committed = member.history.applied();
        let durable = member.history.durable_zxid();
        let acked = self.learners.values().map(|learner| learner.acked);
        let mut candidates: Vec<Zxid> = acked.chain([durable]).filter(|z| *z > committed).collect();
        candidates.sort_unstable_by(|a, b| b.cmp(a));
        let change = member.pending_config().unwrap_or(Zxid::MAX);
        candidates.into_iter().find_map(|zxid| {
            let has_it = |sid| {
                let has = |r: &LearnerProgress| r.stage >= JoinStage::Synced && r.acked >= zxid;
                (sid == member.id() && durable >= zxid) || self.learners_with_id(sid).any(has)
            };
            let newest = if zxid < change {
                zxid
            } else if member.is_quorum(has_it) {
                return Some(change);
            } else {
                member.history.last_before(change)
            };
            (newest > committed && member.is_in_use_quorum(has_it)).then_some(newest)
        })
    }

    pub(super) fn commit(&mut self, member: &mut PeerState, zxid: Zxid) -> StepResult {
        let mut next_leader = None;
        let changes = member.pending_config() == Some(zxid);
        if changes {
            let stays = member.keeps_its_vote_and_address();
            member.activate_config_upto(zxid);
            let leader = if stays {
                member.id()
            } else {
                self.successor(member, zxid)
            };
            member.activated.push((zxid, leader));
            next_leader = (!stays).then_some(leader);
        }
        let newly_committed = member.history.applied().0 + 1..=zxid.0;
        member.apply(zxid);
        let status = self.status(member);
        for learner in self.learners.values_mut() {
            learner.committed(member, &status);
        }
        self.answer_syncs(member);
        if self
            .first_write
            .is_some_and(|first| newly_committed.contains(&first.0))
        {
            self.agree_on_id(member);
        }
        if !self.announced.is_empty() {
            self.start_syncs(member);
        }
        if changes {
            // A quorum of the new configuration may have responded already.
            self.confirm_leadership(member);
        }
        match next_leader {
            None => Ok(()),
            next => Err(RoleEnded::turning_to(next, "membership changed")),
        }
    }

    /// Returns this member's successor in the configuration in use: the voter with the longest
    /// history that includes `zxid`.
    pub(super) fn successor(&self, member: &PeerState, zxid: Zxid) -> ServerId {
        let learners = self.learners.values();
        let ready = learners.filter(|r| {
            let is_electable = !r.observer && member.in_use.is_electable(r.sid);
            is_electable && r.stage >= JoinStage::Synced && r.acked >= zxid
        });
        let newest = ready.map(|r| (r.acked, r.sid)).max();
        newest.map_or(member.id(), |(_, sid)| sid)
    }
}
