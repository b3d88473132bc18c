//! The snapshot that follows a start, and the commands on files that have been damaged.

use std::collections::BTreeSet;

use quorate_server::storage::disk::LatchedDisk;
use quorate_server::storage::{FileKind, scan};

use super::*;

const START: &str = "start-foreground ./zoo.cfg";

impl Site {
    /// Returns the snapshots or the logs, oldest first.
    fn files(&self, kind: FileKind) -> Vec<PathBuf> {
        let dir = self.data_dir().join("version-2");
        let files = scan(&LatchedDisk::real(), &dir, kind).unwrap();
        files.into_iter().map(|file| file.path).collect()
    }

    fn newest_snapshot(&self) -> PathBuf {
        self.files(FileKind::Snapshot).pop().unwrap()
    }

    /// Starts the server, and waits for the snapshot that follows.
    fn start_and_await_snapshot(&self) -> Host {
        let mut server = self.foreground(START);
        await_log(&mut server, "snapshot written");
        server
    }

    /// Starts the server, creates a znode, and kills the server.
    fn create_and_crash(&self, path: &str) {
        let mut server = self.foreground(START);
        wait_until("the server serves", || self.run("status").code == Some(0));
        assert_eq!(self.connect().create(path, b"", 0), ErrorCode::OK);
        server.kill();
    }

    /// Leaves three logs of which the second is missing, as an earlier release would have written
    /// them. Only the digests show the hole.
    fn with_hidden_hole() -> Site {
        let site = Site::sole_member();
        for path in ["/a", "/b", "/c"] {
            site.create_and_crash(path);
        }
        let logs = site.files(FileKind::Log);
        for log in &logs {
            let mut content = fs::read(log).unwrap();
            content[8..16].fill(0);
            fs::write(log, content).unwrap();
        }
        fs::remove_file(&logs[1]).unwrap();
        for snapshot in &site.files(FileKind::Snapshot)[1..] {
            fs::remove_file(snapshot).unwrap();
        }
        fs::remove_file(site.path("data/version-2/highWatermarks")).unwrap();
        site
    }

    /// Configures an ensemble of one, in which each start begins an epoch.
    fn sole_member() -> Site {
        let line = format!("server.1=127.0.0.1:{}:{}", free_port(), free_port());
        Site::member(
            1,
            &format!("standaloneEnabled=false\npreAllocSize=8\n{line}"),
        )
    }
}

#[test]
fn job_that_keeps_only_the_newest_files_loses_nothing() {
    for site in [Site::new(), Site::sole_member()] {
        site.create_and_crash("/a");
        site.start_and_await_snapshot().kill();
        for kind in [FileKind::Snapshot, FileKind::Log] {
            for file in site.files(kind).iter().rev().skip(1) {
                fs::remove_file(file).unwrap();
            }
        }
        assert!(!site.newest_snapshot().ends_with("snapshot.0"));
        site.run("backup backups").ends_with(0).has("znodes=5");
    }
}

#[test]
fn crash_loop_leaves_a_bounded_number_of_snapshots() {
    let site = Site::with("preAllocSize=8");
    site.create_and_crash("/first");
    let mut taken = BTreeSet::new();
    for round in 0..7 {
        let mut server = site.start_and_await_snapshot();
        taken.insert(site.newest_snapshot());
        assert_eq!(
            site.connect().create(&format!("/{round}"), b"", 0),
            ErrorCode::OK
        );
        server.kill();
    }
    assert_eq!((taken.len(), site.snapshots()), (7, 4));
    // The first snapshot and all logs remain.
    site.run("backup --at 0x2 backups")
        .ends_with(0)
        .has("znodes=5");
}

#[test]
fn digest_mismatch_fails_check_and_backup() {
    let site = Site::with_hidden_hole();
    let checked = site.run("check");
    checked
        .ends_with(1)
        .has("digest mismatch")
        .has("still starts");
    site.run("backup plain").ends_with(1).has("add --force");
    let at = format!("backup --at {} earlier", checked.end_of_data());
    let refused = site.run(&at);
    refused.ends_with(1).has("digest mismatch");
    assert!(!refused.err.contains("--force"), "{}", refused.err);
    assert!(!site.path("plain").exists() && !site.path("earlier").exists());
    let forced = site.run("backup --force forced");
    forced.ends_with(0).has("digest mismatch").has("znodes=6");
}

#[test]
fn forced_backup_saves_what_is_left_and_lists_the_damage() {
    let site = Site::sole_member();
    for path in ["/a", "/b", "/c", "/d"] {
        site.create_and_crash(path);
    }
    let logs = site.files(FileKind::Log);
    let snapshots = site.files(FileKind::Snapshot);
    for file in snapshots.iter().chain([&logs[1], &logs[3]]) {
        fs::remove_file(file).unwrap();
    }
    site.run("backup plain").ends_with(1).has("add --force");
    site.run("backup --force forced")
        .ends_with(0)
        .has("but no snapshot")
        .has("transactions are missing")
        .has("the files end too early")
        .has("znodes=6");
}

#[test]
fn running_server_is_not_backed_up_from_an_overwritten_snapshot() {
    let site = Site::new();
    site.create_and_crash("/a");
    let _server = site.start_and_await_snapshot();
    fs::copy(&site.files(FileKind::Snapshot)[0], site.newest_snapshot()).unwrap();
    site.run("backup backups")
        .ends_with(1)
        .has("do not reproduce");
}
