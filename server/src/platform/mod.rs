//! Everything that differs between Linux, macOS and Windows.
//!
//! Each system's folder defines the same items; `unix` holds those that Linux and macOS share. The
//! Linux items carry the documentation, and the others cite the source of their behavior.

#![cfg_attr(
    not(feature = "program"),
    allow(
        dead_code,
        unused_imports,
        reason = "only the program manages processes"
    )
)]

#[cfg(any(not(target_os = "linux"), test))]
mod claimed_ports;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod types;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(not(any(target_os = "linux", target_os = "macos", windows)))]
compile_error!("quorate-server supports only Linux, macOS and Windows");

#[cfg(not(target_os = "linux"))]
pub(crate) use claimed_ports::reserve_port;
#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(target_os = "macos")]
pub(crate) use macos::*;
pub(crate) use types::{DiskSpace, FileId, Host, LockMode, Memory};
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;
