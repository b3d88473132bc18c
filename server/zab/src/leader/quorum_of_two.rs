//! Shortcuts for a follower that is a quorum together with its leader, as in an ensemble of three
//! (spec: quorum protocol, section 11.1).
//!
//! ```text
//! follower                           leader
//! REQUEST ->                         logs 2.7
//! logs 2.7                           <- PROPOSAL 2.7
//!                                    <- DURABLE 2.7     after its own fsync
//! commits after its own fsync, and responds
//! ACK 2.7 ->                         commits
//! ```
//!
//! **Commit.** A transaction is committed once a quorum that has joined its epoch has it on disk,
//! whichever server learns that first. DURABLE is the leader's ACK. The follower receives it while
//! it serves in that epoch, so both have joined it, and each logged the transaction before it could
//! promise a newer one. Every later leader needs a promise from one of the two, and so has the
//! transaction. The proposal alone proves nothing, because the leader sends it before its fsync.
//!
//! Nothing is announced while a configuration is proposed, so an announced transaction needs only
//! the quorum of the active configuration. A later proposal does not change that.
//!
//! **Sync.** A follower forwards a `sync` after its client has requested it, and only while it has
//! promised no newer epoch. The leader has not either when the request arrives. So no newer leader
//! had a quorum at the time of the request, which is all that a round of PINGs would show. No such
//! leader had started the timeout of a session either, so the `sync` still renews a lease.
//!
//! **The leader may be the last to know.** A follower may have responded to a client while its ACK is
//! in flight, or lost.
//!
//! | Concern | Why it holds |
//! |---|---|
//! | A `sync` on any server, and with it replay and the resubmission fence | It waits for all proposals, not only for those that the leader knows to be committed |
//! | A client moves to the leader | The leader rejects a client that has seen a later zxid, as every lagging server does |
//! | Session expiry and moves | The leader orders them by its proposals |
//! | Leadership transfer | It waits for all proposals |
//! | A follower's snapshots | They contain only what the follower has committed |
//! | The follower reconnects | TRUNC and SNAP would discard what the leader has not committed. So the leader first commits what the follower reports of the announced transactions. If the follower reports no history of this epoch, the leader waits until others have acknowledged them all |

use quorate_proto::Zxid;

use super::Leader;
use super::learner_progress::{JoinStage, LearnerProgress};
use crate::peer_state::{PeerState, StepResult};
use crate::{Link, Packet};

impl LearnerProgress {
    /// Returns whether the shortcuts apply to this learner.
    pub(super) fn is_quorum_with_leader(&self, member: &PeerState) -> bool {
        let is_either = |sid| sid == member.id() || sid == self.sid;
        self.features.quorum_of_two()
            && self.stage == JoinStage::Serving
            && !self.observer
            && member.proposed.is_none()
            && member.is_in_use_quorum(is_either)
    }
}

impl Leader {
    /// Sends DURABLE for the uncommitted transactions that are on the leader's disk.
    pub(super) fn announce_durable(&mut self, member: &mut PeerState) {
        let zxid = member.history.durable_zxid();
        if zxid <= member.history.applied() {
            return;
        }
        for learner in self.learners.values_mut() {
            if learner.announced < zxid
                && learner.is_live_follower()
                && learner.is_quorum_with_leader(member)
            {
                learner.announced = zxid;
                member.send(learner.link, Packet::Durable { zxid });
            }
        }
    }

    /// Remembers what a learner whose link has closed may have committed.
    pub(super) fn keep_announced(&mut self, member: &PeerState, gone: &LearnerProgress) {
        if gone.announced > member.history.applied() {
            let announced = self.announced.entry(gone.sid).or_default();
            *announced = gone.announced.max(*announced);
        }
    }

    /// Commits what a follower that rejoins this epoch may have committed on an earlier link. Its
    /// durable history ends with `last_zxid`.
    pub(super) fn commit_announced(
        &mut self,
        member: &mut PeerState,
        link: Link,
        last_zxid: Zxid,
    ) -> StepResult {
        let sid = self.learners.get(&link).map(|learner| learner.sid);
        match sid.and_then(|sid| self.announced.remove(&sid)) {
            Some(announced) if announced.min(last_zxid) > member.history.applied() => {
                self.commit(member, announced.min(last_zxid))
            }
            _ => Ok(()),
        }
    }
}
