//! Sockets.

use std::ffi::{OsStr, c_int};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::time::Duration;

use socket2::SockRef;
use tempfile::TempDir;
use tokio::net::TcpStream;

/// `mio` and `socket2` set `SO_NOSIGPIPE`, and an accepted socket inherits it from its listener
/// (`bsd/kern/uipc_socket2.c`).
pub(crate) fn send(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    SockRef::from(stream).send(bytes)
}

/// Two options of `bsd/netinet/tcp.h` together equal `TCP_USER_TIMEOUT`. They take seconds, which
/// `tcp_ctloutput` converts to milliseconds without checking for overflow.
pub(crate) fn set_send_timeout(socket: &SockRef<'_>, time_limit: Duration) -> io::Result<()> {
    /// Limits how long the peer's window may stay closed.
    const PERSIST_TIMEOUT: c_int = 0x40;
    /// Limits how long data is retransmitted.
    const TCP_RXT_CONNDROPTIME: c_int = 0x80;

    let seconds = time_limit.as_millis().div_ceil(1000);
    let seconds = seconds.min(c_int::MAX as u128 / 1000) as c_int;
    let value = &raw const seconds;
    let len = size_of::<c_int>() as libc::socklen_t;
    let fd = socket.as_raw_fd();
    for option in [PERSIST_TIMEOUT, TCP_RXT_CONNDROPTIME] {
        #[allow(unsafe_code, reason = "there is no safe interface to these options")]
        // SAFETY: `socket` keeps `fd` open, and `value` points to `len` bytes that outlive the call.
        let result = unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, option, value.cast(), len) };
        if result == -1 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// There is no option for the retransmission backoff.
pub(crate) fn retransmit_promptly(_socket: &SockRef<'_>) -> io::Result<()> {
    Ok(())
}

/// The path of a socket, which is removed on drop. There are no abstract sockets.
pub(crate) struct SocketName {
    path: PathBuf,
    _dir: TempDir,
}

impl SocketName {
    pub(crate) fn bind() -> io::Result<(UnixDatagram, SocketName)> {
        // Not in `TMPDIR`: it is private, and may be too long for the 104 bytes of `sun_path`.
        let dir = TempDir::with_prefix_in("quorate-start-", "/tmp")?;
        fs::set_permissions(&dir, Permissions::from_mode(0o711))?;
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        Ok((socket, SocketName { path, _dir: dir }))
    }

    pub(crate) fn address(name: &OsStr) -> io::Result<SocketAddr> {
        SocketAddr::from_pathname(name)
    }

    pub(crate) fn as_os_str(&self) -> &OsStr {
        self.path.as_os_str()
    }
}
