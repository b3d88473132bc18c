//! Files and processes on Linux and macOS.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::Pid;
use rustix::time::{ClockId, clock_gettime};
use tokio::signal::unix::{SignalKind, signal};

/// The environment variable that names the home directory.
pub(crate) const HOME: &str = "HOME";

/// A descendant of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) group: i32,
}

/// Fails if this system lacks `lock`, `elect` and `bench`.
pub(crate) fn check_available(_command: &str) -> io::Result<()> {
    Ok(())
}

/// Creates a new file that only its owner can read.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Returns standard input, without its lock and buffer.
pub(crate) fn clone_stdin() -> io::Result<File> {
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

/// Returns whether a pipe or file on standard input has data. Consumes none, because it may belong
/// to the calling script.
pub(crate) fn has_unread_input() -> bool {
    let input = io::stdin();
    !input.is_terminal() && rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0)
}

/// Returns the CPU time of this process.
pub(crate) fn own_cpu() -> io::Result<Duration> {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).map_err(io::Error::other)
}

/// Handles SIGTERM from now on, and returns a future that completes when it arrives.
pub(crate) fn terminated() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        terminate.recv().await;
    })
}
