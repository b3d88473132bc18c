//! The members of an ensemble: `server.N`, `group.G` and `weight.N` lines.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    str::FromStr,
};

use quorate_proto::Zxid;
use quorate_proto::java::numbers::{hexadecimal, integer, port};
use quorate_proto::java::properties;

use super::ServerId;

/// Whether a server votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum PeerType {
    /// Votes in elections and acknowledges proposals.
    #[default]
    Participant,
    /// Follows without a vote.
    Observer,
}

impl FromStr for PeerType {
    type Err = String;

    fn from_str(text: &str) -> Result<PeerType, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "participant" => Ok(PeerType::Participant),
            "observer" => Ok(PeerType::Observer),
            _ => Err(format!(
                "unrecognised peertype {text:?}: expected participant or observer"
            )),
        }
    }
}

impl fmt::Display for PeerType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerType::Participant => "participant",
            PeerType::Observer => "observer",
        })
    }
}

/// The ensemble of a server, as its configuration describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ensemble {
    /// This server's id, from `myid`.
    pub my_id: ServerId,
    /// The configuration version: the zxid that committed it, or 0 for the initial one.
    pub version: Zxid,
    /// The servers, and how their votes are counted.
    pub members: Members,
}

impl Ensemble {
    /// Returns the initial configuration of server `my_id` in an ensemble of `members`.
    pub fn new(my_id: ServerId, members: Members) -> Self {
        Ensemble {
            my_id,
            version: Zxid(0),
            members,
        }
    }

    /// Returns the same configuration with another version.
    pub fn with_version(self, version: Zxid) -> Self {
        Ensemble { version, ..self }
    }
}

/// Servers by id, with the groups and weights by which their votes are counted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Hash)]
#[non_exhaustive]
pub struct Members {
    /// Every server by its id.
    pub servers: BTreeMap<ServerId, Member>,
    /// Voters by group; empty when a simple majority of the voters is a quorum.
    pub groups: BTreeMap<i64, BTreeSet<ServerId>>,
    /// Weights of voters other than 1.
    pub weights: BTreeMap<ServerId, u64>,
    /// Whether quorums are hierarchical: a majority of the weight in a majority of the groups.
    pub hierarchical: bool,
}

/// A server's entry in the ensemble configuration: its addresses and its role.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Member {
    /// Its peer addresses; at least one.
    pub addresses: Vec<PeerAddress>,
    /// Whether it votes.
    pub role: PeerType,
    /// Its client address, if configured. The host is `0.0.0.0` if only a port is given.
    pub client: Option<HostPort>,
    /// Its secure client address, in the same form.
    pub secure_client: Option<HostPort>,
}

impl Member {
    /// Creates a member with one peer address, and without a secure client address.
    pub fn new(address: PeerAddress, role: PeerType, client: Option<HostPort>) -> Self {
        Member {
            addresses: vec![address],
            role,
            client,
            secure_client: None,
        }
    }

    /// Returns whether all its peer addresses are wildcards.
    pub(crate) fn is_wildcard(&self) -> bool {
        self.addresses.iter().all(|at| is_wildcard(&at.host))
    }

    /// Returns whether its peer address is the placeholder for an unknown one.
    #[doc(hidden)]
    pub fn has_placeholder(&self) -> bool {
        self.addresses == [PeerAddress::placeholder()]
    }
}

/// The host and ports at which a server's peers connect to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct PeerAddress {
    /// Host name or IP address, without brackets for IPv6. Resolved on each connection.
    pub host: String,
    /// The port on which a leader accepts learners.
    pub quorum_port: u16,
    /// The leader election port.
    pub election_port: u16,
}

impl PeerAddress {
    /// Creates an address.
    pub fn new(host: impl Into<String>, quorum_port: u16, election_port: u16) -> Self {
        PeerAddress {
            host: host.into(),
            quorum_port,
            election_port,
        }
    }

    /// Returns the placeholder for an unknown address. No working `server` line has these ports.
    pub(crate) fn placeholder() -> Self {
        PeerAddress::new("0.0.0.0", 0, 1)
    }
}

/// A host and one of its ports.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct HostPort {
    /// Host name or IP address, without brackets for IPv6.
    pub host: String,
    /// Port.
    pub port: u16,
}

impl HostPort {
    /// Creates an address.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        let host = host.into();
        HostPort { host, port }
    }
}

