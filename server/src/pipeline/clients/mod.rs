//! The client ports, their connections, and authentication.

pub(super) mod auth;
pub(super) mod connection;
pub(super) mod connections;
pub(super) mod ports;
