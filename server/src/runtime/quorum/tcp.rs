//! Establishes and configures TCP connections between members.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::dial::{self, Failures};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::resolver;
use crate::config::HostPort;
use crate::platform;

/// The minimum and maximum keep-alive interval that the kernel accepts.
const PROBE_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30_000));

/// Connects to the addresses of a server until the handshake with one of them succeeds. The timeout
/// `time_limit` applies to each step and to each name lookup.
///
/// Both functions get the host name. `prepare` runs before each connection, so that the server does
/// not wait for it, and `handshake` also gets its result.
pub(super) async fn dial<L, T, P, H>(
    candidates: Vec<HostPort>,
    time_limit: Duration,
    prepare: impl Fn(String) -> P,
    handshake: impl Fn(String, L, TcpStream) -> H,
) -> io::Result<(T, SocketAddr)>
where
    P: Future<Output = io::Result<L>>,
    H: Future<Output = io::Result<T>>,
{
    let mut failures = Failures::default();
    let mut tried = HashSet::new();
    for HostPort { host, port, .. } in candidates {
        let mut untried = match resolver::SYSTEM.resolve(&host, port, time_limit).await {
            Ok(addresses) => addresses,
            Err(error) => {
                failures.add(&host, error);
                continue;
            }
        };
        untried.retain(|address| tried.insert(*address));
        while let Some(first) = untried.first() {
            let prepared = match within(time_limit, prepare(host.clone())).await {
                Ok(prepared) => prepared,
                Err(error) => {
                    failures.add(first, error);
                    break;
                }
            };
            let (stream, address) = match dial::connect(&untried, time_limit).await {
                Ok(connected) => connected,
                Err(unreachable) => {
                    failures.append(unreachable);
                    break;
                }
            };
            match within(time_limit, handshake(host.clone(), prepared, stream)).await {
                Ok(connected) => return Ok((connected, address)),
                Err(error) => failures.add(address, error),
            }
            untried.retain(|other| *other != address);
        }
    }
    Err(failures.into_error())
}

async fn within<T>(
    time_limit: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let outcome = timeout(time_limit, step).await;
    outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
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
        let hang = |_| std::future::pending::<io::Result<()>>();
        let dialed = dial(server, Duration::ZERO, hang, |_, (), _| async { Ok(()) });
        let error = dialed.await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(error.to_string(), "127.0.0.1:3888: timed out");
    }

    #[tokio::test]
    async fn error_names_every_address_that_has_failed() {
        let closed = quorate_testkit::ports::free_port();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let open = listener.local_addr().unwrap().port();
        let server = [open, closed].map(|port| HostPort::new("127.0.0.1", port));
        let prepare = |_| async { Ok(()) };
        let fail = |_, (), _| async { Err::<(), _>(io::Error::other("closed early")) };
        let dialed = dial(server.into(), quorate_testkit::PATIENCE, prepare, fail);
        let error = dialed.await.unwrap_err().to_string();
        let expected =
            format!("127.0.0.1:{open}: closed early; 127.0.0.1:{closed}: Connection refused");
        assert!(error.starts_with(&expected), "{error}");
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
