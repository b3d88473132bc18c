//! Tests of storage that need its private parts.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_proto::Zxid;

use super::disk::{Access, DirEntry, Disk, DiskFile};
use super::log::Entry;
use super::mem_disk::MemDisk;
use super::replica::Replica;
use super::snapshot::StillTree;
use super::*;
use crate::test_entries::TestEntry;
use crate::tree::Tree;

/// A disk that records, for each snapshot read, whether the rewrite lock is held.
#[derive(Debug, Default)]
struct Spy {
    disk: MemDisk,
    rewrites: OnceLock<Arc<Mutex<u64>>>,
    locked: Mutex<Vec<bool>>,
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
        self.disk.free_space(dir)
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
    let mut replica = Replica::new(storage, Zxid(0));
    assert!(replica.truncate(Zxid(0)).unwrap().is_some());
    let read = std::mem::take(&mut *spy.locked.lock());
    assert!(!read.is_empty() && !read.contains(&false), "{read:?}");
}

/// Returns a member with two epochs of three transactions, a log for each, and a snapshot after
/// every second transaction. The one at (1,2) is fuzzy, and the one at (2,1) is corrupt.
fn member() -> (MemDisk, Replica) {
    let disk = MemDisk::new();
    let mut options = StorageOptions::new("/data");
    options.log.preallocation = 0;
    let storage = Storage::on(Arc::new(disk.clone()), options);
    storage.recover().unwrap();
    let (mut replica, mut tree) = (Replica::new(storage.clone(), Zxid(0)), Tree::new());
    for (epoch, counter) in [(1, 1), (1, 2), (1, 3), (2, 1), (2, 2), (2, 3)] {
        let entry = Entry::opening(1, Zxid::new(epoch, counter), None);
        entry.apply_to(&mut tree);
        replica.append(std::slice::from_ref(&entry)).unwrap();
        if counter == 3 {
            replica.roll().unwrap();
        }
        if (epoch + counter) % 2 == 1 {
            let mut source = StillTree::new(&tree);
            source.tail.last_zxid = source.tail.last_zxid.max(Some(Zxid::new(1, 3)));
            storage.write_snapshot(&mut source).unwrap();
        }
    }
    assert!(disk.damage("/data/version-2/snapshot.200000001", 40, 1));
    (disk, replica)
}

#[test]
fn truncation_has_the_same_outcome_with_and_without_a_tree() {
    let files = |disk: &MemDisk| {
        let names = disk.names("/data/version-2").into_iter();
        Vec::from_iter(names.map(|name| (disk.get(format!("/data/version-2/{name}")), name)))
    };
    for zxid in (1..=2).flat_map(|epoch| (0..=4).map(move |counter| Zxid::new(epoch, counter))) {
        let [(rebuilt, mut with_tree), (shortened, mut without)] = [member(), member()];
        let is_possible = (1..=3).contains(&zxid.counter());
        assert_eq!(with_tree.truncate(zxid).unwrap().is_some(), is_possible);
        assert_eq!(without.truncate_log(zxid).unwrap(), is_possible);
        assert!(files(&shortened) == files(&rebuilt), "{zxid:#x}");
    }
}
