//! The limits that keep one client from starving the others.

pub(super) mod budget;
pub(super) mod limits;
pub(super) mod token_bucket;
