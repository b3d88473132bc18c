//! Tests of storage that need its private parts.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_proto::{SetDataTxn, Txn, Zxid};

use super::disk::{Access, DirEntry, Disk, DiskFile};
use super::log::Entry;
use super::mem_disk::{MemDisk, Verb};
use super::snapshot::StillTree;
use super::undo::Left;
use super::writer::StorageWriter;
use super::*;
use crate::test_entries::TestEntry;
use crate::tree::{Loader, Tree};

/// A disk that records, for each snapshot read, whether the rewrite lock is held. It can
/// report a given amount of free space.
#[derive(Debug, Default)]
struct Spy {
    disk: MemDisk,
    rewrites: OnceLock<Arc<Mutex<u64>>>,
    locked: Mutex<Vec<bool>>,
    free: OnceLock<u64>,
}

impl Disk for Spy {
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        let is_snapshot = path.to_string_lossy().contains("/snapshot.");
        if let Some(rewrites) = self.rewrites.get()
            && is_snapshot
            && access == Access::Read
        {
            self.locked.lock().push(rewrites.is_locked());
        }
        self.disk.open(path, access)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_space(&self, dir: &Path) -> io::Result<u64> {
        let given = self.free.get().copied();
        given.map_or_else(|| self.disk.free_space(dir), Ok)
    }
}

#[test]
fn snapshots_are_read_unlocked_by_purge_and_locked_by_truncation() {
    let spy = Arc::new(Spy::default());
    let disk: Arc<dyn Disk> = Arc::clone(&spy) as _;
    let storage = Storage::on(disk, StorageOptions::new("/data"));
    storage.recover().unwrap();
    assert!(spy.rewrites.set(Arc::clone(&storage.rewrites)).is_ok());

    // Create enough snapshots for one to be purged.
    let snapshot = |n| format!("/data/version-2/snapshot.{n}");
    let content = spy.disk.get(snapshot(0)).unwrap();
    (1..=3).for_each(|n| spy.disk.put(snapshot(n), &content));
    assert_eq!(storage.purge(1).unwrap().removed.len(), 1);
    let read = std::mem::take(&mut *spy.locked.lock());
    assert!(!read.is_empty() && !read.contains(&true), "{read:?}");

    spy.disk.put(snapshot(0), &content);
    (1..=3).for_each(|n| spy.disk.remove(snapshot(n).as_ref()).unwrap());
    let mut writer = StorageWriter::new(storage, Zxid(0));
    assert!(writer.truncate(Zxid(0)).unwrap().is_some());
    let read = std::mem::take(&mut *spy.locked.lock());
    assert!(!read.is_empty() && !read.contains(&false), "{read:?}");
}

#[test]
fn snapshot_is_kept_only_if_the_next_tree_still_fits() {
    let spy = Arc::new(Spy::default());
    let storage = Storage::on(Arc::clone(&spy) as _, StorageOptions::new("/data"));
    storage.recover().unwrap();
    let writer = StorageWriter::new(storage, Zxid(0));
    let mut large = Tree::new();
    let txn = Txn::SetData(SetDataTxn {
        path: "/",
        data: Some(&[0; 100_000]),
        version: 1,
    });
    Entry::logged(1, Zxid(1), txn, None).apply_to(&mut large);
    spy.free.set(space::estimated_size(&large)).unwrap();
    assert_eq!(writer.keep_snapshot(&large).unwrap(), None);
    assert!(writer.keep_snapshot(&Tree::new()).unwrap().is_some());
}

