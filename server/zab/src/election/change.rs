//! Leader election while a reconfiguration is pending (spec: election, section 9).
//!
//! Suppose that voters 1 and 2 are adding 3, 4 and 5 when all of them stop, and that only the new
//! voters have logged the last transaction. A leader needs a quorum of both configurations. The new
//! voters are no candidates yet, and cannot follow 1 or 2, which lag, so no election could succeed.
//! An old voter therefore nominates the new voter with the newest history.

use bytes::Bytes;

use super::Notification;
use super::search::{Search, initial_vote};
use super::view::View;
use super::vote::{NO_DATABASE, NOBODY, Vote};
use crate::{Membership, Output, ServerId};

impl Search {
    /// Records a proposed configuration reported by another voter. Members that lack it in their
    /// own history may be needed to elect a leader that has it.
    ///
    /// A proposal from before this member's current epoch is ignored: it is either in the member's
    /// history or was discarded, and the reporting voter has been partitioned since.
    pub(super) fn record_reported_config(
        &mut self,
        view: &mut View,
        from: ServerId,
        text: &Bytes,
        out: &mut Vec<Output>,
    ) {
        let newer = view.other_config(from, text).filter(|it| view.is_newer(it));
        let Some(newer) = newer.filter(|_| view.is_candidate(from)) else {
            return;
        };
        let version = |known: &Option<Membership>| known.as_ref().map(|known| known.version);
        let is_own = version(&view.configs.proposed) == Some(newer.version);
        let is_over = newer.version.epoch() < view.candidacy.current_epoch;
        if is_own || is_over || version(&view.configs.reported) >= Some(newer.version) {
            return;
        }
        let contacted = view.configs.voters();
        view.configs.reported = Some(newer.clone());
        out.push(Output::HeardOfConfig { config: newer });
        // The configuration may make this member a voter, and until now it may have voted for a
        // server with a shorter history.
        self.initial = initial_vote(view);
        if view.prefers(self.initial, self.proposal) {
            self.propose(view, self.initial, out);
            return;
        }
        // A new voter may have the commit, and the election may end before the next resend.
        let voters = view.configs.voters();
        let added = voters.difference(&contacted).filter(|sid| **sid != view.id);
        out.extend(added.map(|sid| self.notify(view, *sid)));
    }

    /// Stops nominating for a proposed configuration if a LOOKING voter's own history is of a later
    /// epoch and lacks it. That voter ignores votes for the nominee, so the election would stall.
    pub(super) fn drop_abandoned_config(
        &mut self,
        view: &mut View,
        from: ServerId,
        notification: &Notification,
        out: &mut Vec<Output>,
    ) {
        // Only Quorate reports its proposed configuration.
        // Rule `abandoned-change`.
        let lacks_change = notification.features.extended() && notification.proposed.is_empty();
        let is_later = notification.epoch > i64::from(view.candidacy.current_epoch);
        if !(lacks_change && notification.leader == from && is_later && view.is_candidate(from)) {
            return;
        }
        let versions = view.configs.pending().map(|config| config.version);
        let dropped: Vec<_> = versions
            .filter(|version| i64::from(version.epoch()) < notification.epoch)
            .filter(|version| !view.configs.dropped.contains(version))
            .collect();
        view.configs.dropped.extend(&dropped);
        let has_nominated = view.is_candidate(view.id) && !view.is_candidate(self.proposal.leader);
        if has_nominated && !dropped.is_empty() {
            self.start_round_after(view, view.round, out);
        }
    }

    /// Records the state of a voter that cannot be a candidate: its history if it votes only in the
    /// proposed configuration, or the fact that it has no data.
    pub(super) fn take_offer(
        &mut self,
        view: &mut View,
        from: ServerId,
        vote: Vote,
        out: &mut Vec<Output>,
    ) {
        let is_offer = !view.is_candidate(from) && (vote.leader == NOBODY || vote.leader == from);
        if is_offer {
            view.voters.entry(from).report.offer = Some(vote);
        }
        if (is_offer || vote.zxid == NO_DATABASE) && self.nominee(view, self.proposal).is_some() {
            self.propose(view, self.proposal, out);
        }
    }

    /// Returns a replacement for `vote` if its leader could not gather a quorum of the proposed
    /// configuration, because too many voters are ahead of it, unreachable or empty. The server
    /// with the newest history must then lead, but it only becomes a candidate once a voter of the
    /// configuration in use votes for it.
    pub(super) fn nominee(&self, view: &View, vote: Vote) -> Option<Vote> {
        // Rule `nominee`.
        if !view.is_candidate(view.id) || self.initial.zxid == NO_DATABASE {
            return None;
        }
        let is_live = |config: &&Membership| !view.configs.dropped.contains(&config.version);
        let mut pending = view.configs.pending().filter(is_live);
        pending.find_map(|proposed| nominee_of(proposed, view, vote))
    }
}

/// Returns the nominee for one proposed configuration; see [`Search::nominee`].
fn nominee_of(proposed: &Membership, view: &View, vote: Vote) -> Option<Vote> {
    let offers = || {
        view.voters
            .iter()
            .filter_map(|(sid, it)| Some((sid, it.report.offer?)))
    };
    let is_ahead = |sid| {
        let offer = view.voters[sid].report.offer;
        offer.is_some_and(|offer| offer.history() > vote.history())
    };
    // A server that has not logged the reconfiguration is not a voter in its own history.
    let able = offers().filter(|(_, offer)| offer.zxid >= proposed.version);
    let able = able.filter(|(sid, _)| is_ahead(*sid) && proposed.members.weight(*sid) != 0);
    let (leader, newest) = able.max_by_key(|(sid, offer)| (offer.history(), *sid))?;
    // A later epoch may have dropped the reconfiguration. The other voters then do not need the
    // nominee and would not vote for it.
    let has_change = newest.zxid.epoch() == proposed.version.epoch();
    let is_missed = |sid| {
        let voter = &view.voters[sid];
        has_change && (voter.failed_at.is_some() || voter.report.abstention.is_some())
    };
    if proposed.is_quorum(|sid| !is_missed(sid) && !is_ahead(sid)) {
        return None;
    }
    // Servers never return to an older round.
    let round = offers().map(|(_, offer)| offer.round).max()?;
    Some(Vote {
        leader,
        ..newest.in_round(round)
    })
}
