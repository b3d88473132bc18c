//! Compares this server's list of members with that of a peer.

use std::collections::BTreeSet;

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
            "use the same server.N, group and weight lines on all servers",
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

/// Compares two server lines. Ignores the client address, which may be configured elsewhere, and a
/// wildcard host, which a server uses in its own line to bind all addresses.
fn same_member(here: &Member, there: &Member) -> bool {
    let same_address = |(here, there): (&PeerAddress, &PeerAddress)| {
        let same_host =
            here.host == there.host || is_wildcard(&here.host) || is_wildcard(&there.host);
        let same_ports =
            (here.quorum_port, here.election_port) == (there.quorum_port, there.election_port);
        same_host && same_ports
    };
    let mut pairs = here.addresses.iter().zip(&there.addresses);
    here.role == there.role
        && here.addresses.len() == there.addresses.len()
        && pairs.all(same_address)
}