/// Returns true if the host is a wildcard address, such as `0.0.0.0`.
pub fn is_wildcard(host: &str) -> bool {
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// Returns true if the host always refers to the local machine: loopback, wildcard or `localhost`.
pub fn is_own_everywhere(host: &str) -> bool {
    let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    is_loopback || is_wildcard(host) || host == "localhost"
}

impl Members {
    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = (ServerId, &Member)> {
        self.with_role(PeerType::Participant)
    }

    /// Returns the non-voting members.
    pub fn observers(&self) -> impl Iterator<Item = (ServerId, &Member)> {
        self.with_role(PeerType::Observer)
    }

    /// Returns the weight of a server's vote.
    pub fn weight(&self, id: ServerId) -> u64 {
        self.weights.get(&id).copied().unwrap_or(1)
    }

    /// Returns the servers that peers cannot reach because all their addresses are wildcards. Empty
    /// if all servers are on one machine.
    #[doc(hidden)]
    pub fn hidden(&self) -> impl Iterator<Item = ServerId> {
        let mut hosts = self.servers.values().flat_map(|server| &server.addresses);
        let on_one_machine = hosts.all(|address| is_own_everywhere(&address.host));
        let servers = self.servers.iter();
        let hidden = servers.filter(move |(_, server)| !on_one_machine && server.is_wildcard());
        hidden.map(|(id, _)| *id)
    }

    fn with_role(&self, role: PeerType) -> impl Iterator<Item = (ServerId, &Member)> {
        let servers = self.servers.iter().map(|(id, member)| (*id, member));
        servers.filter(move |(_, member)| member.role == role)
    }

    /// Parses a dynamic configuration: the members, and its version.
    #[doc(hidden)]
    pub fn read(text: &str) -> Result<(Members, Zxid), String> {
        let mut members = Members::default();
        let mut version = Zxid(0);
        for entry in properties::parse(text).map_err(|malformed| malformed.to_string())? {
            let read = match entry.key.as_str() {
                "version" => hexadecimal(&entry.value).map(|number| version = number),
                key => members.add(key, &entry.value),
            };
            read.map_err(|what| format!("line {}: {what}", entry.line))?;
        }
        if members.voters().next().is_none() {
            return Err("no participant among the servers; at least one is required".to_owned());
        }
        if members.hierarchical {
            members.check_groups().map_err(|(_, what)| what)?;
        }
        Ok((members, version))
    }

    /// Returns true if `key` describes members.
    #[doc(hidden)]
    pub fn owns(key: &str) -> bool {
        key.starts_with("server.") || key.starts_with("group") || key.starts_with("weight")
    }

    /// Adds a `server.N`, `group.G` or `weight.N` setting.
    pub fn add(&mut self, key: &str, value: &str) -> Result<(), String> {
        let (kind, number) = key
            .split_once('.')
            .ok_or_else(|| format!("{key} needs a number, as in {key}.1"))?;
        let number = integer(number)?;
        let id = ServerId(number);
        match kind {
            "server" => {
                self.servers.insert(id, value.parse()?);
            }
            "weight" => {
                match integer(value)? {
                    1 => self.weights.remove(&id),
                    weight => self.weights.insert(id, weight),
                };
                self.hierarchical = true;
            }
            "group" => self.add_group(number, value)?,
            _ => {
                return Err(format!(
                    "unknown key {key}: expected server.N, group.G or weight.N"
                ));
            }
        }
        Ok(())
    }

    fn add_group(&mut self, group: i64, value: &str) -> Result<(), String> {
        let mut voters = BTreeSet::new();
        for id in value.split(':') {
            let id = ServerId(integer(id.trim())?);
            let elsewhere = self
                .groups
                .iter()
                .any(|(g, ids)| *g != group && ids.contains(&id));
            if elsewhere || !voters.insert(id) {
                return Err(format!("server {id} is in multiple groups"));
            }
        }
        self.groups.insert(group, voters);
        self.hierarchical = true;
        Ok(())
    }

    /// Validates the membership as a whole. The error is the offending key and a message.
    pub(super) fn check(
        &self,
        standalone_enabled: bool,
        multi_address_enabled: bool,
    ) -> Result<(), (String, String)> {
        for (id, server) in &self.servers {
            if server.addresses.len() > 1 && !multi_address_enabled {
                let what = format!(
                    "multiple addresses were specified for server {id}, but multiAddress.enabled is not true"
                );
                return Err((format!("server.{id}"), what));
            }
        }
        let observers = self.observers().count();
        let (key, what) = match self.voters().count() {
            0 if !standalone_enabled => (
                "standaloneEnabled",
                "with standaloneEnabled=false the number of participants should be > 0",
            ),
            0 if observers > 0 => ("", "observers w/o participants: an ensemble needs voters"),
            1 if standalone_enabled && observers > 0 => (
                "",
                "observers w/o quorum: with a single voter, standaloneEnabled=false is needed",
            ),
            _ if self.hierarchical => return self.check_groups(),
            _ => return Ok(()),
        };
        Err((key.to_owned(), what.to_owned()))
    }

    fn check_groups(&self) -> Result<(), (String, String)> {
        let grouped = |id: &ServerId| self.groups.values().any(|ids| ids.contains(id));
        if let Some((id, _)) = self.voters().find(|(id, _)| !grouped(id)) {
            let what = format!("server {id} is not in a group");
            return Err((format!("server.{id}"), what));
        }
        let mut ids = self.groups.values().flatten();
        if let Some(id) = ids.find(|id| !self.servers.contains_key(id)) {
            let what = format!("server {id} is in a group but has no server.{id} line");
            return Err((String::new(), what));
        }
        Ok(())
    }
}

impl fmt::Display for Members {
    /// Formats the members as sorted `zoo.cfg` lines, without a trailing newline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines: Vec<String> = Vec::new();
        for (id, server) in &self.servers {
            lines.push(format!("server.{id}={server}"));
        }
        for (group, ids) in &self.groups {
            let ids: Vec<String> = ids.iter().map(ServerId::to_string).collect();
            lines.push(format!("group.{group}={}", ids.join(":")));
        }
        if self.hierarchical {
            for (id, _) in self.voters() {
                lines.push(format!("weight.{id}={}", self.weight(id)));
            }
        }
        lines.sort();
        f.write_str(&lines.join("\n"))
    }
}

