//! Log files, epoch files and the snapshot trigger.

use std::assert_matches;
use std::path::Path;

use quorate_proto::{Acl, Perms, SetAclTxn, SetDataTxn, Txn, Zxid};
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::log::{LogOptions, LogWriter};
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::snapshot::{Compression, StillTree};
use quorate_server::storage::{StorageError, StorageOptions};

use super::support::{
    DATA, Server, apply, create, names, options, path, read, record, recover, storage, storage_with,
};

/// Returns the log of a new database, after `change` has adjusted its options.
fn new_log(change: impl FnOnce(&mut LogOptions)) -> (MemDisk, LogWriter) {
    let (disk, mut options) = (MemDisk::new(), options());
    change(&mut options.log);
    let storage = storage_with(&disk, options);
    storage.recover().unwrap();
    (disk, storage.log_writer())
}

fn len(disk: &MemDisk, name: &str) -> usize {
    read(disk, name).len()
}

#[test]
fn log_is_preallocated_in_steps() {
    let (disk, mut log) = new_log(|_| {});
    let step = 16 << 10;
    log.append(Zxid(0), Zxid(1), &[9; 100]).unwrap();
    assert_eq!(len(&disk, "log.1"), 16 + step);
    log.append(Zxid(1), Zxid(2), &[9; 11 << 10]).unwrap();
    assert_eq!(len(&disk, "log.1"), 16 + step);
    log.append(Zxid(2), Zxid(3), &[9; 2 << 10]).unwrap();
    assert_eq!(
        len(&disk, "log.1"),
        16 + 2 * step,
        "less than 4096 bytes were left"
    );
    log.append(Zxid(3), Zxid(4), &[9; 100 << 10]).unwrap();
    assert_eq!(len(&disk, "log.1") % step, 16);
    assert_eq!(log.size(), len(&disk, "log.1") as u64);
    let content = read(&disk, "log.1");
    let end = 16 + 100 + (11 << 10) + (2 << 10) + (100 << 10);
    assert!(content[16..end].iter().all(|b| *b == 9));
    assert!(content[end..].iter().all(|b| *b == 0) && content.len() > end + 4096);
}

/// Uses lengths around the sizes of the log and snapshot buffers.
#[test]
#[ignore = "slow"]
fn transactions_and_znodes_of_any_length_round_trip() {
    for compression in [Compression::None, Compression::Gzip, Compression::Snappy] {
        let mut options = options();
        options.compression = compression;
        let storage = storage_with(&MemDisk::new(), options);
        let mut tree = storage.recover().unwrap().tree;
        let mut log = storage.log_writer();
        let lengths = (0..40)
            .map(|n| n * 977)
            .chain((-4..4).map(|n| (256 << 10) + n * 19));
        for (zxid, length) in (1..).zip(lengths.chain([(1 << 20) + 1])) {
            let data: Vec<u8> = (0..length).map(|n: i32| (n ^ (n >> 7)) as u8).collect();
            let path = format!("/n{zxid}");
            let txn = create(&tree, &path, &data);
            let entry = apply(&mut tree, zxid, txn);
            log.append(Zxid(zxid - 1), Zxid(zxid), &record(&entry))
                .unwrap();
        }
        log.sync().unwrap();
        let replayed = storage.recover().unwrap();
        assert_eq!(replayed.report.digests_compared, replayed.report.replayed);
        assert_eq!(replayed.tree.digest(), tree.digest());
        assert_eq!(replayed.report.findings, []);
        storage.write_snapshot(&mut StillTree::new(&tree)).unwrap();
        let loaded = storage.recover().unwrap();
        assert_eq!(loaded.tree.digest(), tree.digest());
        assert_eq!(loaded.report.replayed, 0);
    }
}

/// These znodes exist in every new tree, so loading must overwrite their defaults.
#[test]
fn built_in_znodes_keep_their_data_acl_and_stat_in_a_snapshot() {
    for path in ["/", "/zookeeper", "/zookeeper/quota"] {
        let storage = storage(&MemDisk::new());
        let mut tree = storage.recover().unwrap().tree;
        let data = Some(&b"data"[..]);
        let version = 1;
        let entries = [Acl::new(Perms::READ, "ip", "::1")];
        let acl = Some(entries.to_vec());
        apply(
            &mut tree,
            1,
            Txn::SetData(SetDataTxn {
                path,
                data,
                version,
            }),
        );
        apply(&mut tree, 2, Txn::SetAcl(SetAclTxn { path, acl, version }));
        storage.write_snapshot(&mut StillTree::new(&tree)).unwrap();
        let loaded = storage.recover().unwrap().tree;
        let node = loaded.get(path).unwrap();
        assert_eq!(node.data(), data, "{path}");
        assert_eq!(loaded.acl(node).entries(), entries, "{path}");
        assert_eq!(node.stat(), tree.get(path).unwrap().stat(), "{path}");
    }
}

#[test]
fn preallocation_can_be_disabled() {
    let (disk, mut log) = new_log(|log| log.preallocation = 0);
    log.append(Zxid(0), Zxid(1), &[9; 100]).unwrap();
    log.append(Zxid(1), Zxid(2), &[9; 100]).unwrap();
    assert_eq!(len(&disk, "log.1"), 216);
}

