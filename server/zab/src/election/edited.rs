//! Elections among servers whose `server` lines differ (spec: election, section 11.5).
//!
//! ```text
//! server 1   stored 1 2 3   lines 1 2 3
//! server 2   stored 1 2 3   lines 1 2 4
//! server 4   stored 1 2 3   lines 1 2 4    replaces server 3, which is down
//! ```
//!
//! Server 4 would win a tie by its id. Server 1 ignores a candidate that it does not list, so server 4
//! would never get a quorum of the stored voters. It therefore stands only if no other server can lead.
//!
//! Suppose instead that server 2 has lost its data, and that server 1 has missed the last writes.
//! Server 2 hears from every voter of its lines, but only server 3 has those writes. It therefore
//! abstains, because the vote of server 1 shows a stored voter that it cannot hear.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Notification;
use super::search::Search;
use super::view::View;
use super::vote::{NO_DATABASE, NOBODY};
use crate::{Membership, Output, Role, ServerId};

impl View {
    /// Returns whether the member votes in its lines, but not in its stored membership.
    pub(super) fn stands_last(&self) -> bool {
        // Rule `stands-last`: every commit has had a stored quorum, so this member has no last copy.
        let stored = self.configs.stored.as_ref();
        self.configs.proposed.is_none()
            && self.is_candidate(self.id)
            && stored.is_some_and(|it| !it.is_voter(self.id))
    }

    /// Records how the memberships in a voter's notification differ from the member's.
    pub(super) fn record_lines(&mut self, from: ServerId, notification: &Notification) {
        let lists_member = self.stands_last()
            && notification.state == Role::Looking
            && voters_in(&notification.config).contains(&self.id);
        let unlisted = self.unlisted_voters_in(notification);
        let report = &mut self.voters.entry(from).report;
        report.lists_member = lists_member;
        report.unlisted = unlisted;
    }

    /// Returns the servers with which this member may have acknowledged writes, but which it does not
    /// list, according to the voters that have data.
    pub(super) fn unlisted_voters(&self) -> BTreeSet<ServerId> {
        let reported = self.voters.iter().flat_map(|(_, it)| &it.report.unlisted);
        reported.copied().collect()
    }

    fn unlisted_voters_in(&self, notification: &Notification) -> Vec<ServerId> {
        let has_data = notification.zxid != NO_DATABASE && notification.shows_ensemble_history();
        if !has_data || !self.may_have_lost_data() {
            return Vec::new();
        }
        let committed = if notification.stored_voters.is_empty() {
            voters_in(&notification.config)
        } else {
            notification.stored_voters.clone()
        };
        [committed, voters_in(&notification.proposed)]
            .into_iter()
            .filter(|voters| voters.contains(&self.id))
            .flatten()
            .filter(|sid| !self.is_voter(*sid))
            .collect()
    }
}

impl Search {
    /// Makes a member that [stands last](View::stands_last) a candidate, if it has accepted no other
    /// one, and the voters that would accept it are a quorum of the stored membership.
    pub(super) fn stand_if_needed(&mut self, view: &mut View, out: &mut Vec<Output>) {
        let is_backed =
            |stored: &Membership| stored.is_quorum(|sid| view.voters[sid].report.lists_member);
        if view.stands_last()
            && self.proposal.leader == NOBODY
            && view.configs.stored.as_ref().is_some_and(is_backed)
        {
            self.initial.leader = view.id;
            self.propose(view, self.initial, out);
        }
    }
}

/// Returns the voters of a serialized configuration, or none if it is empty or invalid.
fn voters_in(text: &Bytes) -> Vec<ServerId> {
    let config = String::from_utf8_lossy(text).parse::<Membership>();
    config.iter().flat_map(Membership::voter_ids).collect()
}
