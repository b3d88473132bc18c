//! Znode writes from the console.

use std::sync::Arc;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CreateMode, CreateRequest, ErrorCode, Id, OpCode, Perms, SetDataRequest, VersionRequest,
};
use tokio::time::timeout;

use super::body::{Answer, json, text};
use super::request::{Caller, parameter};
use crate::admin::json::object;
use crate::pipeline::Service;
use crate::pipeline::write::admin_requests;

/// Creates (POST), sets (PUT) or deletes (DELETE) a znode with the permissions of these identities.
pub(super) async fn change(
    service: &Arc<Service>,
    head: &Parts,
    body: Incoming,
    ids: &[Id<'static>],
    caller: &Caller,
) -> Answer {
    let invalid = |why: &str| text(StatusCode::BAD_REQUEST, format!("{why}\n"));
    let path = parameter(head, "path").ok_or_else(|| invalid("missing parameter: path"))?;
    let version = || {
        let version = parameter(head, "version").and_then(|version| version.parse().ok());
        version.ok_or_else(|| invalid("missing or invalid parameter: version"))
    };
    let time_limit = service.config.admin_idle_timeout;
    let limited = Limited::new(body, service.config.jute_max_buffer).collect();
    let data = match timeout(time_limit, limited).await {
        Ok(Ok(data)) => data.to_bytes(),
        Ok(Err(error)) => return Err(invalid(&error.to_string())),
        Err(_) => return Err(invalid("timed out reading the request body")),
    };
    let path = path.as_str();
    let data = Some(&*data);
    let (op, request) = match head.method {
        Method::POST => {
            let acl = match parameter(head, "acl").as_deref() {
                Some("own") => Acl::new(Perms::ALL, "auth", ""),
                _ => Acl::world(Perms::ALL),
            };
            let request = CreateRequest {
                path,
                data,
                acl: Some(vec![acl]),
                flags: CreateMode::Persistent.number(),
            };
            (OpCode::Create, request.to_vec())
        }
        Method::PUT => {
            let request = SetDataRequest {
                path,
                data,
                version: version()?,
            };
            (OpCode::SetData, request.to_vec())
        }
        _ => {
            let version = version()?;
            (OpCode::Delete, VersionRequest { path, version }.to_vec())
        }
    };
    let write = admin_requests::write(service, caller.address, ids, op, &request);
    let outcome = timeout(time_limit, write).await.ok().flatten();
    answer(outcome, op, path)
}

/// Returns the response for the outcome of a write, which may be unknown.
fn answer(outcome: Option<ErrorCode>, op: OpCode, path: &str) -> Answer {
    match outcome {
        Some(ErrorCode::OK) => Ok(json(StatusCode::OK, &object! { "path": path })),
        Some(code) => {
            let (status, why) = explain(code, op);
            Err(text(status, format!("{why}\n")))
        }
        None => Err(text(
            StatusCode::SERVICE_UNAVAILABLE,
            "no leader has confirmed the write; it may or may not have been applied\n",
        )),
    }
}

/// Returns the HTTP status and the console's message for an error code.
fn explain(code: ErrorCode, op: OpCode) -> (StatusCode, String) {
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
        ErrorCode::BAD_ARGUMENTS => "invalid path",
        ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => "an ephemeral znode cannot have children",
        code => return (status, format!("the server rejected the write: {code}")),
    };
    (status, why.to_owned())
}
