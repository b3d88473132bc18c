//! Logs and snapshots that were moved to another disk and replaced by symbolic links.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use quorate_proto::Zxid;
use quorate_server::storage::snapshot::StillTree;
use quorate_server::storage::writer::StorageWriter;
use quorate_server::storage::{Storage, StorageOptions};
use tempfile::TempDir;

use super::support::{apply_next, digest_at, record};

/// A data directory in which every log and snapshot is a link into `elsewhere`.
struct Linked(TempDir);

impl Linked {
    /// Writes 50 transactions, with a new log after every 10 and snapshots up to the 40th.
    fn new() -> Self {
        let linked = Linked(tempfile::tempdir().unwrap());
        let storage = linked.storage();
        let mut tree = storage.recover().unwrap().tree;
        let mut log = storage.log_writer();
        for zxid in 1..=50 {
            log.append(Zxid(zxid - 1), Zxid(zxid), &record(&apply_next(&mut tree)))
                .unwrap();
            if zxid % 10 == 0 {
                log.roll().unwrap();
            }
            if zxid % 10 == 0 && zxid < 50 {
                storage.write_snapshot(&mut StillTree::new(&tree)).unwrap();
            }
        }
        fs::create_dir(linked.target("")).unwrap();
        let entries: Vec<_> = fs::read_dir(linked.link("")).unwrap().collect();
        for entry in entries {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.starts_with("log.") || name.starts_with("snapshot.") {
                fs::rename(linked.link(&name), linked.target(&name)).unwrap();
                symlink(linked.target(&name), linked.link(&name)).unwrap();
            }
        }
        linked
    }

    fn storage(&self) -> Storage {
        let mut options = StorageOptions::new(self.0.path().join("data"));
        options.log.preallocation = 16 << 10;
        Storage::new(options)
    }

    fn link(&self, name: &str) -> PathBuf {
        self.0.path().join("data/version-2").join(name)
    }

    fn target(&self, name: &str) -> PathBuf {
        self.0.path().join("elsewhere").join(name)
    }

    #[track_caller]
    fn assert_recovers(&self, zxid: i64) {
        let recovered = self.storage().recover().unwrap();
        assert_eq!(recovered.report.last_zxid, Zxid(zxid));
        assert_eq!(recovered.tree.digest(), digest_at(zxid));
    }
}

#[test]
fn recovery_and_backup_read_linked_files() {
    let linked = Linked::new();
    linked.assert_recovers(50);
    let earlier = linked.storage().state(Some(Zxid(25))).unwrap().unwrap();
    assert_eq!(earlier.tree.digest(), digest_at(25));
}

#[test]
fn dangling_link_fails_recovery_and_is_named() {
    for name in ["log.29", "snapshot.28"] {
        let linked = Linked::new();
        fs::remove_file(linked.target(name)).unwrap();
        let error = linked.storage().recover().unwrap_err().to_string();
        let expected = format!(
            "link to {}, which does not exist",
            linked.target(name).display()
        );
        assert!(error.contains(&expected), "{error}");
    }
}

#[test]
fn purge_removes_links_and_keeps_their_targets() {
    let linked = Linked::new();
    linked.storage().purge(3).unwrap();
    for name in ["log.1", "snapshot.a"] {
        assert!(!linked.link(name).is_symlink() && linked.target(name).exists());
    }
    linked.assert_recovers(50);
}

#[test]
fn truncation_shortens_a_linked_log_and_removes_later_links() {
    let linked = Linked::new();
    let storage = linked.storage();
    let mut writer = StorageWriter::new(storage, Zxid(50));
    assert!(writer.truncate(Zxid(35)).unwrap().is_some());
    linked.assert_recovers(35);
}
