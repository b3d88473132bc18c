//! The recipes and the members of an ensemble continue from the files that release 0.8.0 left when
//! it was killed.

use std::path::Path;
use std::time::Duration;

use quorate_testkit::process::{self, Running};
use quorate_testkit::{PATIENCE, until};
use tokio::time::timeout;

use super::data_0_3::continue_recipes;
use super::fixture::serve;
use super::hosts::{Access, Hosts, Stage, address, is_serving, member_ids, network};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.8.0";
/// The time in which servers that have a quorum would elect a leader.
const ELECTION_TIME: Duration = Duration::from_secs(5);

const BEFORE_RECONFIG: Stage = Stage {
    name: "before",
    members: &[1, 2, 3],
    version: 0x1_0000_0000,
    znodes: &["before"],
};
const AFTER_RECONFIG: Stage = Stage {
    name: "after",
    members: &[1, 2],
    version: 0x2_0000_0002,
    znodes: &["before", "after"],
};
/// Five servers have recorded and ignored lines that list all of them. Only servers 1 and 2 have
/// the last znode.
const AFTER_IGNORED_EDIT: Stage = Stage {
    name: "edited",
    znodes: &["before", "after", "last"],
    ..BEFORE_RECONFIG
};

/// The application was that of release 0.3.0.
#[tokio::test]
async fn recipes_continue_from_stored_znodes() {
    let (_server, client) = serve(&Path::new(FIXTURE).join("data/version-2")).await;
    continue_recipes(&client).await;
}

#[tokio::test]
async fn members_continue_with_their_data_and_membership() {
    let Some(_network) = network() else { return };
    for access in [Access::Writable, Access::ReadOnly] {
        for stage in [BEFORE_RECONFIG, AFTER_RECONFIG] {
            let hosts = Hosts::copy(FIXTURE, access, stage);
            // The second start reads the files that the first has written.
            hosts.assert_continue(&[1, 2]).await;
            hosts.assert_continue(&[1, 2]).await;
        }
    }
}

#[tokio::test]
async fn removed_server_follows_without_becoming_a_member() {
    let Some(_network) = network() else { return };
    for access in [Access::Writable, Access::ReadOnly] {
        let hosts = Hosts::copy(FIXTURE, access, AFTER_RECONFIG);
        hosts.assert_continue(&[1, 2, 3]).await;
    }
}

#[tokio::test]
async fn membership_survives_a_template_that_returns_with_the_upgrade() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::Writable, AFTER_RECONFIG);
    for _ in 0..2 {
        hosts.write_templates(&[1, 2]);
        hosts.assert_continue(&[1, 2]).await;
    }
}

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