/// Returns a member with two epochs of three transactions, a log for each, and a snapshot after
/// every second transaction. The one at (1,2) is fuzzy, and the one at (2,1) is corrupt.
fn member() -> (MemDisk, StorageWriter) {
    let disk = MemDisk::new();
    let mut options = StorageOptions::new("/data");
    options.log.preallocation = 0;
    let storage = Storage::on(Arc::new(disk.clone()), options);
    storage.recover().unwrap();
    let (mut writer, mut tree) = (StorageWriter::new(storage.clone(), Zxid(0)), Tree::new());
    for (epoch, counter) in [(1, 1), (1, 2), (1, 3), (2, 1), (2, 2), (2, 3)] {
        let entry = Entry::opening(1, Zxid::new(epoch, counter), None);
        entry.apply_to(&mut tree);
        writer.append(std::slice::from_ref(&entry)).unwrap();
        if counter == 3 {
            writer.roll().unwrap();
        }
        if (epoch + counter) % 2 == 1 {
            let mut source = StillTree::new(&tree);
            source.tail.last_zxid = source.tail.last_zxid.max(Some(Zxid::new(1, 3)));
            storage.write_snapshot(&mut source).unwrap();
        }
    }
    assert!(disk.damage("/data/version-2/snapshot.200000001", 40, 1));
    (disk, writer)
}

#[test]
fn truncation_has_the_same_outcome_with_and_without_a_tree() {
    let files = |disk: &MemDisk| {
        let content = |name: &str| {
            let mut content = disk.get(format!("/data/version-2/{name}")).unwrap();
            // Its second line records the tree, if there is one.
            if name == "highWatermarks" {
                content.truncate(content.iter().position(|it| *it == b'\n').unwrap());
            }
            content
        };
        let names = disk.names("/data/version-2").into_iter();
        Vec::from_iter(names.map(|name| (content(&name), name)))
    };
    for zxid in (1..=2).flat_map(|epoch| (0..=4).map(move |counter| Zxid::new(epoch, counter))) {
        let [(rebuilt, mut with_tree), (shortened, mut without)] = [member(), member()];
        let is_possible = (1..=3).contains(&zxid.counter());
        assert_eq!(with_tree.truncate(zxid).unwrap().is_some(), is_possible);
        assert_eq!(without.truncate_log(zxid).unwrap(), is_possible);
        assert!(files(&shortened) == files(&rebuilt), "{zxid:#x}");
    }
}

/// Runs `command` on copies of `disk`, failing each of its writes and fsyncs in turn. Passes each
/// copy, its error and a description of the fault to `check`.
fn fail_each_operation<E: std::fmt::Debug>(
    disk: &MemDisk,
    command: impl Fn(&MemDisk) -> Result<(), E>,
    mut check: impl FnMut(&MemDisk, E, &str),
) {
    let whole = disk.kill();
    command(&whole).unwrap();
    assert!(whole.writes() > disk.writes());
    let writes = (disk.writes() + 1..=whole.writes()).map(|nth| (Verb::Write, nth));
    let syncs = (disk.syncs() + 1..=whole.syncs()).map(|nth| (Verb::Sync, nth));
    for (verb, nth) in writes.chain(syncs) {
        let copy = disk.kill();
        copy.fail(verb, nth, io::ErrorKind::StorageFull);
        let error = command(&copy).unwrap_err();
        check(&copy.kill(), error, &format!("{verb:?} {nth}"));
    }
}

fn open(disk: &MemDisk) -> Storage {
    Storage::on(Arc::new(disk.clone()), StorageOptions::new("/data"))
}

fn contents(disk: &MemDisk, dir: &str) -> Vec<(Option<Vec<u8>>, String)> {
    let names = disk.names(dir).into_iter();
    Vec::from_iter(names.map(|name| (disk.get(Path::new(dir).join(&name)), name)))
}

fn assert_no_temporary_file(disk: &MemDisk, what: &str) {
    for dir in ["/data/version-2", "/data/replaced"] {
        let names = disk.names(dir);
        let is_clean = names.iter().all(|name| !name.contains("tmp"));
        assert!(is_clean, "{what}: {names:?}");
    }
}

const RESTORE_EPOCH: u32 = 500_000;

