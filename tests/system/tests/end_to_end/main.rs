//! End-to-end tests that span several crates and need only the Rust toolchain.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod abstention;
mod deploys;
mod differential_replay;
mod docs;
mod earlier_versions;
mod embedded;
mod ensemble;
mod error_hints;
mod faults;
mod hostile;
mod layering;
mod log_levels;
mod manual;
mod outcomes;
mod quorum_faults;
mod reconnects;
mod recovery;
mod replica;
mod security;
mod session_file;
mod suspension;
mod targets;
mod unauthenticated_peers;
mod undo;
mod words;

// `--features peers` adds the tests of `--test interop` to a plain `cargo test`.
#[cfg(feature = "peers")]
#[path = "../interop/main.rs"]
mod interop;
