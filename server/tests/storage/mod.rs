//! Tests storage against Apache ZooKeeper's data directories, corrupt files and failing disks.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "the helpers of a test fail it like the test itself"
)]

mod cases;
mod crash;
mod damage;
mod disks;
mod failed_fsync;
mod fixtures;
mod fuzzy;
mod golden;
mod links;
mod log_dir;
mod membership;
mod renamed;
mod restore;
mod stream;
mod support;
mod unsynced;
mod watermarks;
mod writer;
mod writing;