/// Restores the empty database.
fn restore(disk: &MemDisk) -> Result<(), undo::Failed> {
    let storage = open(disk);
    let mut backup = Loader::new();
    let file = Path::new("/backups/snapshot.0");
    snapshot::read(&storage.files.disk, file, &mut backup)?;
    let restore = restore::Restore::prepare(&storage, backup, true)?;
    assert!(restore.is_usable(RESTORE_EPOCH));
    restore.run(RESTORE_EPOCH).map(drop)
}

/// Returns the disk of a stopped member that has epochs, an ensemble id and a backup.
fn stopped_member() -> MemDisk {
    let (disk, _) = member();
    open(&disk).epochs(Zxid::new(2, 3)).unwrap();
    let id = b"id=0-00000000000000a1\nepoch=2\nproposedId=none\nproposedEpoch=0\n";
    disk.put("/data/version-2/ensembleId", id);
    let backup = disk.get("/data/version-2/snapshot.0").unwrap();
    disk.put("/backups/snapshot.0", &backup);
    disk
}

#[test]
fn failed_restore_leaves_the_old_files_or_the_new_state() {
    let old = stopped_member();
    let mut seen = Vec::new();
    fail_each_operation(&old, restore, |disk, failed, what| {
        seen.push(failed.left);
        assert_no_temporary_file(disk, what);
        if failed.left == Left::Old {
            let dir = "/data/version-2";
            assert!(contents(disk, dir) == contents(&old, dir), "{what}");
        } else {
            let storage = open(&disk.kill());
            let last = storage.recover().unwrap().report.last_zxid;
            assert_eq!(last, Zxid::new(RESTORE_EPOCH, 0), "{what}");
            let epochs = storage.epochs(last).unwrap();
            assert_eq!([epochs.accepted, epochs.current], [RESTORE_EPOCH; 2]);
            let id = storage.identity().unwrap().id_in(epochs.current);
            assert_eq!(id.restore_epoch, RESTORE_EPOCH, "{what}");
        }
        restore(disk).unwrap();
    });
    assert!(seen.contains(&Left::Old) && seen.contains(&Left::New));
    assert!(!seen.contains(&Left::Mixed));
}

#[test]
fn failed_copy_of_corrupt_files_leaves_no_copies() {
    let copy = |disk: &MemDisk| {
        let storage = open(disk);
        backup::copy(&storage.files, Path::new("/copy"), || {
            storage.unlatched_disk()
        })
    };
    fail_each_operation(&stopped_member(), copy, |disk, _, what| {
        assert_eq!(disk.names("/copy"), [""; 0], "{what}");
    });
}

#[test]
fn failed_backup_leaves_only_complete_backups() {
    let old = stopped_member();
    let tree = open(&old).state(None).unwrap().unwrap().tree;
    let save =
        |disk: &MemDisk| backup::save(&open(disk).disk, Path::new("/backups"), &tree).map(drop);
    let new = old.kill();
    save(&new).unwrap();
    let allowed = [&old, &new].map(|disk| contents(disk, "/backups"));
    fail_each_operation(&old, save, |disk, error, what| {
        assert!(allowed.contains(&contents(disk, "/backups")), "{what}");
        assert!(!error.to_string().contains("restart"), "{error}");
    });
}

#[test]
fn failed_purge_keeps_the_state() {
    let purge = |disk: &MemDisk| open(disk).purge_to(1).map(drop);
    fail_each_operation(&stopped_member(), purge, |disk, _, what| {
        let report = open(disk).recover().unwrap().report;
        assert_eq!(report.last_zxid, Zxid::new(2, 3), "{what}");
    });
}

#[test]
fn startup_after_a_failed_snapshot_removes_its_temporary_file() {
    let old = stopped_member();
    let tree = open(&old).state(None).unwrap().unwrap().tree;
    let take = |disk: &MemDisk| {
        open(disk)
            .write_snapshot(&mut StillTree::new(&tree))
            .map(drop)
    };
    fail_each_operation(&old, take, |disk, _, what| {
        let report = open(disk).recover().unwrap().report;
        assert_eq!(report.last_zxid, Zxid::new(2, 3), "{what}");
        assert_no_temporary_file(disk, what);
    });
}
