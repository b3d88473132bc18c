//! The first election after a restart (spec: election, section 5.2).
//!
//! ```text
//! server 1   1.1 .. 1.9    its vote is delayed
//! server 2   1.1 .. 1.5    partitioned until now
//! server 3   1.1 .. 1.4    had 1.1 .. 1.9 until its data directory was replaced by an older copy
//! ```
//!
//! Servers 2 and 3 are a quorum that would drop 1.6 to 1.9, and server 3 cannot detect that its copy
//! is old. So until a member has served, it accepts no leader that depends on its own vote while a
//! voter that may be running has not reported its history.

use quorate_proto::Zxid;

use super::Notification;
use super::search::Search;
use super::view::View;
use super::vote::Vote;
use super::voter::History;
use crate::{Millis, Output, ServerId, Settings};

/// The wait for a voter that neither responds nor refuses a connection, in multiples of
/// [`Settings::finalize_wait`]. By default it covers two retransmissions of a SYN.
const CONNECT_WAIT_IN_FINALIZE_WAITS: Millis = 12;

/// Bounds how long a restarted member waits for the other voters.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct RestartWait {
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
#[derive(Debug, Clone, Hash)]
struct NewestHistory {
    vote: Vote,
    awaited_since: Option<Millis>,
}

/// Returns the limit for a voter that may be partitioned or frozen.
fn connect_limit(settings: &Settings) -> Millis {
    CONNECT_WAIT_IN_FINALIZE_WAITS * settings.finalize_wait
}

/// Returns the limit for a responsive voter. A leader without a quorum steps down within it, and
/// so does the follower of a dead leader.
fn report_limit(settings: &Settings) -> Millis {
    connect_limit(settings).max(settings.sync_limit + settings.tick)
}

/// Returns when a wait for `limit` began, which is `now` if the last one is long over.
fn start(since: &mut Option<Millis>, now: Millis, limit: Millis) -> Millis {
    since.take_if(|since| now > *since + 3 * limit);
    *since.get_or_insert(now)
}

impl Search {
    /// Handles LOOKING votes for a history that the candidate no longer has. Such a vote hides the
    /// voter's own history, which may be the only complete one, so a new round makes every voter
    /// start over. Returns whether the notification is such a vote, and must not be counted.
    pub(super) fn reject_lost_history(
        &mut self,
        view: &mut View,
        from: ServerId,
        notification: &Notification,
        out: &mut Vec<Output>,
    ) -> bool {
        let claimed = (notification.epoch, notification.zxid.max(Zxid(0)));
        let own = (self.initial.epoch, self.initial.zxid.max(Zxid(0)));
        if view.is_voter(view.id) && notification.leader == view.id && claimed > own {
            view.evidence.has_history |= notification.shows_ensemble_history();
            let report = &mut view.voters.entry(from).report;
            report.history = History::Unknown;
            report.ballot = None;
            if notification.round >= view.round {
                self.start_round_after(view, notification.round, out);
            } else {
                out.push(self.notify(view, from));
            }
            return true;
        }
        // A server never votes for less than its own history.
        let is_lost = |vote: Vote| vote.leader == from && vote.history() > claimed;
        for report in view.voters.reports_mut() {
            if report.history.vote().is_some_and(is_lost) {
                report.history = History::Unknown;
            }
        }
        if is_lost(self.proposal) {
            view.voters.entry(from).report.offer = None;
            self.start_round_after(view, view.round, out);
        }
        false
    }
}

impl View {
    /// Records the history of a voter that votes for itself, if it is the newest so far.
    pub(super) fn record_newest_history(&mut self, from: ServerId, vote: Vote) {
        let is_newest =
            |known: &NewestHistory| known.vote.leader == from || self.prefers(vote, known.vote);
        if vote.leader == from && self.restart_wait.newest.as_ref().is_none_or(is_newest) {
            self.restart_wait.newest = Some(NewestHistory {
                vote,
                awaited_since: None,
            });
        }
    }

    /// Returns until when the member waits for these voters; 0 if there are none.
    pub(super) fn restart_deadline(
        &mut self,
        now: Millis,
        proposal: Vote,
        voters: &[ServerId],
    ) -> Millis {
        if voters.is_empty() {
            return 0;
        }
        let longest = report_limit(&self.settings);
        let limit = if voters.iter().any(|sid| self.voters[*sid].has_responded) {
            longest
        } else {
            connect_limit(&self.settings)
        };
        let deadline = start(&mut self.restart_wait.since, now, longest) + limit;
        let newest = self.newest_history_deadline(now, proposal, voters);
        deadline.max(newest.unwrap_or(0))
    }

    /// Returns until when the member waits for a connected voter that is known to have more than
    /// the proposal, if that is one of these voters.
    fn newest_history_deadline(
        &mut self,
        now: Millis,
        proposal: Vote,
        voters: &[ServerId],
    ) -> Option<Millis> {
        let vote = self.restart_wait.newest.as_ref()?.vote;
        let is_awaited = voters.contains(&vote.leader)
            && self.voters[vote.leader].is_connected
            && vote.history() > proposal.history();
        if !is_awaited {
            return None;
        }
        let limit = report_limit(&self.settings);
        let is_avoided = self.avoids(vote.leader, now);
        let wait = &mut self.restart_wait;
        let since = if is_avoided {
            start(&mut wait.avoided_since, now, limit)
        } else {
            *wait.newest.as_mut()?.awaited_since.get_or_insert(now)
        };
        Some(since + limit)
    }
}
