//! A removed member, and one whose lines are replaced, continue from the files of release 0.7.0.

use quorate_proto::Zxid;
use quorate_server::config::{DynamicFiles, Source};

use super::hosts::{Access, Hosts, Stage, network};
use super::releases::RELEASE_0_7;

const FIXTURE: &str = RELEASE_0_7.fixture;
const AFTER_RECONFIG: Stage = RELEASE_0_7.after_reconfig;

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
async fn membership_survives_a_template_that_returns_after_the_upgrade() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::Writable, AFTER_RECONFIG);
    hosts.assert_continue(&[1, 2]).await;
    hosts.write_templates(&[1, 2]);
    hosts.assert_continue(&[1, 2]).await;
}
