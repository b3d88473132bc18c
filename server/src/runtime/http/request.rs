//! The sender and the parameters of a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use hyper::http::request::Parts;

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
    commands::parameter(head.uri.query(), name)
}
