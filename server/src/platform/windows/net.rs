//! Sockets.

use std::io;
use std::mem::MaybeUninit;
use std::os::windows::io::AsRawSocket;
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::net::TcpStream;
use windows_sys::Win32::Networking::WinSock::{
    IPPROTO_TCP, SOCKET, TCP_MAXRT, WSAEAFNOSUPPORT, setsockopt,
};

pub(crate) const NO_IPV6: i32 = WSAEAFNOSUPPORT;

/// That is the default. `SO_REUSEADDR` would let two servers listen on one port ("Using
/// SO_REUSEADDR and SO_EXCLUSIVEADDRUSE").
pub(crate) fn allow_rebinding(_socket: &Socket) -> io::Result<()> {
    Ok(())
}

/// Tokio's sockets are nonblocking.
pub(crate) fn has_unread_input(stream: &TcpStream) -> bool {
    let peeked = SockRef::from(stream).peek(&mut [MaybeUninit::uninit()]);
    peeked.is_ok_and(|bytes| bytes > 0)
}

pub(crate) fn files_open_before(_stream: &TcpStream) -> Option<u64> {
    None
}

pub(crate) fn send(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    SockRef::from(stream).send(bytes)
}

/// `TCP_MAXRT` limits retransmissions, in seconds ("IPPROTO_TCP socket options").
pub(crate) fn set_send_timeout(socket: &SockRef<'_>, time_limit: Duration) -> io::Result<()> {
    let seconds = i32::try_from(time_limit.as_millis().div_ceil(1000)).unwrap_or(i32::MAX);
    let value = &raw const seconds;
    let len = size_of_val(&seconds) as i32;
    let socket = socket.as_raw_socket() as SOCKET;
    // SAFETY: The caller keeps the socket open, and `value` points to `len` bytes that outlive the
    // call.
    match unsafe { setsockopt(socket, IPPROTO_TCP, TCP_MAXRT, value.cast(), len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// There is no option for the retransmission backoff.
pub(crate) fn retransmit_promptly(_socket: &SockRef<'_>) -> io::Result<()> {
    Ok(())
}
