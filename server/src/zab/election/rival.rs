//! Votes from a server with another configuration (spec: election, section 10).
//!
//! Quorums of two configurations need not intersect. After `recover`, or after members have lost
//! their configuration with their disks, two ensembles can therefore elect a leader each. The
//! members of the superseded one stop as soon as they receive a vote from the other.
//!
//! Each condition here is a rule with a scenario that fails without it (spec: election, section 11).

use std::fmt;

use quorate_proto::Zxid;

use super::Notification;
use super::view::View;
use crate::membership::{Member, PeerAddress, is_wildcard};
use crate::storage::epoch::is_across_recovery;
use crate::zab::{Membership, Role, ServerId};

/// How a member reacts to the configuration in a vote.
#[derive(Debug)]
pub(super) enum Reaction {
    /// It keeps its own configuration.
    Keep,
    /// It lags, and switches to this configuration.
    Adopt(Membership),
    /// The sender may be a stray server. The member adopts this configuration only if its own
    /// ensemble fails to elect a leader.
    Defer(Membership),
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
    /// This member's history has bypassed a committed reconfiguration.
    Diverged,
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
        if let Some(cause) = self.reason_to_stop() {
            return Reaction::Stop(cause);
        }
        let is_unconfirmed =
            self.ours().version == Zxid(0) || self.view.candidacy.is_without_history();
        let is_harmless = self.theirs.members == self.ours().members;
        let is_trusted = self.is_credible() && self.takes_precedence();
        match self.leader {
            _ if !self.is_adoptable() => Reaction::Keep,
            _ if self.shows_recovery() => Reaction::Adopt(self.theirs),
            None if is_trusted || is_harmless || is_unconfirmed => Reaction::Adopt(self.theirs),
            None => Reaction::Defer(self.theirs),
            // A learner may be about to receive the configuration from its own leader.
            Some(leader) if leader != self.view.id && !self.has_other_leader() => Reaction::Keep,
            Some(_) if self.is_rival() => Reaction::Adopt(self.theirs),
            Some(_) => Reaction::Keep,
        }
    }

    /// Each cause takes more evidence to begin than to last.
    fn reason_to_stop(&self) -> Option<Cause> {
        let lasts = |cause| {
            self.view.superseded
                == Some(Superseded {
                    by: self.from,
                    cause,
                })
        };
        let is_listed = self.theirs.is_voter(self.view.id);
        if !is_listed && !self.is_adoptable() && (self.shows_recovery() || lasts(Cause::Lost)) {
            return Some(Cause::Lost);
        }
        // A reconfiguration lists this member in order to readmit it.
        let is_survivor = is_listed && self.shows_recovery() && !self.theirs.is_change();
        let has_more = (Zxid(0)..self.view.candidacy.last_zxid).contains(&self.vote.zxid);
        if is_survivor && (has_more || lasts(Cause::NotRecovered)) {
            return Some(Cause::NotRecovered);
        }
        // The operator may have replaced an older configuration on purpose, unless it is in use.
        let is_current = self.is_adoptable() || self.vote.is_serving || lasts(Cause::Diverged);
        (is_current && self.is_rival() && self.is_bypassed()).then_some(Cause::Diverged)
    }

    /// Returns whether adopting the sender's configuration would move the membership forward.
    fn is_adoptable(&self) -> bool {
        let (own, version) = (self.view.candidacy, self.theirs.version);
        // A regenerated configuration file has no version, so the history has to date it.
        let is_outdated = self.ours().version == Zxid(0)
            && self.theirs.members != self.ours().members
            && (version < own.logged_config && self.view.configs.proposed.is_none()
                || is_across_recovery(self.their_epoch(), own.current_epoch));
        // The survivors of a recovery have since started without their data.
        let is_void =
            self.has_other_leader() && is_across_recovery(self.their_epoch(), version.epoch());
        self.view.is_newer(&self.theirs) && !is_outdated && !is_void
    }

    /// Returns whether both configurations list this server at the same address.
    fn is_shared(&self, sid: ServerId) -> bool {
        let [ours, theirs] = [self.ours(), &self.theirs].map(|it| it.members.servers.get(&sid));
        ours.zip(theirs)
            .is_some_and(|(ours, theirs)| is_same_server(ours, theirs))
    }

    fn ours(&self) -> &Membership {
        &self.view.configs.committed
    }

    fn their_epoch(&self) -> u32 {
        u32::try_from(self.vote.epoch).unwrap_or(0)
    }

    /// Returns whether a fellow member has been recovered with other voters, and this one has not.
    /// A member without a history may instead be joining an ensemble that was recovered long ago.
    fn shows_recovery(&self) -> bool {
        let voters = |config: &Membership| Vec::from_iter(config.members.voters().map(|it| it.0));
        self.view.candidacy.current_epoch > 0
            && is_across_recovery(self.view.candidacy.current_epoch, self.their_epoch())
            && self.view.is_candidate(self.view.id)
            && self.is_shared(self.from)
            && voters(&self.theirs) != voters(self.ours())
    }

    /// Returns whether a quorum of the sender's configuration has chosen another leader.
    fn has_other_leader(&self) -> bool {
        // Apache ZooKeeper and earlier releases do not report whether they serve.
        (self.vote.is_serving || self.vote.state == Role::Leading)
            && self.leader != Some(self.vote.leader)
    }

    /// Returns whether the sender belongs to this member's ensemble, or to one that has grown from
    /// it and has a leader. IDs alone do not show that, because every ensemble uses the same ones.
    fn is_credible(&self) -> bool {
        let theirs = &self.theirs.members.servers;
        let is_fellow = |config: &Membership| {
            let mut ours = config.members.servers.iter();
            config.members.servers.contains_key(&self.from)
                && ours.all(|(sid, own)| theirs.get(sid).is_none_or(|it| is_same_server(own, it)))
        };
        let is_shared = |sid| self.theirs.is_voter(sid) && self.is_shared(sid);
        self.view.configs.all().any(is_fellow)
            || self.has_other_leader() && self.view.is_quorum(is_shared)
    }

    /// Orders the configurations: a recovery first, then a reconfiguration, then the version.
    /// Members that start afresh assign a version to their configuration files, which may exceed
    /// that of a reconfiguration that they have forgotten.
    fn takes_precedence(&self) -> bool {
        let [ours, theirs] = [self.ours(), &self.theirs].map(|it| it.version.epoch());
        let rank = |config: &Membership| (config.is_change(), config.version);
        is_across_recovery(ours.max(self.view.candidacy.current_epoch), theirs)
            || !is_across_recovery(theirs, ours) && rank(&self.theirs) > rank(self.ours())
    }

    /// Returns whether the sender's configuration takes precedence, and is unknown to this member.
    fn is_rival(&self) -> bool {
        let proposed = self.view.configs.proposed.as_ref();
        let is_pending =
            proposed.is_some_and(|it| it.is_change() && it.version >= self.theirs.version);
        self.view.settings.reconfig
            && self.theirs.members != self.ours().members
            && !is_pending
            && self.takes_precedence()
            && self.is_credible()
    }

    /// Returns whether this member's history has gone past the sender's reconfiguration without
    /// obeying it. If the member voted, that history could win and replace the sender's.
    fn is_bypassed(&self) -> bool {
        let (own, version) = (self.view.candidacy, self.theirs.version);
        // A restored history says nothing about the membership.
        let is_restored = is_across_recovery(version.epoch(), own.current_epoch);
        if is_restored || !self.theirs.is_change() || self.ours().version == Zxid(0) {
            return false;
        }
        // An epoch without transactions may never have begun, and a later one may have committed
        // the change. Only the sender's own epoch tells, not one that its vote repeats.
        let is_own_epoch = self.has_other_leader() || self.vote.leader == self.from;
        let their_epoch = if is_own_epoch { self.their_epoch() } else { 0 };
        let is_past = own.last_zxid.counter() > 0 && own.last_zxid >= version
            || own.current_epoch > their_epoch.max(version.epoch());
        // If the history has it, only the member's configuration files are stale.
        version < self.ours().version || own.logged_config < version && is_past
    }
}

/// Compares election addresses. A server may list itself by a wildcard address.
fn is_same_server(one: &Member, other: &Member) -> bool {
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
                "has a reconfiguration that its own history has bypassed",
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
