//! Votes, and how they compare (spec: election, section 5).

use quorate_proto::Zxid;

use super::Notification;
use crate::epoch::is_across_recovery;
use crate::{Membership, Role, ServerId};

/// The leader ID in the vote of a non-voter: an observer, or a server in no configuration.
pub(super) const NOBODY: ServerId = ServerId(i64::MIN);
/// The zxid of a server whose database is missing. It must not vote.
pub(super) const NO_DATABASE: Zxid = Zxid(-1);

/// A candidate and its credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Vote {
    pub(super) leader: ServerId,
    pub(super) zxid: Zxid,
    pub(super) round: i64,
    pub(super) epoch: i64,
}

/// A received vote and the state of its sender.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct ReceivedVote {
    pub(super) vote: Vote,
    pub(super) state: Role,
    pub(super) format: i32,
}

impl Vote {
    /// The vote of an observer.
    pub(super) const NONE: Vote = Vote {
        leader: NOBODY,
        zxid: Zxid::MIN,
        round: 0,
        epoch: i64::MIN,
    };

    pub(super) fn in_round(self, round: i64) -> Vote {
        Vote { round, ..self }
    }

    /// Returns the candidate's history, in a form that orders newer histories last.
    pub(super) fn history(&self) -> (i64, Zxid) {
        (self.epoch, self.zxid)
    }

    /// Returns whether this vote is better than `other`. A server with zero weight cannot lead.
    ///
    /// ```text
    /// server   history              current epoch
    /// 1        1.1 1.2 1.3 1.4      1
    /// 2        1.1 1.2 1.3          2
    /// 3        1.1 1.2 1.3          2    wins: as new as 2, and the larger id
    /// ```
    ///
    /// Server 1 has the longest history, but a quorum started epoch 2 without 1.4. That transaction
    /// was never committed and is dropped.
    pub(super) fn beats(&self, other: &Vote, config: &Membership) -> bool {
        let rank = |vote: &Vote| (vote.history(), vote.leader);
        config.members.weight(self.leader) != 0 && rank(self) > rank(other)
    }

    /// Returns whether the candidate's history ends before the transaction `zxid`.
    pub(super) fn lacks(self, zxid: Zxid) -> bool {
        // A leader that has started from `snapshot.0` is still at zxid 0, but in the epoch of a restore.
        let epoch = self.epoch.try_into().unwrap_or(0);
        let is_restored = self.zxid == Zxid(0) && is_across_recovery(zxid.epoch(), epoch);
        self.zxid < zxid && !is_restored
    }
}

impl ReceivedVote {
    /// Returns the member's own proposal, in the form in which it is counted.
    pub(super) fn own(vote: Vote) -> Self {
        ReceivedVote {
            vote,
            state: Role::Looking,
            format: 0,
        }
    }

    /// Returns whether two votes are equivalent. Servers that have a leader agree if the leader and
    /// its epoch match, regardless of the votes that elected it.
    pub(super) fn agrees(&self, other: &ReceivedVote) -> bool {
        if self.state == Role::Looking || other.state == Role::Looking {
            return self.vote == other.vote;
        }
        let same_leader = self.vote.leader == other.vote.leader;
        let comparable = (self.format > 0) == (other.format > 0);
        same_leader && (!comparable || self.vote.epoch == other.vote.epoch)
    }
}

impl From<&Notification> for ReceivedVote {
    fn from(notification: &Notification) -> ReceivedVote {
        ReceivedVote {
            vote: Vote {
                leader: notification.leader,
                zxid: notification.zxid,
                round: notification.round,
                epoch: notification.epoch,
            },
            state: notification.state,
            format: notification.format,
        }
    }
}
