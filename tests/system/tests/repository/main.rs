//! Checks of the repository itself: its links, its layering and its manifests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod commands;
mod docs;
mod layering;
mod targets;
