//! The recipes and the members of an ensemble continue from the files that release 0.7.0 left when
//! it was killed.

use std::fs::{self, File};
use std::path::Path;

use quorate_proto::Zxid;
use quorate_recipes::Client;
use quorate_server::config::{DynamicFiles, Source};
use quorate_testkit::network::Network;
use quorate_testkit::ours::programs;
use quorate_testkit::process::{Home, Running};
use quorate_testkit::{PATIENCE, files, or_skip, process, until};

use super::data_0_3::continue_recipes;
use super::fixture::serve;

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.7.0";
/// The directory of each server, as its configuration files name it.
const RECORDED_HOME: &str = "/srv/quorate";

/// The state of the ensemble when it was killed.
struct Stage {
    name: &'static str,
    members: &'static [i64],
    version: i64,
    /// The children of the root that a client has created. Each has its name as data.
    znodes: &'static [&'static str],
}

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

/// Whether a server can write to the directory of its `zoo.cfg`.
#[derive(Debug, Clone, Copy)]
enum Access {
    Writable,
    ReadOnly,
}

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
        let hosts = Hosts::copy(access, stage);
        // The second start reads the files that the first has written.
        hosts.assert_continue(&[1, 2]).await;
        hosts.assert_continue(&[1, 2]).await;
    }
}

#[tokio::test]
async fn removed_server_follows_without_becoming_a_member() {
    let Some(_network) = network() else { return };
    for access in [Access::Writable, Access::ReadOnly] {
        let hosts = Hosts::copy(access, AFTER_RECONFIG);
        hosts.assert_continue(&[1, 2, 3]).await;
    }
}

/// In a running ensemble, a server could also learn the membership from the others.
#[test]
fn removed_server_knows_of_its_removal_by_itself() {
    let hosts = Hosts::copy(Access::Writable, AFTER_RECONFIG);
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
    let hosts = Hosts::copy(Access::Writable, AFTER_RECONFIG);
    for _ in 0..2 {
        hosts.write_templates(&[1, 2]);
        hosts.assert_continue(&[1, 2]).await;
    }
}

#[tokio::test]
async fn membership_survives_a_template_that_returns_after_the_upgrade() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(Access::Writable, AFTER_RECONFIG);
    hosts.assert_continue(&[1, 2]).await;
    hosts.write_templates(&[1, 2]);
    hosts.assert_continue(&[1, 2]).await;
}

/// Enters a new network, in which the ports of the stored memberships are sure to be free.
fn network() -> Option<Network> {
    or_skip("netns", Network::new(1))
}

/// A copy of the directories of an ensemble's servers.
struct Hosts {
    original: Home,
    copy: Home,
    access: Access,
    stage: Stage,
}

impl Hosts {
    fn copy(access: Access, stage: Stage) -> Self {
        let name = match access {
            Access::Writable => format!("writable-{}", stage.name),
            Access::ReadOnly => format!("read-only-{}", stage.name),
        };
        let hosts = Hosts {
            original: Home::at(Path::new(FIXTURE).join(name)),
            copy: Home::temporary(),
            access,
            stage,
        };
        files::copy(hosts.original.dir(), hosts.copy.dir());
        for id in 1..=3 {
            for name in ["zoo.cfg", "zoo.cfg.bak"] {
                if hosts.original.path(&format!("{id}/conf/{name}")).exists() {
                    hosts.install(id, name, name);
                }
            }
        }
        hosts
    }

    fn home(&self, id: u16) -> Home {
        self.copy.below(&id.to_string())
    }

    /// Writes the fixture's configuration file `from` as `to`, with the paths of the copy.
    fn install(&self, id: u16, from: &str, to: &str) {
        let home = self.home(id);
        let text = self.original.read(&format!("{id}/conf/{from}"));
        let text = text.replace(RECORDED_HOME, home.dir().to_str().unwrap());
        fs::write(home.path("conf").join(to), text).unwrap();
    }

    /// Writes the `zoo.cfg` with which the servers were first started.
    fn write_templates(&self, ids: &[u16]) {
        for &id in ids {
            self.install(id, "zoo.cfg.bak", "zoo.cfg");
        }
    }

    fn start(&self, id: u16) -> Running {
        let script = match self.access {
            Access::Writable => "exec quorate-server conf/zoo.cfg",
            // Permissions would not restrict root.
            Access::ReadOnly => {
                "exec unshare --mount sh -c \
                 'mount --bind -o ro conf conf && exec quorate-server conf/zoo.cfg'"
            }
        };
        let home = self.home(id);
        let log = File::create(home.path("log")).unwrap();
        Running::spawn(&home.shell(&programs(), script), home.dir(), log)
    }

    /// Starts the servers, checks the data and the membership of each, and kills them.
    async fn assert_continue(&self, ids: &[u16]) {
        let mut servers = Vec::from_iter(ids.iter().map(|&id| self.start(id)));
        for (&id, server) in ids.iter().zip(&mut servers) {
            let what = format!("server {id} ({:?}, {})", self.access, self.stage.name);
            let address = ([127, 0, 0, 1], 2180 + id).into();
            until(&what, async || {
                assert!(!server.has_ended(), "{what}: {}", self.home(id).read("log"));
                process::srvr(address, PATIENCE).is_some_and(|text| text.contains("Mode: "))
            })
            .await;
            let client = Client::connect(&address.to_string()).await.unwrap();
            for name in self.stage.znodes {
                let (data, _) = client.get_data(&format!("/{name}")).await.unwrap();
                assert_eq!(data, *name, "{what}");
            }
            let config = client.get_config().await.unwrap();
            let members = Vec::from_iter(config.members.iter().map(|member| member.id));
            assert_eq!(members, self.stage.members, "{what}");
            assert_eq!(config.version, self.stage.version, "{what}");
            client.close().await.unwrap();
        }
    }
}
