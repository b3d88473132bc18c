//! Tests against Apache ZooKeeper, Curator, the C client and kazoo, which `.ci/run` installs.
//!
//! `cargo test` runs them only with `--test interop`.
#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod apache;
mod certificates;
mod clients;
mod comparison;
mod contention;
mod differential;
mod histories;
mod import;
mod kerberos;
mod mixed;
mod mixed_restarts;
mod overload;
mod random_use;
mod recipes;
mod rollback;
mod secure;
mod single_usage;
mod words;
