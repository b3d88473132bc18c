//! Rejects a change of the list after which the old and the new members could each have a quorum.
//! Both lists are in use during a rolling deploy.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::config::{ConfigError, ProblemKind, ipv4_twin, look_up};
use crate::membership::{Member, Members, ServerId};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Checks the change from the `earlier` list in `file` to the `new` one. This blocks.
pub(super) fn check(earlier: &Members, new: &Members, file: &Path) -> Result<(), ConfigError> {
    let (what, remedy) = if !quorums_overlap(earlier, new) {
        let before = earlier.voters().count();
        let after = new.voters().count();
        let only = if after < before { "only " } else { "" };
        let what = format!("the ensemble has {before} members, but the list has {only}{after}");
        (what, "add or remove one member per deploy")
    } else if let Some(id) = doubled_member(earlier, new) {
        let what = format!("member {id} is running at both its old and its new address");
        (what, "stop the old one first")
    } else {
        return Ok(());
    };
    let what = format!("{what}, so the old and the new members could each elect a leader");
    let advice = format!(
        "{remedy}. If no member will ever run with the old list again, delete {}",
        file.display()
    );
    Err(ConfigError::in_code(ProblemKind::Members, what, &advice))
}

/// Returns whether every majority of one list has a voter in common with every majority of the other.
fn quorums_overlap(earlier: &Members, new: &Members) -> bool {
    // The sole member is the one that is starting, so nothing runs with the earlier list.
    if earlier.servers.len() == 1 {
        return true;
    }
    let before = earlier.voters().count();
    let after = new.voters().count();
    let is_kept = |id| new.voters().any(|(other, _)| other == id);
    let common = earlier.voters().filter(|(id, _)| is_kept(*id)).count();
    let needed_of_common = |voters: usize| (voters / 2 + 1).saturating_sub(voters - common);
    needed_of_common(before) + needed_of_common(after) > common
}

/// Returns an id that two running servers have, each of which would vote under one of the lists.
fn doubled_member(earlier: &Members, new: &Members) -> Option<ServerId> {
    new.voters().find_map(|(id, now)| {
        let before = earlier
            .servers
            .get(&id)
            .filter(|it| it.addresses != now.addresses)?;
        let before = listening_addresses(before)?;
        let now = listening_addresses(now)?;
        before.iter().all(|it| !now.contains(it)).then_some(id)
    })
}

/// Returns the address at which a member accepts connections, and its twin if it has one.
fn listening_addresses(member: &Member) -> Option<Vec<SocketAddr>> {
    let at = member.addresses.first()?;
    let found = look_up(&at.host, at.election_port).ok()?;
    let accepts = |it: &&SocketAddr| TcpStream::connect_timeout(it, CONNECT_TIMEOUT).is_ok();
    let address = *found.iter().find(accepts)?;
    let twin = ipv4_twin(address.ip(), found.iter().map(SocketAddr::ip));
    let mut addresses = vec![address];
    addresses.extend(twin.map(|twin| SocketAddr::new(twin, address.port())));
    Some(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Membership;

    fn list(size: u32) -> Membership {
        let lines = (1..=size).map(|id| format!("server.{id}=h{id}:1:2"));
        Vec::from_iter(lines).join("\n").parse().unwrap()
    }

    #[test]
    fn change_is_accepted_exactly_if_no_partition_gives_both_lists_a_quorum() {
        for earlier in (2..=7).map(list) {
            for new in (1..=7).map(list) {
                let can_split = (0..256).any(|side: u32| {
                    let is_inside = |id: ServerId| side & (1 << id.0) != 0;
                    earlier.is_quorum(is_inside) && new.is_quorum(|id| !is_inside(id))
                });
                let is_accepted = quorums_overlap(&earlier.members, &new.members);
                assert_eq!(is_accepted, !can_split, "{earlier}\n{new}");
            }
        }
    }
}
