//! Power failures with `forceSync=no`, which may lose any part of the log. The server recovers up
//! to the first missing transaction, and keeps a copy of everything that it removes.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_proto::Zxid;
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::log::LogReader;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::{Case, Storage, StorageError, StorageOptions};
use quorate_testkit::scaled;

use super::fuzzy::snapshot_while_busy;
use super::support::{
    DATA, REPLACED, Server, digest_at, edit, edited, end_of, latched, names, options, path, read,
    storage_with,
};

const LAST: i64 = 40;

fn unsynced() -> StorageOptions {
    let mut options = options();
    options.log.force_sync = false;
    options
}

fn storage(disk: &MemDisk) -> Storage {
    storage_with(disk, unsynced())
}

fn start(disk: &MemDisk) -> Result<Server, StorageError> {
    Server::with(storage(disk))
}

/// Returns the disk of a server that has written 40 transactions to three logs. Its snapshots are
/// at 0, 12 and 25; the last two are in the middle of a log, as on a follower.
fn written() -> MemDisk {
    let disk = MemDisk::new();
    let mut server = start(&disk).unwrap();
    for (snapshot, roll) in [(12, 15), (25, 30)] {
        server.commit_until(snapshot, 1);
        server.write_snapshot().unwrap();
        server.commit_until(roll, 1);
        server.storage_writer.roll().unwrap();
    }
    server.commit_until(LAST, 2);
    disk
}

/// Returns the zxids of all valid records in a directory.
fn whole(disk: &MemDisk, dir: &str) -> BTreeSet<i64> {
    let names = disk.names(dir).into_iter();
    let logs = names.filter(|name| name.starts_with("log."));
    let logs = logs.map(|name| Path::new(dir).join(name)).collect();
    let mut log = LogReader::examine(latched(disk), logs, Zxid(0)).unwrap();
    let mut found = BTreeSet::new();
    while log.advance().unwrap() {
        found.insert(log.record().zxid.0);
    }
    found
}

/// Recovers from corrupt logs, and checks the result. Returns the last transaction.
fn check(disk: &MemDisk, what: &str) -> i64 {
    let before = whole(disk, DATA);
    let mut server = start(disk).unwrap_or_else(|err| panic!("{what}: {err}"));
    let last = server.acknowledged;
    assert_eq!(server.tree.digest(), digest_at(last), "{what}");
    let kept = &whole(disk, REPLACED) | &whole(disk, DATA);
    let gone: Vec<_> = before.iter().filter(|zxid| **zxid > last).collect();
    assert!(
        gone.iter().all(|zxid| kept.contains(zxid)),
        "{what}: {gone:?}"
    );
    server.commit(3).unwrap();
    // The repair is durable, even if `forceSync` is enabled afterwards.
    for options in [unsynced(), options()] {
        let again = storage_with(disk, options).recover().unwrap();
        assert_eq!(again.report.findings, [], "{what}");
        assert_eq!(again.tree.digest(), digest_at(last + 3), "{what}");
    }
    last
}

#[test]
#[ignore = "slow"]
fn any_blocks_of_any_log_may_be_missing() {
    let written = written();
    for log in names(&written, "log.") {
        let content = read(&written, &log);
        for from in (0..end_of(&content)).step_by(512) {
            for blocks in scaled(vec![1, 100], vec![1, 8, 100]) {
                let to = (from + blocks * 512).min(content.len());
                let disk = edited(&written, &log, |content| content[from..to].fill(0));
                check(&disk, &format!("{log} lacks {from}..{to}"));
            }
        }
    }
}

