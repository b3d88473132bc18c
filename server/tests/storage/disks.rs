//! The disk model that storage relies on, checked on both the real and the in-memory disk.

use std::io::ErrorKind;
use std::path::Path;

use quorate_proto::Zxid;
use quorate_server::storage::disk::{Access, DirEntry, Disk, RealDisk};
use quorate_server::storage::mem_disk::{MemDisk, Verb};
use quorate_server::storage::{Storage, StorageOptions};

use super::support::{apply_next, digest_at, record};

fn check(disk: &dyn Disk, base: &Path) {
    let dir = base.join("a/b");
    let path = |name: &str| dir.join(name);
    assert_eq!(disk.list(&dir).unwrap_err().kind(), ErrorKind::NotFound);
    disk.create_dir(&dir).unwrap();
    disk.create_dir(&dir).unwrap();
    assert_eq!(disk.list(&dir).unwrap(), []);
    assert!(disk.free_space(&dir).unwrap() > 0);

    for access in [Access::Read, Access::Write] {
        let err = disk.open(&path("f"), access).unwrap_err();
        assert_eq!(err.kind(), ErrorKind::NotFound);
    }
    let file = disk.open(&path("f"), Access::Create).unwrap();
    let err = disk.open(&path("f"), Access::Create).unwrap_err();
    assert_eq!(err.kind(), ErrorKind::AlreadyExists);

    file.write_at(b"world", 5).unwrap();
    let mut buf = [1; 12];
    assert_eq!(file.read_at(&mut buf, 0).unwrap(), 10);
    assert_eq!(&buf, b"\0\0\0\0\0world\x01\x01", "a hole reads as zeros");
    file.write_at(b"hello", 0).unwrap();
    assert_eq!(file.read_at(&mut buf[..3], 4).unwrap(), 3);
    assert_eq!(&buf[..3], b"owo");
    assert_eq!(file.read_at(&mut buf, 10).unwrap(), 0);
    file.set_len(12).unwrap();
    assert_eq!(file.read_at(&mut buf, 0).unwrap(), 12);
    assert_eq!(&buf, b"helloworld\0\0");
    file.set_len(5).unwrap();
    assert_eq!(file.size().unwrap(), 5);
    file.sync().unwrap();

    disk.open(&path("g"), Access::Create).unwrap();
    disk.rename(&path("f"), &path("g")).unwrap();
    disk.sync_dir(&dir).unwrap();
    let entry = DirEntry {
        name: "g".to_owned(),
        len: 5,
    };
    assert_eq!(disk.list(&dir).unwrap(), [entry]);
    let writer = disk.open(&path("g"), Access::Write).unwrap();
    writer.write_at(b"H", 0).unwrap();
    let reader = disk.open(&path("g"), Access::Read).unwrap();
    assert_eq!(reader.read_at(&mut buf, 0).unwrap(), 5);
    assert_eq!(&buf[..5], b"Hello");
    disk.remove(&path("g")).unwrap();
    let err = disk.remove(&path("g")).unwrap_err();
    assert_eq!(err.kind(), ErrorKind::NotFound);
    assert_eq!(disk.list(&dir).unwrap(), []);
    let read = reader.read_at(&mut buf, 0).unwrap();
    assert_eq!(read, 5, "an open file outlives its name");
}

#[test]
fn real_disk_meets_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    check(&RealDisk::default(), dir.path());
}

#[test]
fn memory_disk_meets_the_contract() {
    check(&MemDisk::new(), Path::new("/disk"));
}

#[test]
fn power_loss_tears_only_unsynced_writes() {
    let (mut lost, mut kept) = (0, 0);
    for seed in 0..40 {
        let disk = MemDisk::new();
        let dir = Path::new("/d");
        disk.create_dir(dir).unwrap();
        let synced = disk.open(&dir.join("synced"), Access::Create).unwrap();
        synced.write_at(&[1; 2000], 0).unwrap();
        synced.sync().unwrap();
        disk.sync_dir(dir).unwrap();
        synced.write_at(&[2; 2000], 0).unwrap();
        disk.open(&dir.join("new"), Access::Create).unwrap();

        let after = disk.lose_power(seed);
        let content = after.get("/d/synced").unwrap();
        for sector in content.chunks(512) {
            assert!(sector.iter().all(|byte| *byte == sector[0]));
        }
        lost += content.iter().filter(|b| **b == 1).count();
        kept += content.iter().filter(|b| **b == 2).count();
        assert_eq!(after.lose_power(seed + 1).get("/d/synced"), Some(content));
    }
    assert!(lost > 0 && kept > 0);
}

