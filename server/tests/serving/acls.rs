//! ACLs and the permissions that requests need (spec: client protocol, section 11).

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    Acl, CreateRequest, ErrorCode, GetAclResponse, MultiOp, MultiRequest, MultiResponse,
    MultiResult, OpCode, PathRecord, Perms, SetAclRequest,
};
use quorate_testkit::raw::{RawClient, read, set, znode};

use super::{OK, any, server_and_client};

/// Calls `send` for a znode that lacks only the `needed` permissions, and for one that has only
/// those. Each has the child `old`.
#[track_caller]
fn assert_needs(
    client: &mut RawClient,
    needed: Perms,
    send: impl Fn(&mut RawClient, &str) -> ErrorCode,
) {
    let others = Perms(Perms::ALL.0 & !needed.0);
    for (perms, expected) in [(others, ErrorCode::NO_AUTH), (needed, OK)] {
        let zxid = client.call(OpCode::Exists, &read("/")).0.zxid;
        let path = &format!("/n{zxid}");
        assert_eq!(client.create(path, b"", 0), OK);
        assert_eq!(client.create(&format!("{path}/old"), b"", 0), OK);
        assert_eq!(client.ask(OpCode::SetAcl, &grant(path, perms)), OK);
        assert_eq!(send(client, path), expected, "{perms:?}");
    }
}

fn grant(path: &str, perms: Perms) -> SetAclRequest<'_> {
    SetAclRequest {
        path,
        acl: Some(vec![Acl::world(perms)]),
        version: -1,
    }
}

/// Sends an operation in a multi or multiRead, and returns the code of its result.
fn ask_in_multi(client: &mut RawClient, op: MultiOp<'_>) -> ErrorCode {
    let kind = if op.is_read() {
        OpCode::MultiRead
    } else {
        OpCode::Multi
    };
    let (_, body) = client.call(kind, &MultiRequest { ops: vec![op] });
    match MultiResponse::from_slice(&body).unwrap().results[0] {
        MultiResult::Error(err) => err,
        _ => OK,
    }
}

#[test]
fn requests_need_their_permission() {
    let (_server, mut client) = server_and_client(|_| {});
    for op in [
        OpCode::Exists,
        OpCode::GetData,
        OpCode::GetChildren,
        OpCode::GetChildren2,
    ] {
        assert_needs(&mut client, Perms::READ, |client, path| {
            client.ask(op, &read(path))
        });
    }
    for (op, needed) in [
        (OpCode::GetAllChildrenNumber, Perms::READ),
        (OpCode::GetAcl, Perms::READ | Perms::ADMIN),
    ] {
        assert_needs(&mut client, needed, |client, path| {
            client.ask(op, &PathRecord { path })
        });
    }
    assert_needs(&mut client, Perms::WRITE, |client, path| {
        client.set(path, b"")
    });
    assert_needs(&mut client, Perms::CREATE, |client, path| {
        client.create(&format!("{path}/new"), b"", 0)
    });
    assert_needs(&mut client, Perms::DELETE, |client, path| {
        client.delete(&format!("{path}/old"))
    });
    assert_needs(&mut client, Perms::ADMIN, |client, path| {
        client.ask(OpCode::SetAcl, &grant(path, Perms::ALL))
    });
}

#[test]
fn operations_of_a_multi_or_multi_read_need_their_permission() {
    let (_server, mut client) = server_and_client(|_| {});
    assert_needs(&mut client, Perms::READ, |client, path| {
        ask_in_multi(client, MultiOp::GetData(read(path)))
    });
    assert_needs(&mut client, Perms::READ, |client, path| {
        ask_in_multi(client, MultiOp::GetChildren(read(path)))
    });
    assert_needs(&mut client, Perms::READ, |client, path| {
        ask_in_multi(client, MultiOp::Check(any(path)))
    });
    assert_needs(&mut client, Perms::WRITE, |client, path| {
        ask_in_multi(client, MultiOp::SetData(set(path, b"")))
    });
    assert_needs(&mut client, Perms::CREATE, |client, path| {
        let child = format!("{path}/new");
        ask_in_multi(client, MultiOp::Create(znode(&child, b"", 0)))
    });
    assert_needs(&mut client, Perms::DELETE, |client, path| {
        let child = format!("{path}/old");
        ask_in_multi(client, MultiOp::Delete(any(&child)))
    });
}

#[test]
fn auth_entry_grants_its_own_permissions_to_each_authenticated_id() {
    let (_server, mut client) = server_and_client(|_| {});
    for credential in [b"user1:12345", b"user2:12345"] {
        assert_eq!(client.authenticate("digest", credential), OK);
    }
    let path = "/n";
    let acl = Some(vec![
        Acl::world(Perms::READ),
        Acl::new(Perms::ALL, "auth", ""),
    ]);
    let create = CreateRequest {
        acl: acl.clone(),
        ..znode(path, b"", 0)
    };
    let set_acl = SetAclRequest {
        path,
        acl,
        version: -1,
    };
    for (op, body) in [
        (OpCode::Create, create.to_vec()),
        (OpCode::SetAcl, set_acl.to_vec()),
    ] {
        client.send_request(9, op.number(), &body).unwrap();
        assert_eq!(client.message().outcome(), (9, OK));
        let (_, body) = client.call(OpCode::GetAcl, &PathRecord { path });
        let stored = GetAclResponse::from_slice(&body).unwrap().acl;
        let perms: Vec<_> = stored.iter().map(|entry| entry.perms).collect();
        assert_eq!(perms, [Perms::READ, Perms::ALL, Perms::ALL], "{op:?}");
        assert_eq!(stored[1].id.id, "user1:+owfoSBn/am19roBPzR1/MfCblE=");
    }
}

#[test]
fn acl_is_limited_to_1000_entries_after_auth_is_expanded() {
    let (_server, mut client) = server_and_client(|_| {});
    for credential in [b"user1:12345", b"user2:12345"] {
        assert_eq!(client.authenticate("digest", credential), OK);
    }
    let others: Vec<_> = (0..999).map(|n| format!("other{n}:hash")).collect();
    // The `auth` entry counts twice, once for each identity.
    for (count, expected) in [(998, OK), (999, ErrorCode::INVALID_ACL)] {
        let mut acl = vec![Acl::new(Perms::ALL, "auth", "")];
        for id in &others[..count] {
            acl.push(Acl::new(Perms::READ, "digest", id.as_str()));
        }
        let path = format!("/n{count}");
        let create = CreateRequest {
            acl: Some(acl.clone()),
            ..znode(&path, b"", 0)
        };
        assert_eq!(client.ask(OpCode::Create, &create), expected);
        let set_acl = SetAclRequest {
            acl: Some(acl),
            ..grant("/n998", Perms::ALL)
        };
        assert_eq!(client.ask(OpCode::SetAcl, &set_acl), expected);
    }
}
