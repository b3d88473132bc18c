//! A member's on-disk state: truncation, snapshot installation, crashes during both, and log reads
//! for learners.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use quorate_proto::jute::Decode;
use quorate_proto::{TxnDigest, TxnEntry, Zxid};
use quorate_server::storage::disk::Disk;
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::mem_disk::{MemDisk, Verb};
use quorate_server::storage::snapshot::{SnapshotHead, SnapshotSource, SnapshotTail, StillTree};
use quorate_server::storage::writer::StorageWriter;
use quorate_server::storage::{Case, Storage, StorageError};
use quorate_server::tree::Tree;
use quorate_server::zab::{Entry, LogRead};
use quorate_testkit::scaled;

use super::support::{
    DATA, LOG_HEADER, REPLACED, apply, create, files, fixture, options, path, recover, refusal,
    storage, storage_with, with_log_in, write_parts,
};

/// Returns a transaction that creates a znode named after its author and zxid.
fn make(tree: &mut Tree, zxid: Zxid, author: &str) -> Entry {
    let path = format!("/{author}-{zxid:x}");
    let data = vec![b'd'; (zxid.0 % 7 * 150) as usize];
    let txn = create(tree, &path, &data);
    let bytes = Bytes::from(apply(tree, zxid.0, txn));
    Entry { zxid, bytes }
}

/// A history, and the digest of the tree after each transaction.
#[derive(Clone)]
struct History {
    entries: Vec<Entry>,
    digests: BTreeMap<Zxid, TxnDigest>,
}

impl History {
    fn new(zxids: impl IntoIterator<Item = Zxid>, author: &str) -> Self {
        let mut tree = Tree::new();
        let mut digests = BTreeMap::from([(Zxid(0), tree.digest())]);
        let mut entries = Vec::new();
        for zxid in zxids {
            entries.push(make(&mut tree, zxid, author));
            digests.insert(zxid, tree.digest());
        }
        History { entries, digests }
    }

    /// Returns the tree after a transaction.
    fn tree(&self, zxid: Zxid) -> Tree {
        let mut tree = Tree::new();
        for entry in self.entries.iter().filter(|entry| entry.zxid <= zxid) {
            let entry = TxnEntry::from_slice(&entry.bytes).unwrap();
            tree.apply(&entry.header, &entry.txn, &mut ());
        }
        tree
    }

    /// Writes a snapshot of that tree.
    fn snapshot(&self, storage: &Storage, zxid: Zxid) {
        let tree = self.tree(zxid);
        storage.write_snapshot(&mut StillTree::new(&tree)).unwrap();
    }

    fn zxids(&self) -> Vec<Zxid> {
        self.digests.keys().copied().collect()
    }
}

/// Three epochs: four, five and three transactions.
fn three_epochs() -> History {
    let epoch = |epoch, len| (1..=len).map(move |counter| Zxid::new(epoch, counter));
    History::new(epoch(1, 4).chain(epoch(2, 5)).chain(epoch(3, 3)), "a")
}

/// Starts a member, and creates a database if the disk is empty.
pub(crate) fn begin(storage: &Storage) -> StorageWriter {
    StorageWriter::new(storage.clone(), storage.recover().unwrap().report.last_zxid)
}

fn new_member() -> (MemDisk, Storage, StorageWriter) {
    let disk = MemDisk::new();
    let storage = storage(&disk);
    let writer = begin(&storage);
    (disk, storage, writer)
}

/// Appends a history in batches of two; every third batch is followed by a snapshot.
fn write(storage: &Storage, history: &History) -> StorageWriter {
    let mut writer = begin(storage);
    for (at, batch) in history.entries.chunks(2).enumerate() {
        writer.append(batch).unwrap();
        writer.sync().unwrap();
        if at % 3 == 2 {
            writer.roll().unwrap();
            history.snapshot(storage, writer.last_zxid());
        } else if at % 2 == 1 {
            writer.roll().unwrap();
        }
    }
    writer
}

