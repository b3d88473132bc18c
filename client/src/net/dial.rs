//! Connecting to a server: name resolution, TCP and the handshake (spec: client behaviour, section
//! 3).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{ConnectRequest, ConnectResponse, SessionId, frame};
use tokio::time::{Instant, sleep, timeout};

use crate::connect_string::Server;
use crate::net::error::ConnectError;
use crate::net::reconnect::Limit;
use crate::net::reconnect::Timing;
use crate::net::resolver::ServerNames;
#[cfg(feature = "tls")]
use crate::net::tls;
use crate::net::transport::{Address, Security, Transport, shuffled};
use crate::net::wire::{Wire, invalid};
use crate::suspension::Suspension;

/// The session parameters that the client sends in the handshake.
#[derive(Clone)]
pub(crate) struct HandshakeParams {
    /// The session to resume; `None` requests a new one.
    pub(crate) session: Option<(SessionId, [u8; 16])>,
    pub(crate) last_zxid: i64,
    pub(crate) timeout: Duration,
    pub(crate) read_only: bool,
}

/// The result of a successful handshake.
pub(crate) struct Handshake {
    pub(crate) wire: Wire<Transport>,
    pub(crate) session: (SessionId, [u8; 16]),
    /// Whether the session existed before.
    pub(crate) is_resumed: bool,
    pub(crate) timeout: Duration,
    pub(crate) read_only: bool,
    /// The address of the server.
    pub(crate) server: Address,
    /// The number of hosts that the server's name resolves to.
    pub(crate) hosts: usize,
    /// When the handshake was sent. The server's session timer starts no earlier than this.
    pub(crate) sent_at: Instant,
    /// The time from the first packet to the address until the end of the login.
    pub(crate) took: Duration,
}

impl Handshake {
    /// Returns the intervals of the connection's timers.
    pub(crate) fn timing(&self) -> Timing {
        let timing = Timing::new(self.timeout);
        // No middlebox closes a simulated connection, and a simulated year should take few steps.
        #[cfg(feature = "simulation")]
        if matches!(self.wire.stream, Transport::Simulated(_)) {
            let heartbeat = timing.heartbeat.max(self.timeout / 100);
            return Timing {
                heartbeat,
                ..timing
            };
        }
        timing
    }
}

/// Connects to the first address of a server that accepts the session. Addresses in `last` are
/// tried after the others.
pub(crate) async fn dial(
    server: &Server,
    names: &ServerNames,
    security: &Security,
    params: &HandshakeParams,
    limit: Limit,
    last: &[SocketAddr],
) -> Result<Handshake, ConnectError> {
    let mut addresses = tokio::select! {
        biased;
        addresses = security.resolve(server) => addresses?,
        () = names.time_to_skip() => return Err(slow_lookup(server).into()),
        () = sleep(limit.within) => return Err(slow_lookup(server).into()),
    };
    let is_last = |address: &Address| address.is_some_and(|address| last.contains(&address));
    addresses.sort_by_key(is_last);
    // The addresses may be from an earlier lookup, and a host that is gone never responds.
    let mut addresses = tokio::select! {
        biased;
        outcome = dial_each(server, &addresses, security, params, limit) => return outcome,
        moved = names.moved(server, &addresses) => shuffled(moved),
    };
    addresses.sort_by_key(is_last);
    dial_each(server, &addresses, security, params, limit).await
}

/// Tries the addresses in turn, giving each its share of the time limit.
async fn dial_each(
    server: &Server,
    addresses: &[Address],
    security: &Security,
    params: &HandshakeParams,
    limit: Limit,
) -> Result<Handshake, ConnectError> {
    let begun = Instant::now();
    let hosts = hosts(addresses);
    let mut refused = None;
    for (tried, address) in addresses.iter().enumerate() {
        let within = limit.share(begun.elapsed(), addresses.len() - tried, hosts);
        let attempt = handshake(server, *address, security, params, within);
        let outcome = timeout(within, attempt).await;
        match outcome.unwrap_or_else(|_| Err(timed_out(within).into())) {
            Ok(attached) => return Ok(Handshake { hosts, ..attached }),
            Err(ConnectError::Expired) => return Err(ConnectError::Expired),
            // An authentication failure is more informative than an unreachable address.
            Err(ConnectError::Unreachable(_))
                if matches!(refused, Some(ConnectError::Denied(_))) => {}
            Err(other) => refused = Some(other),
        }
    }
    let nowhere = || io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    Err(refused.unwrap_or_else(|| nowhere().into()))
}

/// Estimates the number of hosts behind these addresses. One host may have both an IPv4 and an IPv6
/// address.
fn hosts(addresses: &[Address]) -> usize {
    let is_old = |address: &&Address| address.is_none_or(|address| address.is_ipv4());
    let old = addresses.iter().filter(is_old).count();
    old.max(addresses.len() - old)
}

/// Returns the error for an attempt that ended before the lookup did.
fn slow_lookup(server: &Server) -> io::Error {
    let reason = format!(
        "lookup of {} has not finished: the name server is slow or down",
        server.host
    );
    io::Error::new(io::ErrorKind::TimedOut, reason)
}

/// Returns the error for an attempt that took too long.
fn timed_out(within: Duration) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("no connection within {within:?}"),
    )
}

