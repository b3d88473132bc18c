//! The sender and the parameters of a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;

use crate::admin::commands;

/// The sender of a request.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) address: SocketAddr,
    /// The subject of the certificate, if there is one.
    pub(super) subject: Option<String>,
    /// Set after authentication, which protects the connection from eviction.
    pub(super) is_authenticated: Arc<AtomicBool>,
}

/// Returns a parameter of the request's query, decoded.
pub(super) fn parameter(head: &Parts, name: &str) -> Option<String> {
    let value = commands::parameter(head.uri.query(), name)?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}
