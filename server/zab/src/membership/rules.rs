//! The validation of a membership, shared by startup and `reconfig`: a member must be able to
//! restart with every configuration that `reconfig` commits.

use super::{Member, Members, ServerId, is_wildcard};

/// The settings that decide whether a membership is valid.
#[derive(Debug, Clone, Copy, Default)]
pub struct MembershipRules {
    /// `standaloneEnabled`: a single voter is a standalone server, not an ensemble.
    pub standalone_enabled: bool,
    /// `multiAddress.enabled`
    pub multi_address_enabled: bool,
    /// `extendedTypesEnabled`, which reserves the server id 255.
    pub extended_types_enabled: bool,
    /// `quorumListenOnAllIPs`
    pub listen_on_all_ips: bool,
}

impl MembershipRules {
    /// Checks that every member can start as part of this ensemble.
    pub fn check_all(&self, members: &Members) -> Result<(), String> {
        self.check_ensemble(members).map_err(|(_, what)| what)?;
        if self.is_standalone(members) {
            return Err("an ensemble needs two voters, or standaloneEnabled=false".to_owned());
        }
        members.servers.iter().try_for_each(|(id, member)| {
            self.check_id(*id)?;
            self.check_addresses(member)
                .map_err(|what| format!("server.{id}: {what}"))
        })
    }

    /// Validates the membership as a whole. The error is the offending key and a message.
    pub fn check_ensemble(&self, members: &Members) -> Result<(), (String, String)> {
        members.check(self.standalone_enabled, self.multi_address_enabled)
    }

    /// Returns true if a server with these lines runs standalone.
    pub fn is_standalone(&self, members: &Members) -> bool {
        self.standalone_enabled && members.voters().count() < 2
    }

    /// Returns the largest id that fits into the highest byte of a session id.
    pub fn largest_id(&self) -> i64 {
        255 - i64::from(self.extended_types_enabled)
    }

    /// Checks that a server can start with this id.
    pub fn check_id(&self, id: ServerId) -> Result<(), String> {
        let largest = self.largest_id();
        if self.extended_types_enabled && id.0 > largest {
            return Err(format!("server id {id} is not between 1 and {largest}"));
        }
        Ok(())
    }

    /// Checks that a server can bind all addresses in its own line.
    pub fn check_addresses(&self, member: &Member) -> Result<(), String> {
        let mut ports = Vec::new();
        for peer in &member.addresses {
            let host = match &*peer.host {
                _ if self.listen_on_all_ips => "0.0.0.0",
                "" => return Err("the host is empty".to_owned()),
                host => host,
            };
            ports.push(("quorum", host, peer.quorum_port));
            ports.push(("election", host, peer.election_port));
        }
        for (kind, client) in [
            ("client", &member.client),
            ("secure client", &member.secure_client),
        ] {
            ports.extend(client.as_ref().map(|at| (kind, &*at.host, at.port)));
        }
        // An address that is repeated for the same purpose is bound once.
        ports.sort_unstable();
        ports.dedup();
        for (index, (kind, host, port)) in ports.iter().enumerate() {
            let overlaps = |other: &str| other == *host || is_wildcard(other) || is_wildcard(host);
            let mut earlier = ports[..index].iter();
            let conflict = earlier.find(|other| other.2 == *port && overlaps(other.1));
            if let Some((other, ..)) = conflict.filter(|_| *port != 0) {
                return Err(format!(
                    "port {port} is used twice: as {other} port and as {kind} port"
                ));
            }
        }
        Ok(())
    }
}
