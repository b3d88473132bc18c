//! Turns writes into transactions. Each request is validated against the tree and the pending
//! changes, assigned a zxid, and encoded once in its log format.
//!
//! All validation happens here, so applying a transaction that has a zxid never fails (spec: client
//! protocol, section 5; server semantics, section 1).

mod acl;
mod log_limit;
mod memory;
mod paths;
mod pending;
mod preparer;
mod quota_refusals;
mod request;
mod rules;

pub use preparer::{Preparer, Requester, ServerWrite};
pub(crate) use quota_refusals::QuotaRefusals;
pub(crate) use request::ClientWrite;
pub use request::{
    Asked, Operation, WantedStats, body_without_stats, is_newer_than_3_4, is_write,
    makes_ephemerals, without_stat,
};
pub use rules::Rules;
