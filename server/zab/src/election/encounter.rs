//! Classifies a vote that carries another configuration (spec: election, section 10.3). The decision
//! is in [`rival`](super::rival).

use quorate_proto::Zxid;

use super::Notification;
use super::view::View;
use crate::epoch::is_across_recovery;
use crate::membership::{Member, Origin, PeerAddress, is_wildcard};
use crate::{EnsembleId, Membership, Role, ServerId};

/// Who has sent the vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    /// A server with this ensemble's id, at the address that the member's configuration has for it.
    Fellow,
    /// Another server with this ensemble's id, in whose configuration the member votes.
    ListsUs,
    /// Any other server with this ensemble's id, such as one with a copy of a data directory.
    Copy,
    /// A server that is not known to have this ensemble's id.
    Unidentified,
}

/// Which of the two servers has been through a `recover` that the other has not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    Neither,
    Ours,
    Theirs(Fate),
}

/// What the sender's recovery means for the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// Nothing: the member does not vote, or already has the recovered voters.
    Unaffected,
    /// The member is a survivor, and has more transactions than the sender's candidate.
    Skipped,
    /// The member is a survivor without such transactions, or a reconfiguration has readmitted it.
    Listed,
    /// The member is no longer a voter.
    Lost,
}

/// Whether the two configurations can each have a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflict {
    None,
    /// The member's `server` lines have the newer version, but the sender serves with other members.
    OurLinesReplacedTheirs,
    /// The member has a leader, and the sender's `server` lines have a newer version.
    TheirLinesAreNewer,
    /// The member has a leader, and a reconfiguration or a recovery has given the sender newer members.
    TheirChangeIsNewer,
}

/// Whether the sender's configuration could replace the member's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offer {
    Newer,
    NotNewer,
    /// Its version is newer, but the member's history has a still newer one.
    Outdated,
    /// Its version is that of a recovery whose data the sender no longer has.
    Void,
}

/// Whether the member has a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Receiver {
    Looking,
    Led,
}

/// A vote that carries another configuration, and the state of the member that receives it.
pub(super) struct Encounter<'a> {
    pub(super) view: &'a View,
    /// The member's leader, if it has one.
    pub(super) leader: Option<ServerId>,
    pub(super) from: ServerId,
    pub(super) vote: &'a Notification,
    pub(super) theirs: Membership,
}

