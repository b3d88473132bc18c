//! Bit flips, truncated files and random files: recovery never panics, and never loses an
//! acknowledged transaction silently.

use proptest::prelude::*;
use proptest::sample::Index;
use quorate_proto::Zxid;
use quorate_server::storage::log::LogReader;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::snapshot::{Compression, StillTree};
use quorate_server::storage::{Case, StorageOptions};
use quorate_server::tree::Tree;

use super::cases::last_record;
use super::support::{
    LAST, LOG_HEADER, Server, apply, apply_next, create, database, digest_at, edit, edited, end_of,
    latched, only, options, path, read, record, recover, refusal, server_after, storage,
    storage_with,
};

/// Flips a bit at each of the positions.
fn flip(content: &mut [u8], flips: &[(Index, u8)]) {
    for (place, bit) in flips {
        content[place.index(content.len())] ^= 1 << bit;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_testkit::scaled(60, 300)))]

    #[test]
    fn flipped_bits_in_a_log_lose_nothing_silently(
        log in prop::sample::select(vec!["log.1", "log.a"]),
        flips in prop::collection::vec((any::<Index>(), 0u8..8), 1..4),
        everywhere in any::<bool>(),
    ) {
        let disk = database();
        edit(&disk, log, |content| {
            let range = if everywhere { content.len() } else { end_of(content) };
            flip(&mut content[..range], &flips);
        });
        let flipped = read(&disk, log);
        if let Ok(recovered) = storage(&disk).recover() {
            let last = recovered.report.last_zxid;
            if last != Zxid(LAST) {
                // A wrong length and a second flip resemble a torn write (spec: disk formats, section 4).
                prop_assert!(log == "log.a" && flips.len() > 1);
                prop_assert!(usize::try_from(LAST - last.0).unwrap() <= flips.len());
                let findings = &recovered.report.findings;
                let torn = findings.iter().find(|found| found.case == Case::TornTail).unwrap();
                let start = usize::try_from(torn.offset.unwrap()).unwrap();
                let length = |content: &[u8]| content[start + 8..start + 12].to_vec();
                prop_assert_ne!(length(&flipped), length(&read(&database(), log)));
            }
            prop_assert_eq!(recovered.tree.digest(), digest_at(last.0));
            let again = recover(&disk);
            prop_assert_eq!(again.tree.digest(), recovered.tree.digest());
        }
    }

    #[test]
    fn examine_returns_every_valid_record(
        flips in prop::collection::vec((any::<Index>(), 0u8..8), 0..3),
    ) {
        let disk = database();
        let paths = ["log.1", "log.a"].map(path);
        let end = end_of(&read(&disk, "log.a"));
        edit(&disk, "log.a", |content| flip(&mut content[..end], &flips));
        let mut log = LogReader::examine(latched(&disk), paths.to_vec(), Zxid(0)).unwrap();
        let mut found = Vec::new();
        while log.advance().unwrap() {
            log.entry().unwrap();
            found.push(log.record().zxid.0);
        }
        prop_assert!(found.is_sorted() && found.starts_with(&[1, 2, 3, 4, 5, 6, 7, 8, 9]));
        let missing = usize::try_from(LAST).unwrap() - found.len();
        // A file without the magic number of a log is reported, and not read.
        let is_no_log = log.findings().iter().any(|it| it.case == Case::LogHeaderDamaged);
        prop_assert!(missing <= flips.len() || is_no_log);
        prop_assert!(missing == 0 || !log.findings().is_empty());
    }

    #[test]
    fn truncated_log_recovers_its_remaining_records(cut in any::<Index>()) {
        let disk = database();
        edit(&disk, "log.a", |log| log.truncate(cut.index(end_of(log) + 1)));
        let recovered = recover(&disk);
        let last = recovered.report.last_zxid;
        prop_assert!((9..=LAST).contains(&last.0));
        prop_assert_eq!(recovered.tree.digest(), digest_at(last.0));
        let again = recover(&disk).report;
        prop_assert_eq!((again.last_zxid, again.findings), (last, vec![]));
    }

    #[test]
    fn flipped_bits_in_a_snapshot_fall_back_to_an_older_one(
        compression in prop::sample::select(vec![
            Compression::None, Compression::Gzip, Compression::Snappy,
        ]),
        flips in prop::collection::vec((any::<Index>(), 0u8..8), 1..4),
        cut in prop::option::of(any::<Index>()),
    ) {
        let disk = database();
        let storage = storage_with(&disk, StorageOptions { compression, ..options() });
        let tree = storage.recover().unwrap().tree;
        let name = storage.write_snapshot(&mut StillTree::new(&tree)).unwrap().unwrap().path;
        let mut content = disk.get(&name).unwrap();
        flip(&mut content, &flips);
        if let Some(cut) = cut {
            content.truncate(cut.index(content.len()));
        }
        disk.put(&name, &content);
        let recovered = storage.recover().unwrap();
        prop_assert_eq!(recovered.tree.digest(), tree.digest());
        prop_assert_eq!(recovered.report.last_zxid, Zxid(LAST));
    }

    #[test]
    fn random_files_are_rejected_or_skipped(
        name in prop::sample::select(vec![
            "snapshot.13", "snapshot.13.gz", "snapshot.13.snappy", "log.14", "log.2",
        ]),
        magic in prop::option::of(prop::sample::select(vec![
            LOG_HEADER, b"ZKSN\0\0\0\x02\0\0\0\0\0\0\0\0",
            b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01", b"\x1f\x8b\x08\0\0\0\0\0\0\0",
        ])),
        content in prop::collection::vec(any::<u8>(), 0..3000),
    ) {
        let disk = database();
        let mut file = magic.unwrap_or_default().to_vec();
        file.extend_from_slice(&content);
        disk.put(path(name), &file);
        match storage(&disk).recover() {
            Ok(recovered) => prop_assert_eq!(recovered.report.last_zxid, Zxid(LAST)),
            Err(err) => prop_assert!(err.case().is_some(), "{}", err),
        }
    }
}

