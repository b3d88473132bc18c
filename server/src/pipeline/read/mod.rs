//! The requests that need no transaction.

pub(super) mod multi_read;
pub(super) mod reads;
