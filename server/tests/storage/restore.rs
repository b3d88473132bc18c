//! Restoring a backup, with an interruption at every point.

use std::fs;
use std::path::Path;

use quorate_proto::Zxid;
use quorate_server::storage::disk::LatchedDisk;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::writer::StorageWriter;
use quorate_server::storage::{Case, StorageError, backup};
use quorate_server::tree::Tree;

use super::support::{
    DATA, LAST, REPLACED, apply, create, database, digest_at, edit, latched, load, path, read,
    recover, refusal, storage,
};

const RESTORING: &str = "/data/restoring";
/// The transaction of [`database`] at which the backup was taken.
const BACKUP: i64 = 9;

fn restore(disk: &MemDisk) -> Result<(), StorageError> {
    let backup = load(&database(), &path("snapshot.9"));
    storage(disk).restore(backup, 0, true).map(drop)
}

/// Recovers the disk, and checks that it has either all old or all new data.
fn start(disk: &MemDisk, what: &str) -> Tree {
    let storage = storage(disk);
    let recovered = storage.recover();
    let tree = recovered.unwrap_or_else(|err| panic!("{what}: {err}")).tree;
    let last = tree.last_zxid();
    storage.epochs(last).unwrap();
    if last == Zxid(LAST) {
        assert_eq!(tree.digest(), digest_at(LAST), "{what}");
    } else {
        assert_eq!(last.counter(), 0, "{what}");
        assert_eq!(tree.digest(), digest_at(BACKUP), "{what}");
        let replaced = load(disk, &Path::new(REPLACED).join("snapshot.13"));
        assert_eq!(replaced.finish(Zxid(LAST)).digest(), digest_at(LAST));
    }
    tree
}

#[test]
fn restored_data_counts_as_committed() {
    let disk = database();
    restore(&disk).unwrap();
    for seed in 0..8 {
        let disk = disk.lose_power(seed);
        let last = start(&disk, "restored").last_zxid();
        let writer = StorageWriter::new(storage(&disk), last);
        assert_eq!(writer.newest_committed().unwrap(), last, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn interrupted_restore_leaves_the_old_or_the_new_data() {
    let whole = database();
    let before = whole.syncs();
    restore(&whole).unwrap();
    let syncs = before + 1..=whole.syncs();
    start(&whole, "no interruption");
    let (mut old, mut new) = (0, 0);
    for nth in syncs {
        for seed in 0..4 {
            let disk = database();
            disk.cut_power_at_sync(nth);
            restore(&disk).unwrap_err();
            for (disk, how) in [
                (disk.kill(), "killed"),
                (disk.lose_power(seed), "power lost"),
            ] {
                let what = format!("{how} at sync {nth}, seed {seed}");
                if start(&disk, &what).last_zxid() == Zxid(LAST) {
                    old += 1;
                } else {
                    new += 1;
                }
                restore(&disk).unwrap();
                assert_eq!(start(&disk, &what).digest(), digest_at(BACKUP), "{what}");
            }
        }
    }
    assert!(
        old > 0 && new > 0,
        "{old} times the old data, {new} times the new"
    );
}

#[test]
fn unfinished_ensemble_restore_blocks_startup() {
    let disk = database();
    disk.put(RESTORING, b"a backup");
    assert_eq!(refusal(&disk), Case::RestoreUnfinished);
    restore(&disk).unwrap();
    assert_eq!(disk.get(RESTORING), None);
    assert_eq!(start(&disk, "restored").digest(), digest_at(BACKUP));
}

#[test]
fn restore_sets_corrupt_data_aside_unchanged() {
    let disk = database();
    edit(&disk, "log.a", |log| log[60] ^= 1);
    let log = read(&disk, "log.a");
    // A committed truncation that the corruption prevents from completing.
    disk.put(path("truncate.c"), b"");
    storage(&disk).recover().unwrap_err();
    let backup = load(&disk, &path("snapshot.9"));
    let restored = storage(&disk).restore(backup, 0, false).unwrap();
    assert_eq!(disk.get(restored.replaced.join("log.a")), Some(log));
    let snapshot = format!("snapshot.{:x}", restored.zxid);
    assert_eq!(
        disk.names(DATA),
        ["ensembleId", "highWatermarks", &snapshot]
    );
    let tree = recover(&disk).tree;
    assert_eq!(tree.digest(), digest_at(BACKUP));
}

#[test]
fn backup_from_a_late_epoch_restores_completely_on_a_new_server() {
    let disk = MemDisk::new();
    let mut tree = recover(&disk).tree;
    let txn = create(&tree, "/late", b"");
    apply(&mut tree, Zxid::new(3, 1).0, txn);
    let file = backup::write(&latched(&disk), Path::new("/backups"), &tree).unwrap();

    let new = MemDisk::new();
    let restored = storage(&new).restore(load(&disk, &file), 0, true).unwrap();
    // Clients may have seen many epochs that no server remembers.
    assert!(restored.zxid > Zxid::new(400_000, 0), "{}", restored.zxid);
    let found = recover(&new).tree;
    assert!(found.get("/late").is_some());
    assert_eq!(found.digest(), tree.digest());
    // The members of an ensemble need the same epoch, regardless of their local state.
    let again = storage(&new).restore(load(&disk, &file), 2_000_000, true);
    assert_eq!(again.unwrap().zxid, Zxid::new(2_000_000, 0));
}

#[test]
fn backup_keeps_its_last_zxid_even_if_no_znode_has_it() {
    let end = Zxid::new(5, 2);
    let tree = load(&database(), &path("snapshot.9")).finish(end);
    let (latched, directory) = (LatchedDisk::real(), tempfile::tempdir().unwrap());
    let named = backup::write(&latched, directory.path(), &tree).unwrap();
    let renamed = directory.path().join("backup");
    let whole = fs::read(&named).unwrap();
    // Servers before 3.9 omit the last zxid from the tail, and those before 3.6 also the digest.
    let (last_zxid, digest) = (21, 33);
    for (file, without) in [
        (&named, last_zxid + digest),
        (&renamed, last_zxid),
        (&renamed, 0),
    ] {
        fs::write(file, &whole[..whole.len() - without]).unwrap();
        let backup = backup::read(file, false).unwrap();
        assert_eq!(backup.newest(), end, "{file:?} without {without}");
    }
}

#[test]
fn state_at_any_zxid_is_read_without_modifying_files() {
    let disk = database();
    let storage = storage(&disk);
    let before = disk.names(DATA);
    for zxid in 1..=LAST {
        let tree = storage.state(Some(Zxid(zxid))).unwrap().unwrap().tree;
        assert_eq!(tree.last_zxid(), Zxid(zxid));
        assert_eq!(tree.digest(), digest_at(zxid));
    }
    assert!(storage.state(Some(Zxid(LAST + 1))).unwrap().is_none());
    let newest = storage.state(None).unwrap().unwrap().tree;
    assert_eq!(newest.digest(), digest_at(LAST));
    assert_eq!(disk.names(DATA), before);
}
