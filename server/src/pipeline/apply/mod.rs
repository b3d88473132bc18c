//! A write after its commit: applying it, and completing the requests that wait for it.

pub(super) mod applier;
pub(super) mod apply_jobs;
pub(super) mod apply_queue;
pub(super) mod commit_queue;
