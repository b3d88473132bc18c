//! Data directories written by Apache ZooKeeper and by earlier Quorate releases recover to exactly
//! their recorded state.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_proto::{SessionId, Zxid};
use quorate_server::member::stored_membership;
use quorate_server::storage::Case;
use quorate_server::storage::log::Entry;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::recovery::Recovered;
use quorate_server::storage::writer::StorageWriter;
use quorate_server::tree::{Node, Tree};
use serde_json::Value;

use super::stream::sessions;
use super::support::{
    apply_next, fixture, fixture_of, names, only, options, path, read, recover, storage,
    storage_with,
};

fn int(value: &Value) -> i32 {
    i32::try_from(value.as_i64().unwrap()).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn hex(value: &Value) -> i64 {
    let digits = text(value).trim_start_matches("0x");
    u64::from_str_radix(digits, 16).unwrap().cast_signed()
}

fn check_recovered(recovered: &Recovered, manifest: &Value) {
    let expected = &manifest["recovered"];
    let report = &recovered.report;
    assert_eq!(report.snapshot, Some(path(text(&expected["snapshot"]))));
    assert_eq!(report.snapshot_zxid, Zxid(hex(&expected["snapshotZxid"])));
    assert_eq!(report.replayed, expected["replayedTxns"].as_u64().unwrap());
    assert_eq!(report.last_zxid, Zxid(hex(&expected["lastZxid"])));
    assert_eq!(recovered.tree.last_zxid(), report.last_zxid);
    assert_eq!(report.digests_different, 0);
    let digest = hex(&expected["treeDigest"]).cast_unsigned();
    assert_eq!(recovered.tree.digest().digest, digest);
    let listed = expected["sessions"].as_array().unwrap().iter();
    let session = |listed: &Value| (SessionId(hex(&listed["id"])), int(&listed["timeoutMs"]));
    let mut listed: Vec<_> = listed.map(session).collect();
    listed.sort_unstable();
    assert_eq!(sessions(&recovered.tree), listed);
    check_nodes(&recovered.tree, manifest);
}

fn check_nodes(tree: &Tree, manifest: &Value) {
    let nodes = manifest["nodes"].as_array().unwrap();
    assert_eq!(tree.len(), nodes.len());
    for expected in nodes {
        let path = text(&expected["path"]);
        let node = tree
            .get(path)
            .unwrap_or_else(|| panic!("{path} is missing"));
        check_acl(tree, node, &expected["acl"], path);
        if path == "/zookeeper/config" {
            // Rewritten from the configuration at every start.
            continue;
        }
        let data = expected["data"]
            .as_str()
            .map(|data| STANDARD.decode(data).unwrap());
        assert_eq!(node.data(), data.as_deref(), "data of {path}");
        check_stat(node, expected, path);
    }
}

fn check_acl(tree: &Tree, node: &Node, expected: &Value, path: &str) {
    let found = tree.acl(node).entries().iter();
    let found = found.map(|acl| (acl.perms.0, &*acl.id.scheme, &*acl.id.id));
    let expected = expected.as_array().unwrap().iter();
    let expected = expected.map(|acl| (int(&acl["perms"]), text(&acl["scheme"]), text(&acl["id"])));
    let (found, expected) = (Vec::from_iter(found), Vec::from_iter(expected));
    assert_eq!(found, expected, "ACL of {path}");
}

fn check_stat(node: &Node, expected: &Value, path: &str) {
    let stat = node.stat();
    let found = [
        ("czxid", stat.czxid),
        ("mzxid", stat.mzxid),
        ("ctime", stat.ctime),
        ("mtime", stat.mtime),
        ("version", i64::from(stat.version)),
        ("cversion", i64::from(stat.cversion)),
        ("aversion", i64::from(stat.aversion)),
        ("ephemeralOwner", stat.ephemeral_owner),
        ("dataLength", i64::from(stat.data_length)),
        ("numChildren", i64::from(stat.num_children)),
        ("pzxid", stat.pzxid),
    ];
    for (field, found) in found {
        assert_eq!(expected["stat"][field], found, "{field} of {path}");
    }
}

/// Recovers a fixture twice, the second time from the result of the first.
fn recovers(name: &str) -> Recovered {
    let (disk, manifest) = fixture(name);
    let recovered = recover(&disk);
    check_recovered(&recovered, &manifest);
    let disk = disk.lose_power(0);
    let again = recover(&disk);
    check_recovered(&again, &manifest);
    assert_eq!(
        again.report.findings,
        [],
        "the first recovery left nothing to repair"
    );
    recovered
}

#[test]
fn data_of_earlier_releases_recovers() {
    for release in [
        "0.1.0-first",
        "0.1.0-second",
        "0.2.0",
        "0.3.0",
        "0.4.0",
        "0.5.0",
        "0.6.0",
        "0.7.0",
        "0.8.0",
        "0.9.3",
        "0.10.0",
        "0.11.0",
        "0.12.0",
    ] {
        let (disk, manifest) = fixture_of("quorate", release);
        // The second pass recovers the result of the first.
        for _ in 0..2 {
            let Recovered { tree, report } = recover(&disk);
            assert_eq!(report.findings, [], "{release}");
            assert_eq!(report.digests_different, 0, "{release}");
            assert!(report.digests_compared > 0, "{release}");
            check_nodes(&tree, &manifest);
        }
    }
}

#[test]
fn snapshots_recover_however_they_are_compressed_and_without_digests() {
    for (name, has_digests) in [
        ("standalone-plain", true),
        ("standalone-gzip", true),
        ("standalone-snappy", true),
        ("standalone-nodigest", false),
    ] {
        let report = recovers(name).report;
        assert_eq!(report.findings, [], "{name}");
        assert_eq!(report.digests_compared > 0, has_digests, "{name}");
    }
}

#[test]
fn apache_ensemble_member_recovers() {
    let report = recovers("ensemble-member").report;
    assert_eq!(report.findings, []);
    let (disk, _) = fixture("ensemble-member");
    let epochs = storage(&disk).epochs(report.last_zxid).unwrap();
    assert_eq!((epochs.accepted, epochs.current), (3, 3));
}

#[test]
fn apache_torn_tails_are_truncated() {
    for (name, len) in [("torn-tail-cut", 360), ("torn-tail-zero", 16400)] {
        let (disk, _) = fixture(name);
        assert_eq!(read(&disk, "log.190").len(), len);
        let report = recovers(name).report;
        let [finding] = report.findings.as_slice() else {
            panic!("{:?}", report.findings)
        };
        assert_eq!(finding.case, Case::TornTail);
        assert_eq!(finding.path, path("log.190"));
    }
}

#[test]
fn checksum_mismatch_before_valid_records_is_rejected() {
    let (disk, _) = fixture("crc-error");
    let before = read(&disk, "log.190");
    let err = storage(&disk).recover().unwrap_err();
    assert_eq!(err.case(), Some(Case::RecordDamaged));
    let place = "/data/version-2/log.190 at offset 16: ";
    assert!(err.to_string().starts_with(place), "{err}");
    assert_eq!(read(&disk, "log.190"), before, "a refusal changes nothing");
}

#[test]
fn replay_from_any_snapshot_reaches_the_same_state() {
    for name in [
        "standalone-plain",
        "standalone-gzip",
        "standalone-snappy",
        "ensemble-member",
    ] {
        let (disk, manifest) = fixture(name);
        let digest = hex(&manifest["recovered"]["treeDigest"]).cast_unsigned();
        let snapshots = names(&disk, "snapshot.");
        assert!(snapshots.len() > 3);
        for snapshot in snapshots {
            let fresh = only(&disk, |file| file == snapshot || file.starts_with("log."));
            let (recovered, what) = (recover(&fresh), format!("{name} from {snapshot}"));
            assert_eq!(recovered.report.digests_different, 0, "{what}");
            assert_eq!(recovered.tree.digest().digest, digest, "{what}");
            check_nodes(&recovered.tree, &manifest);
        }
    }
}

/// An Apache ZooKeeper leader serves `/zookeeper/config` as it is in the snapshot.
#[test]
fn new_member_database_has_the_same_config_znode_as_apache() {
    let (apache, _) = fixture("ensemble-member");
    let expected = recover(&only(&apache, |name| name == "snapshot.0")).tree;
    let members = stored_membership(&expected).unwrap();
    for create_database in [true, false] {
        let mut options = options();
        options.members = Some(members.clone());
        options.create_database = create_database;
        let storage = storage_with(&MemDisk::new(), options);
        let last_zxid = storage.recover().unwrap().report.last_zxid;
        if !create_database {
            let (zxid, bytes) = (Zxid(1), apply_next(&mut Tree::new()).into());
            let mut writer = StorageWriter::new(storage.clone(), last_zxid);
            writer.append(&[Entry { zxid, bytes }]).unwrap();
        }
        let state = storage.state(Some(Zxid(0))).unwrap().unwrap();
        let config = |tree: &Tree| {
            let node = tree.get("/zookeeper/config").unwrap();
            let stat = node.stat();
            (node.data().unwrap().to_vec(), stat.version, stat.mzxid)
        };
        assert_eq!(config(&state.tree), config(&expected));
    }
}

#[test]
fn new_database_has_the_same_initial_snapshot_as_apache() {
    let disk = MemDisk::new();
    recover(&disk);
    let (apache, _) = fixture("standalone-plain");
    assert_eq!(disk.get(path("snapshot.0")), apache.get(path("snapshot.0")));
}
