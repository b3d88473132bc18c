//! The members of an ensemble continue from an edit that release 0.8.0 had ignored.

use std::time::Duration;

use quorate_testkit::process::{self, Running};
use quorate_testkit::{PATIENCE, until};
use tokio::time::timeout;

use super::hosts::{Access, Hosts, Stage, address, is_serving, member_ids, network};
use super::releases::{BEFORE_RECONFIG, RELEASE_0_8};

const FIXTURE: &str = RELEASE_0_8.fixture;
/// The time in which servers that have a quorum would elect a leader.
const ELECTION_TIME: Duration = Duration::from_secs(5);

/// Five servers have recorded and ignored lines that list all of them. Only servers 1 and 2 have
/// the last znode.
const AFTER_IGNORED_EDIT: Stage = Stage {
    name: "edited",
    znodes: &["before", "after", "last"],
    ..BEFORE_RECONFIG
};

#[tokio::test]
async fn ignored_edit_takes_effect_with_a_quorum_of_the_new_and_the_stored_voters() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::ReadOnly, AFTER_IGNORED_EDIT);
    let new_quorum = [3, 4, 5];
    let mut servers = Vec::from(new_quorum.map(|id| (id, hosts.start(id))));
    assert_none_serves(&new_quorum).await;

    // Servers 1 and 3 are a quorum of the stored voters.
    servers.push((1, hosts.start(1)));
    assert_five_members(&hosts, &mut servers).await;
    servers.push((2, hosts.start(2)));
    assert_five_members(&hosts, &mut servers).await;
    drop(servers);

    // Once the edit has taken effect, a quorum of the new voters is enough.
    let mut servers = new_quorum.map(|id| (id, hosts.start(id)));
    assert_five_members(&hosts, &mut servers).await;
}

/// Waits until the servers have started, and checks that they elect no leader.
pub(super) async fn assert_none_serves(ids: &[u16]) {
    let has_started = |&id: &u16| process::srvr(address(id), PATIENCE).is_some();
    until("the start", async || ids.iter().all(has_started)).await;
    let election = until("a leader", async || ids.iter().copied().any(is_serving));
    let outcome = timeout(ELECTION_TIME, election).await;
    assert!(outcome.is_err(), "servers {ids:?} have elected a leader");
}

/// Checks that each server has all data, and the members of the edited lines.
pub(super) async fn assert_five_members(hosts: &Hosts, servers: &mut [(u16, Running)]) {
    for (id, server) in servers {
        let config = hosts.assert_serves_data(*id, server).await;
        assert_eq!(member_ids(&config), [1, 2, 3, 4, 5], "server {id}");
    }
}
