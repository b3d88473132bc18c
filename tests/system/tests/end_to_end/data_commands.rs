//! A command that changes a data directory leaves one that starts, or fails without a change.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_recipes::{Client, Counter, Replica, Security};
use quorate_server::Server;
use quorate_server::config::{Config, Source};
use quorate_testkit::ours::run;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::Home;
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{PATIENCE, files, soon};

/// What runs on a directory. A member is the only voter of its ensemble.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Standalone,
    Member,
    ReconfigurableMember,
    Embedded,
    Replica,
}

/// The kinds of servers, each with the directory of its logs. `dataDir` is always `data`.
const SITES: [(Kind, &str); 8] = [
    (Kind::Standalone, "data"),
    (Kind::Standalone, "logs"),
    (Kind::Member, "data"),
    (Kind::Member, "logs"),
    (Kind::ReconfigurableMember, "data"),
    (Kind::Embedded, "data"),
    (Kind::Embedded, "logs"),
    (Kind::Replica, "data"),
];

#[tokio::test]
async fn restore_replaces_used_data() {
    for (kind, logs) in SITES {
        let site = Site::used(kind, logs).await;
        for name in site.complete_names() {
            let restored = site.run(&format!("restore backup {name}"));
            restored.ends_with(0).has("replaced/snapshot.");
            if !name.contains("empty.cfg") {
                assert_eq!(restored.out.contains("--epoch"), kind != Kind::Standalone);
            }
            assert_eq!(site.count_start().await, 2);
        }
    }
}

#[tokio::test]
async fn restore_fills_a_wiped_directory() {
    for (kind, logs) in SITES {
        let site = Site::used(kind, logs).await;
        for name in [site.complete_names(), site.names_without_logs()].concat() {
            site.remove("data", "");
            site.remove(logs, "");
            site.run(&format!("restore backup {name}")).ends_with(0);
            assert_eq!(site.count_start().await, 2);
        }
    }
}

#[tokio::test]
async fn restore_of_another_ensembles_backup_works_on_new_and_used_directories() {
    let source = Site::used(Kind::Replica, "data").await;
    for (kind, logs) in SITES {
        let site = Site::new(kind, logs);
        fs::copy(source.home.path("backup"), site.home.path("backup")).unwrap();
        // The second command finds a snapshot without a log.
        for _ in 0..2 {
            site.run("restore backup --data-dir data").ends_with(0);
        }
        assert_eq!(site.count_start().await, 2);
        let restore = format!("restore backup --data-dir data --data-log-dir {logs}");
        site.run(&restore).ends_with(0);
        assert_eq!(site.count_start().await, 2);
    }
}

#[tokio::test]
async fn restore_with_a_used_epoch_or_an_invalid_backup_changes_nothing() {
    for (kind, logs) in SITES {
        let site = Site::used(kind, logs).await;
        let names = site.complete_names();
        let restore = format!("restore --epoch 9 backup {}", names[0]);
        site.run(&restore).ends_with(0);
        for name in names {
            site.rejects(&format!("restore --epoch 8 backup {name}"))
                .has("must be greater than 9");
            site.rejects(&format!("restore empty.cfg {name}"));
        }
    }
}

#[tokio::test]
async fn restore_with_a_missing_or_wrong_directory_changes_nothing() {
    for kind in [Kind::Standalone, Kind::Member, Kind::Embedded] {
        let site = Site::used(kind, "logs").await;
        for name in site.names_without_logs() {
            site.rejects(&format!("restore backup {name}"))
                .has("--data-log-dir");
        }
        site.rejects("restore backup --data-dir logs");
        site.rejects("restore backup --data-dir logs --data-log-dir data");
        let site = Site::used(kind, "data").await;
        site.rejects("restore backup --data-dir data --data-log-dir logs");
    }
}

#[tokio::test]
async fn restore_replaces_data_with_lost_files_if_the_log_directory_is_known() {
    let site = Site::used(Kind::Member, "data").await;
    for lost in ["log.", "snapshot."] {
        for name in ["./zoo.cfg", "--data-dir data --data-log-dir data"] {
            site.remove("data", lost);
            site.rejects("restore backup --data-dir data");
            site.run(&format!("restore backup {name}")).ends_with(0);
            assert_eq!(site.count_start().await, 2);
        }
    }
}

#[tokio::test]
async fn backup_into_a_separate_log_directory_changes_nothing() {
    let site = Site::used(Kind::Standalone, "logs").await;
    let output = site.run("backup logs/version-2 zoo.cfg");
    output.ends_with(1).has("holds the transaction logs");
}

#[tokio::test]
async fn purge_keeps_the_data() {
    // A replica takes too few snapshots for this test.
    for (kind, logs) in SITES.into_iter().filter(|site| site.0 != Kind::Replica) {
        let site = Site::used(kind, logs).await;
        let snapshots = || files::count(&site.home.path("data/version-2"), "snapshot.");
        let mut starts = 2;
        for name in [site.complete_names(), site.names_without_logs()].concat() {
            while snapshots() <= 3 {
                starts = site.count_start().await;
                assert!(starts < 100, "the server takes no snapshots");
            }
            site.run(&format!("purge --keep 3 {name}")).ends_with(0);
            assert_eq!(snapshots(), 3);
            starts += 1;
            assert_eq!(site.count_start().await, starts);
        }
    }
}

#[tokio::test]
async fn recover_keeps_the_data_or_changes_nothing() {
    for (kind, logs) in SITES {
        let site = Site::used(kind, logs).await;
        let id = if kind == Kind::Replica { 101 } else { 1 };
        let names = [site.complete_names(), site.names_without_logs()].concat();
        for (name, starts) in names.iter().zip(3..) {
            let recovered = site.run(&format!("recover --survivors {id} {name}"));
            if name == "./zoo.cfg" && kind != Kind::Standalone {
                recovered.ends_with(0);
            }
            assert_eq!(site.count_start().await, starts);
        }
        site.remove("data", "");
        site.remove(logs, "");
        for name in names {
            site.rejects(&format!("recover --survivors {id} {name}"));
        }
    }
}

