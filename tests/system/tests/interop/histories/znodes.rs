//! Stored znodes that no client could create on a current server.

use quorate_proto::{Acl, ErrorCode, Perms, PersistedStat, Zxid};
use quorate_system_tests::differential::tree;
use quorate_testkit::ours::Quorate;
use quorate_testkit::wait_until;

use super::files::{File, Snapshot, Znode};
use super::servers::{
    assert_same, assert_survives_a_snapshot, connect, open_with_both, prepare, settings, walk,
};

/// The zxid of the snapshots.
const LAST: Zxid = Zxid(100);
const AHEAD: Zxid = Zxid(9 << 32);

/// Stored owners (spec: client protocol, section 7.3). The TTLs are the longest possible.
const CONTAINER: i64 = i64::MIN;
const TTL: i64 = 0xff00_00ff_ffff_ffff_u64.cast_signed();
const TTL_OF_3_5_3: i64 = i64::MIN | 0xff_ffff_ffff;
const UNKNOWN_SESSION: i64 = 0x0100_0000_0000_0007;

type StatChange = fn(&mut PersistedStat);

const STATS: [(&str, StatChange); 10] = [
    ("/orphaned/ephemeral", |stat| {
        stat.ephemeral_owner = UNKNOWN_SESSION;
    }),
    ("/orphaned/ttl-of-3.5.3", |stat| {
        stat.ephemeral_owner = TTL_OF_3_5_3;
    }),
    ("/container", |stat| stat.ephemeral_owner = CONTAINER),
    ("/cversion-too-high", |stat| stat.cversion = 1000),
    ("/cversion-negative", |stat| stat.cversion = -5),
    ("/version-wrapped", |stat| stat.version = i32::MIN),
    ("/aversion-wrapped", |stat| stat.aversion = i32::MIN),
    ("/mzxid-ahead", |stat| stat.mzxid = AHEAD),
    ("/pzxid-ahead", |stat| stat.pzxid = AHEAD),
    ("/ctime-in-the-future", |stat| stat.ctime *= 3),
];

/// The path, scheme and id of znodes with one odd ACL entry.
const ACLS: [(&str, &str, &str); 4] = [
    ("/unknown-scheme", "custom", "alice"),
    ("/malformed-digest", "digest", "no-hash"),
    ("/malformed-ip", "ip", "300.1/x"),
    ("/malformed-world", "world", "nobody"),
];

/// Znodes that are odd by their path alone, and the parents of other odd ones.
const PATHS: [&str; 11] = [
    "/orphaned",
    "/cversion-too-low",
    "/cversion-too-low/child",
    "/forbidden",
    "/forbidden/.",
    "/forbidden/..",
    "/forbidden/\u{1}\u{f000}",
    // The data of these quota znodes is malformed.
    "/limited",
    "/zookeeper/quota/limited",
    "/zookeeper/quota/limited/zookeeper_limits",
    "/zookeeper/quota/limited/zookeeper_stats",
];

fn znode(path: &str) -> Znode {
    Znode::new(path, Zxid(1))
}

fn snapshot(acls: Vec<Vec<Acl<'static>>>, znodes: Vec<Znode>) -> [File; 1] {
    let snapshot = Snapshot {
        acls,
        znodes,
        last_zxid: Some(LAST),
    };
    [snapshot.named(LAST)]
}

fn odd_znodes() -> [File; 1] {
    let mut znodes = Vec::from(PATHS.map(znode));
    znodes.extend(STATS.map(|(path, change)| znode(path).with(|znode| change(&mut znode.stat))));
    let mut acls = Vec::new();
    for (key, (path, scheme, id)) in (1..).zip(ACLS) {
        acls.push(vec![Acl::new(Perms::ALL, scheme, id)]);
        znodes.push(znode(path).with(|znode| znode.acl_key = key));
    }
    znodes.push(znode("/null").with(|znode| znode.data = None));
    znodes.push(znode("/large").with(|znode| znode.data = Some(vec![7; 1_900_000])));
    snapshot(acls, znodes)
}

#[test]
fn odd_znodes_are_served_as_on_apache() {
    let [apache, mut ours] = open_with_both(&settings(), &odd_znodes());
    let [expected, found] = [&apache, &ours].map(|server| {
        let mut client = connect(server);
        wait_until("the orphans are deleted", || {
            !client.exists("/orphaned/ephemeral") && !client.exists("/orphaned/ttl-of-3.5.3")
        });
        let mut tree = walk(server);
        // Only Quorate deletes them in transactions, so the parent's pzxid differs.
        tree.remove("/orphaned").unwrap();
        tree::forget_usage(&mut tree);
        tree
    });
    assert_same("Apache ZooKeeper and Quorate", &expected, &found);

    let mut clients = [&apache, &ours].map(connect);
    let is_client_data = |path: &&String| *path != "/" && !path.starts_with("/zookeeper");
    for path in expected.keys().filter(is_client_data) {
        let child = format!("{path}/new");
        let [on_apache, on_ours] = clients.each_mut().map(|client| {
            let (read, _) = client.get(path);
            [read, client.set(path, b""), client.create(&child, b"", 0)]
        });
        assert_eq!(on_apache, on_ours, "{path:?}");
    }
    assert_survives_a_snapshot("odd znodes", &mut ours);
}

#[test]
fn empty_acl_is_open_on_both_servers() {
    let empty = znode("/empty").with(|znode| znode.acl_key = 1);
    for server in open_with_both(&settings(), &snapshot(vec![Vec::new()], vec![empty])) {
        let mut client = connect(&server);
        let codes = [client.get("/empty").0, client.set("/empty", b"new")];
        assert_eq!(codes, [ErrorCode::OK; 2], "{}", server.name());
    }
}

#[test]
fn acl_that_the_snapshot_lacks_denies_access() {
    let undefined = znode("/undefined").with(|znode| znode.acl_key = 1);
    let files = snapshot(Vec::new(), vec![undefined]);
    let mut ours = prepare(Quorate::from_env(), &settings(), &files);
    ours.restart();
    let mut client = connect(&ours);
    let codes = [client.get("/undefined").0, client.set("/undefined", b"new")];
    assert_eq!(codes, [ErrorCode::NO_AUTH; 2]);
}

#[test]
fn ttl_znode_without_extended_types_is_kept_although_apache_deletes_it() {
    let ttl = znode("/ttl").with(|znode| znode.stat.ephemeral_owner = TTL);
    let [apache, mut ours] = open_with_both(&settings(), &snapshot(Vec::new(), vec![ttl]));
    assert!(!connect(&apache).exists("/ttl"));
    assert!(connect(&ours).exists("/ttl"));
    assert_survives_a_snapshot("TTL znode", &mut ours);
}
