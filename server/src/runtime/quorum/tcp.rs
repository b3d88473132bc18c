//! Establishes and configures TCP connections between members.

use std::collections::HashSet;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::resolver;
use super::security::is_permanent;
use crate::config::HostPort;
use crate::platform;

/// The minimum and maximum keep-alive interval that the kernel accepts.
const PROBE_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30_000));

/// Calls `connect` with each host name and address of a server until one succeeds. The timeout
/// `time_limit` applies to each attempt and to each name lookup.
pub(super) async fn dial<T, F: Future<Output = io::Result<T>>>(
    candidates: Vec<HostPort>,
    time_limit: Duration,
    connect: impl Fn(String, SocketAddr) -> F,
) -> io::Result<T> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the server has no known address");
    let mut tried = HashSet::new();
    for HostPort { host, port, .. } in candidates {
        let addresses = match resolver::SYSTEM.resolve(&host, port, time_limit).await {
            Ok(addresses) => addresses,
            Err(error) => {
                failure = with_target(&host, error);
                continue;
            }
        };
        for address in addresses {
            if !tried.insert(address) {
                continue;
            }
            let error = match timeout(time_limit, connect(host.clone(), address)).await {
                Ok(Ok(connected)) => return Ok(connected),
                Ok(Err(error)) => error,
                Err(_) => io::ErrorKind::TimedOut.into(),
            };
            failure = with_target(&address, error);
        }
    }
    Err(failure)
}

/// Adds the name or the address to a network error. A rejected handshake keeps its text, by which
/// callers recognize its repetitions.
fn with_target(target: &dyn Display, error: io::Error) -> io::Error {
    if error.get_ref().is_some() && is_permanent(&error) {
        return error;
    }
    io::Error::new(error.kind(), format!("{target}: {error}"))
}

/// Configures a connection for low latency, and makes it fail when the other host has acknowledged
/// nothing for about `time_limit`, even if this end only reads.
pub(super) fn adjust(stream: &TcpStream, time_limit: Duration) {
    if let Err(error) = set_options(&SockRef::from(stream), time_limit) {
        tracing::debug!(%error, "failed to set the TCP options of a connection between members");
    }
}

fn set_options(socket: &SockRef<'_>, time_limit: Duration) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    platform::set_send_timeout(socket, time_limit)?;
    let pause = (time_limit / 4).clamp(PROBE_INTERVALS.0, PROBE_INTERVALS.1);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(pause).with_interval(pause))?;
    platform::retransmit_promptly(socket)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn timeout_names_the_address() {
        let server = vec![HostPort::new("127.0.0.1", 3888)];
        let hang = |_, _| std::future::pending::<io::Result<()>>();
        let error = dial(server, Duration::ZERO, hang).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(error.to_string(), "127.0.0.1:3888: timed out");
    }

    /// A failure is only logged, and would leave the remaining options unset.
    #[test]
    fn kernel_accepts_every_option() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = SockRef::from(&stream);
        for seconds in [1, 1_000_000] {
            let time_limit = Duration::from_secs(seconds);
            set_options(&socket, time_limit).unwrap();
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(time_limit));
        }
        assert!(socket.tcp_thin_linear_timeouts().unwrap());
    }
}
