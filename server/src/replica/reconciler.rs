//! When the voters change (spec: replicas, section 4).

use quorate_proto::{OpCode, ReconfigRequest, Zxid};

use super::list::{Address, List};
use super::registry::Registry;
use super::status::{MemberState, Replies, Reply, Status, status_of};
use super::write::Write;
use crate::member::{MemberDriver, Socket};
use crate::membership::{Members, Membership, ServerId};
use crate::pipeline::Service;

/// Answers for a replica that has a member, and moves the voters toward its list.
#[derive(Debug, Clone)]
pub struct Reconciler {
    /// The replica's address.
    pub address: Address,
    /// The list that it was started with.
    pub list: List,
}

/// The result of comparing the voters with the list.
#[derive(Debug)]
pub enum Review {
    /// The voters are the listed replicas.
    Settled,
    /// The voters stay for these reasons, and the deploy can continue.
    Pending(Vec<String>),
    /// The deploy must wait for this replica, for this reason.
    Blocked(String),
    /// This write is the next step of a change.
    Change(Write),
}

impl Reconciler {
    /// Returns the write that gives `asker` an id, if it has none.
    pub fn admission<S: Socket>(
        service: &Service,
        member: &MemberDriver<S>,
        asker: &Address,
    ) -> Option<Write> {
        let membership = member.config();
        let registry = Registry::read(&service.tree(), &membership.members);
        let is_due = can_change(service, &membership) && registry.id_of(asker).is_none();
        is_due.then(|| registry.admit(asker, &service.tree()))?
    }

    /// Returns the answer to an inquiry of `asker`.
    pub fn status<S: Socket>(
        &self,
        service: &Service,
        member: &MemberDriver<S>,
        asker: &Address,
    ) -> Status {
        let id = service.config.server_id();
        let membership = Membership::clone(&member.config());
        let mut connected = Vec::new();
        let peer = member.peer();
        if peer.is_active_leader() {
            connected.push(id);
            connected.extend(peer.learners().into_iter().map(|(_, id, _)| id));
        }
        let ensemble_id = peer.ensemble_id();
        drop(peer);
        // Without a leader, the tree may contain an admission that is never committed.
        let is_registry_valid = can_change(service, &membership);
        let asker_id = Registry::read(&service.tree(), &membership.members).id_of(asker);
        let state = MemberState {
            id,
            ensemble_id,
            is_serving: service.status.is_serving(),
            connected,
            asker_id: asker_id.filter(|id| is_registry_valid || membership.is_voter(*id)),
            membership,
        };
        Status {
            address: self.address.clone(),
            list: self.list.clone(),
            member: Some(Box::new(state)),
        }
    }

    /// Returns the other replicas whose replies the next review needs.
    pub fn consulted<S: Socket>(&self, member: &MemberDriver<S>) -> Vec<Address> {
        let voters = List::of_voters(&member.config().members);
        if voters == self.list {
            return Vec::new();
        }
        let unlisted = voters.iter().filter(|it| !self.list.contains(it));
        let all = self.list.iter().chain(unlisted);
        all.filter(|it| **it != self.address).cloned().collect()
    }

    /// Returns a serving replica that the member does not know, because it has missed changes of the
    /// voters. Once the two exchange votes, the election brings the member up to date.
    pub fn unknown_member<'a, S: Socket>(
        member: &MemberDriver<S>,
        replies: &'a Replies,
    ) -> Option<(ServerId, &'a Address)> {
        let known = member.config();
        replies.iter().find_map(|(address, reply)| {
            let other = reply.member().filter(|it| it.is_serving)?;
            let is_ahead = other.membership.version > known.version;
            let is_unknown = !member.has_member(other.id) && other.id != member.peer().id();
            (is_ahead && is_unknown).then_some((other.id, address))
        })
    }

    /// Decides on the replies of the [consulted](Reconciler::consulted) replicas.
    pub fn review<S: Socket>(
        &self,
        service: &Service,
        member: &MemberDriver<S>,
        mut replies: Replies,
    ) -> Review {
        let membership = member.config();
        let voters = List::of_voters(&membership.members);
        if !service.status.is_serving() {
            return Review::Blocked(format!(
                "there is no leader, which needs a majority of the voters {voters}, listed or not"
            ));
        }
        if voters == self.list {
            return Review::Settled;
        }
        if let Some(other) = self.foreign_replica(member, &replies) {
            return Review::Blocked(format!(
                "{other} belongs to another ensemble than this replica, whose voters are {voters}. \
                 Correct the list. If it is right, back up both ensembles, and then give new \
                 directories to the replicas of the one whose data you do not need"
            ));
        }
        let own = self.status(service, member, &self.address);
        replies.insert(self.address.clone(), Reply::Status(own));
        let survey = Survey {
            list: &self.list,
            membership: &membership,
            replies: &replies,
        };
        let obstacles = match survey.agreed_voters() {
            Ok(voters) => return change(service, &membership, &voters),
            Err(obstacles) => obstacles,
        };
        match survey.replacement(service.config.server_id(), &self.address) {
            Replacement::Due(voters) => change(service, &membership, &voters),
            Replacement::Unneeded => Review::Pending(obstacles),
            Replacement::Undecided(reason) => Review::Blocked(reason),
        }
    }

    /// Returns a replica of another ensemble. A replica founds one if it starts with an empty
    /// directory and a list without any member.
    fn foreign_replica<'a, S: Socket>(
        &self,
        member: &MemberDriver<S>,
        replies: &'a Replies,
    ) -> Option<&'a Address> {
        let peer = member.peer();
        let is_foreign = |other: &MemberState| {
            other.ensemble_id.is_foreign(peer.ensemble_id())
                || other.contradicts(peer.id(), &self.address)
        };
        let mut replies = replies.iter();
        replies.find_map(|(address, reply)| is_foreign(reply.member()?).then_some(address))
    }
}