/// The disk may lose any unsynced data at any time, including during a snapshot.
#[test]
#[ignore = "slow"]
fn power_failure_recovers_a_prefix_of_the_history() {
    let mut lost = 0;
    let seeds = scaled(42, 300);
    for seed in 0..seeds {
        let disk = MemDisk::new();
        let mut server = start(&disk).unwrap();
        server.commit(3 + seed as usize % 7).unwrap();
        for txns in 0..3 {
            snapshot_while_busy(&mut server, txns, true);
            server.commit(2).unwrap();
            server.storage_writer.roll().unwrap();
            server.commit(1).unwrap();
        }
        let last = server.acknowledged;
        let found = check(&disk.lose_power(seed), &format!("seed {seed}"));
        lost += u64::from(found < last);
    }
    assert!(lost > seeds / 3, "{lost}");
}

/// A member votes with its epoch, and would otherwise beat members that have more of the history.
#[test]
fn current_epoch_is_written_only_after_its_history_is_durable() {
    for seed in 0..40 {
        let disk = MemDisk::new();
        let mut server = start(&disk).unwrap();
        server.commit(7).unwrap();
        server.storage_writer.roll().unwrap();
        server.commit(5).unwrap();
        let begin = server.acknowledged;
        server
            .storage_writer
            .write_epoch(EpochFile::Current, 1)
            .unwrap();
        server.commit(5).unwrap();
        let last = check(&disk.lose_power(seed), &format!("seed {seed}"));
        assert!(last >= begin, "seed {seed}: {last}");
    }
}

#[test]
fn logs_may_be_empty_or_truncated() {
    let written = written();
    for log in names(&written, "log.") {
        for length in [0, 5, 16, 600, 5000] {
            let disk = edited(&written, &log, |content| content.truncate(length));
            check(&disk, &format!("{log} has {length} bytes"));
        }
    }
}

#[test]
fn transactions_in_a_snapshot_or_valid_records_are_recovered() {
    let disk = written();
    for (log, last) in [("log.10", LAST), ("log.1f", 30)] {
        let disk = edited(&disk, log, |content| content[..4096].fill(0));
        let content = read(&disk, log);
        assert_eq!(check(&disk, "no header"), last);
        assert_eq!(disk.get(Path::new(REPLACED).join(log)), Some(content));
    }
}

#[test]
fn copies_set_aside_do_not_overwrite_earlier_ones() {
    let disk = MemDisk::new();
    let mut kept = Vec::new();
    for _ in 0..3 {
        let mut server = start(&disk).unwrap();
        server.commit(kept.len() + 5).unwrap();
        edit(&disk, "log.1", |content| content[..512].fill(0));
        kept.push(read(&disk, "log.1"));
    }
    storage(&disk).recover().unwrap();
    let names = ["log.1", "log.1.1", "log.1.2"];
    let found = names.map(|name| disk.get(Path::new(REPLACED).join(name)).unwrap());
    assert_eq!(found.to_vec(), kept);
}

/// The last startup fsynced everything that it found.
#[test]
fn loss_of_data_from_before_the_last_startup_is_detected() {
    let disk = written();
    start(&disk).unwrap().commit(5).unwrap();
    edit(&disk, "log.1f", |content| content[..4096].fill(0));
    let refused = storage(&disk).recover().unwrap_err();
    assert_eq!(refused.case(), Some(Case::EndMissing));
}

/// With `forceSync` enabled, recovery never returns less than was fsynced.
#[test]
fn fsynced_log_with_a_missing_sector_is_rejected() {
    let written = written();
    let mut refused = 0;
    for log in names(&written, "log.") {
        let len = read(&written, &log).len();
        for from in (0..len).step_by(512) {
            let to = len.min(from + 512);
            let disk = edited(&written, &log, |content| content[from..to].fill(0));
            let watermarks = format!("{LAST:016x} {LAST:016x} 00000000\n");
            disk.put(path("highWatermarks"), watermarks.as_bytes());
            match storage_with(&disk, options()).recover() {
                Ok(recovered) => assert_eq!(recovered.report.last_zxid.0, LAST),
                Err(_) => refused += 1,
            }
        }
    }
    assert!(refused > 30, "{refused}");
}
