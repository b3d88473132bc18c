//! Compares this server's list of members with that of a peer.

use std::{collections::BTreeSet, net::IpAddr};

use crate::{
    cli::report::Subject,
    config::{Ensemble, Member, Members, PeerAddress, is_wildcard},
    zab::{Membership, ServerId},
};

/// Compares a peer's membership with the local one.
pub(super) fn same_lists(ensemble: &Ensemble, theirs: &Membership, about: &mut Subject<'_>) {
    let differences = differences(&ensemble.members, &theirs.members);
    if differences.is_empty() {
        return;
    }
    let what = differences.join("; ");
    if theirs.version > ensemble.version {
        about.warning(
            format!(
                "its configuration is newer (version {:x}): {what}",
                theirs.version
            ),
            "this server adopts it on joining; until then, each server's line must be valid for \
             reaching the other",
        );
    } else {
        about.error(
            format!("its server list differs: {what}"),
            "use the same server.N, group and weight lines on all servers, and restart those that \
             you have changed; behind NAT, write the public addresses, forward their ports \
             unchanged, and set quorumListenOnAllIPs=true",
        );
    }
}

/// Lists the differences between the local membership and a peer's.
fn differences(ours: &Members, theirs: &Members) -> Vec<String> {
    let mut found = Vec::new();
    let sids: BTreeSet<&ServerId> = ours.servers.keys().chain(theirs.servers.keys()).collect();
    for sid in sids {
        match (ours.servers.get(sid), theirs.servers.get(sid)) {
            (Some(_), None) => found.push(format!("server.{sid} is missing there")),
            (None, Some(_)) => found.push(format!("server.{sid} is missing here")),
            (Some(here), Some(there)) if !same_member(here, there) => {
                found.push(format!("server.{sid} is {here} here and {there} there"));
            }
            _ => {}
        }
    }
    if ours.groups != theirs.groups || ours.weights != theirs.weights {
        found.push("the groups or weights differ".to_owned());
    }
    found
}

/// Compares two server lines. Ignores the client address, which may be configured elsewhere, and
/// the order of the addresses, which Apache ZooKeeper does not preserve.
fn same_member(here: &Member, there: &Member) -> bool {
    let is_covered = |one: &Member, other: &Member| {
        let has_match = |address| other.addresses.iter().any(|it| same_address(address, it));
        one.addresses.iter().all(has_match)
    };
    here.role == there.role
        && here.addresses.len() == there.addresses.len()
        && is_covered(here, there)
        && is_covered(there, here)
}

/// Compares two addresses. A wildcard host matches any other, because a server uses one in its own
/// line to bind all addresses.
fn same_address(one: &PeerAddress, other: &PeerAddress) -> bool {
    let same_host = is_wildcard(&one.host)
        || is_wildcard(&other.host)
        || canonical(&one.host) == canonical(&other.host);
    same_host && one.quorum_port == other.quorum_port && one.election_port == other.election_port
}

/// Gives each IP address one spelling. Apache ZooKeeper reports IPv6 addresses without `::`.
fn canonical(host: &str) -> String {
    let (address, zone) = host.split_at(host.find('%').unwrap_or(host.len()));
    match address.parse::<IpAddr>() {
        Ok(ip) => format!("{}{zone}", ip.to_canonical()),
        Err(_) => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn same(here: &str, there: &str) -> bool {
        same_member(&here.parse().unwrap(), &there.parse().unwrap())
    }

    #[test]
    fn spellings_of_an_ip_address_are_equal() {
        assert!(same("[2001:DB8::01]:1:2", "[2001:db8:0:0:0:0:0:1]:1:2"));
        assert!(same("[fe80::1%eth0]:1:2", "[fe80:0:0:0:0:0:0:1%eth0]:1:2"));
        assert!(same("[::ffff:10.0.0.1]:1:2", "10.0.0.1:1:2"));
        assert!(!same("[2001:db8::1]:1:2", "[2001:db8:0:0:0:0:0:2]:1:2"));
        assert!(!same("[2001:db8::1]:1:2", "[2001:db8:0:0:0:0:0:1]:1:3"));
    }

    #[test]
    fn order_of_the_addresses_does_not_matter() {
        assert!(same("b:1:2|a:1:2", "a:1:2|b:1:2"));
        assert!(!same("b:1:2|a:3:4", "a:1:2|b:3:4"));
        assert!(!same("a:1:2|a:1:2", "a:1:2|b:1:2"));
    }
}
