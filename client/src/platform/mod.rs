//! Everything that differs between operating systems.

mod clocks;
mod files;
mod host;

pub(crate) use clocks::{time_awake, time_since_boot};
pub(crate) use files::{file_identity, is_unlinked, make_private, open_private};
pub(crate) use host::host_name;
