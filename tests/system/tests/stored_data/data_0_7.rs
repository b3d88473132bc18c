//! The recipes and the members of an ensemble continue from the files that release 0.7.0 left when
//! it was killed.

use std::path::Path;

use quorate_proto::Zxid;
use quorate_server::config::{DynamicFiles, Source};

use super::data_0_3::continue_recipes;
use super::fixture::serve;
use super::hosts::{Access, Hosts, Stage, network};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.7.0";

const BEFORE_RECONFIG: Stage = Stage {
    name: "before",
    members: &[1, 2, 3],
    version: 0x1_0000_0000,
    znodes: &["before"],
};
const AFTER_RECONFIG: Stage = Stage {
    name: "after",
    members: &[1, 2],
    version: 0x2_0000_0008,
    znodes: &["before", "after"],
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
    // Release 0.7.0 did not store this version, so the first leader after the upgrade assigns one.
    let unversioned = Stage {
        version: 0x2_0000_0000,
        ..BEFORE_RECONFIG
    };
    for (access, stage) in [
        (Access::Writable, BEFORE_RECONFIG),
        (Access::Writable, AFTER_RECONFIG),
        (Access::ReadOnly, unversioned),
        (Access::ReadOnly, AFTER_RECONFIG),
    ] {
        let hosts = Hosts::copy(FIXTURE, access, stage);
        // The second start reads the files that the first has written.
        hosts.assert_continue(&[1, 2]).await;
        hosts.assert_continue(&[1, 2]).await;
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

/// In a running ensemble, a server could also learn the membership from the others.
#[test]
fn removed_server_knows_of_its_removal_by_itself() {
    let hosts = Hosts::copy(FIXTURE, Access::Writable, AFTER_RECONFIG);
    let file = hosts.home(3).path("conf/zoo.cfg");
    let config = Source::file(file).load().unwrap().config;
    let configured = config.ensemble.as_ref().unwrap().into();
    let (committed, _) = DynamicFiles::new(&config).load(configured, None).unwrap();
    let members = Vec::from_iter(committed.members.servers.keys().map(|id| id.0));
    assert_eq!(members, AFTER_RECONFIG.members);
    assert_eq!(committed.version, Zxid(AFTER_RECONFIG.version));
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
async fn membership_survives_a_template_that_returns_after_the_upgrade() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::Writable, AFTER_RECONFIG);
    hosts.assert_continue(&[1, 2]).await;
    hosts.write_templates(&[1, 2]);
    hosts.assert_continue(&[1, 2]).await;
}
