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
mod types;

pub(crate) use types::{DiskSpace, FileId, Host, LockMode, Memory};

cfg_select! {
    target_os = "linux" => {
        mod linux;
        mod unix;
        pub(crate) use self::{linux::*, unix::*};
    }
    target_os = "macos" => {
        mod macos;
        mod unix;
        pub(crate) use self::{claimed_ports::reserve_port, macos::*, unix::*};
    }
    windows => {
        mod windows;
        pub(crate) use self::{claimed_ports::reserve_port, windows::*};
    }
    _ => {
        compile_error!("quorate-server supports only Linux, macOS and Windows");
    }
}
