//! What a replica tells another about itself, and the text in which it does (spec: replicas,
//! section 2).

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::list::{Address, List};
use crate::membership::{Membership, ServerId};
use crate::zab::EnsembleId;

/// The outcome of one inquiry per replica.
pub type Replies = BTreeMap<Address, Reply>;

/// The outcome of an inquiry.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The replica has answered.
    Status(Status),
    /// No connection reached the replica, for this reason.
    Unreachable(String),
    /// The replica at this other address has answered: the name is stale, or spelled differently.
    Misdirected(Address),
    /// Something accepted the connection, but sent no status, for this reason.
    Unusable(String),
}

/// The answer of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// Its address.
    pub address: Address,
    /// The list that it was started with.
    pub list: List,
    /// `None` if it has neither founded nor joined an ensemble.
    pub member: Option<Box<MemberState>>,
}

/// The state of a replica's member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberState {
    pub(super) id: ServerId,
    pub(super) ensemble_id: EnsembleId,
    pub(super) is_serving: bool,
    /// The leader and its synchronized followers; empty unless the member leads.
    pub(super) connected: Vec<ServerId>,
    /// The id that the ensemble has recorded for the replica that asks.
    pub(super) asker_id: Option<ServerId>,
    pub(super) membership: Membership,
}

impl MemberState {
    /// Returns whether the membership pairs this id with another address, or the reverse.
    pub(super) fn contradicts(&self, id: ServerId, address: &Address) -> bool {
        let mut servers = self.membership.members.servers.iter();
        servers.any(|(other, member)| (*other == id) != (Address::of(member) == *address))
    }
}

impl Reply {
    pub(super) fn member(&self) -> Option<&MemberState> {
        match self {
            Reply::Status(status) => status.member.as_deref(),
            Reply::Unreachable(_) | Reply::Misdirected(_) | Reply::Unusable(_) => None,
        }
    }
}

/// Returns the status of a replica, or describes why there is none.
pub(super) fn status_of<'a>(replies: &'a Replies, replica: &Address) -> Result<&'a Status, String> {
    match replies.get(replica) {
        Some(Reply::Status(status)) => Ok(status),
        Some(Reply::Unreachable(why)) => Err(format!("{replica} is unreachable ({why})")),
        Some(Reply::Misdirected(other)) => Err(format!(
            "{replica} is unreachable (its name leads to {other}; unless DNS is out of date, write \
             that entry as {other} in the list)"
        )),
        Some(Reply::Unusable(why)) => Err(format!(
            "{replica} does not answer as a `Replica` with the same password or CA ({why})"
        )),
        None => Err(format!("{replica} has not answered yet")),
    }
}

impl Status {
    /// Describes the difference unless the replica has this list.
    pub(super) fn check_list(&self, list: &List) -> Result<(), String> {
        if self.list == *list {
            Ok(())
        } else {
            Err(format!("{} has the list {}", self.address, self.list))
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "address={}", self.address)?;
        writeln!(f, "list={}", self.list)?;
        let Some(member) = &self.member else {
            return Ok(());
        };
        let connected = Vec::from_iter(member.connected.iter().map(ServerId::to_string));
        writeln!(f, "id={}", member.id)?;
        writeln!(f, "ensemble={}", member.ensemble_id)?;
        writeln!(f, "serving={}", member.is_serving)?;
        writeln!(f, "connected={}", connected.join(","))?;
        if let Some(id) = member.asker_id {
            writeln!(f, "asker={id}")?;
        }
        write!(f, "\n{}", member.membership)
    }
}

impl FromStr for Status {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (head, membership) = text.split_once("\n\n").unwrap_or((text, ""));
        let fields = BTreeMap::from_iter(head.lines().filter_map(|line| line.split_once('=')));
        let field = |key| {
            fields
                .get(key)
                .copied()
                .ok_or(format!("the answer has no {key}"))
        };
        let id = |text: &str| {
            text.parse()
                .map(ServerId)
                .map_err(|_| "the answer has an invalid id")
        };
        let mut status = Status {
            address: field("address")?.parse()?,
            list: List::new(field("list")?.split(',')).map_err(|error| error.to_string())?,
            member: None,
        };
        if let Ok(own_id) = field("id") {
            let connected = field("connected")?.split_terminator(',');
            status.member = Some(Box::new(MemberState {
                id: id(own_id)?,
                ensemble_id: EnsembleId::parse(field("ensemble")?)
                    .ok_or("the answer has an invalid ensemble id")?,
                is_serving: field("serving")? == "true",
                connected: connected.map(id).collect::<Result<_, _>>()?,
                asker_id: field("asker").ok().map(id).transpose()?,
                membership: membership.parse()?,
            }));
        }
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_keeps_its_text_and_ignores_the_fields_of_later_releases() {
        let new = "address=a\nlist=a,b\n";
        let member = "address=a\nlist=a,b\nid=1\nensemble=none\nserving=true\nconnected=1,2\nasker=2\n\n\
                      server.1=a:2888:3888:participant;a:2181\nversion=100000000";
        for text in [new, member] {
            let status: Status = format!("later=x\n{text}").parse().unwrap();
            assert_eq!(status.to_string(), text);
        }
        assert!(format!("{new}id=1\n").parse::<Status>().is_err());
    }
}
