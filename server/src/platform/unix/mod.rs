//! What Linux and macOS share, as POSIX specifies it.

mod account;
mod files;
mod notify;
mod signals;
mod user;

use std::ffi::CStr;
use std::io;
use std::os::fd::AsRawFd;

use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use socket2::Socket;
use tokio::net::TcpStream;

pub(crate) use account::account;
pub(crate) use files::*;
pub(crate) use notify::{NotifySocket, is_stderr_journal, send_notification};
pub(crate) use signals::Signals;
pub(crate) use user::User;

use super::{Host, MAX_OPEN_FILES};

/// The error of a host without IPv6.
pub(crate) const NO_IPV6: i32 = Errno::AFNOSUPPORT.raw_os_error();

/// Returns whether the process or the system has reached its limit of open files.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Lets a listener bind a port whose earlier connections are still closing.
pub(crate) fn allow_rebinding(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// Returns true if the kernel holds input of a connection that has not been read.
pub(crate) fn has_unread_input(stream: &TcpStream) -> bool {
    rustix::io::ioctl_fionread(stream).is_ok_and(|bytes| bytes > 0)
}

/// Returns how many files were open when `stream` was created: the kernel assigns the lowest free
/// descriptor. `None` if descriptors are not numbered like that.
pub(crate) fn files_open_before(stream: &TcpStream) -> Option<u64> {
    stream.as_raw_fd().try_into().ok()
}

/// Returns the limit of open files, if there is one.
pub(crate) fn file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit of open files to the hard limit, as the JVM does. Its default is low for
/// the sake of programs that use `select`. Returns the resulting limit, if there is one.
pub(crate) fn raise_file_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = Some(maximum.unwrap_or(MAX_OPEN_FILES)).max(current);
    let raised = Rlimit {
        current: wanted,
        maximum,
    };
    if current.is_some() && setrlimit(Resource::Nofile, raised).is_ok() {
        wanted
    } else {
        current
    }
}

/// Returns the CPU time that the process has used, in seconds.
pub(crate) fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Describes the host.
pub(crate) fn host() -> Host {
    let system = rustix::system::uname();
    Host {
        name: Some(text(system.nodename())),
        system: text(system.sysname()),
        release: Some(text(system.release())),
        architecture: text(system.machine()),
    }
}

fn text(text: &CStr) -> String {
    text.to_string_lossy().into_owned()
}

/// Fails if this system cannot run `command`, which signals or inspects other processes.
pub(crate) fn require_process_control(_command: &str) -> io::Result<()> {
    Ok(())
}

/// Detaches this process from its terminal.
pub(crate) fn detach() {
    // This fails for a process group leader, which may keep its session and terminal.
    let _ = rustix::process::setsid();
}

/// Returns true if this user lacks the permission to stop process `pid`.
pub(crate) fn is_protected(pid: u32) -> bool {
    to_pid(pid).is_some_and(|pid| rustix::process::test_kill_process(pid) == Err(Errno::PERM))
}

/// Asks process `pid` to shut down. Succeeds if it has already exited.
pub(crate) fn terminate(pid: u32) -> io::Result<()> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "no such pid");
    match rustix::process::kill_process(to_pid(pid).ok_or_else(invalid)?, Signal::TERM) {
        Err(Errno::SRCH) => Ok(()),
        other => Ok(other?),
    }
}

fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}