/// The replies of all voters and listed replicas.
struct Survey<'a> {
    list: &'a List,
    membership: &'a Membership,
    replies: &'a Replies,
}

impl Survey<'_> {
    /// Rule `agree`: returns the listed replicas if all of them, and a quorum of the voters, serve
    /// with this list. Otherwise describes those that do not.
    fn agreed_voters(&self) -> Result<Members, Vec<String>> {
        let mut listed = Members::default();
        let mut obstacles = Vec::new();
        for address in self.list.iter() {
            match self.supporter(address) {
                Ok(id) if listed.servers.contains_key(&id) => {
                    obstacles.push(format!("{address} has the id of another replica"));
                }
                Ok(id) => listed.servers.extend([(id, address.to_member())]),
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        let members = &self.membership.members;
        let supports = |id| self.supporter(&Address::of(&members.servers[&id])).is_ok();
        if obstacles.is_empty() && !self.membership.is_quorum(supports) {
            let voters = List::of_voters(members);
            obstacles.extend(voters.iter().filter_map(|it| self.supporter(it).err()));
        }
        if obstacles.is_empty() {
            Ok(listed)
        } else {
            Err(obstacles)
        }
    }

    /// Returns the id of a replica if it serves in this ensemble with this list.
    fn supporter(&self, address: &Address) -> Result<ServerId, String> {
        let status = status_of(self.replies, address)?;
        status.check_list(self.list)?;
        match status.member.as_deref().filter(|it| it.is_serving) {
            Some(member) if member.membership == *self.membership => Ok(member.id),
            Some(member) => {
                let voters = List::of_voters(&member.membership.members);
                Err(format!("{address} serves with the voters {voters}"))
            }
            None => Err(format!("{address} does not follow the leader yet")),
        }
    }

    /// Rule `replace`: decides whether a listed replica without a vote takes the place of a lost
    /// voter that its list omits.
    fn replacement(&self, id: ServerId, address: &Address) -> Replacement {
        if self.membership.is_voter(id) || !self.list.contains(address) {
            return Replacement::Unneeded;
        }
        let members = &self.membership.members;
        let mut voters = members.voters().map(|(id, it)| (id, Address::of(it)));
        let is_missing =
            |it: &Address| !self.list.contains(it) && status_of(self.replies, it).is_err();
        let Some((lost_id, lost)) = voters.find(|(_, it)| is_missing(it)) else {
            return Replacement::Unneeded;
        };
        // A voter that accepts connections is running, and may be a program that ignores changes.
        for voter in List::of_voters(members).iter() {
            if !matches!(
                self.replies.get(voter),
                Some(Reply::Unreachable(_) | Reply::Misdirected(_))
            ) && let Err(reason) = status_of(self.replies, voter)
            {
                return Replacement::Undecided(reason);
            }
        }
        let mut states = self.replies.values().filter_map(Reply::member);
        let leader =
            states.find(|it| it.membership == *self.membership && it.connected.contains(&id));
        if leader.is_none_or(|leader| leader.connected.contains(&lost_id)) {
            return Replacement::Undecided(format!(
                "it cannot reach {lost}, but the leader has not lost that voter"
            ));
        }
        let mut next = members.clone();
        next.servers.remove(&lost_id);
        next.servers.insert(id, address.to_member());
        Replacement::Due(next)
    }
}

/// The outcome of the rule `replace`.
enum Replacement {
    /// There is no voter that this replica could replace.
    Unneeded,
    /// It is unclear whether a voter is lost, for this reason.
    Undecided(String),
    /// These are the voters, with this replica in place of the lost one.
    Due(Members),
}

/// A membership has no version until a leader has accepted reconfigurations.
fn can_change(service: &Service, membership: &Membership) -> bool {
    service.status.is_serving() && membership.version != Zxid(0)
}

fn change(service: &Service, current: &Membership, voters: &Members) -> Review {
    // The id of a voter must be recorded before that voter leaves.
    let completion = Registry::read(&service.tree(), &current.members).complete();
    let request = ReconfigRequest {
        joining: None,
        leaving: None,
        new_members: Some(&voters.to_string()),
        config_id: current.version.0,
    };
    Review::Change(completion.unwrap_or_else(|| Write::new(OpCode::Reconfig, &request)))
}
