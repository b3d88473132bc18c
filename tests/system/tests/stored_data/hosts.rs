//! Starts the ensembles whose configuration and data directories earlier releases left.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;

use quorate_client::EnsembleConfig;
use quorate_recipes::Client;
use quorate_testkit::network::Network;
use quorate_testkit::ours::programs;
use quorate_testkit::process::{Home, Running};
use quorate_testkit::{PATIENCE, files, or_skip, process, until};

/// The directory of each server, as its configuration files name it.
const RECORDED_HOME: &str = "/srv/quorate";

/// A copy of the directories of an ensemble's servers.
pub(super) struct Hosts {
    original: Home,
    copy: Home,
    access: Access,
    stage: Stage,
}

/// The state of the ensemble when it was killed.
#[derive(Clone, Copy)]
pub(super) struct Stage {
    pub(super) name: &'static str,
    pub(super) members: &'static [i64],
    pub(super) version: i64,
    /// The children of the root that a client has created. Each has its name as data.
    pub(super) znodes: &'static [&'static str],
}

/// Where a server can write.
#[derive(Debug, Clone, Copy)]
pub(super) enum Access {
    Writable,
    /// Not in the directory of its `zoo.cfg`.
    ReadOnly,
    /// In `version-2`, but not in the `dataDir` around it.
    ReadOnlyDataDir,
}

impl Hosts {
    /// Copies one ensemble from the `fixture` of a release.
    pub(super) fn copy(fixture: &str, access: Access, stage: Stage) -> Self {
        let name = match access {
            Access::Writable | Access::ReadOnlyDataDir => format!("writable-{}", stage.name),
            Access::ReadOnly => format!("read-only-{}", stage.name),
        };
        let hosts = Hosts {
            original: Home::at(Path::new(fixture).join(name)),
            copy: Home::temporary(),
            access,
            stage,
        };
        files::copy(hosts.original.dir(), hosts.copy.dir());
        for directory in fs::read_dir(hosts.original.dir()).unwrap() {
            let id = directory.unwrap().file_name();
            let id = id.to_str().unwrap().parse().unwrap();
            for name in ["zoo.cfg", "zoo.cfg.bak"] {
                if hosts.original.path(&format!("{id}/conf/{name}")).exists() {
                    hosts.install(id, name, name);
                }
            }
        }
        hosts
    }

    pub(super) fn home(&self, id: u16) -> Home {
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
    pub(super) fn write_templates(&self, ids: &[u16]) {
        for &id in ids {
            self.install(id, "zoo.cfg.bak", "zoo.cfg");
        }
    }

    pub(super) fn start(&self, id: u16) -> Running {
        let script = match self.access {
            Access::Writable => "exec quorate-server conf/zoo.cfg",
            // Permissions would not restrict root.
            Access::ReadOnly => {
                "exec unshare --mount sh -c \
                 'mount --bind -o ro conf conf && exec quorate-server conf/zoo.cfg'"
            }
            Access::ReadOnlyDataDir => {
                "exec unshare --mount sh -c \
                 'mount --bind data/version-2 data/version-2 && mount --rbind data data && \
                 mount -o remount,bind,ro data && exec quorate-server conf/zoo.cfg'"
            }
        };
        let home = self.home(id);
        let log = File::create(home.path("log")).unwrap();
        Running::spawn(&home.shell(&programs(), script), home.dir(), log)
    }

    /// Starts the servers, checks the data and the membership of each, and kills them.
    pub(super) async fn assert_continue(&self, ids: &[u16]) {
        let mut servers = Vec::from_iter(ids.iter().map(|&id| self.start(id)));
        for (&id, server) in ids.iter().zip(&mut servers) {
            let config = self.assert_serves_data(id, server).await;
            let what = self.describe(id);
            assert_eq!(member_ids(&config), self.stage.members, "{what}");
            assert_eq!(config.version, self.stage.version, "{what}");
        }
    }

    /// Waits until a server serves, checks its data, and returns its membership.
    pub(super) async fn assert_serves_data(&self, id: u16, server: &mut Running) -> EnsembleConfig {
        let what = self.describe(id);
        until(&what, async || {
            assert!(!server.has_ended(), "{what}: {}", self.home(id).read("log"));
            is_serving(id)
        })
        .await;
        let client = Client::connect(&address(id).to_string()).await.unwrap();
        for name in self.stage.znodes {
            let (data, _) = client.get_data(&format!("/{name}")).await.unwrap();
            assert_eq!(data, *name, "{what}");
        }
        let config = client.get_config().await.unwrap();
        client.close().await.unwrap();
        config
    }

    /// Waits until a running server has stored a committed membership in `dataDir`.
    pub(super) async fn await_stored_membership(&self, id: u16) {
        let is_committed = |name: &str| {
            let version = name.strip_prefix("members.dynamic.");
            let version = version.map(|it| it.trim_end_matches(".quorums"));
            version.is_some_and(|it| u64::from_str_radix(it, 16).is_ok_and(|it| it > 0))
        };
        until(&self.describe(id), async || {
            let mut files = fs::read_dir(self.home(id).data_dir()).unwrap();
            files.any(|file| is_committed(file.unwrap().file_name().to_str().unwrap()))
        })
        .await;
    }

    /// Checks that a stopped server knows its id and the voters from its data directory alone, so
    /// that it refuses to start without its `server` lines.
    pub(super) async fn assert_knows_its_peers(&self, id: u16) {
        let (home, what) = (self.home(id), self.describe(id));
        let original = home.read("conf/zoo.cfg");
        let (settings, _) = original.split_once("server.1=").unwrap();
        let port = address(id).port();
        let standalone = format!("{settings}clientPortAddress=127.0.0.1\nclientPort={port}\n");
        fs::write(home.path("conf/zoo.cfg"), standalone).unwrap();
        let mut server = self.start(id);
        until(&what, async || server.has_ended() || is_serving(id)).await;
        let voters = Vec::from_iter(self.stage.members.iter().map(i64::to_string)).join(", ");
        let refusal = format!("server {id} in an ensemble with the voters {voters},");
        let log = home.read("log");
        assert!(log.contains(&refusal), "{what}: {log}");
        fs::write(home.path("conf/zoo.cfg"), original).unwrap();
    }

    fn describe(&self, id: u16) -> String {
        format!("server {id} ({:?}, {})", self.access, self.stage.name)
    }
}

/// Enters a new network, in which the ports of the stored memberships are sure to be free.
pub(super) fn network() -> Option<Network> {
    or_skip("netns", Network::new(1))
}

/// Returns the client address of a server.
pub(super) fn address(id: u16) -> SocketAddr {
    ([127, 0, 0, 1], 2180 + id).into()
}

pub(super) fn is_serving(id: u16) -> bool {
    process::srvr(address(id), PATIENCE).is_some_and(|text| text.contains("Mode: "))
}

pub(super) fn member_ids(config: &EnsembleConfig) -> Vec<i64> {
    config.members.iter().map(|member| member.id).collect()
}
