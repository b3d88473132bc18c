//! Everything that differs between operating systems.

use std::fs;

use crate::error::{Cause, Error};

/// Fails on macOS and Windows. Their system libraries lack the extensions, and their ports of MIT
/// Kerberos use other struct layouts or calling conventions. Also fails in a static musl program,
/// which cannot load any library.
pub(crate) fn require_support() -> Result<(), Error> {
    if cfg!(any(windows, target_vendor = "apple")) {
        let what = "Kerberos is not supported on macOS and Windows";
        return Err(Error::new(Cause::Unsupported, what));
    }
    if cfg!(all(target_env = "musl", target_feature = "crt-static")) {
        let what = "Kerberos is not supported in statically linked programs";
        return Err(Error::new(Cause::Unsupported, what));
    }
    Ok(())
}

/// Returns true if this process is known to have a single thread.
pub(crate) fn is_single_threaded() -> bool {
    matches!(fs::read_dir("/proc/self/task").map(Iterator::count), Ok(1))
}
