//! Other processes. Only their existence is known: [`super::require_process_control`] rejects the
//! commands that depend on more.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::windows::io::{AsRawHandle, HandleOrNull, OwnedHandle};
use std::path::{Path, PathBuf};
use std::{io, iter};

use windows_sys::Win32::Foundation::WAIT_TIMEOUT;
use windows_sys::Win32::System::Threading::{
    OpenProcess, PROCESS_SYNCHRONIZE, WaitForSingleObject,
};

use crate::platform::FileId;

/// A process object is signaled once the process has exited ("Terminating a Process").
pub(crate) fn is_running(pid: u32) -> bool {
    // SAFETY: The result is null or a handle that nothing else owns.
    let process =
        unsafe { HandleOrNull::from_raw_handle(OpenProcess(PROCESS_SYNCHRONIZE, 0, pid)) };
    match OwnedHandle::try_from(process) {
        // SAFETY: `process` keeps the handle open.
        Ok(process) => unsafe { WaitForSingleObject(process.as_raw_handle(), 0) == WAIT_TIMEOUT },
        Err(_) => io::Error::last_os_error().kind() == io::ErrorKind::PermissionDenied,
    }
}

pub(crate) fn pids() -> impl Iterator<Item = u32> {
    iter::empty()
}

pub(crate) fn is_paused(_pid: u32) -> bool {
    false
}

pub(crate) fn is_java(_pid: u32) -> bool {
    false
}

pub(crate) fn arguments(_pid: u32) -> Vec<OsString> {
    Vec::new()
}

pub(crate) fn environment(_pid: u32) -> io::Result<Vec<String>> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn resident_bytes(_pid: u32) -> Option<u64> {
    None
}

pub(crate) fn working_directory(_pid: u32) -> Option<PathBuf> {
    None
}

pub(crate) fn resolve(_pid: u32, _path: &Path) -> Option<PathBuf> {
    None
}

pub(crate) fn has_open_for_writing(_pid: u32, _file: FileId) -> io::Result<bool> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn may_hold_lock(_pid: u32, _file: FileId) -> bool {
    true
}

/// See "Using `SO_REUSEADDR` and `SO_EXCLUSIVEADDRUSE`".
pub(crate) const BINDS_BESIDE_WILDCARD: bool = true;

pub(crate) fn listeners(_port: u16) -> Vec<(SocketAddr, Option<u32>)> {
    Vec::new()
}

pub(crate) fn addresses_of(_pid: u32) -> Vec<SocketAddr> {
    Vec::new()
}
