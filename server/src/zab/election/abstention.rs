//! When a member does not vote, because it may have lost its data (spec: election, section 5).

use quorate_proto::Zxid;

use super::{Candidacy, Decision, Election, NO_DATABASE, ReceivedVote, Search, Vote};
use crate::zab::{Millis, Output, Role, ServerId};

impl Election {
    /// Returns whether the member does not vote, because it may have lost what it has acknowledged: its
    /// database is missing, or new while others have a history.
    ///
    /// ```text
    /// server 1   1.1 .. 1.9    leads, and is off for a moment
    /// server 2   1.1 .. 1.5    was cut off until now
    /// server 3   nothing       had 1.1 .. 1.9 until its folder was replaced
    /// ```
    ///
    /// 2 and 3 are a quorum, which would drop 1.6 to 1.9. So 3 only joins a leader that others have elected; or it
    /// votes for the newest history once all other voters have told theirs, because there is none to be lost then.
    pub(super) fn abstains(&self) -> bool {
        let Some(search) = &self.search else {
            return false;
        };
        if search.initial.zxid == NO_DATABASE {
            return true;
        }
        search.may_have_forgotten && self.unheard().next().is_some()
    }

    /// Hears the vote of a voter: counts it, and notes what it says of histories.
    pub(super) fn hear(
        &mut self,
        now: Millis,
        from: ServerId,
        received: ReceivedVote,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        let before = (self.may_have_forgotten(), self.abstains());
        self.note_history(from, &received);
        let after = (self.may_have_forgotten(), self.abstains());
        if after != before
            && let Some(search) = &mut self.search
        {
            search.votes.remove(&self.id);
        }
        let decision = self.count(now, from, received, out);
        if decision.is_none() && after != before && after == (true, false) {
            return self.take_part(now, out);
        }
        decision
    }

    fn may_have_forgotten(&self) -> bool {
        let search = self.search.as_ref();
        search.is_some_and(|search| search.may_have_forgotten)
    }

    /// Votes for the newest history that anybody has told of, after all voters have.
    fn take_part(&mut self, now: Millis, out: &mut Vec<Output>) -> Option<Decision> {
        let search = self.search.as_ref()?;
        // Who votes for this member knows what it had, and not what it has.
        let votes = search.seekers.values().flatten();
        let votes = votes.filter(|vote| vote.leader != self.id);
        let newest = votes.fold(search.proposal, |newest, vote| {
            if vote.beats(&newest, &self.committed) {
                *vote
            } else {
                newest
            }
        });
        self.propose(newest);
        self.send_proposal(out);
        self.conclude(now, out)
    }

    /// Notes what others have, in case this member has nothing.
    fn note_history(&mut self, from: ServerId, received: &ReceivedVote) {
        let vote = received.vote;
        // In epoch 0 a server stood alone, and nobody else has acknowledged anything.
        let has_history = vote.epoch > 0
            && vote.zxid != NO_DATABASE
            && self.is_voter(vote.leader)
            && self.committed.members.weight(vote.leader) != 0;
        let votes = self.is_voter(self.id);
        let Some(search) = &mut self.search else {
            return;
        };
        if received.state == Role::Looking {
            search.seekers.insert(from, has_history.then_some(vote));
        }
        search.may_have_forgotten |= has_history && votes && search.candidacy.is_without_history();
    }

    /// Returns the other voters that have not been heard searching.
    fn unheard(&self) -> impl Iterator<Item = ServerId> {
        let others = self.voters().into_iter().filter(|sid| *sid != self.id);
        let seekers = self.search.as_ref().map(|search| &search.seekers);
        others.filter(move |sid| seekers.is_none_or(|seekers| !seekers.contains_key(sid)))
    }

    /// Says in the log why a member without a history does not vote.
    pub(super) fn explain_abstention(&mut self) {
        let unheard: Vec<i64> = self.unheard().map(|sid| sid.0).collect();
        let abstains = self.may_have_forgotten() && self.abstains();
        let Some(search) = self.search.as_mut().filter(|_| abstains) else {
            return;
        };
        if std::mem::replace(&mut search.is_explained, true) {
            return;
        }
        tracing::warn!(
            ?unheard,
            "this server has no data, but others have some: it may have lost what it had acknowledged, and does \
             not vote before a leader with that data is found. Start the servers that have not been heard. If their \
             data is lost for good, put an empty file named initialize into the dataLogDir of this server (without one, its dataDir), and restart it"
        );
    }

    /// Returns the vote to tell others. Whoever abstains says so, as a server without a database does.
    pub(super) fn own_vote(&self, search: &Search) -> Vote {
        if search.may_have_forgotten && self.abstains() {
            return Vote {
                zxid: NO_DATABASE,
                round: self.round,
                ..search.initial
            };
        }
        search.proposal
    }
}

impl Candidacy {
    /// Returns whether the member has no history, and may have had one.
    fn is_without_history(&self) -> bool {
        (self.last_zxid, self.current_epoch) == (Zxid(0), 0) && !self.declared_new
    }
}