/// The directories of a stopped server.
struct Site {
    home: Home,
    kind: Kind,
    logs: &'static str,
    address: String,
}

impl Site {
    /// Configures a server that has never run.
    fn new(kind: Kind, logs: &'static str) -> Self {
        let home = Home::temporary();
        let port = free_port();
        let address = format!("127.0.0.1:{}:{};127.0.0.1:{port}", free_port(), free_port());
        home.write("empty.cfg", "");
        home.write_zoo_cfg([("admin.enableServer", "false")]);
        if logs != "data" {
            home.add_settings(&format!("dataLogDir={}\n", home.path(logs).display()));
        }
        match kind {
            Kind::Standalone => {
                home.add_settings(&format!("clientPort={port}\nclientPortAddress=127.0.0.1\n"));
            }
            Kind::Member | Kind::ReconfigurableMember => {
                home.set_id(1);
                home.add_settings(&format!(
                    "initLimit=10\nsyncLimit=5\nstandaloneEnabled=false\nreconfigEnabled={}\n\
                     server.1={address}\n",
                    kind == Kind::ReconfigurableMember
                ));
            }
            Kind::Embedded | Kind::Replica => {}
        }
        Site {
            home,
            kind,
            logs,
            address,
        }
    }

    /// Runs a server twice. The file `backup` has its data after the first run.
    async fn used(kind: Kind, logs: &'static str) -> Self {
        let site = Site::new(kind, logs);
        site.count_start().await;
        let backup = format!("backup backups --data-dir data --data-log-dir {logs}");
        site.run(&backup).ends_with(0);
        let mut backups = fs::read_dir(site.home.path("backups")).unwrap();
        let backup = backups.next().unwrap().unwrap().path();
        fs::rename(backup, site.home.path("backup")).unwrap();
        site.count_start().await;
        site
    }

    /// Returns the arguments that give a command all directories of the server.
    fn complete_names(&self) -> Vec<String> {
        let (flag, setting) = match self.logs {
            "data" => ("", ""),
            _ => ("--data-log-dir logs", "--set dataLogDir=logs"),
        };
        let file = match self.kind {
            Kind::Embedded | Kind::Replica => format!("data/embedded.cfg {flag}"),
            _ => "./zoo.cfg".to_owned(),
        };
        vec![
            format!("--data-dir data {flag}"),
            format!("./empty.cfg --set dataDir=data {setting}"),
            file,
        ]
    }

    /// Returns the arguments that omit the server's separate `dataLogDir`, if it has one.
    fn names_without_logs(&self) -> Vec<String> {
        let flag = "--data-dir data".to_owned();
        match (self.logs, self.kind) {
            ("data", _) => Vec::new(),
            (_, Kind::Embedded) => vec![flag, "data/embedded.cfg".to_owned()],
            _ => vec![flag],
        }
    }

    /// Runs a command, and checks that it has changed nothing if it fails.
    fn run(&self, arguments: &str) -> CommandOutput {
        eprintln!("{:?} with logs in {}: {arguments}", self.kind, self.logs);
        let before = contents(self.home.dir());
        let output = run(&self.home, &format!("quorate-server {arguments}"));
        if output.code != Some(0) {
            let is_unchanged = contents(self.home.dir()) == before;
            assert!(is_unchanged, "a failure has changed files: {output:?}");
        }
        output
    }

    fn rejects(&self, arguments: &str) -> CommandOutput {
        let output = self.run(arguments);
        output.ends_with(1).has("nothing was changed");
        output
    }

    /// Removes the files in `version-2` of `dir` whose names start with `prefix`.
    fn remove(&self, dir: &str, prefix: &str) {
        let entries = fs::read_dir(self.home.path(dir).join("version-2")).unwrap();
        for entry in entries.map(Result::unwrap) {
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                fs::remove_file(entry.path()).unwrap();
            }
        }
    }

    /// Starts and stops the server. Returns the number of starts that its data has recorded.
    async fn count_start(&self) -> i64 {
        let count = async |client: &Client| {
            let counter = Counter::new(client, "/starts");
            soon("the write", counter.add(1)).await.unwrap()
        };
        if self.kind == Kind::Replica {
            let builder = Replica::builder([&self.address], self.home.data_dir(), Security::none());
            let replica = soon("the replica", builder.start()).await.unwrap();
            let starts = count(replica.client()).await;
            replica.shutdown().await.unwrap();
            return starts;
        }
        let server = Server::start(self.config().await).await.unwrap();
        server.serving(PATIENCE).await.unwrap();
        let client = Client::connect(&server.connect_string()).await.unwrap();
        let starts = count(&client).await;
        client.close().await.unwrap();
        server.shutdown().await.unwrap();
        starts
    }

    async fn config(&self) -> Config {
        let mut config = if self.kind == Kind::Embedded {
            let embedded = Config::embedded(1, [&self.address], self.home.data_dir());
            embedded.await.unwrap()
        } else {
            let source = Source::file(self.home.path("zoo.cfg"));
            source.load().unwrap().config
        };
        config.data_log_dir = Some(self.home.path(self.logs));
        config.snap_count = 2;
        config.autopurge_snap_retain_count = 1000;
        config
    }
}

/// Returns everything below `dir`, with the length and the time of the last change.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            found.extend(contents(&entry.path()));
        }
        found.insert(entry.path(), (metadata.len(), metadata.modified().unwrap()));
    }
    found
}
