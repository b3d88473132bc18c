//! The first election after a restart (spec: election, section 5).
//!
//! A member cannot detect that its data directory was replaced by an older copy. Together with a
//! lagging member it would form a quorum that lacks acknowledged writes. So until it has served,
//! it accepts no leader that depends on its own vote while a voter that may be running has not
//! reported its history.

use quorate_proto::Zxid;

use super::{Election, Notification, Search, Vote};
use crate::zab::{Millis, Output, Role, ServerId, Settings};

/// The wait for a voter that neither accepts nor refuses a connection, in multiples of
/// [`Settings::finalize_wait`]. By default it covers two retransmissions of a SYN.
const CONNECT_WAIT_IN_FINALIZE_WAITS: Millis = 12;

/// Bounds how long a restarted member waits for the other voters.
#[derive(Debug)]
pub(super) struct RestartWait {
    /// The limit for a voter in an unknown state.
    connect_limit: Millis,
    /// The limit for a connected voter. A leader without a quorum steps down within it, and so
    /// does the follower of a dead leader.
    report_limit: Millis,
    /// When the wait began. It spans elections: the other voters start a new one if they time out
    /// on this member, and would otherwise restart the wait forever.
    since: Option<Millis>,
    newest: Option<NewestHistory>,
    /// When the wait for the newest history began, if this member has failed to follow its owner.
    /// Reports do not restart it, or a server that cannot be followed would block every election.
    avoided_since: Option<Millis>,
}

/// The best vote that a voter has cast for itself. The wait for that voter is timed separately and
/// restarts with each of its reports, so that time spent waiting for others does not shorten it.
#[derive(Debug)]
struct NewestHistory {
    vote: Vote,
    awaited_since: Option<Millis>,
}

impl RestartWait {
    pub(super) fn new(settings: &Settings) -> Self {
        let connect_limit = CONNECT_WAIT_IN_FINALIZE_WAITS * settings.finalize_wait;
        RestartWait {
            connect_limit,
            report_limit: connect_limit.max(settings.sync_limit + settings.tick),
            since: None,
            newest: None,
            avoided_since: None,
        }
    }
}

/// Returns when a wait for `limit` began, which is `now` if the last one is long over.
fn start(since: &mut Option<Millis>, now: Millis, limit: Millis) -> Millis {
    since.take_if(|since| now > *since + 3 * limit);
    *since.get_or_insert(now)
}

impl Election {
    /// Handles votes for a history that the candidate no longer has. Such a vote hides the voter's
    /// own history, which may be the only complete one, so a new round makes every voter start
    /// over. Returns whether the notification is such a vote, and must not be counted.
    pub(super) fn reject_lost_history(
        &mut self,
        from: ServerId,
        notification: &Notification,
        out: &mut Vec<Output>,
    ) -> bool {
        let (id, is_voter) = (self.id, self.is_voter(self.id));
        let is_looking = notification.state == Role::Looking;
        let Some(search) = self.search.as_mut().filter(|_| is_looking) else {
            return false;
        };
        let claimed = (notification.epoch, notification.zxid.max(Zxid(0)));
        let own = (search.initial.epoch, search.initial.zxid.max(Zxid(0)));
        if is_voter && notification.leader == id && claimed > own {
            self.evidence.has_history |= notification.epoch > 0;
            search.looking.remove(&from);
            search.votes.remove(&from);
            if notification.round >= self.round {
                self.start_round_after(notification.round, out);
            } else {
                out.extend(self.current_vote().map(|vote| self.notify(from, vote)));
            }
            return true;
        }
        // A server never votes for less than its own history.
        let is_lost = |vote: &Vote| vote.leader == from && vote.history() > claimed;
        search
            .looking
            .retain(|_, vote| !vote.as_ref().is_some_and(is_lost));
        if is_lost(&search.proposal) {
            search.offers.remove(&from);
            self.start_round_after(self.round, out);
        }
        false
    }

    /// Records the history of a voter that votes for itself, if it is the newest so far.
    pub(super) fn record_newest_history(&mut self, from: ServerId, vote: Vote) {
        let newest = &mut self.restart_wait.newest;
        let is_newest = |known: &NewestHistory| {
            known.vote.leader == from || vote.beats(&known.vote, &self.committed)
        };
        if vote.leader == from && newest.as_ref().is_none_or(is_newest) {
            *newest = Some(NewestHistory {
                vote,
                awaited_since: None,
            });
        }
    }

    /// Returns the voters that may have a newer history than the proposal, if this member's own
    /// history is unconfirmed. A quorum has agreed on the proposal since `quorum_at`.
    pub(super) fn voters_to_wait_for(&self, quorum_at: Millis) -> Vec<ServerId> {
        let unconfirmed = |search: &&Search| !search.candidacy.has_served;
        let Some(search) = self.search.as_ref().filter(unconfirmed) else {
            return Vec::new();
        };
        let may_be_ahead = |sid: &ServerId| {
            // A vote of an earlier round was not counted; its sender is about to repeat it.
            let vote = search.looking.get(sid).copied().flatten();
            let is_uncounted = vote.is_some_and(|vote| {
                vote.round < self.round && vote.beats(&search.proposal, &self.committed)
            });
            is_uncounted || !search.has_reported(*sid)
        };
        // This member does not vote for a candidate that it avoids, however new its history is.
        let is_ahead = |sid: &ServerId| {
            let vote = search.looking.get(sid).copied().flatten();
            self.connected.contains(sid)
                && vote.is_some_and(|vote| vote.history() > search.proposal.history())
        };
        // A leader that has timed out may only have been slow.
        let is_down =
            |sid: &ServerId| self.is_down(*sid, quorum_at) && !self.connected.contains(sid);
        let voters = self.committed.members.voters().map(|(sid, _)| sid);
        voters
            .filter(|sid| *sid != self.id)
            .filter(|sid| is_ahead(sid) || may_be_ahead(sid) && !is_down(sid))
            .collect()
    }

    /// Returns until when the member waits for these voters; 0 if there are none.
    pub(super) fn restart_deadline(&mut self, now: Millis, voters: &[ServerId]) -> Millis {
        if voters.is_empty() {
            return 0;
        }
        let limit = if voters.iter().any(|sid| self.connected.contains(sid)) {
            self.restart_wait.report_limit
        } else {
            self.restart_wait.connect_limit
        };
        let wait = &mut self.restart_wait;
        let deadline = start(&mut wait.since, now, wait.report_limit) + limit;
        deadline.max(self.newest_history_deadline(now, voters).unwrap_or(0))
    }

    /// Returns until when the member waits for a connected voter that is known to have more than
    /// the proposal, if that is one of these voters.
    fn newest_history_deadline(&mut self, now: Millis, voters: &[ServerId]) -> Option<Millis> {
        let proposal = self.search.as_ref()?.proposal;
        let vote = self.restart_wait.newest.as_ref()?.vote;
        let is_awaited = voters.contains(&vote.leader)
            && self.connected.contains(&vote.leader)
            && vote.history() > proposal.history();
        if !is_awaited {
            return None;
        }
        let is_avoided = self.avoids(vote.leader, now);
        let wait = &mut self.restart_wait;
        let since = if is_avoided {
            start(&mut wait.avoided_since, now, wait.report_limit)
        } else {
            *wait.newest.as_mut()?.awaited_since.get_or_insert(now)
        };
        Some(since + wait.report_limit)
    }
}
