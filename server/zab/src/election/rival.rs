//! Votes with another configuration, from a server that is not foreign
//! (spec: election, section 10.3).
//!
//! A LOOKING member adopts a newer version, as in Apache ZooKeeper. That is not enough, because
//! quorums of two configurations need not intersect: after `recover`, or after an edit of the
//! `server` lines, one ensemble can have two leaders. The members of the superseded configuration
//! give up their roles as soon as they receive a vote from the other.

use std::fmt;

use bytes::Bytes;
use quorate_proto::Zxid;

use super::Notification;
use super::view::View;
use crate::epoch::is_across_recovery;
use crate::membership::{Member, PeerAddress, is_wildcard};
use crate::{EnsembleId, Membership, Role, ServerId};

/// How a member reacts to the configuration in a vote.
#[derive(Debug)]
pub(super) enum Reaction {
    /// It keeps its own configuration.
    Keep,
    /// It lags, and switches to this configuration.
    Adopt(Membership),
    /// It keeps its own configuration, and sends its vote so that the sender stops.
    Reply,
    /// It neither serves nor votes.
    Stop(Cause),
}

/// The reason why a member neither serves nor votes. Displays the remedy as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Superseded {
    /// The server whose vote showed it.
    pub(super) by: ServerId,
    pub(super) cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// A recovery has declared this member lost.
    Lost,
    /// A recovery lists this member as a survivor, but has not run here.
    NotRecovered,
    /// This member's `server` lines have replaced members that still serve.
    Diverged,
}

impl Superseded {
    /// Returns the part of a vote's configuration that must change before the member resumes.
    pub(super) fn basis(self, vote: &Notification) -> Bytes {
        let last_line = vote.config.iter().rposition(|byte| *byte == b'\n');
        match self.cause {
            // The version is the last line. A lost member can adopt one that is assigned later.
            Cause::Lost => vote.config.clone(),
            Cause::NotRecovered | Cause::Diverged => vote.config.slice(..last_line.unwrap_or(0)),
        }
    }
}

/// A vote that carries another configuration, and the state of its receiver.
pub(super) struct Encounter<'a> {
    pub(super) view: &'a View,
    /// The receiver's leader, if it has one.
    pub(super) leader: Option<ServerId>,
    pub(super) from: ServerId,
    pub(super) vote: &'a Notification,
    pub(super) theirs: Membership,
}

