//! Operations of a multi see the changes of earlier ones, and a failed multi changes nothing (spec:
//! server semantics, sections 1.1 and 1.2).

use quorate_proto::jute::Decode;
use quorate_proto::{
    Acl, CreateRequest, ErrorCode, MultiOp, MultiRequest, MultiResponse, MultiResult, OpCode,
    Perms, SetDataRequest, VersionRequest,
};
use quorate_testkit::raw::{RawClient, request, set, znode};

use super::{OK, any, server_and_client};

/// Sends a multi, and returns the code of its last operation.
fn last_code(client: &mut RawClient, ops: Vec<MultiOp<'_>>) -> ErrorCode {
    let (_, body) = client.call(OpCode::Multi, &MultiRequest { ops });
    match MultiResponse::from_slice(&body).unwrap().results.last() {
        Some(MultiResult::Error(err)) => *err,
        _ => OK,
    }
}

/// Returns each operation that can be conditional on a version, with a znode of its own.
fn conditional(version: i32) -> [(&'static str, MultiOp<'static>); 3] {
    let at = |path| VersionRequest { path, version };
    let set_data = SetDataRequest {
        version,
        ..set("/set", b"")
    };
    [
        ("/check", MultiOp::Check(at("/check"))),
        ("/set", MultiOp::SetData(set_data)),
        ("/delete", MultiOp::Delete(at("/delete"))),
    ]
}

#[test]
fn version_condition_sees_an_earlier_set_data_in_the_multi() {
    let (_server, mut client) = server_and_client(|_| {});
    for (path, _) in conditional(0) {
        assert_eq!(client.create(path, b"", 0), OK);
    }
    for (version, expected) in [(0, ErrorCode::BAD_VERSION), (1, OK)] {
        for (path, op) in conditional(version) {
            let ops = vec![MultiOp::SetData(set(path, b"new")), op];
            assert_eq!(last_code(&mut client, ops), expected, "{path} at {version}");
        }
    }
}

#[test]
fn version_condition_sees_a_znode_that_the_multi_has_replaced() {
    let (_server, mut client) = server_and_client(|_| {});
    for (path, _) in conditional(0) {
        assert_eq!(client.create(path, b"", 0), OK);
        assert_eq!(client.set(path, b"new"), OK);
    }
    for (version, expected) in [(1, ErrorCode::BAD_VERSION), (0, OK)] {
        for (path, op) in conditional(version) {
            let create = MultiOp::Create(znode(path, b"", 0));
            let ops = vec![MultiOp::Delete(any(path)), create, op];
            assert_eq!(last_code(&mut client, ops), expected, "{path} at {version}");
        }
    }
}

#[test]
fn operation_does_not_find_a_znode_that_the_multi_has_deleted() {
    let (_server, mut client) = server_and_client(|_| {});
    let create = ("/parent", MultiOp::Create(znode("/parent/child", b"", 0)));
    for (path, op) in conditional(0).into_iter().chain([create]) {
        assert_eq!(client.create(path, b"", 0), OK);
        let ops = vec![MultiOp::Delete(any(path)), op];
        assert_eq!(last_code(&mut client, ops), ErrorCode::NO_NODE, "{path}");
    }
}

#[test]
fn operation_needs_its_permission_on_a_znode_that_the_multi_has_created() {
    let (_server, mut client) = server_and_client(|_| {});
    let child = |path| MultiOp::Create(znode(path, b"", 0));
    let delete = vec![child("/delete/n"), MultiOp::Delete(any("/delete/n"))];
    for (path, needed, ops) in [
        ("/check", Perms::READ, vec![MultiOp::Check(any("/check"))]),
        (
            "/set",
            Perms::WRITE,
            vec![MultiOp::SetData(set("/set", b""))],
        ),
        ("/create", Perms::CREATE, vec![child("/create/n")]),
        ("/delete", Perms::DELETE, delete),
    ] {
        let others = Perms(Perms::ALL.0 & !needed.0);
        for (perms, expected) in [(others, ErrorCode::NO_AUTH), (needed | Perms::CREATE, OK)] {
            let create = MultiOp::Create(CreateRequest {
                acl: Some(vec![Acl::world(perms)]),
                ..znode(path, b"", 0)
            });
            let ops = [&[create], &ops[..]].concat();
            assert_eq!(last_code(&mut client, ops), expected, "{path} {perms:?}");
        }
    }
}

#[test]
fn failed_multi_is_invisible_to_the_writes_pipelined_behind_it() {
    let (_server, mut client) = server_and_client(|_| {});
    let orphan = ("/create", MultiOp::Create(znode("/missing/n", b"", 0)));
    for (name, failing) in conditional(0).into_iter().chain([orphan]) {
        let [new, changed, gone] = ["new", "changed", "gone"].map(|end| format!("{name}-{end}"));
        for path in [&changed, &gone] {
            assert_eq!(client.create(path, b"", 0), OK);
        }
        let create = znode(&new, b"", 0);
        let change = SetDataRequest {
            version: 0,
            ..set(&changed, b"new")
        };
        let ops = vec![
            MultiOp::Create(create.clone()),
            MultiOp::SetData(change.clone()),
            MultiOp::Delete(any(&gone)),
            failing,
        ];
        // One send lets the server validate the writes before the multi is committed.
        let requests = [
            request(1, OpCode::Multi, &MultiRequest { ops }),
            request(2, OpCode::Create, &create),
            request(3, OpCode::SetData, &change),
            request(4, OpCode::Delete, &any(&gone)),
        ];
        client.send(&requests.concat()).unwrap();
        assert_eq!(client.message().outcome().0, 1);
        for xid in 2..=4 {
            assert_eq!(client.message().outcome(), (xid, OK), "{name}");
        }
    }
}