/// Returns the transactions of a log read, which must not be a gap.
#[track_caller]
fn found(read: LogRead) -> Vec<Entry> {
    match read {
        LogRead::Entries(entries) => entries,
        other => panic!("expected transactions, got {other:?}"),
    }
}

fn member(history: &History) -> (MemDisk, StorageWriter) {
    let disk = MemDisk::new();
    let writer = write(&storage(&disk), history);
    (disk, writer)
}

/// Recovers the disk, and checks that the result is a prefix of one of the histories.
fn recovers(disk: &MemDisk, histories: &[&History], what: &str) -> Zxid {
    let recovered = storage(disk).recover();
    let recovered = recovered.unwrap_or_else(|err| panic!("{what}: {err}; {:?}", disk.names(DATA)));
    let (last, digest) = (recovered.report.last_zxid, recovered.tree.digest());
    let has_it = |history: &&History| history.digests.get(&last) == Some(&digest);
    assert!(
        histories.iter().any(has_it),
        "{what}: {last:#x} is in no history; {:?}",
        disk.names(DATA)
    );
    assert_eq!(recovered.report.digests_different, 0, "{what}");
    last
}

#[test]
fn truncation_works_after_every_transaction() {
    let history = three_epochs();
    for zxid in history.zxids() {
        let (disk, mut writer) = member(&history);
        let tree = writer.truncate(zxid).unwrap().unwrap();
        assert_eq!(tree.last_zxid(), zxid);
        assert_eq!(tree.digest(), history.digests[&zxid]);
        assert_eq!(writer.last_zxid(), zxid);
        for seed in 0..4 {
            let what = format!("truncated to {zxid:#x}, seed {seed}");
            assert_eq!(recovers(&disk.lose_power(seed), &[&history], &what), zxid);
        }
        let kept = history.entries.iter().map(|entry| entry.zxid);
        let kept = kept.filter(|kept| *kept <= zxid);
        let next = (1..=3).map(|counter| Zxid::new(4, counter));
        let other = History::new(kept.chain(next), "a");
        let appended = &other.entries[other.entries.len() - 3..];
        writer.append(appended).unwrap();
        writer.sync().unwrap();
        let what = format!("continued from {zxid:#x}");
        assert_eq!(recovers(&disk, &[&other], &what), Zxid::new(4, 3));
    }
}

#[test]
fn impossible_truncation_modifies_nothing() {
    let history = three_epochs();
    for (epoch, counter) in [(1, 5), (2, 0), (3, 4), (4, 1)] {
        let zxid = Zxid::new(epoch, counter);
        let (disk, mut writer) = member(&history);
        let before = files(&disk);
        assert!(writer.truncate(zxid).unwrap().is_none());
        assert_eq!(files(&disk), before, "{zxid:#x}");
        assert_eq!(writer.last_zxid(), Zxid::new(3, 3));
    }
    // All snapshots are newer than the target.
    let (disk, mut writer) = member(&history);
    storage(&disk).purge(3).unwrap();
    let disk = disk.kill();
    for name in ["snapshot.0", "log.100000001"] {
        disk.remove(&path(name)).ok();
    }
    let mut left = StorageWriter::new(storage(&disk), writer.last_zxid());
    assert!(left.truncate(Zxid::new(1, 2)).unwrap().is_none());
    assert!(writer.truncate(Zxid::new(1, 2)).unwrap().is_some());
}

