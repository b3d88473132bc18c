//! Vulnerabilities of Apache ZooKeeper that `SECURITY.md` lists as not applicable.

use quorate_proto::{
    Acl, ErrorCode, MultiOp, MultiRequest, OpCode, PathRecord, Perms, SetAclRequest,
};
use quorate_server::config::Config;
use quorate_testkit::raw::{request, set, znode};
use quorate_testkit::{PATIENCE, eventually_within, files};

use super::{OK, RUNTIME, connect, server, server_and_client};

/// CVE-2026-79993.
#[test]
fn delete_container_from_a_client_deletes_nothing() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    assert_eq!(client.create("/empty", b"", 0), OK);
    let delete = request(1, OpCode::DeleteContainer, &PathRecord { path: "/empty" });
    client.send(&delete).unwrap();
    // The server either rejects the request or closes the connection.
    client.message();
    let mut other = connect(address);
    other.sync();
    assert!(other.exists("/empty"));
}

/// CVE-2026-100235.
#[test]
fn pending_set_acl_applies_to_the_writes_behind_it() {
    let (_server, mut client) = server_and_client(|_| {});
    assert_eq!(client.create("/a", b"old", 0), OK);
    let grant = |perms| SetAclRequest {
        path: "/a",
        acl: Some(vec![Acl::world(perms)]),
        version: -1,
    };
    let requests = [
        request(1, OpCode::SetAcl, &grant(Perms::READ)),
        request(2, OpCode::SetData, &set("/a", b"new")),
        request(3, OpCode::SetAcl, &grant(Perms::ALL)),
    ];
    client.send(&requests.concat()).unwrap();
    for outcome in [(1, OK), (2, ErrorCode::NO_AUTH), (3, ErrorCode::NO_AUTH)] {
        assert_eq!(client.message().outcome(), outcome);
    }
}

/// CVE-2026-100300.
#[test]
fn malformed_quota_znodes_prevent_neither_writes_nor_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let keep = |config: &mut Config| {
        config.data_dir = data.path().to_owned();
        config.enforce_quota = true;
    };
    let (first, mut client) = server_and_client(keep);
    for path in ["/q", "/zookeeper/quota/q", "/zookeeper/quota/missing"] {
        assert_eq!(client.create(path, b"", 0), OK);
    }
    let values: [&[u8]; 5] = [b"", b"count", b"count=x,bytes=", b"\xff=;=,", b"bytes=1e99"];
    for parent in ["", "/quota", "/quota/q", "/quota/missing"] {
        for name in ["zookeeper_stats", "zookeeper_limits"] {
            let path = format!("/zookeeper{parent}/{name}");
            client.create(&path, b"?", 0);
            for value in values {
                client.set(&path, value);
                assert_eq!(client.set("/q", value), OK, "{path}");
            }
        }
    }
    assert_eq!(client.delete("/zookeeper/quota/q/zookeeper_stats"), OK);
    assert_eq!(client.create("/q/before", b"", 0), OK);
    RUNTIME.block_on(first.shutdown()).unwrap();
    let (_second, mut client) = server_and_client(keep);
    assert_eq!(client.delete("/q/before"), OK);
}

/// CVE-2026-115448.
#[test]
#[ignore = "slow"]
fn deep_tree_survives_a_snapshot_and_a_restart() {
    const DEPTH: usize = 4000;
    let data = tempfile::tempdir().unwrap();
    let keep = |config: &mut Config| {
        config.data_dir = data.path().to_owned();
        config.snap_count = 100;
    };
    let (first, mut client) = server_and_client(keep);
    let deepest = "/a".repeat(DEPTH);
    for start in (0..DEPTH).step_by(100) {
        let paths = (start + 1..=start + 100).map(|depth| &deepest[..2 * depth]);
        let ops = paths.map(|path| MultiOp::Create(znode(path, b"", 0)));
        let multi = MultiRequest { ops: ops.collect() };
        assert_eq!(client.ask(OpCode::Multi, &multi), OK);
    }
    // The 40 transactions above are fewer than half of `snapCount`, so this snapshot has them all.
    let files = data.path().join("version-2");
    // Snapshots run at low CPU priority, so they are slow on a busy machine.
    eventually_within(5 * PATIENCE, "a second snapshot", || {
        assert_eq!(client.set("/a", b""), OK);
        (files::count(&files, "snapshot.") > 1).then_some(())
    });
    RUNTIME.block_on(first.shutdown()).unwrap();
    let (_second, mut client) = server_and_client(keep);
    assert!(client.exists(&deepest));
}
