//! The tests that are the same for the files of several releases. The modules of the single
//! releases test what only their files have.

use std::path::Path;

use futures::future::join_all;

use super::data_0_3::continue_recipes;
use super::fixture::serve;
use super::hosts::{Access, Hosts, Stage, network};

/// The files of an ensemble of three, before and after `reconfig` has removed server 3.
pub(super) struct Release {
    pub(super) fixture: &'static str,
    /// The version of the first membership, on hosts whose configuration is read-only.
    read_only_version: i64,
    pub(super) after_reconfig: Stage,
}

pub(super) const BEFORE_RECONFIG: Stage = Stage {
    name: "before",
    members: &[1, 2, 3],
    version: 0x1_0000_0000,
    znodes: &["before"],
};

pub(super) const RELEASE_0_7: Release = Release {
    fixture: "../../server/tests/fixtures/quorate/0.7.0",
    // This release did not store the version, so the first leader after the upgrade assigns one.
    read_only_version: 0x2_0000_0000,
    after_reconfig: after_reconfig(0x2_0000_0008),
};
pub(super) const RELEASE_0_8: Release = Release {
    fixture: "../../server/tests/fixtures/quorate/0.8.0",
    read_only_version: BEFORE_RECONFIG.version,
    after_reconfig: after_reconfig(0x2_0000_0002),
};
const RELEASES: [Release; 2] = [RELEASE_0_7, RELEASE_0_8];

const fn after_reconfig(version: i64) -> Stage {
    Stage {
        name: "after",
        members: &[1, 2],
        version,
        znodes: &["before", "after"],
    }
}

/// These releases ran the same application.
#[tokio::test]
async fn recipes_continue_from_stored_znodes() {
    let check = async |release| {
        let fixture = format!("../../server/tests/fixtures/quorate/{release}/data/version-2");
        let (_server, client) = serve(Path::new(&fixture)).await;
        continue_recipes(&client).await;
    };
    join_all(["0.3.0", "0.7.0", "0.8.0"].map(check)).await;
}

#[tokio::test]
async fn members_continue_with_their_data_and_membership() {
    let Some(_network) = network() else { return };
    for release in RELEASES {
        let read_only = Stage {
            version: release.read_only_version,
            ..BEFORE_RECONFIG
        };
        for (access, stage) in [
            (Access::Writable, BEFORE_RECONFIG),
            (Access::Writable, release.after_reconfig),
            (Access::ReadOnly, read_only),
            (Access::ReadOnly, release.after_reconfig),
        ] {
            let hosts = Hosts::copy(release.fixture, access, stage);
            // The second start reads the files that the first has written.
            hosts.assert_continue(&[1, 2]).await;
            hosts.assert_continue(&[1, 2]).await;
        }
    }
}

#[tokio::test]
async fn removed_server_follows_without_becoming_a_member() {
    let Some(_network) = network() else { return };
    for release in RELEASES {
        for access in [Access::Writable, Access::ReadOnly] {
            let hosts = Hosts::copy(release.fixture, access, release.after_reconfig);
            hosts.assert_continue(&[1, 2, 3]).await;
        }
    }
}

#[tokio::test]
async fn membership_survives_a_template_that_returns_with_the_upgrade() {
    let Some(_network) = network() else { return };
    for release in RELEASES {
        let hosts = Hosts::copy(release.fixture, Access::Writable, release.after_reconfig);
        for _ in 0..2 {
            hosts.write_templates(&[1, 2]);
            hosts.assert_continue(&[1, 2]).await;
        }
    }
}