/// Runs `act` on a member with the history, crashes at each of its disk operations, and passes each
/// resulting disk to `check`.
fn crash_everywhere(
    history: &History,
    act: impl Fn(&mut StorageWriter) -> Result<(), StorageError>,
    check: impl Fn(&MemDisk, &str),
) {
    let (disk, mut writer) = member(history);
    let (syncs, writes) = (disk.syncs(), disk.writes());
    act(&mut writer).unwrap();
    assert!(disk.syncs() > syncs && disk.writes() > writes);
    for (verb, from, to) in [
        (Verb::Sync, syncs, disk.syncs()),
        (Verb::Write, writes, disk.writes()),
    ] {
        for nth in from + 1..=to {
            let (disk, mut writer) = member(history);
            disk.fail(verb, nth, std::io::ErrorKind::Other);
            let done = act(&mut writer);
            check(&disk.kill(), &format!("{verb:?} {nth} fails, killed"));
            for seed in 0..scaled(2, 12) {
                let what = format!("{verb:?} {nth} fails ({done:?}), power lost, seed {seed}");
                let disk = disk.lose_power(seed);
                check(&disk, &what);
                // Crashes during the recovery that completes it.
                for nth in disk.syncs() + 1.. {
                    let disk = disk.kill();
                    disk.cut_power_at_sync(nth);
                    if storage(&disk).recover().is_ok() {
                        break;
                    }
                    check(&disk.lose_power(seed), &format!("{what}, again at {nth}"));
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn crash_during_a_truncation_leaves_one_history() {
    let history = three_epochs();
    for (epoch, counter) in [(0, 0), (1, 3), (2, 2), (2, 5), (3, 2)] {
        let zxid = Zxid::new(epoch, counter);
        crash_everywhere(
            &history,
            |writer| writer.truncate(zxid).map(drop),
            |disk, what| {
                let last = recovers(disk, &[&history], what);
                let whole = [zxid, Zxid::new(3, 3)];
                assert!(whole.contains(&last), "{what}: {last:#x}");
            },
        );
    }
}

#[test]
#[ignore = "slow"]
fn crash_during_an_installation_leaves_one_history() {
    let history = three_epochs();
    // Older than everything, in the middle, newer than everything.
    for zxid in [Zxid::new(1, 9), Zxid::new(2, 3), Zxid::new(4, 0)] {
        let leaders = History::new([Zxid(1), zxid], "leader");
        let tree = leaders.tree(zxid);
        crash_everywhere(
            &history,
            |writer| writer.install(&tree),
            |disk, what| {
                let last = recovers(disk, &[&history, &leaders], what);
                assert!([zxid, Zxid::new(3, 3)].contains(&last), "{what}: {last:#x}");
            },
        );
    }
}

#[test]
fn rewrites_are_crash_safe_with_a_separate_log_directory() {
    let history = three_epochs();
    let leaders = History::new([Zxid(1), Zxid::new(2, 3)], "leader");
    let storage = |disk: &MemDisk| storage_with(disk, with_log_in("/log"));
    let act = |writer: &mut StorageWriter, install: bool| {
        if install {
            writer.install(&leaders.tree(Zxid::new(2, 3)))
        } else {
            writer.truncate(Zxid::new(1, 3)).map(drop)
        }
    };
    for install in [false, true] {
        for nth in 1.. {
            let disk = MemDisk::new();
            let mut writer = write(&storage(&disk), &history);
            disk.cut_power_at_sync(disk.syncs() + nth);
            let done = act(&mut writer, install).is_ok();
            for seed in 0..12 {
                let recovered = storage(&disk.lose_power(seed)).recover().unwrap();
                let last = recovered.report.last_zxid;
                let found = [&history, &leaders].map(|history| history.digests.get(&last));
                assert!(found.contains(&Some(&recovered.tree.digest())));
                assert!(!done || last == writer.last_zxid());
            }
            if done {
                break;
            }
        }
    }
}

#[test]
fn installed_snapshot_replaces_all_files_and_the_log_continues() {
    let history = three_epochs();
    let (disk, mut writer) = member(&history);
    let zxid = Zxid::new(2, 3);
    let leaders = History::new(
        [Zxid(1), Zxid(2), zxid, Zxid::new(4, 1), Zxid::new(4, 2)],
        "leader",
    );
    writer.install(&leaders.tree(zxid)).unwrap();
    let names = disk.names(DATA);
    assert_eq!(names, ["highWatermarks", &format!("snapshot.{zxid:x}")]);
    writer.append(&leaders.entries[3..]).unwrap();
    writer.write_epoch(EpochFile::Accepted, 4).unwrap();
    let disk = disk.lose_power(0);
    assert_eq!(recovers(&disk, &[&leaders], "installed"), Zxid::new(4, 2));
    // The end of epoch 2 is known only from the snapshot's name.
    let storage = storage(&disk);
    let read = |after| storage.log_range().read(after, Zxid::new(4, 2), 1 << 20);
    assert_eq!(found(read(zxid)).len(), 2);
    for after in [Zxid(0), Zxid::new(2, 2), Zxid::new(2, 4), Zxid::new(3, 1)] {
        assert!(matches!(read(after), LogRead::Gap), "{after:#x}");
    }
    // The history can be truncated back to the snapshot.
    let mut writer = StorageWriter::new(storage, Zxid::new(4, 2));
    assert!(writer.truncate(zxid).unwrap().is_some());
    assert_eq!(recovers(&disk, &[&leaders], "truncated"), zxid);
}

#[test]
#[ignore = "slow"]
fn epochs_survive_crashes() {
    let history = three_epochs();
    for file in [EpochFile::Accepted, EpochFile::Current] {
        let act = |writer: &mut StorageWriter| {
            writer.write_epoch(EpochFile::Accepted, 3)?;
            writer.write_epoch(EpochFile::Current, 3)?;
            if file == EpochFile::Current {
                writer.write_epoch(EpochFile::Accepted, 4)?;
            }
            writer.write_epoch(file, 4)
        };
        crash_everywhere(&history, act, |disk, what| {
            let last = recovers(disk, &[&history], what);
            let epochs = storage(disk).epochs(last).unwrap();
            assert!(epochs.current <= epochs.accepted, "{what}: {epochs:?}");
            assert!(epochs.current >= 3, "{what}: {epochs:?}");
        });
    }
}

#[test]
fn append_rejects_a_gap() {
    let history = three_epochs();
    let (disk, mut writer) = member(&history);
    let before = files(&disk);
    for (epoch, counter) in [(3, 3), (3, 5), (4, 2), (2, 6)] {
        let entry = make(&mut Tree::new(), Zxid::new(epoch, counter), "b");
        let err = writer.append(&[entry]).unwrap_err();
        assert!(matches!(err, StorageError::OutOfOrder { .. }), "{err}");
    }
    assert_eq!(files(&disk), before);
    writer
        .append(&[make(&mut Tree::new(), Zxid::new(4, 1), "b")])
        .unwrap();
}

#[test]
fn first_append_creates_a_missing_database() {
    let disk = MemDisk::new();
    let mut options = options();
    options.create_database = false;
    let storage = storage_with(&disk, options);
    let last_zxid = storage.recover().unwrap().report.last_zxid;
    assert_eq!(last_zxid, Zxid(-1));
    let mut writer = StorageWriter::new(storage, last_zxid);
    let history = History::new([Zxid::new(1, 1)], "a");
    writer.append(&history.entries).unwrap();
    writer.sync().unwrap();
    let last = recovers(&disk.lose_power(1), &[&history], "begun");
    assert_eq!(last, Zxid::new(1, 1));
}

/// Returns an entry that is never applied.
fn filler(zxid: Zxid) -> Entry {
    let mut bytes = vec![zxid.0 as u8; 32 + (zxid.0 % 900) as usize];
    bytes[12..20].copy_from_slice(&zxid.0.to_be_bytes());
    let bytes = Bytes::from(bytes);
    Entry { zxid, bytes }
}

/// Reads up to `last` as it becomes durable. Returns the zxid before a gap, if there was one.
fn follow(storage: &Storage, durable: &AtomicI64, last: Zxid, limit: usize) -> Option<Zxid> {
    let mut range = storage.log_range();
    let mut place = Zxid(0);
    while place < last {
        let upto = Zxid(durable.load(Ordering::Acquire));
        let LogRead::Entries(entries) = range.read(place, upto, limit) else {
            return Some(place);
        };
        for entry in entries {
            let first = entry.zxid.epoch() != place.epoch();
            let next = if first {
                Zxid::new(2, 1)
            } else {
                place.next().unwrap()
            };
            assert_eq!(entry, filler(next));
            place = entry.zxid;
        }
        assert!(place <= upto);
        std::thread::yield_now();
    }
    None
}

#[test]
#[ignore = "slow"]
fn log_can_be_read_while_it_is_written() {
    let (_disk, storage, mut writer) = new_member();
    let durable = AtomicI64::new(0);
    let last = Zxid::new(2, 1500);
    std::thread::scope(|scope| {
        let (storage, durable) = (&storage, &durable);
        let readers = [0, 5_000, 1 << 20]
            .map(|limit| scope.spawn(move || follow(storage, durable, last, limit)));
        let zxids = (1..=1500)
            .map(Zxid)
            .chain((1..=1500).map(|counter| Zxid::new(2, counter)));
        let entries: Vec<_> = zxids.map(filler).collect();
        for (at, batch) in entries.chunks(7).enumerate() {
            writer.append(batch).unwrap();
            writer.sync().unwrap();
            durable.store(writer.last_zxid().0, Ordering::Release);
            if at % 50 == 49 {
                writer.roll().unwrap();
            }
        }
        for reader in readers {
            assert_eq!(reader.join().unwrap(), None);
        }
    });
}

#[test]
fn log_purged_during_a_read_is_a_gap() {
    let (disk, storage, mut writer) = new_member();
    let history = History::new((1..=60).map(Zxid), "a");
    let mut range = storage.log_range();
    for (at, batch) in history.entries.chunks(10).enumerate() {
        writer.append(batch).unwrap();
        writer.roll().unwrap();
        history.snapshot(&storage, writer.last_zxid());
        if at == 0 {
            assert_eq!(found(range.read(Zxid(0), Zxid(10), 0)).len(), 1);
        }
    }
    assert!(!storage.purge(3).unwrap().removed.is_empty());
    let mut place = Zxid(1);
    while let LogRead::Entries(entries) = range.read(place, Zxid(60), 500) {
        assert_eq!(entries.first().unwrap().zxid, place.next().unwrap());
        place = entries.last().unwrap().zxid;
    }
    assert_eq!(place, Zxid(10), "the file that was open stays readable");
    found(storage.log_range().read(Zxid(30), Zxid(60), 1 << 20));
    assert_eq!(recovers(&disk, &[&history], "purged"), Zxid(60));
}

#[test]
fn crash_during_a_purge_leaves_no_hole_after_a_snapshot() {
    let batches = [(1, 1..=3), (1, 4..=5), (2, 1..=1), (2, 2..=4), (2, 5..=7)];
    let batches =
        batches.map(|(epoch, counters)| Vec::from_iter(counters.map(|n| Zxid::new(epoch, n))));
    let history = History::new(batches.concat(), "a");
    let apart = |disk: &MemDisk| storage_with(disk, with_log_in("/log"));
    let purge = |cut: Option<u64>| {
        let disk = MemDisk::new();
        let storage = apart(&disk);
        let mut writer = begin(&storage);
        let mut entries = &history.entries[..];
        for batch in &batches {
            let (now, rest) = entries.split_at(batch.len());
            entries = rest;
            writer.append(now).unwrap();
            writer.roll().unwrap();
            // A snapshot at the end of the epoch would reveal the gap.
            if writer.last_zxid() != Zxid::new(1, 5) {
                history.snapshot(&storage, writer.last_zxid());
            }
        }
        let before = disk.syncs();
        if let Some(nth) = cut {
            disk.cut_power_at_sync(before + nth);
        }
        (storage.purge(3).is_ok(), disk.syncs() - before, disk)
    };
    let (purged, syncs, _) = purge(None);
    assert!(purged && syncs > 1);
    let mut left = 0;
    for nth in 1..=syncs {
        let (purged, _, disk) = purge(Some(nth));
        assert!(!purged, "sync {nth}");
        for seed in 0..24 {
            let disk = disk.lose_power(seed);
            let names = disk.names(DATA);
            left += u32::from(names.iter().any(|name| name == "snapshot.100000003"));
            let read = apart(&disk)
                .log_range()
                .read(Zxid::new(1, 3), Zxid::new(2, 7), 1 << 20);
            if let LogRead::Entries(entries) = read {
                let first = entries.first().map(|entry| entry.zxid);
                let what = format!("sync {nth}, seed {seed}: {names:?}");
                assert_eq!(first, Some(Zxid::new(1, 4)), "{what}");
            }
        }
    }
    assert!(left > 0, "the old snapshot never comes back");
}

#[test]
fn committed_transactions_that_a_leader_lacks_are_set_aside() {
    let history = three_epochs();
    let zxids = history.zxids();
    let (cut, last) = (zxids[5], *zxids.last().unwrap());
    for committed in [cut, zxids[6]] {
        let (disk, storage, mut writer) = new_member();
        writer.append(&history.entries).unwrap();
        writer.note_committed(committed);
        writer.sync().unwrap();
        // The committed zxid survives a restart.
        let mut writer = StorageWriter::new(storage, last);
        let tree = writer.truncate(cut).unwrap();
        let kept = (committed > cut).then(|| format!("snapshot.{last:x}"));
        assert_eq!(tree.is_none(), kept.is_some());
        assert_eq!(disk.names(REPLACED), Vec::from_iter(kept));
    }
}

#[test]
fn installed_snapshot_does_not_count_as_committed() {
    let history = three_epochs();
    let known = history.zxids()[1];
    let (_, storage, mut writer) = new_member();
    writer.note_committed(known);
    writer.install(&history.tree(Zxid::new(3, 3))).unwrap();
    assert_eq!(writer.newest_committed().unwrap(), known);
    storage.recover().unwrap();
    assert_eq!(writer.newest_committed().unwrap(), known, "after a start");
}

#[test]
fn snapshot_of_a_rewritten_history_is_not_published() {
    let history = three_epochs();
    let installed = History::new([Zxid(1)], "leader").tree(Zxid(1));
    for install in [false, true] {
        let disk = MemDisk::new();
        let storage = storage(&disk);
        let mut writer = write(&storage, &history);
        let tree = history.tree(Zxid::new(3, 3));
        let mut source = StillTree::new(&tree);
        let (head, tail) = (source.head(), source.tail());
        // The tree is so small that this is called once.
        let nodes = |out: &mut Vec<u8>| {
            if install {
                writer.install(&installed).unwrap();
            } else {
                drop(writer.truncate(Zxid::new(3, 1)).unwrap().unwrap());
            }
            source.nodes(out)
        };
        assert_eq!(write_parts(&storage, head, nodes, tail), None);
        let names = disk.names(DATA);
        assert!(
            names.iter().all(|name| !name.contains("300000003")),
            "{names:?}"
        );
    }
}

#[test]
fn truncation_removes_snapshots_that_include_removed_transactions() {
    let history = three_epochs();
    let (disk, mut writer) = member(&history);
    // One snapshot is named (2,4) but includes up to (3,1); the other does not record its end.
    let ahead = history.tree(Zxid::new(3, 1));
    for (zxid, end) in [
        (Zxid::new(2, 4), Some(Zxid::new(3, 1))),
        (Zxid::new(2, 5), None),
    ] {
        let mut source = StillTree::new(&ahead);
        let head = SnapshotHead {
            zxid,
            ..source.head()
        };
        let tail = SnapshotTail {
            digest: end.map(|end| (end, ahead.digest())),
            last_zxid: None,
        };
        write_parts(&storage(&disk), head, |out| source.nodes(out), tail).unwrap();
    }
    let cut = Zxid::new(2, 5);
    let tree = writer.truncate(cut).unwrap().unwrap();
    assert_eq!(tree.digest(), history.digests[&cut]);
    assert_eq!(recovers(&disk, &[&history], "cut"), cut);
}

#[test]
fn log_that_ends_within_its_header_is_a_gap() {
    for len in 0..LOG_HEADER.len() {
        let disk = MemDisk::new();
        disk.put(path("log.1"), &LOG_HEADER[..len]);
        let read = storage(&disk).log_range().read(Zxid(1), Zxid(5), 1 << 20);
        assert!(matches!(read, LogRead::Gap), "{len}");
    }
}

#[test]
fn snapshot_reveals_transactions_that_the_log_lacks() {
    let history = three_epochs();
    let (disk, _) = member(&history);
    // A leader's snapshot at (2,7) next to the older logs, as Apache ZooKeeper leaves them.
    let leaders = History::new([Zxid(1), Zxid::new(2, 7)], "leader");
    leaders.snapshot(&storage(&disk), Zxid::new(2, 7));
    let last = Zxid::new(3, 3);
    let read = |after| storage(&disk).log_range().read(after, last, 1 << 20);
    let entries = found(read(Zxid::new(2, 3)));
    assert_eq!(entries.last().unwrap().zxid, Zxid::new(2, 5));
    assert_matches!(read(Zxid::new(2, 5)), LogRead::Gap);
    assert_eq!(found(read(Zxid::new(2, 7))).len(), 3);
    let recent = storage(&disk).recent(last, 100, 1 << 20).unwrap();
    assert_eq!(recent.first().unwrap().zxid, Zxid::new(3, 1));
    // Without that snapshot the history has a hole, although the zxids appear consecutive.
    for name in disk.names(DATA) {
        if name.starts_with("snapshot.3") || name == "snapshot.200000007" {
            disk.damage(path(&name), 40, 1);
        }
    }
    assert_eq!(refusal(&disk), Case::Hole);
}

#[test]
fn apache_data_directory_can_be_read_and_truncated() {
    let (whole, _) = fixture("ensemble-member");
    let last = Zxid::new(3, 0x19);
    let mut range = storage(&whole).log_range();
    let entries = found(range.read(Zxid::new(2, 0), last, usize::MAX));
    assert_eq!(entries.len(), 0x123 + 0x19);
    let recent = storage(&whole).recent(last, 500, 1 << 20).unwrap();
    assert_eq!(recent, entries);
    for entry in entries.iter().step_by(23).chain(entries.last()) {
        let disk = whole.kill();
        let mut writer = StorageWriter::new(storage(&disk), last);
        let tree = writer.truncate(entry.zxid).unwrap().unwrap();
        let logged = TxnEntry::from_slice(&entry.bytes).unwrap().digest;
        assert_eq!(Some(tree.digest()), logged.or(Some(tree.digest())));
        let recovered = recover(&disk);
        assert_eq!(recovered.report.last_zxid, entry.zxid);
        assert_eq!(recovered.tree.digest(), tree.digest());
        assert_eq!(recovered.report.digests_different, 0);
    }
}

#[test]
fn log_range_reads_everything_in_batches() {
    let history = three_epochs();
    let (disk, _replica) = member(&history);
    let storage = storage(&disk);
    let last = Zxid::new(3, 3);
    for (at, after) in history.zxids().into_iter().enumerate() {
        for limit in [0, 500, 1 << 20] {
            let mut range = storage.log_range();
            let mut read = Vec::new();
            let mut place = after;
            while place < last {
                read.extend(found(range.read(place, last, limit)));
                place = read.last().unwrap().zxid;
            }
            assert_eq!(read, &history.entries[at..], "after {after:#x}");
            assert_eq!(found(range.read(last, last, limit)), []);
        }
        for upto in history.zxids().into_iter().filter(|upto| *upto > after) {
            let entries = found(storage.log_range().read(after, upto, 1 << 20));
            assert_eq!(entries.last().unwrap().zxid, upto);
        }
        let recent = storage.recent(last, at, 1 << 20).unwrap();
        assert_eq!(recent, &history.entries[history.entries.len() - at..]);
    }
    assert_eq!(storage.recent(last, 100, 100).unwrap(), []);
    assert_eq!(storage.recent(Zxid::new(4, 0), 100, 1 << 20).unwrap(), []);
    let read = |after| storage.log_range().read(after, Zxid::new(4, 1), 1 << 20);
    for (after, expected) in [
        (Zxid::new(1, 5), Zxid::new(1, 4)),
        (Zxid::new(2, 7), Zxid::new(2, 5)),
    ] {
        let LogRead::DivergesAfter(zxid) = read(after) else {
            panic!("{after:#x} is in the log");
        };
        assert_eq!(zxid, expected);
    }
    // Transactions after the end may still be written, so they are a gap, not a divergence.
    for after in [last, Zxid::new(3, 4)] {
        assert!(matches!(read(after), LogRead::Gap), "{after:#x}");
    }
}

/// Returns transactions of about `len` bytes with these counters, and applies them to the tree.
fn long(tree: &mut Tree, counters: std::ops::RangeInclusive<u32>, len: usize) -> Vec<Entry> {
    let data = vec![b'd'; len];
    let zxids = counters.map(|counter| Zxid::new(1, counter));
    let entries = zxids.map(|zxid| {
        let path = format!("/{zxid:x}");
        let txn = create(tree, &path, &data);
        let bytes = Bytes::from(apply(tree, zxid.0, txn));
        Entry { zxid, bytes }
    });
    entries.collect()
}

/// Appends each entry in its own batch, as with a single synchronous client.
fn append_singly(writer: &mut StorageWriter, entries: &[Entry]) {
    for entry in entries {
        writer.append(std::slice::from_ref(entry)).unwrap();
        writer.sync().unwrap();
    }
}

#[test]
fn index_lets_a_read_skip_earlier_records() {
    let (disk, storage, mut writer) = new_member();
    let entries = long(&mut Tree::new(), 1..=20, 50_000);
    append_singly(&mut writer, &entries);
    // A sequential scan from the start would stop here.
    assert!(disk.damage(path("log.100000001"), 100_000, 1));
    let last = Zxid::new(1, 20);
    let read = |after| storage.log_range().read(after, last, 1 << 20);
    assert_eq!(found(read(Zxid::new(1, 15))), entries[15..]);
    assert_matches!(read(Zxid::new(1, 1)), LogRead::Gap);
}

#[test]
fn index_is_rebuilt_after_a_truncation() {
    let (_disk, storage, mut writer) = new_member();
    let mut tree = Tree::new();
    let mut history = long(&mut tree, 1..=3, 100);
    append_singly(&mut writer, &history);
    writer.roll().unwrap();
    append_singly(&mut writer, &long(&mut tree, 4..=20, 100_000));
    let mut tree = writer.truncate(Zxid::new(1, 3)).unwrap().unwrap();
    let others = long(&mut tree, 4..=30, 70_000);
    append_singly(&mut writer, &others);
    history.extend(others);
    let last = Zxid::new(1, 30);
    for (at, entry) in history.iter().enumerate() {
        let read = storage.log_range().read(entry.zxid, last, 8 << 20);
        assert_eq!(found(read), history[at + 1..], "after {:#x}", entry.zxid);
    }
}

#[test]
fn corrupt_record_is_reported_and_never_skipped() {
    let history = three_epochs();
    let last = Zxid::new(3, 3);
    // The end of an epoch, where no zxid shows the gap, and the middle of the newest log.
    for (name, node) in [
        ("log.200000001", "/a-200000005"),
        ("log.300000001", "/a-300000002"),
    ] {
        let disk = MemDisk::new();
        let storage = storage(&disk);
        let mut writer = begin(&storage);
        for epoch in history
            .entries
            .chunk_by(|a, b| a.zxid.epoch() == b.zxid.epoch())
        {
            writer.append(epoch).unwrap();
            writer.roll().unwrap();
        }
        let read = || found(storage.log_range().read(Zxid::new(1, 1), last, 1 << 20));
        assert_eq!(read().last().unwrap().zxid, last);
        assert_eq!(storage.corrupt_logs(), 0);

        super::support::edit(&disk, name, |log| {
            let at = log
                .windows(node.len())
                .position(|bytes| bytes == node.as_bytes());
            log[at.unwrap()] ^= 1;
        });
        let entries = read();
        assert!(entries.last().unwrap().zxid < last);
        assert_eq!(entries, history.entries[1..=entries.len()]);
        assert_eq!(storage.corrupt_logs(), 1);
        let recent = storage.recent(last, 100, 1 << 20).unwrap();
        assert!(history.entries.ends_with(&recent));

        disk.remove(&path(name)).unwrap();
        assert_eq!(storage.corrupt_logs(), 0);
    }
}