impl FromStr for Member {
    type Err = String;

    /// Parses `host:quorumPort:electionPort[:role][|...][;[[host:]clientPort][;[host:]secureClientPort]]`.
    fn from_str(text: &str) -> Result<Member, String> {
        let wrong_format = || {
            format!(
                "{text:?} does not have the form host:quorumPort:electionPort[:role][|…]\
                 [;[[clientHost:]clientPort][;[clientHost:]secureClientPort]]"
            )
        };
        let (peers, client, secure_client) = match text.split(';').collect::<Vec<_>>()[..] {
            [peers] => (peers, None, None),
            [peers, client] => (peers, Some(client), None),
            [peers, "", secure] => (peers, None, Some(secure)),
            [peers, client, secure] => (peers, Some(client), Some(secure)),
            _ => return Err(wrong_format()),
        };
        let mut addresses = Vec::new();
        let mut roles = BTreeSet::new();
        for peer in peers.split('|') {
            let parts = split_host(peer.trim()).ok_or_else(wrong_format)?;
            let (host, quorum, election, role) = match parts[..] {
                [host, quorum, election] => (host, quorum, election, None),
                [host, quorum, election, role] => (host, quorum, election, Some(role)),
                _ => return Err(wrong_format()),
            };
            let address = PeerAddress {
                host: host.to_owned(),
                quorum_port: port(quorum)?,
                election_port: port(election)?,
            };
            if address.quorum_port == address.election_port {
                return Err(format!(
                    "quorum and election port must be different; both are {quorum} in {text:?}"
                ));
            }
            addresses.push(address);
            if let Some(role) = role {
                roles.insert(role.parse::<PeerType>()?);
            }
        }
        if roles.len() > 1 {
            return Err(format!("the addresses in {text:?} have different roles"));
        }
        let role = roles.pop_first().unwrap_or_default();
        let for_clients = |text: Option<&str>| {
            text.map(|text| client_address(text).ok_or_else(wrong_format)?)
                .transpose()
        };
        Ok(Member {
            addresses,
            role,
            client: for_clients(client)?,
            secure_client: for_clients(secure_client)?,
        })
    }
}

fn client_address(text: &str) -> Option<Result<HostPort, String>> {
    let (host, number) = match split_host(text.trim())?[..] {
        [number] => ("0.0.0.0", number),
        [host, number] => (host, number),
        _ => return None,
    };
    Some(port(number).map(|port| HostPort::new(host, port)))
}

/// Splits at colons, except inside the brackets of an IPv6 address, which are removed. Rejects
/// characters that would need escaping in a configuration file.
fn split_host(text: &str) -> Option<Vec<&str>> {
    if text.contains(|c: char| c.is_control() || c.is_whitespace() || c == '\\') {
        return None;
    }
    let Some(rest) = text.strip_prefix('[') else {
        return Some(text.split(':').collect());
    };
    let (host, rest) = rest.split_once(']')?;
    let rest = rest.strip_prefix(':')?;
    (!host.is_empty()).then(|| [host].into_iter().chain(rest.split(':')).collect())
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, address) in self.addresses.iter().enumerate() {
            let separator = if index == 0 { "" } else { "|" };
            write!(f, "{separator}{address}")?;
        }
        write!(f, ":{}", self.role)?;
        match (&self.client, &self.secure_client) {
            (None, None) => Ok(()),
            (Some(client), None) => write!(f, ";{client}"),
            (None, Some(secure)) => write!(f, ";;{secure}"),
            (Some(client), Some(secure)) => write!(f, ";{client};{secure}"),
        }
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = bracketed(&self.host);
        write!(f, "{host}:{}:{}", self.quorum_port, self.election_port)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", bracketed(&self.host), self.port)
    }
}

/// Formats a host for use before a port, with brackets around an IPv6 address.
pub fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}
