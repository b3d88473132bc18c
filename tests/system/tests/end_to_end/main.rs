//! End-to-end tests that span several crates and need only the Rust toolchain.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod abstention;
mod balancer;
mod data_commands;
mod deploys;
mod differential_replay;
mod dual_stack;
mod embedded;
mod ensemble;
mod faults;
mod hostile;
mod manual;
mod outcomes;
mod quorum_faults;
mod reconnects;
mod recovery;
mod replica;
mod security;
mod session_file;
mod suspension;
mod unauthenticated_peers;
mod undo;
mod whole_service;
