//! HTTP response helpers.

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Response, StatusCode};
use tokio::task::spawn_blocking;

use crate::admin::commands;
use crate::admin::json::Json;

/// A response body, buffered or streamed.
pub(super) type Body = BoxBody<Bytes, io::Error>;

/// A success or error response.
pub(super) type Answer = Result<Response<Body>, Response<Body>>;

/// Returns an uncacheable response with the given content type.
pub(super) fn page(
    status: StatusCode,
    content_type: &'static str,
    content: impl Into<Bytes>,
) -> Response<Body> {
    let whole = Full::new(content.into()).map_err(|never| match never {});
    with_head(status, content_type, whole.boxed())
}

/// Returns a response with this body.
pub(super) fn with_head(
    status: StatusCode,
    content_type: &'static str,
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response = with_header(response, CONTENT_TYPE, content_type);
    response = with_header(response, CACHE_CONTROL, "no-store");
    // Browsers must not interpret znode data as HTML.
    with_header(response, X_CONTENT_TYPE_OPTIONS, "nosniff")
}

/// Adds a header to a response.
pub(super) fn with_header(
    mut response: Response<Body>,
    name: HeaderName,
    value: &'static str,
) -> Response<Body> {
    let value = HeaderValue::from_static(value);
    response.headers_mut().insert(name, value);
    response
}

/// Returns plain text.
pub(super) fn text(status: StatusCode, text: impl Into<String>) -> Response<Body> {
    page(status, "text/plain; charset=utf-8", text.into())
}

pub(super) fn json(status: StatusCode, json: &Json) -> Response<Body> {
    page(status, "application/json", json.to_string())
}

/// Returns the response to a successful command.
pub(super) fn success(command: &str, answer: Json) -> Response<Body> {
    json(StatusCode::OK, &commands::finish(command, Ok(answer)))
}

/// Returns the error response to a command.
pub(super) fn refusal(command: &str, status: StatusCode, why: &str) -> Response<Body> {
    json(status, &commands::finish(command, Err(why.to_owned())))
}

/// Runs slow or blocking work on the blocking thread pool.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response<Body>> {
    let done = spawn_blocking(work).await;
    done.map_err(|_| {
        let what = "internal server error; this is a bug, see the server log\n";
        text(StatusCode::INTERNAL_SERVER_ERROR, what)
    })
}
