//! A write before its commit, whether it comes from a client or from the server.

pub(crate) mod admin_requests;
pub(super) mod batch;
pub(super) mod reaping;
pub(super) mod request_queue;
pub(super) mod resubmission;
pub(super) mod write_path;
