//! Writes that are safe after a lost reply or a cancellation.

pub(crate) mod acl;
pub(crate) mod cleanup;
pub(crate) mod deletion;
pub(crate) mod if_version;
pub(crate) mod in_doubt;
pub(crate) mod last_write;
pub(crate) mod path_creation;
pub(crate) mod pending_update;
pub(crate) mod protect;
pub(crate) mod receipt_paths;
pub(crate) mod stored;
pub(crate) mod unused_path;