impl Encounter<'_> {
    pub(super) fn reaction(self) -> Reaction {
        let own = self.view.candidacy;
        // Rule `before-recovery`: lost members do not affect the survivors.
        if is_across_recovery(self.their_epoch(), own.current_epoch) {
            return Reaction::Keep;
        }
        let is_recovered =
            self.is_own_ensemble() && is_across_recovery(own.current_epoch, self.their_epoch());
        match self.is_fellow() {
            true if is_recovered && self.has_other_voters() => self.after_recovery(),
            _ if self.has_replaced_their_members() => Reaction::Stop(Cause::Diverged),
            // Rule `change-first`: any server that starts with other lines gets a newer version.
            true if self.is_rival() && self.theirs.is_initial() => Reaction::Reply,
            // Rule `adopt-rival`: the member's quorum may not intersect the sender's.
            true if self.is_rival() => self.adopt_if_newer(),
            // Rule `rehearsal`: an operator may have run `recover` on a copy or a removed server.
            false if is_recovered => Reaction::Keep,
            _ if self.leader.is_none() => self.adopt_if_newer(),
            _ => Reaction::Keep,
        }
    }

    fn is_own_ensemble(&self) -> bool {
        let (own, theirs) = (self.view.candidacy, self.vote.ensemble_id);
        // Rule `lost-without-id`: members that were lost before an id was agreed never get one. Until
        // they have a leader, stopping them is safer than counting the sender's vote.
        let may_be_lost = own.ensemble_id == EnsembleId::NONE
            && own.current_epoch > 0
            && self.leader.is_none()
            && theirs.joined().restore_epoch == 0;
        own.ensemble_id.is_same(theirs) || may_be_lost
    }

    /// Returns whether the sender is a member of this ensemble. A file copy has the same id, but
    /// may list itself at another address.
    fn is_fellow(&self) -> bool {
        let [ours, theirs] =
            [self.ours(), &self.theirs].map(|it| it.members.servers.get(&self.from));
        // Rule `fellow`: no other server stops or reconfigures a member that has a leader.
        self.is_own_ensemble()
            && ours.is_some_and(|ours| theirs.is_none_or(|theirs| is_same_server(ours, theirs)))
    }

    /// Returns whether the member votes in a configuration whose voters the sender does not have.
    /// An observer, or a member that `server` lines have readmitted, can simply follow.
    fn has_other_voters(&self) -> bool {
        let voters = |config: &Membership| Vec::from_iter(config.members.voters().map(|it| it.0));
        self.view.is_candidate(self.view.id) && voters(&self.theirs) != voters(self.ours())
    }

    /// Reacts to a fellow that was recovered, while this member was not.
    fn after_recovery(self) -> Reaction {
        let is_listed = self.theirs.is_voter(self.view.id);
        let has_more = (Zxid(0)..self.view.candidacy.last_zxid).contains(&self.vote.zxid);
        // Rule `unrecovered`: following would discard writes that the recovery was meant to keep.
        // A reconfiguration lists the member in order to readmit it.
        if is_listed && has_more && !self.theirs.is_change() {
            return Reaction::Stop(Cause::NotRecovered);
        }
        // Rule `adopt-recovery`: with the survivors' configuration, the member can follow them.
        match self.adopt_if_newer() {
            // Rule `lost`: otherwise, it could form a quorum with other lost members.
            Reaction::Keep if !is_listed => Reaction::Stop(Cause::Lost),
            reaction => reaction,
        }
    }

    /// Returns whether a leader has assigned a version to the member's `server` lines, although the
    /// sender still serves with the members from before.
    fn has_replaced_their_members(&self) -> bool {
        let (ours, theirs) = (self.ours(), &self.theirs);
        let is_listed = self.is_own_ensemble() && theirs.is_voter(self.view.id);
        // Without a leader of its own, the member can join one that merely has other lines.
        let is_split = self.vote.is_serving
            && self.has_other_leader()
            && (self.leader.is_some() || theirs.is_change());
        // Rule `diverged`: that version cannot be lowered, and the member's history could win.
        self.view.settings.reconfig
            && (is_listed || self.is_fellow())
            && is_split
            && ours.is_initial()
            && theirs.version < ours.version
            && theirs.members != ours.members
    }

    /// Returns whether the member has a leader, and the sender has newer, other members.
    fn is_rival(&self) -> bool {
        // Rule `learner-waits`: a learner may be about to receive them from its own leader.
        let is_news = |leader| leader == self.view.id || self.has_other_leader();
        self.leader.is_some_and(is_news)
            && self.view.is_newer(&self.theirs)
            && self.theirs.members != self.ours().members
    }

    fn adopt_if_newer(self) -> Reaction {
        let version = self.theirs.version;
        // Rule `outdated`: `server` lines have no version, so the history dates them.
        let is_outdated = self.ours().version == Zxid(0)
            && version < self.view.candidacy.logged_config
            && self.view.configs.proposed.is_none()
            && self.theirs.members != self.ours().members;
        // Rule `void`: the survivors of a recovery have since started without their data.
        let is_void =
            self.has_other_leader() && is_across_recovery(self.their_epoch(), version.epoch());
        if self.view.is_newer(&self.theirs) && !is_outdated && !is_void {
            Reaction::Adopt(self.theirs)
        } else {
            Reaction::Keep
        }
    }

    /// Returns whether a quorum of the sender's configuration has chosen another leader.
    fn has_other_leader(&self) -> bool {
        // Apache ZooKeeper and earlier releases do not report whether they serve.
        (self.vote.is_serving || self.vote.state == Role::Leading)
            && self.leader != Some(self.vote.leader)
    }

    fn ours(&self) -> &Membership {
        &self.view.configs.committed
    }

    fn their_epoch(&self) -> u32 {
        u32::try_from(self.vote.epoch).unwrap_or(0)
    }
}

/// Compares election addresses. A server may list itself by a wildcard address.
pub(super) fn is_same_server(one: &Member, other: &Member) -> bool {
    let is_same = |a: &PeerAddress, b: &PeerAddress| {
        a.election_port == b.election_port
            && (a.host == b.host || is_wildcard(&a.host) || is_wildcard(&b.host))
    };
    let mut addresses = one.addresses.iter();
    addresses.any(|a| other.addresses.iter().any(|b| is_same(a, b)))
}

impl fmt::Display for Superseded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reason, remedy) = match self.cause {
            Cause::Lost => (
                "was recovered without it",
                "readmit it, as \"Readmitting lost servers\" in the manual describes",
            ),
            Cause::NotRecovered => (
                "was recovered, and would discard writes that this survivor has",
                "stop all survivors, and run `quorate-server recover` here as well",
            ),
            Cause::Diverged => (
                "still serves with the members that its own server lines have replaced",
                "back it up first (`quorate-server backup`), because it may have writes that the \
                 other ensemble lacks. To keep them, restore that backup on all servers. To \
                 discard them, stop it, move its version-2 directories and dynamic configuration \
                 files away, and start it with the current server lines",
            ),
        };
        write!(
            f,
            "it is superseded, and neither serves nor votes, because server {} {reason}: {remedy}",
            self.by
        )
    }
}
