//! Operations of a multi see the changes of earlier ones (spec: server semantics, section 1.2).

use quorate_proto::jute::Decode;
use quorate_proto::{
    ErrorCode, MultiOp, MultiRequest, MultiResponse, MultiResult, OpCode, SetDataRequest,
    VersionRequest,
};
use quorate_testkit::raw::{RawClient, set, znode};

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
