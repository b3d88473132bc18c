//! Reaping of container and TTL znodes (spec: server semantics, section 6).

use std::time::Duration;

use quorate_proto::{
    Acl, CreateContainerTxn, CreateMode, CreateTtlTxn, ErrorCode, OpCode, Perms, SetAclRequest, Txn,
};
use quorate_server::Server;
use quorate_testkit::raw::{Message, RawClient, mortal, watched, znode};
use quorate_testkit::wait_until;

use super::{OK, deleted, server_and_client, store_snapshot};

/// Starts a server with a short reaping interval, and connects a client.
fn reaper() -> (Server, RawClient) {
    server_and_client(|config| {
        config.extended_types_enabled = true;
        config.container_check_interval = Duration::from_millis(20);
    })
}

#[test]
fn container_is_reaped_only_after_its_last_child_is_deleted() {
    let (_server, mut client) = reaper();
    // Reaping the last container shows that the scan has passed the others.
    for path in ["/unused", "/changed", "/used"] {
        let container = znode(path, b"", CreateMode::Container.number());
        assert_eq!(client.ask(OpCode::CreateContainer, &container), OK);
    }
    // Only a child counts as use of a container.
    assert_eq!(client.set("/changed", b"new"), OK);
    let set_acl = SetAclRequest {
        path: "/changed",
        acl: Some(vec![Acl::world(Perms::ALL)]),
        version: -1,
    };
    assert_eq!(client.ask(OpCode::SetAcl, &set_acl), OK);
    assert_eq!(client.create("/used/child", b"", 0), OK);
    assert_eq!(client.create("/kept", b"", 0), OK);
    client.call(OpCode::Exists, &watched("/used"));
    assert_eq!(client.delete("/used/child"), OK);
    assert_eq!(client.event(), deleted("/used"));
    for path in ["/kept", "/unused", "/changed"] {
        assert!(client.exists(path), "{path}");
    }
}

#[test]
fn ttl_znode_is_reaped_after_its_ttl() {
    let (server, mut client) = reaper();
    let create = mortal("/t", b"", CreateMode::PersistentWithTtl.number(), 50);
    assert_eq!(client.ask(OpCode::CreateTtl, &create), OK);
    client.post(77, OpCode::Exists, &watched("/t"));
    // It may be gone already.
    match client.message() {
        Message::Reply(header, _) if header.err == OK => {
            assert_eq!(client.event(), deleted("/t"));
        }
        other => assert_eq!(other.outcome(), (77, ErrorCode::NO_NODE)),
    }
    for counter in ["ttl_node_created_count", "ttl_node_deleted_count"] {
        let counted = server.metrics().contains(&format!("\n{counter} 1.0\n"));
        assert!(counted, "{counter}");
    }
}

#[test]
fn container_and_ttl_znodes_from_a_snapshot_are_reaped() {
    let container = Txn::CreateContainer(CreateContainerTxn {
        path: "/container",
        data: None,
        acl: Some(vec![Acl::world(Perms::ALL)]),
        parent_cversion: 1,
    });
    let expired = Txn::CreateTtl(CreateTtlTxn {
        path: "/container/expired",
        data: None,
        acl: Some(vec![Acl::world(Perms::ALL)]),
        parent_cversion: 1,
        ttl: 1,
    });
    let data = tempfile::tempdir().unwrap();
    store_snapshot(data.path(), &[container, expired]);
    let (_server, mut client) = server_and_client(|config| {
        config.data_dir = data.path().into();
        config.extended_types_enabled = true;
        config.container_check_interval = Duration::from_millis(20);
    });
    for path in ["/container/expired", "/container"] {
        wait_until(&format!("{path} is reaped"), || !client.exists(path));
    }
}

/// At Apache ZooKeeper's default rate, this backlog would outlast the deadline.
#[test]
#[ignore = "slow"]
fn large_backlog_is_reaped_by_default() {
    let (_server, mut client) = reaper();
    assert_eq!(client.create("/keys", b"", 0), OK);
    let create = mortal(
        "/keys/k",
        b"",
        CreateMode::PersistentSequentialWithTtl.number(),
        1,
    );
    for _ in 0..24 {
        (1..=500).for_each(|xid| client.post(xid, OpCode::CreateTtl, &create));
        (1..=500).for_each(|xid| assert_eq!(client.message().outcome(), (xid, OK)));
    }
    wait_until("all znodes are reaped", || client.delete("/keys") == OK);
}