#[test]
fn power_loss_keeps_any_subset_of_unsynced_names() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let disk = MemDisk::new();
        let path = |name: &str| Path::new("/d").join(name);
        disk.put(path("old"), b"1");
        disk.open(&path("new"), Access::Create).unwrap();
        disk.remove(&path("old")).unwrap();
        disk.rename(&path("new"), &path("renamed")).unwrap();
        seen.insert(disk.lose_power(seed).names("/d"));
        disk.sync_dir(Path::new("/d")).unwrap();
        assert_eq!(disk.lose_power(seed).names("/d"), ["renamed"]);
    }
    let all = [
        vec![],
        vec!["new"],
        vec!["new", "old"],
        vec!["old"],
        vec!["old", "renamed"],
        vec!["renamed"],
    ];
    assert!(seen.iter().eq(all.iter()), "{seen:?}");
}

#[test]
fn data_of_a_failed_fsync_stays_readable_and_is_durable_only_if_written_again() {
    let disk = MemDisk::new();
    disk.put("/d/f", &[1; 512]);
    let file = disk.open(Path::new("/d/f"), Access::Write).unwrap();
    file.write_at(&[2; 1536], 0).unwrap();
    disk.fail(Verb::Sync, disk.syncs() + 1, ErrorKind::Other);
    file.sync().unwrap_err();
    file.write_at(&[2], 1100).unwrap();
    file.sync().unwrap();
    assert_eq!(disk.kill().get("/d/f").unwrap(), [2; 1536]);
    let durable = [[1; 512], [0; 512], [2; 512]].concat();
    assert_eq!(disk.lose_power(0).get("/d/f").unwrap(), durable);
}

#[test]
fn memory_disk_injects_errors_hangs_and_corruption() {
    let disk = MemDisk::new();
    disk.put("/d/f", b"abc");
    let file = disk.open(Path::new("/d/f"), Access::Write).unwrap();
    disk.set_failing(Verb::Sync, Some(ErrorKind::StorageFull));
    file.write_at(b"x", 0).unwrap();
    for _ in 0..2 {
        assert_eq!(file.sync().unwrap_err().kind(), ErrorKind::StorageFull);
    }
    disk.set_failing(Verb::Sync, None);
    file.write_at(b"x", 0).unwrap();
    file.sync().unwrap();

    assert!(disk.damage("/d/f", 2, 1) && !disk.damage("/d/f", 3, 1));
    assert_eq!(disk.lose_power(0).get("/d/f").unwrap(), b"xbb");

    disk.set_hanging(true);
    assert_eq!(
        file.read_at(&mut [0; 3], 0).unwrap(),
        3,
        "reads are not blocked"
    );
    let writer = std::thread::spawn(move || file.write_at(b"late", 0));
    assert_eq!(disk.get("/d/f").unwrap(), b"xbb");
    disk.set_hanging(false);
    writer.join().unwrap().unwrap();
    assert_eq!(disk.get("/d/f").unwrap(), b"late");
}

#[test]
fn database_recovers_on_the_real_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let start = || {
        let storage = Storage::new(StorageOptions::new(dir.path().join("data")));
        (storage.recover().unwrap(), storage)
    };
    let (mut recovered, storage) = start();
    let mut log = storage.log_writer();
    for zxid in 1..=20 {
        let entry = apply_next(&mut recovered.tree);
        log.append(Zxid(zxid - 1), Zxid(zxid), &record(&entry))
            .unwrap();
        log.sync().unwrap();
    }
    drop(log);
    let (again, _) = start();
    assert_eq!(again.report.last_zxid, Zxid(20));
    assert_eq!(again.tree.digest(), digest_at(20));
    assert_eq!(again.report.findings, []);
}