/// Connects to an address, and performs the handshake. The caller cancels it after `within`.
async fn handshake(
    server: &Server,
    address: Address,
    security: &Security,
    params: &HandshakeParams,
    within: Duration,
) -> Result<Handshake, ConnectError> {
    let started = Instant::now();
    let kerberos = match &security.kerberos {
        // The shorter limit expires first, so that the error names the KDC.
        Some(kerberos) => Some((kerberos, kerberos.begin(server, within / 2).await?)),
        None => None,
    };
    let stream = security.open(server, address).await?;
    let mut wire = Wire::new(stream);
    frame::write(wire.output(), |out| params.request().encode(out));
    let suspension = Suspension::now();
    let sent_at = Instant::now();
    let response = wire.exchange().await;
    // The server verifies the client certificate after the client has finished its part of the TLS
    // handshake, so a rejection shows up here.
    #[cfg(feature = "tls")]
    let response = response.map_err(|error| tls::explain(server, error));
    let response = response.map_err(explain)?;
    let response = ConnectResponse::from_slice(&response).map_err(invalid)?;
    let (session, timeout) = params.accept(&response)?;
    if let Some((kerberos, begun)) = kerberos {
        kerberos.authenticate(server, &mut wire, begun).await?;
    } else if let Some(sasl) = &security.sasl {
        sasl.authenticate(server, &mut wire).await?;
    }
    // The server's session timer keeps running while this machine is suspended.
    let sent_at = sent_at.checked_sub(suspension.since());
    let sent_at = sent_at.ok_or_else(|| io::Error::other("the machine was suspended"))?;
    Ok(Handshake {
        wire,
        session,
        is_resumed: params.session.is_some(),
        timeout,
        read_only: response.read_only.unwrap_or(false),
        server: address,
        hosts: 1,
        sent_at,
        took: started.elapsed(),
    })
}

/// Adds the usual causes to the error for a connection that was closed during the handshake.
fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(
            error.kind(),
            "the server closed the connection during the handshake: it has no leader, has too \
             many connections from this host (maxClientCnxns), or is behind the client's last \
             zxid, or this is a quorum or election port (2888, 3888)",
        ),
        _ => error,
    }
}

impl HandshakeParams {
    fn request(&self) -> ConnectRequest<'_> {
        let (id, password) = match &self.session {
            Some((id, password)) => (id.0, &password[..]),
            None => (0, &[0; 16][..]),
        };
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: self.last_zxid,
            timeout: i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX),
            session_id: id,
            password: Some(password),
            read_only: Some(self.read_only),
        }
    }

    fn accept(
        &self,
        response: &ConnectResponse<'_>,
    ) -> Result<((SessionId, [u8; 16]), Duration), ConnectError> {
        let id = SessionId(response.session_id);
        let timeout = u64::try_from(response.timeout).unwrap_or(0);
        match &self.session {
            Some((requested, _)) if timeout == 0 || *requested != id => {
                return Err(ConnectError::Expired);
            }
            None if timeout == 0 => {
                let error = io::Error::other("the server did not open a session");
                return Err(error.into());
            }
            _ => {}
        }
        let password = response
            .password
            .and_then(|password| password.try_into().ok())
            .ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    "invalid handshake response: the session password is not 16 bytes long",
                )
            })?;
        Ok(((id, password), Duration::from_millis(timeout)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::soon;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time;

    use super::*;
    use crate::net::reconnect::{History, plan};

    const T: Duration = Duration::from_secs(60);

    /// Accepts a connection and grants a session.
    async fn welcome(listener: &TcpListener) {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut hello = [0; 49];
        stream.read_exact(&mut hello).await.unwrap();
        let response = ConnectResponse {
            protocol_version: 0,
            timeout: 3000,
            session_id: 7,
            password: Some(&[0; 16]),
            read_only: Some(false),
        };
        let mut out = Vec::new();
        frame::write(&mut out, |out| response.encode(out));
        stream.write_all(&out).await.unwrap();
    }

    #[tokio::test]
    async fn dial_moves_past_an_unresponsive_address_of_the_same_name() {
        let listen = || TcpListener::bind("127.0.0.1:0");
        let (silent, serving) = (listen().await.unwrap(), listen().await.unwrap());
        let addresses = [&silent, &serving].map(|server| server.local_addr().ok());
        let server = Server {
            host: "zk".into(),
            port: 2181,
        };
        let params = HandshakeParams {
            session: None,
            last_zxid: 0,
            timeout: T,
            read_only: false,
        };
        let history = History {
            servers: 1,
            untried: false,
            failures: 0,
            slow_failures: 0,
            is_overtaken: false,
            fastest: None,
            is_held: false,
            timeout: T,
            silence: Some(T / 3),
            short_lived: 0,
        };
        let limit = plan(&history, 0.0).limit;
        let servers = async {
            let _unanswered = silent.accept().await.unwrap();
            // Skip the first address's share of the time limit.
            time::pause();
            time::advance(limit.within / 2).await;
            time::resume();
            welcome(&serving).await;
        };
        let security = Security::default();
        let dialled = dial_each(&server, &addresses, &security, &params, limit);
        // Without sharing, the first address would use up the whole time limit.
        let dialled = async { timeout(limit.within, dialled).await };
        let (attached, ()) = soon(
            "the other host",
            Box::pin(async { tokio::join!(dialled, servers) }),
        )
        .await;
        let Ok(Ok(attached)) = attached else {
            panic!("the second address was not tried in time");
        };
        assert_eq!((attached.server, attached.hosts), (addresses[1], 2));
    }
}
