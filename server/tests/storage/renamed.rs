//! Snapshots that an operator has renamed, or replaced with an empty file.

use quorate_proto::Zxid;
use quorate_server::storage::Case;
use quorate_server::storage::mem_disk::MemDisk;

use super::fuzzy::snapshot_while_busy;
use super::support::{
    LAST, LOG_HEADER, apply, apply_next, create, database, digest_at, only, options, path, read,
    record, recover, refusal, server_after, storage, storage_with, tree_after,
};

/// Returns a disk with one snapshot, and a log of the transactions from `first` to `last`.
fn disk_with(name: &str, snapshot: &[u8], first: i64, last: i64) -> MemDisk {
    let mut tree = tree_after(first - 1);
    let mut log = LOG_HEADER.to_vec();
    for _ in first..=last {
        log.extend(record(&apply_next(&mut tree)));
    }
    let disk = MemDisk::new();
    disk.put(path(name), snapshot);
    disk.put(path(&format!("log.{first:x}")), &log);
    disk
}

#[test]
fn renamed_snapshot_opens_with_any_log_that_leaves_no_gap() {
    let snapshot = read(&database(), "snapshot.9");
    for first in 1..=10 {
        let disk = disk_with("snapshot.0", &snapshot, first, LAST);
        for _ in 0..2 {
            let recovered = recover(&disk);
            assert_eq!(recovered.tree.digest(), digest_at(LAST));
            assert_eq!(recovered.report.findings, []);
            let records = u64::try_from(LAST - first + 1).unwrap();
            assert_eq!(recovered.report.replayed, records);
        }
        let earlier = storage(&disk).state(Some(Zxid(12))).unwrap().unwrap();
        assert_eq!(earlier.tree.digest(), digest_at(12));
    }
}

#[test]
fn gap_after_the_end_of_a_renamed_snapshot_is_a_hole() {
    let snapshot = read(&database(), "snapshot.9");
    let disk = disk_with("snapshot.0", &snapshot, 11, LAST);
    assert_eq!(refusal(&disk), Case::Hole);
}

#[test]
fn gap_before_a_log_that_misses_the_end_of_a_renamed_snapshot_is_a_hole() {
    let disk = disk_with("snapshot.0", &read(&database(), "snapshot.9"), 3, 5);
    assert_eq!(refusal(&disk), Case::Hole);
}

/// The log is from a server that has continued from the snapshot at zxid 1, and has lost its first file.
#[test]
fn gap_before_another_transaction_with_the_last_zxid_of_a_renamed_snapshot_is_a_hole() {
    let mut tree = tree_after(2);
    let mut log = LOG_HEADER.to_vec();
    for zxid in 3..=LAST {
        let name = format!("/other{zxid}");
        let txn = create(&tree, &name, b"");
        log.extend(record(&apply(&mut tree, zxid, txn)));
    }
    let disk = MemDisk::new();
    disk.put(path("snapshot.0"), &read(&database(), "snapshot.9"));
    disk.put(path("log.3"), &log);
    assert_eq!(refusal(&disk), Case::Hole);
}

#[test]
fn gap_between_two_logs_of_a_renamed_snapshot_is_a_hole() {
    let disk = disk_with("snapshot.0", &read(&database(), "snapshot.9"), 3, 5);
    disk.put(path("log.a"), &read(&database(), "log.a"));
    assert_eq!(refusal(&disk), Case::Hole);
}

#[test]
fn fuzzy_snapshot_needs_the_transactions_that_were_applied_meanwhile() {
    let (source, mut server) = server_after(9);
    let written = snapshot_while_busy(&mut server, 1, true);
    let snapshot = source.get(&written.path).unwrap();
    let end = server.tree.last_zxid().0;
    let open = |name, first| disk_with(name, &snapshot, first, end + 3);
    let recovered = recover(&open("snapshot.0", 10));
    assert_eq!(recovered.tree.digest(), digest_at(end + 3));
    assert_eq!(refusal(&open("snapshot.0", end + 1)), Case::Hole);
    assert_eq!(refusal(&open("snapshot.9", 11)), Case::Hole);
}

#[test]
fn snapshot_0_of_zero_bytes_is_absent_only_if_the_log_is_trusted() {
    let disk = only(&database(), |name| name.starts_with("log"));
    disk.put(path("snapshot.0"), b"");
    assert_eq!(refusal(&disk), Case::NoSnapshotWhole);
    let mut trusting = options();
    trusting.trust_empty_snapshot = true;
    let trusted = storage_with(&disk, trusting).recover().unwrap();
    assert_eq!(trusted.tree.digest(), digest_at(LAST));
    assert_eq!(recover(&disk).tree.digest(), digest_at(LAST));
}