/// The disk wrote only some sectors of a batch. The records after the gap were never acknowledged,
/// even if they are valid.
#[test]
fn batch_with_a_missing_sector_is_torn() {
    let disk = database();
    let mut tree = recover(&disk).tree;
    let mut content = read(&disk, "log.a");
    let start = end_of(&content);
    content.truncate(start);
    for _ in 0..8 {
        content.extend_from_slice(&record(&apply_next(&mut tree)));
    }
    let end = content.len();
    content.resize(32 << 10, 0);
    disk.put(path("log.a"), &content);
    for sector in start / 512..=end / 512 {
        let missing = (sector * 512).max(start)..(sector + 1) * 512;
        let disk = edited(&disk, "log.a", |log| log[missing].fill(0));
        let recovered = recover(&disk);
        let last = recovered.report.last_zxid;
        assert!((LAST..=LAST + 8).contains(&last.0));
        assert_eq!(recovered.tree.digest(), digest_at(last.0));
        assert_eq!(recover(&disk).report.findings, []);
    }
}

/// Every record starts with zeros, which may be its only bytes in a missing sector.
#[test]
fn missing_sector_may_overlap_the_start_of_a_valid_record() {
    let disk = database();
    let mut content = read(&disk, "log.a");
    content.truncate(end_of(&content));
    let next = |tree: &mut Tree, length: usize| {
        let zxid = tree.last_zxid().0 + 1;
        let (path, data) = (format!("/next{zxid}"), vec![1; length]);
        let txn = create(tree, &path, &data);
        record(&apply(tree, zxid, txn))
    };
    for shared in 0..=4 {
        let tree = || recover(&disk.kill()).tree;
        let sector_end = content.len().next_multiple_of(512) + 1024;
        let length = sector_end - shared - content.len() - next(&mut tree(), 0).len();
        let mut tree = tree();
        let mut torn = content.clone();
        torn.extend_from_slice(&next(&mut tree, length));
        assert_eq!(torn.len(), sector_end - shared);
        torn.extend_from_slice(&next(&mut tree, 0));
        torn[sector_end - 512..sector_end].fill(0);
        torn.resize(32 << 10, 0);
        let recovered = recover(&edited(&disk, "log.a", |log| *log = torn));
        assert_eq!(recovered.report.last_zxid.0, LAST, "{shared} bytes");
    }
}

/// One corrupt byte in an acknowledged record is never mistaken for a torn tail.
#[test]
fn each_flipped_byte_of_the_last_record_is_detected() {
    let disk = database();
    let content = read(&disk, "log.a");
    let end = end_of(&content);
    let (start, _) = last_record(&content);
    let head = start..start + 40;
    for place in head.chain(end - 40..end) {
        let disk = edited(&disk, "log.a", |log| log[place] ^= 1 << (place % 8));
        let case = storage(&disk).inspect().map_err(|err| err.case());
        assert_eq!(case.err(), Some(Some(Case::RecordDamaged)), "byte {place}");
    }
}

#[test]
fn missing_log_is_a_hole_unless_a_snapshot_covers_it() {
    let disk = database();
    let without = |gone: &[&str]| only(&disk, |name| !gone.contains(&name));
    assert_eq!(recover(&without(&["log.1"])).report.last_zxid, Zxid(LAST));
    assert_eq!(refusal(&without(&["log.1", "snapshot.9"])), Case::Hole);
    assert_eq!(recover(&without(&["log.a"])).report.last_zxid, Zxid(9));
}

#[test]
fn empty_database_recovers_as_empty() {
    let disk = MemDisk::new();
    let tree = recover(&disk).tree;
    assert_eq!(tree.digest(), Tree::new().digest());
    let again = recover(&disk);
    assert_eq!(again.tree.digest(), tree.digest());
    assert_eq!(again.report.findings, []);
}

/// Returns a log of `count` records of 1 KB each, whose first record lacks a sector.
fn with_hole(count: usize) -> MemDisk {
    let disk = MemDisk::new();
    let mut tree = recover(&disk).tree;
    let mut log = LOG_HEADER.to_vec();
    for zxid in 1..=count as i64 {
        let path = format!("/{zxid}");
        let txn = create(&tree, &path, &[1; 1000]);
        log.extend_from_slice(&record(&apply(&mut tree, zxid, txn)));
    }
    log[512..1024].fill(0);
    disk.put(path("log.1"), &log);
    disk
}

#[test]
fn torn_log_with_valid_records_is_set_aside() {
    let disk = with_hole(3);
    let log = read(&disk, "log.1");
    let report = recover(&disk).report;
    assert_eq!(report.findings[0].case, Case::TornMiddle);
    assert_eq!(disk.get("/data/replaced/log.1"), Some(log));
    let mut server = Server::start(&disk).unwrap();
    server.commit(1).unwrap();
    assert_eq!(recover(&disk).report.last_zxid, Zxid(1));
}

#[test]
fn loss_of_acknowledged_records_is_always_detected() {
    let (healthy, _server) = server_after(5);
    // A sector in the middle, the first one, and everything.
    for (from, to) in [(1024, 1536), (0, 512), (16, read(&healthy, "log.1").len())] {
        let disk = edited(&healthy, "log.1", |log| log[from..to].fill(0));
        let damaged = read(&disk, "log.1");
        assert_eq!(refusal(&disk), Case::EndMissing, "{from}..{to}");
        assert_eq!(read(&disk, "log.1"), damaged);
    }
}
