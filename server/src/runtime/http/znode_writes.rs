//! Znode writes from the console.

use std::sync::Arc;

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use quorate_proto::inheritance::for_children;
use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CreateMode, CreateRequest, ErrorCode, Id, OpCode, Perms, SetDataRequest, VersionRequest,
    Zxid, path,
};
use tokio::time::timeout;

use super::body::{Answer, Body, json, text};
use super::request::{Caller, parameter};
use crate::admin::json::object;
use crate::admin::may_inspect;
use crate::pipeline::Service;
use crate::pipeline::write::admin_requests;
use crate::tree::{CONFIG_PATH, Node, is_built_in};

/// The size of the xid and the operation code, which precede the request of a client.
const HEADER_BYTES: usize = 8;

/// Creates (POST), sets (PUT) or deletes (DELETE) a znode with the permissions of these identities.
pub(super) async fn change(
    service: &Arc<Service>,
    head: &Parts,
    body: Incoming,
    ids: &[Id<'static>],
    caller: &Caller,
) -> Answer {
    let path = parameter(head, "path").ok_or_else(|| invalid("missing parameter: path"))?;
    path::validate(&path).map_err(|error| invalid(&format!("invalid path: {error}")))?;
    if path == CONFIG_PATH {
        return Err(invalid("only reconfig may change this znode"));
    }
    if head.method == Method::DELETE && is_built_in(&path) {
        return Err(invalid("a built-in znode cannot be deleted"));
    }
    let time_limit = service.config.admin_idle_timeout;
    let size_limit = service.config.jute_max_buffer;
    let too_large = || invalid(&format!("the request exceeds jute.maxbuffer={size_limit}"));
    let data = match timeout(time_limit, Limited::new(body, size_limit).collect()).await {
        Ok(Ok(data)) => data.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(too_large()),
        Ok(Err(error)) => return Err(invalid(&error.to_string())),
        Err(_) => return Err(invalid("timed out reading the request body")),
    };
    // The request depends on the tree, so this server must not lag.
    if timeout(time_limit, admin_requests::sync(service)).await != Ok(true) {
        let why = "this server cannot reach a quorum; nothing was changed\n";
        return Err(text(StatusCode::SERVICE_UNAVAILABLE, why));
    }
    let (op, request) = encode(service, ids, head, &path, &data)?;
    // Otherwise no client could write the same value, for example to restore it.
    if HEADER_BYTES + request.len() > size_limit {
        return Err(too_large());
    }
    let write = admin_requests::write(service, caller.address, ids, op, &request);
    let outcome = timeout(time_limit, write).await.ok().flatten();
    answer(outcome, op, &path)
}

fn invalid(why: &str) -> Response<Body> {
    text(StatusCode::BAD_REQUEST, format!("{why}\n"))
}

/// Returns the request that a client would send for this change.
fn encode(
    service: &Service,
    ids: &[Id<'static>],
    head: &Parts,
    path: &str,
    data: &[u8],
) -> Result<(OpCode, Vec<u8>), Response<Body>> {
    let tree = service.tree();
    let inspect = |path: &str| match tree.get(path) {
        Some(node) if may_inspect(service, &tree, node, ids) => Ok(node),
        Some(_) => Err(ErrorCode::NO_AUTH),
        None => Err(ErrorCode::NO_NODE),
    };
    let data = Some(data);
    if head.method == Method::POST {
        let parent = inspect(path::parent(path).unwrap_or(path));
        let parent = parent.map(|parent| tree.acl(parent).entries());
        let request = CreateRequest {
            path,
            data,
            acl: Some(new_acl(head, parent)?),
            flags: CreateMode::Persistent.number(),
        };
        return Ok((OpCode::Create, request.to_vec()));
    }
    let version = parameter(head, "version").and_then(|version| version.parse().ok());
    let version = version.ok_or_else(|| invalid("missing or invalid parameter: version"))?;
    check_czxid(head, inspect(path))?;
    if head.method == Method::DELETE {
        return Ok((OpCode::Delete, VersionRequest { path, version }.to_vec()));
    }
    let request = SetDataRequest {
        path,
        data,
        version,
    };
    Ok((OpCode::SetData, request.to_vec()))
}

/// Returns the ACL of a new znode. By default it derives from that of its parent, as in the recipes.
fn new_acl(
    head: &Parts,
    parent: Result<&[Acl<'static>], ErrorCode>,
) -> Result<Vec<Acl<'static>>, Response<Body>> {
    match parameter(head, "acl").as_deref() {
        None | Some("parent") => match parent.map(for_children) {
            Ok(acl) if !acl.is_empty() => Ok(acl),
            Ok(_) | Err(ErrorCode::NO_AUTH) => Err(text(
                StatusCode::FORBIDDEN,
                "the ACL of the parent is hidden, or admits no reader; choose another ACL\n",
            )),
            Err(code) => Err(rejection(code, OpCode::Create)),
        },
        Some("own") => Ok(vec![Acl::new(Perms::ALL, "auth", "")]),
        Some("open") => Ok(vec![Acl::world(Perms::ALL)]),
        Some(_) => Err(invalid("invalid parameter acl: use parent, own or open")),
    }
}

/// Rejects a change of a znode that was re-created, which its version does not reveal. The protocol
/// has no such condition, so the check precedes the write, and is not atomic with it.
fn check_czxid(head: &Parts, node: Result<&Node, ErrorCode>) -> Result<(), Response<Body>> {
    let Some(expected) = parameter(head, "czxid") else {
        return Ok(());
    };
    let digits = expected.strip_prefix("0x");
    let expected = digits.and_then(|digits| i64::from_str_radix(digits, 16).ok());
    let expected = expected.ok_or_else(|| invalid("invalid parameter: czxid"))?;
    let node = node.map_err(|code| rejection(code, OpCode::SetData))?;
    if node.persisted().czxid == Zxid(expected) {
        return Ok(());
    }
    let why = "the znode was deleted and created again since it was loaded\n";
    Err(text(StatusCode::CONFLICT, why))
}

/// Returns the response for the outcome of a write, which may be unknown.
fn answer(outcome: Option<ErrorCode>, op: OpCode, path: &str) -> Answer {
    match outcome {
        Some(ErrorCode::OK) => Ok(json(StatusCode::OK, &object! { "path": path })),
        Some(code) => Err(rejection(code, op)),
        None => Err(text(
            StatusCode::SERVICE_UNAVAILABLE,
            "no leader has confirmed the write; it may or may not have been applied\n",
        )),
    }
}

/// Returns the response for an error code.
fn rejection(code: ErrorCode, op: OpCode) -> Response<Body> {
    let status = match code {
        ErrorCode::NO_NODE => StatusCode::NOT_FOUND,
        ErrorCode::NO_AUTH => StatusCode::FORBIDDEN,
        ErrorCode::BAD_ARGUMENTS => StatusCode::BAD_REQUEST,
        _ => StatusCode::CONFLICT,
    };
    let why = match code {
        ErrorCode::BAD_VERSION => "the znode was modified since it was loaded",
        ErrorCode::NODE_EXISTS => "the znode already exists",
        ErrorCode::NOT_EMPTY => "the znode has children; delete them first",
        ErrorCode::NO_NODE if op == OpCode::Create => "the parent znode does not exist",
        ErrorCode::NO_NODE => "the znode no longer exists",
        ErrorCode::NO_AUTH => "permission denied by the ACL",
        ErrorCode::BAD_ARGUMENTS => "the path is reserved, or the data is too large",
        ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => "an ephemeral znode cannot have children",
        code => return text(status, format!("the server rejected the write: {code}\n")),
    };
    text(status, format!("{why}\n"))
}
