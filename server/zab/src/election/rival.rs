//! The reaction to a vote with another configuration, from a server that is not foreign
//! (spec: election, section 10.3).
//!
//! A LOOKING member adopts a newer version, as in Apache ZooKeeper. That is not enough, because
//! quorums of two configurations need not intersect, so one ensemble can have two leaders:
//!
//! - The operator takes servers 1 and 2 for lost, and runs `recover` on server 3. Servers 1 and 2
//!   return, and are still a quorum of the three voters that they know.
//! - An ensemble has grown from three voters to five. Servers 1 and 2 lose their stored membership,
//!   and are a quorum of their three `server` lines, while 3, 4 and 5 are a quorum of five.
//!
//! The members of the superseded configuration therefore give up their roles as soon as they
//! receive a vote from the other.
//!
//! An [`Encounter`](super::encounter::Encounter) classifies the vote in five respects, and
//! [`react`] decides on those alone.

use std::fmt;

use super::Notification;
use super::encounter::{Conflict, Fate, Offer, Receiver, Recovery, Sender};
use crate::{Membership, ServerId};

/// How a member reacts to the configuration in a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    /// It keeps its own configuration.
    Keep,
    /// It lags, and switches to the sender's configuration.
    Adopt,
    /// It keeps its own configuration, and sends its vote so that the sender stops.
    Reply,
    /// It neither serves nor votes, for as long as the sender keeps its configuration.
    Stop(Cause),
}

