//! The reaction to a vote with another configuration, from a server that is not foreign
//! (spec: election, section 10.3).
//!
//! A LOOKING member adopts a newer version, as in Apache ZooKeeper. That is not enough, because
//! quorums of two configurations need not intersect: after `recover`, or after an edit of the
//! `server` lines, one ensemble can have two leaders. The members of the superseded configuration
//! give up their roles as soon as they receive a vote from the other.
//!
//! An [`Encounter`] classifies the vote in five respects, and [`react`] decides on those alone.

use std::fmt;

use super::Notification;
use super::encounter::{Conflict, Encounter, Fate, Offer, Receiver, Recovery, Sender};
use crate::{Membership, ServerId};

/// How a member reacts to the configuration in a vote.
#[derive(Debug)]
pub(super) enum Reaction {
    /// It keeps its own configuration.
    Keep,
    /// It lags, and switches to this configuration.
    Adopt(Membership),
    /// It keeps its own configuration, and sends its vote so that the sender stops.
    Reply,
    /// It neither serves nor votes, for as long as the sender has this configuration.
    Stop(Cause, Membership),
}

/// Decides how the member reacts. The first arm that matches applies.
pub(super) fn react(encounter: Encounter<'_>) -> Reaction {
    let facts = (
        encounter.sender(),
        encounter.recovery(),
        encounter.conflict(),
        encounter.offer(),
        encounter.receiver(),
    );
    let theirs = encounter.theirs;
    match facts {
        // Rule `before-recovery`: this member has survived a recovery, and a server that was declared
        // lost has returned. Its configuration is from before the recovery, whatever its version.
        (_, Recovery::Ours, ..) => Reaction::Keep,

        // Rule `unrecovered`: the operator has listed this member as a survivor, but has not run
        // `recover` here. It has writes that the other survivors lack, and following them would
        // discard what the recovery was meant to keep.
        (Sender::Fellow, Recovery::Theirs(Fate::Skipped), ..) => {
            Reaction::Stop(Cause::NotRecovered, theirs)
        }

        // Rule `adopt-recovery`: the survivors have been recovered with other voters. With their
        // configuration, this member can follow them, and no longer counts the old quorum.
        (Sender::Fellow, Recovery::Theirs(Fate::Listed | Fate::Lost), _, Offer::Newer, _) => {
            Reaction::Adopt(theirs)
        }

        // Rule `lost`: the survivors have been recovered without this member, which cannot adopt
        // their configuration. With its own, it could form a quorum with other lost members.
        (Sender::Fellow, Recovery::Theirs(Fate::Lost), ..) => Reaction::Stop(Cause::Lost, theirs),

        // The survivors list this member, which cannot adopt their configuration. Its own lines may
        // already readmit it, and it has no write that they lack.
        (Sender::Fellow, Recovery::Theirs(Fate::Listed), ..) => Reaction::Keep,

        // Rule `diverged`: this member has started with edited `server` lines, and a leader has given
        // them a version, while the members from before still serve. That version cannot be lowered,
        // and this member's history could win their next election.
        (Sender::Fellow | Sender::ListsUs, _, Conflict::OurLinesReplacedTheirs, ..) => {
            Reaction::Stop(Cause::Diverged, theirs)
        }

        // Rule `change-first`: this is the other side of the previous arm. Any server that starts with
        // other lines gets a newer version, so the version proves nothing. The reply stops the sender.
        (Sender::Fellow, _, Conflict::TheirLinesAreNewer, ..) => Reaction::Reply,

        // Rule `adopt-rival`: this member has a leader, but has missed a reconfiguration. Its quorum
        // may not intersect the sender's, so it must give up its role.
        (Sender::Fellow, _, Conflict::TheirChangeIsNewer, Offer::Newer, _) => {
            Reaction::Adopt(theirs)
        }

        // Rule `rehearsal`: the sender has been recovered, and has this ensemble's id, but is no
        // member. An operator may have run `recover` on a file copy, or on a removed server.
        (Sender::ListsUs | Sender::Copy, Recovery::Theirs(_), ..) => Reaction::Keep,

        // A LOOKING member has missed a reconfiguration, and catches up as in Apache ZooKeeper.
        (.., Offer::Newer, Receiver::Looking) => Reaction::Adopt(theirs),

        // Rule `fellow`: this member has a leader, and no fellow contests it. If the newer
        // configuration is that of its own ensemble, the leader will deliver it.
        (.., Offer::Newer, Receiver::Led) => Reaction::Keep,

        // The sender lags, or its version is misleading. It adopts this member's configuration.
        (.., Offer::NotNewer | Offer::Outdated | Offer::Void, _) => Reaction::Keep,
    }
}

/// The reason why a member neither serves nor votes. Displays the remedy as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Superseded {
    /// The server whose vote showed it.
    pub(super) by: ServerId,
    pub(super) cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Cause {
    /// A recovery has declared this member lost.
    Lost,
    /// A recovery lists this member as a survivor, but has not run here.
    NotRecovered,
    /// This member's `server` lines have replaced members that still serve.
    Diverged,
}

impl Superseded {
    /// Returns whether `vote` still has the configuration that `stopped` the member.
    pub(super) fn persists(self, stopped: &Membership, vote: &Notification) -> bool {
        let Ok(current) = String::from_utf8_lossy(&vote.config).parse::<Membership>() else {
            return false;
        };
        match self.cause {
            // A lost member can adopt the same members once they have a newer version.
            Cause::Lost => current == *stopped,
            Cause::NotRecovered | Cause::Diverged => current.members == stopped.members,
        }
    }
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
                 other ensemble lacks. Then follow \"Superseded server\" in the manual",
            ),
        };
        write!(
            f,
            "it is superseded, and neither serves nor votes, because server {} {reason}: {remedy}",
            self.by
        )
    }
}
