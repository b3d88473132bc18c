//! The command `close_session`, which ends a client's session as if it had expired.

use hyper::StatusCode;
use hyper::http::request::Parts;
use quorate_proto::SessionId;
use tokio::time::timeout;

use super::body::{Answer, refusal, success};
use super::request::{Caller, parameter};
use crate::admin::json::object;
use crate::pipeline::Service;
use crate::pipeline::write::admin_requests;

const COMMAND: &str = "close_session";

/// Closes the session that the query names.
pub(super) async fn close(service: &Service, head: &Parts, caller: &Caller) -> Answer {
    let session = parameter(head, "session").and_then(|id| SessionId::parse(&id));
    let session = session.ok_or_else(|| {
        let why = "missing or invalid session id: expected ?session=0x1000a7bb10c0003";
        refusal(COMMAND, StatusCode::BAD_REQUEST, why)
    })?;
    let time_limit = service.config.admin_idle_timeout;
    let closed = timeout(time_limit, admin_requests::close_session(service, session)).await;
    match closed.ok().flatten() {
        Some(true) => {
            tracing::info!(%session, admin = %caller.address, "session closed on admin request");
            Ok(success(COMMAND, object! { "session": session.to_string() }))
        }
        Some(false) => {
            let why = format!(
                "no session {session}: it has ended, or is a local session of another server"
            );
            Err(refusal(COMMAND, StatusCode::NOT_FOUND, &why))
        }
        None => {
            let why = format!("the leader did not confirm the end of session {session}; retry");
            Err(refusal(COMMAND, StatusCode::SERVICE_UNAVAILABLE, &why))
        }
    }
}
