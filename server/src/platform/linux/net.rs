//! Sockets.

use std::ffi::{OsStr, OsString};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;

/// Picks a free TCP port, and reserves it until the returned socket is dropped. The kernel never
/// assigns a bound port as an ephemeral one, but a listener can still bind it explicitly.
pub(crate) fn reserve_port(host: IpAddr) -> io::Result<(Socket, SocketAddr)> {
    let address = SocketAddr::new(host, 0);
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.bind(&address.into())?;
    socket.set_reuse_address(true)?;
    let bound = socket.local_addr()?.as_socket();
    Ok((socket, bound.ok_or(io::ErrorKind::AddrNotAvailable)?))
}

/// Writes to a connection, bypassing Tokio. Never raises SIGPIPE.
pub(crate) fn send(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    SockRef::from(stream).send_with_flags(bytes, libc::MSG_NOSIGNAL)
}

/// Makes a connection fail when sent data stays unacknowledged for `time_limit`.
pub(crate) fn set_send_timeout(socket: &SockRef<'_>, time_limit: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(time_limit))
}

/// Shortens the stalls that packet loss causes on a connection with little traffic.
pub(crate) fn retransmit_promptly(socket: &SockRef<'_>) -> io::Result<()> {
    // With few packets in flight, only the retransmission timer repairs a loss, and its exponential
    // backoff turns five losses in a row into six seconds without a commit. Linear timeouts postpone
    // the backoff, except under BBR; the cap limits it, but needs Linux 6.15.
    socket.set_tcp_thin_linear_timeouts(true)?;
    cap_retransmission_timeout(socket)
}

/// Limits the retransmission timeout to a second, the kernel's minimum, if the kernel can.
fn cap_retransmission_timeout(socket: &SockRef<'_>) -> io::Result<()> {
    /// From `linux/tcp.h`; the `libc` crate does not export it.
    const TCP_RTO_MAX_MS: libc::c_int = 44;

    let millis: libc::c_int = 1_000;
    let value = &raw const millis;
    let len = size_of_val(&millis) as libc::socklen_t;
    let fd = socket.as_raw_fd();
    #[allow(unsafe_code, reason = "there is no safe interface to this option")]
    // SAFETY: `socket` keeps `fd` open, and `value` points to `len` bytes that outlive the call.
    let result =
        unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, TCP_RTO_MAX_MS, value.cast(), len) };
    match (result, io::Error::last_os_error()) {
        (-1, error) if error.raw_os_error() != Some(libc::ENOPROTOOPT) => Err(error),
        _ => Ok(()),
    }
}

/// The name of an abstract socket, which needs no directory and leaves no file behind.
pub(crate) struct SocketName(OsString);

impl SocketName {
    /// Binds a socket that a process of any user can send to.
    pub(crate) fn bind() -> io::Result<(UnixDatagram, SocketName)> {
        let name = OsString::from(format!("@quorate-start-{}", std::process::id()));
        let socket = UnixDatagram::bind_addr(&SocketName::address(&name)?)?;
        Ok((socket, SocketName(name)))
    }

    /// Parses a path, or an abstract name that starts with `@`.
    pub(crate) fn address(name: &OsStr) -> io::Result<net::SocketAddr> {
        match name.to_str().and_then(|name| name.strip_prefix('@')) {
            Some(name) => net::SocketAddr::from_abstract_name(name),
            None => net::SocketAddr::from_pathname(name),
        }
    }

    pub(crate) fn as_os_str(&self) -> &OsStr {
        &self.0
    }
}
