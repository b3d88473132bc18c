//! A restart after a failed fsync makes durable whatever it recovers, although the kernel has
//! marked the unwritten pages as clean.

use std::io::ErrorKind;

use quorate_server::storage::disk::{Access, Disk};
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::mem_disk::{MemDisk, Verb};

use super::support::{
    DATA, LAST, Server, database, digest_at, files, options, path, recover, server_after, storage,
    storage_with, tree_after,
};

/// Makes the `nth` fsync from now on fail.
fn fail_fsync(disk: &MemDisk, nth: u64) {
    disk.fail(Verb::Sync, disk.syncs() + nth, ErrorKind::Other);
}

/// Returns the disk of a server that has acknowledged `txns` transactions, and failed to fsync
/// `failed` more.
fn after_failure(txns: usize, failed: usize) -> (MemDisk, Server) {
    let (disk, mut server) = server_after(txns);
    fail_fsync(&disk, 1);
    server.commit(failed).unwrap_err();
    (disk.kill(), server)
}

/// Restarts the server, which recovers `last` and writes on, and then cuts the power.
#[track_caller]
fn assert_restart_is_durable(disk: &MemDisk, last: i64) {
    let mut server = Server::start(disk).unwrap();
    assert_eq!(server.acknowledged, last);
    server.commit(2).unwrap();
    let recovered = recover(&disk.lose_power(0));
    assert_eq!(recovered.tree.digest(), digest_at(last + 2));
    assert_eq!(recovered.report.findings, []);
}

#[test]
fn records_of_a_failed_fsync_survive_a_power_failure_after_the_restart() {
    // A new log, the middle of a log, and more than one batch of the repair.
    for (txns, failed) in [(0, 1), (3, 1), (3, 5), (3, 250), (250, 3)] {
        let (disk, _) = after_failure(txns, failed);
        assert_restart_is_durable(&disk, (txns + failed) as i64);
    }
}

/// A member may apply and snapshot transactions that only the others have made durable.
#[test]
fn unwritten_records_that_a_snapshot_covers_leave_no_hole() {
    let (disk, mut server) = after_failure(3, 4);
    server.storage = storage(&disk);
    server.tree = tree_after(5);
    server.write_snapshot().unwrap();
    assert_restart_is_durable(&disk, 7);
}

#[test]
fn interrupted_repair_is_repeated() {
    let (failed, _) = after_failure(3, 5);
    let whole = failed.kill();
    recover(&whole);
    for (verb, from, to) in [
        (Verb::Sync, failed.syncs(), whole.syncs()),
        (Verb::Write, failed.writes(), whole.writes()),
    ] {
        for nth in from + 1..=to {
            let disk = failed.kill();
            disk.fail(verb, nth, ErrorKind::Other);
            // Failing to remove a file may be harmless.
            let _ = storage(&disk).recover();
            assert_restart_is_durable(&disk.kill(), 8);
            for seed in 0..8 {
                let disk = disk.lose_power(seed);
                let last = recover(&disk).report.last_zxid.0;
                assert!(last >= 3, "{verb:?} {nth}, seed {seed}: {last}");
            }
        }
    }
}

#[test]
fn older_logs_are_repaired_without_force_sync() {
    let disk = MemDisk::new();
    let mut unsynced = options();
    unsynced.log.force_sync = false;
    let mut server = Server::with(storage_with(&disk, unsynced.clone())).unwrap();
    server.commit(4).unwrap();
    server.storage_writer.roll().unwrap();
    server.commit(4).unwrap();
    fail_fsync(&disk, 1);
    let written = server.storage_writer.write_epoch(EpochFile::Current, 1);
    written.unwrap_err();
    let disk = disk.kill();
    storage_with(&disk, unsynced).recover().unwrap();
    assert_restart_is_durable(&disk.lose_power(0), 8);
}

/// The first startup is the first to fsync the files of another program.
#[test]
fn foreign_snapshot_and_log_are_repaired() {
    for nth in 1..=2 {
        let disk = MemDisk::new();
        disk.create_dir(DATA.as_ref()).unwrap();
        for (name, content) in files(&database()) {
            let file = disk.open(&path(&name), Access::Create).unwrap();
            file.write_at(&content, 0).unwrap();
        }
        fail_fsync(&disk, nth);
        storage(&disk).recover().unwrap_err();
        assert_restart_is_durable(&disk.kill(), LAST);
    }
}

#[test]
fn repair_changes_no_byte_and_skips_durable_data() {
    let (disk, _) = after_failure(3, 5);
    let log = disk.get(path("log.1"));
    let writes_of_a_start = || {
        let before = disk.writes();
        recover(&disk);
        disk.writes() - before
    };
    let repairing = writes_of_a_start();
    assert_eq!(disk.get(path("log.1")), log);
    assert_eq!(writes_of_a_start(), repairing - 1);
}
