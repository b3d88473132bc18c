//! Crash consistency under power failures, killed processes and disk errors: no acknowledged
//! transaction is lost, and none is partially applied.

use std::assert_matches;
use std::io::ErrorKind;

use quorate_proto::Zxid;
use quorate_server::storage::StorageError;
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::mem_disk::{MemDisk, Verb};
use quorate_testkit::scaled;

use super::support::{Server, digest_at, server_after, storage};

/// Performs every kind of disk operation of a server, several times.
fn work(disk: &MemDisk, acknowledged: &mut i64) -> Result<(), StorageError> {
    let mut server = Server::start(disk)?;
    *acknowledged = server.acknowledged;
    for round in 0..4u32 {
        for txns in [1, 5, 2] {
            let committed = server.commit(txns);
            *acknowledged = server.acknowledged;
            committed?;
        }
        server.storage.write_epoch(EpochFile::Accepted, round)?;
        server.snapshot()?;
        server.commit(1)?;
        *acknowledged = server.acknowledged;
        server.storage.purge(3)?;
    }
    Ok(())
}

/// Returns the disk after the workload has run without a failure.
fn undisturbed() -> MemDisk {
    let disk = MemDisk::new();
    work(&disk, &mut 0).unwrap();
    disk
}

/// Runs the workload until the `nth` fsync cuts the power. Returns the disk and the last
/// acknowledged zxid.
fn interrupted(nth: u64) -> (MemDisk, i64) {
    let (disk, mut acknowledged) = (MemDisk::new(), 0);
    disk.cut_power_at_sync(nth);
    work(&disk, &mut acknowledged).unwrap_err();
    (disk, acknowledged)
}

/// Recovers after a crash, and checks the result.
fn check(disk: &MemDisk, acknowledged: i64, what: &str) -> i64 {
    let recovered = storage(disk).recover();
    let recovered = recovered.unwrap_or_else(|err| panic!("{what}: {err}"));
    let last = recovered.report.last_zxid;
    assert!(
        last >= Zxid(acknowledged),
        "{what}: {last} recovered, {acknowledged} acknowledged"
    );
    assert_eq!(recovered.tree.digest(), digest_at(last.0), "{what}");
    assert_eq!(recovered.report.digests_different, 0, "{what}");
    last.0
}

#[test]
#[ignore = "slow"]
fn power_failures_at_every_sync() {
    let syncs = undisturbed().syncs();
    assert!(syncs > 40);
    for nth in 1..=syncs {
        for seed in 0..scaled(2, 6) {
            let what = format!("power failure at sync {nth}, seed {seed}");
            let (disk, mut acknowledged) = interrupted(nth);
            let disk = disk.lose_power(seed);
            let last = check(&disk, acknowledged, &what);
            // Recovered data may have been served to clients, so it must be durable.
            let disk = disk.lose_power(seed + 1);
            assert_eq!(check(&disk, last, &what), last, "{what}");
            // The server can continue writing.
            work(&disk, &mut acknowledged).unwrap_or_else(|err| panic!("{what}: {err}"));
            check(&disk.lose_power(seed), acknowledged, &what);
        }
    }
}

#[test]
fn processes_killed_at_every_sync_and_power_failures_after_the_restart() {
    for nth in 1..=undisturbed().syncs() {
        let what = format!("killed at sync {nth}");
        let (disk, acknowledged) = interrupted(nth);
        let disk = disk.kill();
        let last = check(&disk, acknowledged, &what);
        for seed in 0..4 {
            assert_eq!(check(&disk.lose_power(seed), last, &what), last, "{what}");
        }
    }
}

#[test]
fn power_failures_during_recovery() {
    for seed in 0..8 {
        let (disk, mut server) = server_after(3);
        disk.cut_power_at_sync(disk.syncs() + 1);
        server.commit(6).unwrap_err();
        let crashed = disk.lose_power(seed);
        for nth in crashed.syncs() + 1.. {
            let disk = crashed.kill();
            disk.cut_power_at_sync(nth);
            if storage(&disk).recover().is_ok() {
                break;
            }
            let what = format!("recovery cut at sync {nth}, seed {seed}");
            check(&disk.lose_power(seed), 3, &what);
        }
    }
}

#[test]
#[ignore = "slow"]
fn failed_write_or_fsync_loses_nothing_acknowledged() {
    let whole = undisturbed();
    let verbs = [
        (Verb::Write, whole.writes(), ErrorKind::StorageFull),
        (Verb::Sync, whole.syncs(), ErrorKind::Other),
    ];
    for (verb, count, error) in verbs {
        for nth in 1..=count {
            let what = format!("{verb:?} {nth} fails");
            let disk = MemDisk::new();
            disk.fail(verb, nth, error);
            let mut acknowledged = 0;
            if work(&disk, &mut acknowledged).is_ok() {
                // Failing to remove a file is harmless.
                assert_eq!(verb, Verb::Write);
            }
            check(&disk.kill(), acknowledged, &what);
            check(&disk.lose_power(nth), acknowledged, &what);
        }
    }
}

#[test]
fn operations_after_a_failure_report_its_cause() {
    let (disk, mut server) = server_after(2);
    disk.fail(Verb::Write, disk.writes() + 1, ErrorKind::StorageFull);
    let first = server.commit(1).unwrap_err();
    assert_matches!(first, StorageError::Io { .. });
    let cause = first.to_string();
    assert!(
        cause.contains("/data/version-2/log.1") && cause.contains("free up space"),
        "{cause}"
    );
    assert_eq!(server.storage.failure().unwrap().to_string(), cause);
    let later = [
        server.commit(1).unwrap_err(),
        server.snapshot().unwrap_err(),
        server.storage.purge(3).unwrap_err(),
        server
            .storage
            .write_epoch(EpochFile::Current, 1)
            .unwrap_err(),
        server.storage.recover().unwrap_err(),
    ];
    for err in later {
        assert_matches!(err, StorageError::Stopped(_));
        assert!(err.to_string().contains(&cause), "{err}");
    }
    check(&disk.kill(), 2, "after a full disk");
}