/// Decides how the member reacts. The first arm that matches applies.
pub(super) fn react(
    sender: Sender,
    recovery: Recovery,
    conflict: Conflict,
    offer: Offer,
    receiver: Receiver,
) -> Reaction {
    match (sender, recovery, conflict, offer, receiver) {
        // Rule `before-recovery`: this member has survived a recovery, and a server that was declared
        // lost has returned. Its configuration is from before the recovery, whatever its version.
        (_, Recovery::Ours, ..) => Reaction::Keep,

        // Rule `unrecovered`: the operator has listed this member as a survivor, but has not run
        // `recover` here. It has writes that the other survivors lack, and following them would
        // discard what the recovery was meant to keep.
        (Sender::Fellow, Recovery::Theirs(Fate::Skipped), ..) => {
            Reaction::Stop(Cause::NotRecovered)
        }

        // Rule `adopt-recovery`: the survivors have been recovered with other voters. With their
        // configuration, this member can follow them, and no longer counts the old quorum.
        (Sender::Fellow, Recovery::Theirs(Fate::Listed | Fate::Lost), _, Offer::Newer, _) => {
            Reaction::Adopt
        }

        // Rule `lost`: the survivors have been recovered without this member, which cannot adopt
        // their configuration. With its own, it could form a quorum with other lost members.
        (Sender::Fellow, Recovery::Theirs(Fate::Lost), ..) => Reaction::Stop(Cause::Lost),

        // The survivors list this member, which cannot adopt their configuration. Its own lines may
        // already readmit it, and it has no write that they lack.
        (Sender::Fellow, Recovery::Theirs(Fate::Listed), ..) => Reaction::Keep,

        // Rule `diverged`: this member has started with edited `server` lines, and a leader has given
        // them a version, while the members from before still serve. That version cannot be lowered,
        // and this member's history could win their next election.
        (Sender::Fellow | Sender::ListsUs, _, Conflict::OurLinesReplacedTheirs, ..) => {
            Reaction::Stop(Cause::Diverged)
        }

        // Rule `change-first`: this is the other side of the previous arm. Any server that starts with
        // other lines gets a newer version, so the version proves nothing. The reply stops the sender.
        (Sender::Fellow, _, Conflict::TheirLinesAreNewer, ..) => Reaction::Reply,

        // Rule `adopt-rival`: this member has a leader, but has missed a reconfiguration. Its quorum
        // may not intersect the sender's, so it must give up its role.
        (Sender::Fellow, _, Conflict::TheirChangeIsNewer, Offer::Newer, _) => Reaction::Adopt,

        // Rule `rehearsal`: the sender has been recovered, and has this ensemble's id, but is no
        // member. An operator may have run `recover` on a file copy, or on a removed server.
        (Sender::ListsUs | Sender::Copy, Recovery::Theirs(_), ..) => Reaction::Keep,

        // A LOOKING member has missed a reconfiguration, and catches up as in Apache ZooKeeper.
        (.., Offer::Newer, Receiver::Looking) => Reaction::Adopt,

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

#[cfg(test)]
mod tests {
    use super::*;

    const SENDERS: [Sender; 4] = [
        Sender::Fellow,
        Sender::ListsUs,
        Sender::Copy,
        Sender::Unidentified,
    ];
    const RECOVERIES: [Recovery; 6] = [
        Recovery::Neither,
        Recovery::Ours,
        Recovery::Theirs(Fate::Unaffected),
        Recovery::Theirs(Fate::Skipped),
        Recovery::Theirs(Fate::Listed),
        Recovery::Theirs(Fate::Lost),
    ];
    const CONFLICTS: [Conflict; 4] = [
        Conflict::None,
        Conflict::OurLinesReplacedTheirs,
        Conflict::TheirLinesAreNewer,
        Conflict::TheirChangeIsNewer,
    ];
    const OFFERS: [Offer; 4] = [Offer::Newer, Offer::NotNewer, Offer::Outdated, Offer::Void];
    const RECEIVERS: [Receiver; 2] = [Receiver::Looking, Receiver::Led];

    #[derive(Debug)]
    struct Case {
        sender: Sender,
        recovery: Recovery,
        conflict: Conflict,
        offer: Offer,
        receiver: Receiver,
    }

    impl Case {
        fn is_recovered_fellow(&self, fate: Fate) -> bool {
            self.sender == Sender::Fellow && self.recovery == Recovery::Theirs(fate)
        }

        fn is_rival_fellow(&self, conflict: Conflict) -> bool {
            let is_unaffected = matches!(
                self.recovery,
                Recovery::Neither | Recovery::Theirs(Fate::Unaffected)
            );
            self.sender == Sender::Fellow && is_unaffected && self.conflict == conflict
        }
    }

    /// Returns all 768 combinations, including those that no vote can produce.
    fn all_cases() -> Vec<Case> {
        let mut cases = Vec::new();
        for sender in SENDERS {
            for recovery in RECOVERIES {
                for conflict in CONFLICTS {
                    for offer in OFFERS {
                        cases.extend(RECEIVERS.map(|receiver| Case {
                            sender,
                            recovery,
                            conflict,
                            offer,
                            receiver,
                        }));
                    }
                }
            }
        }
        cases
    }

    /// Asserts that the selected cases have exactly the `expected` reactions.
    #[track_caller]
    fn assert_reactions(is_selected: impl Fn(&Case) -> bool, expected: &[Reaction]) {
        let mut unseen = expected.to_vec();
        for it in all_cases().into_iter().filter(is_selected) {
            let reaction = react(it.sender, it.recovery, it.conflict, it.offer, it.receiver);
            assert!(expected.contains(&reaction), "{reaction:?} for {it:?}");
            unseen.retain(|other| *other != reaction);
        }
        assert_eq!(unseen, []);
    }

    #[test]
    fn member_adopts_only_a_newer_configuration_and_leaves_its_leader_only_for_a_fellow() {
        for it in all_cases() {
            let reaction = react(it.sender, it.recovery, it.conflict, it.offer, it.receiver);
            if reaction == Reaction::Adopt {
                assert_eq!(it.offer, Offer::Newer, "{it:?}");
                assert!(
                    it.receiver == Receiver::Looking || it.sender == Sender::Fellow,
                    "{it:?}"
                );
            }
        }
    }

    #[test]
    fn recovered_member_ignores_every_configuration_from_before_its_recovery() {
        assert_reactions(|it| it.recovery == Recovery::Ours, &[Reaction::Keep]);
    }

    #[test]
    fn skipped_survivor_always_stops() {
        assert_reactions(
            |it| it.is_recovered_fellow(Fate::Skipped),
            &[Reaction::Stop(Cause::NotRecovered)],
        );
    }

    #[test]
    fn lost_member_never_continues_with_its_configuration() {
        assert_reactions(
            |it| it.is_recovered_fellow(Fate::Lost),
            &[Reaction::Adopt, Reaction::Stop(Cause::Lost)],
        );
    }

    #[test]
    fn listed_survivor_never_stops() {
        assert_reactions(
            |it| it.is_recovered_fellow(Fate::Listed),
            &[Reaction::Adopt, Reaction::Keep],
        );
    }

    #[test]
    fn unrelated_server_never_stops_a_member() {
        assert_reactions(
            |it| matches!(it.sender, Sender::Copy | Sender::Unidentified),
            &[Reaction::Adopt, Reaction::Keep],
        );
    }

    #[test]
    fn rehearsed_recovery_is_never_adopted() {
        let is_rehearsal = |it: &Case| {
            matches!(it.sender, Sender::ListsUs | Sender::Copy)
                && matches!(it.recovery, Recovery::Theirs(_))
        };
        assert_reactions(
            is_rehearsal,
            &[Reaction::Keep, Reaction::Stop(Cause::Diverged)],
        );
    }

    #[test]
    fn conflict_between_fellows_ends_one_of_the_two_quorums() {
        assert_reactions(
            |it| it.is_rival_fellow(Conflict::OurLinesReplacedTheirs),
            &[Reaction::Stop(Cause::Diverged)],
        );
        assert_reactions(
            |it| it.is_rival_fellow(Conflict::TheirLinesAreNewer),
            &[Reaction::Reply],
        );
        assert_reactions(
            |it| it.is_rival_fellow(Conflict::TheirChangeIsNewer) && it.offer == Offer::Newer,
            &[Reaction::Adopt],
        );
    }

    #[test]
    fn lagging_member_catches_up_unless_its_leader_will_deliver_the_change() {
        let is_lagging = |it: &Case| {
            it.recovery == Recovery::Neither
                && it.conflict == Conflict::None
                && it.offer == Offer::Newer
        };
        assert_reactions(
            |it| is_lagging(it) && it.receiver == Receiver::Looking,
            &[Reaction::Adopt],
        );
        assert_reactions(
            |it| is_lagging(it) && it.receiver == Receiver::Led,
            &[Reaction::Keep],
        );
    }
}
