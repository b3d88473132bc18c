//! The addresses of replicas, and the list of them that an operator writes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use crate::config::embedded::parse_member;
use crate::config::{ConfigError, ProblemKind};
use crate::membership::{
    HostPort, Member, Members, MembershipRules, PeerAddress, PeerType, bracketed, is_wildcard,
};

/// The quorum, election and client port of an address that has only a host.
const DEFAULT_PORTS: [u16; 3] = [2888, 3888, 2181];

/// The host and the ports of a replica, which identify it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    host: String,
    /// The quorum, election and client port.
    ports: [u16; 3],
}

impl Address {
    /// Parses an argument of the application.
    pub fn new(text: &str) -> Result<Self, ConfigError> {
        text.parse().map_err(|what| {
            let what = format!("{text:?} is not the address of a replica: {what}");
            let advice =
                "write a host, as in app-1, or a host with ports, as in app-1:2888:3888;2181";
            ConfigError::in_code(ProblemKind::Members, what, advice)
        })
    }

    /// Returns the address in a member's entry.
    pub fn of(member: &Member) -> Self {
        let peer = &member.addresses[0];
        let client_port = member.client.as_ref().map_or(0, |client| client.port);
        Address {
            host: peer.host.clone(),
            ports: [peer.quorum_port, peer.election_port, client_port],
        }
    }

    pub(super) fn to_member(&self) -> Member {
        let [quorum, election, _] = self.ports;
        let peer = PeerAddress::new(&self.host, quorum, election);
        Member::new(peer, PeerType::Participant, Some(self.client_address()))
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn quorum_address(&self) -> HostPort {
        let [quorum, ..] = self.ports;
        HostPort::new(&self.host, quorum)
    }

    pub(crate) fn election_address(&self) -> HostPort {
        let [_, election, _] = self.ports;
        HostPort::new(&self.host, election)
    }

    pub(crate) fn client_address(&self) -> HostPort {
        let [.., client] = self.ports;
        HostPort::new(&self.host, client)
    }

    /// Returns the address in the form `host:quorumPort:electionPort;clientPort`.
    fn with_ports(host: &str, [quorum, election, client]: [u16; 3]) -> String {
        format!("{}:{quorum}:{election};{client}", bracketed(host))
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let member = if !text.contains(':') || text.parse::<Ipv6Addr>().is_ok() {
            parse_member(&Address::with_ports(text, DEFAULT_PORTS))
        } else {
            parse_member(text)
        };
        let member = member.map_err(|_| "it is malformed")?;
        MembershipRules::default().check_addresses(&member)?;
        let address = Address::of(&member);
        if is_wildcard(&address.host) || address.ports.contains(&0) {
            return Err("the other replicas could not connect to it".to_owned());
        }
        if address.to_member() != member {
            return Err("it has more than a host and three ports".to_owned());
        }
        Ok(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ports == DEFAULT_PORTS {
            f.write_str(&self.host)
        } else {
            f.write_str(&Address::with_ports(&self.host, self.ports))
        }
    }
}

/// A set of replicas, in alphabetical order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List(BTreeSet<Address>);

impl List {
    /// Parses addresses, and ignores blank ones. Fails unless there is at least one, and all differ.
    pub fn new(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, ConfigError> {
        let invalid =
            |what| ConfigError::in_code(ProblemKind::Members, what, "list each replica once");
        let mut list = BTreeSet::new();
        for text in addresses {
            let text = text.as_ref().trim();
            if !text.is_empty() && !list.insert(Address::new(text)?) {
                return Err(invalid(format!("the list of replicas repeats {text}")));
            }
        }
        if list.is_empty() {
            return Err(invalid("the list of replicas is empty".to_owned()));
        }
        Ok(List(list))
    }

    /// Returns the voters among `members`.
    pub fn of_voters(members: &Members) -> Self {
        List(members.voters().map(|(_, it)| Address::of(it)).collect())
    }

    /// Returns the replicas.
    pub fn iter(&self) -> impl Iterator<Item = &Address> + Clone {
        self.0.iter()
    }

    pub(crate) fn contains(&self, address: &Address) -> bool {
        self.0.contains(address)
    }
}

impl fmt::Display for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(Address::to_string)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_ignores_order_blanks_and_default_ports() {
        let list = List::new(" b:2888:3888;2181, [::2]:1:2;3,::1,a,".split(',')).unwrap();
        assert_eq!(list.to_string(), "::1,[::2]:1:2;3,a,b");
        assert_eq!(List::new(list.to_string().split(',')).unwrap(), list);
    }

    #[test]
    fn invalid_lists_are_rejected() {
        for text in [
            "",
            "a,a",
            "a b",
            "a:2181",
            "a:1:2",
            "a:1:2;2",
            "a:1:2;0",
            "0.0.0.0",
            "x=a",
            "\"a",
            "a:1:2:observer;3",
        ] {
            assert!(List::new(text.split(',')).is_err(), "{text}");
        }
    }
}