impl Encounter<'_> {
    pub(super) fn sender(&self) -> Sender {
        if !self.has_our_id() {
            return Sender::Unidentified;
        }
        let in_ours = self.ours().members.servers.get(&self.from);
        let in_theirs = self.theirs.members.servers.get(&self.from);
        match (in_ours, in_theirs) {
            (Some(_), None) => Sender::Fellow,
            (Some(ours), Some(theirs)) if is_same_server(ours, theirs) => Sender::Fellow,
            _ if self.theirs.is_voter(self.view.id) => Sender::ListsUs,
            _ => Sender::Copy,
        }
    }

    fn has_our_id(&self) -> bool {
        let own = self.view.candidacy;
        let theirs = self.vote.ensemble_id;
        // Rule `lost-without-id`: a member that was lost before its ensemble agreed on an id has no
        // id by which to recognize the survivors. While it has a history but no leader, it assumes
        // that the sender is of its own ensemble, unless the sender's was restored from a backup.
        // The vote can then stop this member, which is safer than counting that vote.
        let may_be_lost = own.ensemble_id == EnsembleId::NONE
            && own.current_epoch > 0
            && self.leader.is_none()
            && theirs.joined().restore_epoch == 0;
        own.ensemble_id.is_same(theirs) || may_be_lost
    }

    pub(super) fn recovery(&self) -> Recovery {
        let our_epoch = self.view.candidacy.current_epoch;
        if is_across_recovery(self.their_epoch(), our_epoch) {
            Recovery::Ours
        } else if is_across_recovery(our_epoch, self.their_epoch()) {
            Recovery::Theirs(self.fate())
        } else {
            Recovery::Neither
        }
    }

    fn fate(&self) -> Fate {
        let voters = |config: &Membership| Vec::from_iter(config.members.voters().map(|it| it.0));
        if !self.view.is_candidate(self.view.id) || voters(&self.theirs) == voters(self.ours()) {
            return Fate::Unaffected;
        }
        if !self.theirs.is_voter(self.view.id) {
            return Fate::Lost;
        }
        let has_more = (Zxid(0)..self.view.candidacy.last_zxid).contains(&self.vote.zxid);
        if has_more && self.theirs.origin() != Origin::Reconfig {
            Fate::Skipped
        } else {
            Fate::Listed
        }
    }

    pub(super) fn conflict(&self) -> Conflict {
        if !self.view.settings.reconfig || self.theirs.members == self.ours().members {
            return Conflict::None;
        }
        let are_ours_newer_lines =
            self.ours().origin().is_lines() && self.ours().version > self.theirs.version;
        // Rule `recovered-lines`: lines that the survivors of a recovery use are meant to replace the
        // lost members. A member may adopt them before it has the epoch of the recovery.
        let are_ours_recovered =
            is_across_recovery(self.their_epoch(), self.ours().version.epoch());
        if are_ours_newer_lines && !are_ours_recovered && self.serves_separately() {
            return Conflict::OurLinesReplacedTheirs;
        }
        if !self.view.is_newer(&self.theirs) || !self.is_our_leader_contested() {
            return Conflict::None;
        }
        match self.theirs.origin() {
            Origin::Lines | Origin::VersionedLines => Conflict::TheirLinesAreNewer,
            Origin::Reconfig | Origin::Recovery => Conflict::TheirChangeIsNewer,
        }
    }

    /// Returns whether the sender serves under a leader that the member cannot simply join.
    fn serves_separately(&self) -> bool {
        // Without a leader of its own, the member can join one that merely has other lines.
        let may_join = self.leader.is_none() && self.theirs.origin() != Origin::Reconfig;
        self.vote.is_serving && self.has_other_leader() && !may_join
    }

    /// Returns whether the member has a leader that will not deliver the sender's configuration.
    fn is_our_leader_contested(&self) -> bool {
        match self.leader {
            None => false,
            Some(leader) if leader == self.view.id => true,
            // Rule `learner-waits`: a learner may be about to receive it from the same leader.
            Some(_) => self.has_other_leader(),
        }
    }

    pub(super) fn offer(&self) -> Offer {
        if !self.view.is_newer(&self.theirs) {
            return Offer::NotNewer;
        }
        // Rule `outdated`: `server` lines have no version, so the history dates them.
        let is_outdated = self.ours().origin() == Origin::Lines
            && self.theirs.version < self.view.candidacy.logged_config
            && self.view.configs.proposed.is_none()
            && self.view.configs.stored.is_none()
            && self.theirs.members != self.ours().members;
        // Rule `void`: the survivors of a recovery have since started without their data.
        let is_void = self.has_other_leader()
            && is_across_recovery(self.their_epoch(), self.theirs.version.epoch());
        if is_outdated {
            Offer::Outdated
        } else if is_void {
            Offer::Void
        } else {
            Offer::Newer
        }
    }

    pub(super) fn receiver(&self) -> Receiver {
        match self.leader {
            None => Receiver::Looking,
            Some(_) => Receiver::Led,
        }
    }

    /// Returns whether a quorum of the sender's configuration has chosen another leader.
    fn has_other_leader(&self) -> bool {
        // Apache ZooKeeper and earlier releases do not report whether they serve.
        let has_leader = self.vote.is_serving || self.vote.state == Role::Leading;
        has_leader && self.leader != Some(self.vote.leader)
    }

    fn ours(&self) -> &Membership {
        &self.view.configs.in_use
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