#[test]
fn log_files_are_closed_at_the_size_limit_and_on_roll() {
    let (disk, mut log) = new_log(|log| log.size_limit = Some(20 << 10));
    for zxid in 1..=5 {
        log.append(Zxid(zxid - 1), Zxid(zxid), &record(&[1; 6 << 10]))
            .unwrap();
        log.sync().unwrap();
    }
    let logs = names(&disk, "log");
    assert_eq!(logs, ["log.1", "log.3", "log.5"]);
    let lens = logs.iter().map(|name| len(&disk, name) as u64);
    assert_eq!(log.size(), lens.sum::<u64>());
    log.roll().unwrap();
    assert_eq!(log.size(), 0);
    log.append(Zxid(5), Zxid(6), &record(&[1; 40])).unwrap();
    assert_eq!(names(&disk, "log"), ["log.1", "log.3", "log.5", "log.6"]);
}

#[test]
fn force_sync_off_skips_fsync() {
    let (disk, mut log) = new_log(|log| log.force_sync = false);
    let before = disk.syncs();
    log.append(Zxid(0), Zxid(1), &[9; 100]).unwrap();
    log.sync().unwrap();
    assert_eq!(disk.syncs(), before);
}

#[test]
fn existing_log_file_is_never_overwritten() {
    let disk = MemDisk::new();
    let mut server = Server::start(&disk).unwrap();
    disk.put(path("log.1"), b"precious");
    let err = server.commit(1).unwrap_err().to_string();
    assert!(
        err.contains("/data/version-2/log.1") && err.contains("move that file away"),
        "{err}"
    );
    assert_eq!(read(&disk, "log.1"), b"precious");
}

#[test]
fn epochs_are_read_and_repaired() {
    let in_epoch = |epoch| Zxid::new(epoch, 5);
    let load = |files: &[(&str, &str)], last| {
        let disk = MemDisk::new();
        let storage = storage(&disk);
        storage.recover().unwrap();
        for (name, content) in files {
            disk.put(path(name), content.as_bytes());
        }
        let epochs = storage.epochs(last).map_err(|err| err.to_string())?;
        let (accepted, current) = (epochs.accepted, epochs.current);
        for (name, epoch) in [("acceptedEpoch", accepted), ("currentEpoch", current)] {
            assert_eq!(read(&disk, name), epoch.to_string().as_bytes());
        }
        Ok::<_, String>((accepted, current))
    };
    let (accepted, current, next) = ("acceptedEpoch", "currentEpoch", "currentEpoch.tmp");
    assert_eq!(load(&[], Zxid(-1)), Ok((0, 0)));
    for (files, last, epochs) in [
        (vec![], 3, (3, 3)),
        (vec![(accepted, "7"), (current, "6")], 6, (7, 6)),
        // The history became durable, the epoch did not.
        (vec![(accepted, "7"), (current, "6")], 7, (7, 7)),
        (vec![(current, "6"), (next, "7")], 7, (7, 7)),
    ] {
        assert_eq!(load(&files, in_epoch(last)), Ok(epochs), "{files:?}");
    }
    let older = "older than the newest transaction's";
    let newer = "newer than the accepted one";
    for (files, last, reason) in [
        (vec![(accepted, "6"), (current, "6")], 7, older),
        (vec![(accepted, "6"), (current, "7")], 7, newer),
        (vec![(accepted, "-1")], 1, "not an epoch"),
        (vec![(current, "")], 1, "not an epoch"),
    ] {
        let err = load(&files, in_epoch(last)).unwrap_err();
        assert!(err.starts_with(DATA) && err.contains(reason), "{err}");
    }
}

#[test]
fn epoch_write_is_atomic() {
    let disk = MemDisk::new();
    recover(&disk);
    let accept = |disk: &MemDisk, epoch| storage(disk).write_epoch(EpochFile::Accepted, epoch);
    let accepted = |disk: &MemDisk| storage(disk).epochs(Zxid(0)).unwrap().accepted;
    accept(&disk, 41).unwrap();
    let before = disk.syncs();
    for nth in 1..=2 {
        for seed in 0..20 {
            let disk = disk.kill();
            disk.cut_power_at_sync(before + nth);
            let err = accept(&disk, 4200).unwrap_err();
            assert_matches!(err, StorageError::Io { .. });
            assert!([41, 4200].contains(&accepted(&disk.lose_power(seed))));
        }
    }
    accept(&disk, 4200).unwrap();
    assert_eq!(accepted(&disk.lose_power(1)), 4200);
}

#[test]
fn snapshots_are_due_after_half_to_all_of_the_transactions_or_bytes() {
    let options = StorageOptions {
        snap_count: 1000,
        snap_size_limit: Some(64 << 20),
        ..options()
    };
    let storage = storage_with(&MemDisk::new(), options);
    assert_eq!(storage.dirs().data, Path::new(DATA));
    let mut lengths = Vec::new();
    for seed in 0..50 {
        let mut trigger = storage.snapshot_trigger(seed);
        for _ in 0..3 {
            let mut txns = 0;
            while !trigger.appended(1, 0) {
                txns += 1;
            }
            lengths.push(txns);
            assert!((500..=1000).contains(&txns), "{txns}");
        }
        let mut size = 0;
        while !trigger.appended(0, size) {
            size += 1 << 20;
        }
        assert!((32..=64).contains(&(size >> 20)), "{size}");
    }
    lengths.sort_unstable();
    lengths.dedup();
    assert!(lengths.len() > 50, "the thresholds are randomized");
}
