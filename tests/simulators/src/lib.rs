//! Two deterministic simulators that run the production code under faults drawn from a seed.
//!
//! The ensemble simulator checks Zab, the log and the tree. The recipe simulator checks the client
//! and the recipes, with scenarios for the published crate `quorate-simulation`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "test support: a failed step should panic and report its location"
)]

pub mod damage;
pub mod ensemble_simulator;
pub mod recipe_simulator;
