//! Short tests of the server and the shell as real processes. The long ones are in `end_to_end`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod error_hints;
mod log_levels;
mod words;
