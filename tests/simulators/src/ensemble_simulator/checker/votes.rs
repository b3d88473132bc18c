//! Checks the members' votes and their choice of leader.

use quorate_proto::Zxid;
use quorate_server::zab::election::Notification;
use quorate_server::zab::{Membership, Role, ServerId};
use quorate_simulation::Checked;

use super::{Checker, Name, Seen, Z, demand, sid};

impl Seen {
    /// Returns whether this member, with id `own`, has received a quorum of votes for `leader`.
    fn has_votes_for(&self, leader: ServerId, own: ServerId) -> bool {
        self.config.is_quorum(|voter| {
            let votes = self.votes.get(&voter);
            voter == own || votes.is_some_and(|votes| votes.contains(&leader))
        })
    }
}

impl Checker {
    /// Records that a member was given a designated leader.
    pub fn is_told(&mut self, member: usize) {
        self.members[member].told = true;
    }

    /// Records that a member enters LOOKING, possibly with a designated leader.
    pub fn looks(&mut self, member: usize, told: bool) {
        let seen = &mut self.members[member];
        seen.told |= told;
        // An elected leader that needs another epoch can continue immediately.
        if seen.found.is_none() && seen.has_votes_for(sid(member), sid(member)) {
            seen.found = Some(sid(member));
        }
        seen.serves = None;
        seen.votes.clear();
        seen.heard.clear();
    }

    /// Checks a role change.
    pub fn becomes(&mut self, member: usize, role: Role) -> Checked {
        let seen = &mut self.members[member];
        let old = std::mem::replace(&mut seen.role, role);
        if old != role && role == Role::Leading {
            self.elects(member, sid(member))?;
        }
        Ok(())
    }

    /// Checks a member's choice of leader.
    pub fn elects(&mut self, member: usize, leader: ServerId) -> Checked {
        let found = self.members[member].found.replace(leader);
        let seen = &self.members[member];
        let who = Name(member);
        if seen.told || found == Some(leader) {
            return Ok(());
        }
        demand!(
            "E1",
            seen.has_votes_for(leader, sid(member)),
            "{who} takes {leader} for its leader on the votes {:?}",
            seen.votes
        );
        let proposed = self.chain.config(seen.appended);
        demand!(
            "E2",
            seen.config.is_voter(leader)
                || proposed.is_voter(leader)
                || seen.heard.contains(&leader),
            "{who} takes {leader} for its leader, who does not vote"
        );
        Ok(())
    }

    /// Records a received vote.
    pub fn hears(&mut self, member: usize, from: ServerId, vote: &Notification) {
        let seen = &mut self.members[member];
        seen.votes.entry(from).or_default().insert(vote.leader);
        let proposed = String::from_utf8_lossy(&vote.proposed).parse::<Membership>();
        if let Ok(proposed) = proposed
            && seen.config.is_voter(from)
        {
            let voters = proposed.members.voters();
            seen.heard.extend(voters.map(|(sid, _)| sid));
        }
    }

    /// Checks a vote that a member sends.
    pub fn votes(&mut self, member: usize, vote: &Notification) -> Checked {
        let seen = &mut self.members[member];
        let (who, logged, epochs) = (Name(member), Z(seen.logged), seen.epochs);
        if vote.state != Role::Looking {
            return Ok(());
        }
        demand!(
            "E4",
            vote.round >= seen.round,
            "{who} goes back from round {} to {}",
            seen.round,
            vote.round
        );
        seen.round = vote.round;
        (seen.told, seen.found) = (false, None);
        // An empty member that may have lost data advertises less than an empty history.
        let abstains = vote.zxid == Zxid(-1) && seen.epochs.current == 0;
        if vote.leader == sid(member) && !abstains {
            demand!(
                "P7",
                vote.zxid == seen.logged && vote.epoch <= i64::from(seen.epochs.current),
                "{who} offers {} of epoch {}, and has {logged} of {epochs:?} on its disk",
                Z(vote.zxid),
                vote.epoch
            );
            demand!(
                "P7",
                seen.config.is_voter(sid(member))
                    || self.chain.config(seen.logged).is_voter(sid(member)),
                "{who} offers to lead, and must not vote"
            );
        }
        Ok(())
    }
}
