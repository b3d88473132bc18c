//! Converts the results of Win32 functions.

use std::io;

use windows_sys::core::BOOL;

/// Converts the result of a function that returns zero and sets the last error when it fails.
pub(super) fn check(result: BOOL) -> io::Result<()> {
    match result {
        0 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Joins the halves of a 64-bit number.
pub(super) fn join(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}
