//! The members of an ensemble continue from an edit that release 0.9.0 had proposed when it was
//! killed.

use std::fs;

use super::data_0_8::{assert_five_members, assert_none_serves};
use super::hosts::{Access, Hosts, Stage, network};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.9.0";

/// Five servers have stored the proposal of lines that list all of them. None has stored its commit.
const PROPOSED_EDIT: Stage = Stage {
    name: "proposed",
    members: &[1, 2, 3, 4, 5],
    version: 0x3_0000_0000,
    znodes: &["before", "last"],
};

#[tokio::test]
async fn proposed_edit_takes_effect() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::ReadOnly, PROPOSED_EDIT);
    hosts.assert_continue(&[1, 2, 4]).await;
    // Once the edit has taken effect, a quorum of the new voters is enough.
    hosts.assert_continue(&[3, 4, 5]).await;
}

#[tokio::test]
async fn proposed_edit_survives_reverted_lines() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::ReadOnly, PROPOSED_EDIT);
    let stored_quorum = [1, 2];
    for id in stored_quorum {
        let home = hosts.home(id);
        let edited = home.read("conf/zoo.cfg");
        let (reverted, _) = edited.split_once("server.4=").unwrap();
        fs::write(home.path("conf/zoo.cfg"), reverted).unwrap();
    }
    // The other three servers could have committed the proposal, and then writes of their own.
    let mut servers = Vec::from(stored_quorum.map(|id| (id, hosts.start(id))));
    assert_none_serves(&stored_quorum).await;

    servers.push((3, hosts.start(3)));
    assert_five_members(&hosts, &mut servers).await;
}
