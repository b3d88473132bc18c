//! Socket writes that do not depend on a Tokio worker.

use std::io::{self, ErrorKind};

use tokio::net::TcpStream;

use crate::platform;

/// Retries a write that would block, bypassing Tokio. Once a socket was full, Tokio skips the
/// system call until a worker has polled for readiness, which blocked workers do not do.
pub(super) fn or_send_directly(
    written: io::Result<usize>,
    tcp: &TcpStream,
    bytes: &[u8],
) -> io::Result<usize> {
    match written {
        Err(error) if error.kind() == ErrorKind::WouldBlock => platform::send(tcp, bytes),
        written => written,
    }
}
