//! The views of a cluster for clients that are neither masters nor workers.

pub(super) mod overview;
pub(super) mod owners;
