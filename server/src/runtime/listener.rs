//! Listening TCP sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, UdpSocket};
use std::sync::OnceLock;
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::platform::{self, NO_IPV6};

/// The length of the accept queue, unless it is configured.
const DEFAULT_BACKLOG: u32 = 1024;
/// The backoff after `accept` fails for lack of resources.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The interval between attempts to bind a port.
pub(crate) const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A listening socket. On Linux, its port can be bound again as soon as it is dropped.
#[derive(Debug)]
pub(crate) struct Listener {
    /// Empty while a [twin](Listener::bind_twin) waits for its address.
    socket: OnceLock<TcpListener>,
    address: SocketAddr,
}

impl Listener {
    /// Binds a port. As in Java, either wildcard address accepts both IPv4 and IPv6, or only IPv4 on
    /// a host without IPv6.
    pub(crate) fn bind(wanted: SocketAddr, backlog: Option<u32>) -> io::Result<Self> {
        let bind = |address| listen(address, backlog.unwrap_or(DEFAULT_BACKLOG));
        let is_ipv4_wildcard = wanted.ip() == Ipv4Addr::UNSPECIFIED;
        let socket = if is_ipv4_wildcard {
            bind((Ipv6Addr::UNSPECIFIED, wanted.port()).into()).or_else(|_| bind(wanted))
        } else {
            bind(wanted).or_else(|error| bind(ipv4_fallback(wanted, &error).ok_or(error)?))
        }?;
        let mut address = socket.local_addr()?;
        if is_ipv4_wildcard {
            address.set_ip(wanted.ip());
        }
        let socket = socket.into();
        Ok(Listener { socket, address })
    }

    /// Binds a quorum or election port on the [IPv4 address](crate::config::ipv4_twin) of its name.
    ///
    /// This never fails, because the server may be reachable without that address. The host may
    /// also get it later, so [`Listener::accept`] retries.
    pub(crate) fn bind_twin(address: SocketAddr) -> Self {
        Listener::bind(address, None).unwrap_or_else(|error| {
            tracing::warn!(
                %address, %error,
                "cannot listen on the IPv4 address of this server's name, so peers can connect only \
                 over IPv6; retrying"
            );
            let socket = OnceLock::new();
            Listener { socket, address }
        })
    }

    /// Returns the bound address. If `0.0.0.0` was requested, returns that even for a dual-stack
    /// socket, because a local client cannot connect to `::` while IPv6 is disabled.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for the next connection, and retries after errors. Cancel safe.
    pub(crate) async fn accept(&self) -> (TcpStream, SocketAddr) {
        let socket = self.bound().await;
        let mut failing = false;
        loop {
            match socket.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!(port = %self.address, %error, "failed to accept connections");
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Waits until the port is bound. Cancel safe.
    async fn bound(&self) -> &TcpListener {
        loop {
            if let Some(socket) = self.socket.get() {
                return socket;
            }
            match listen(self.address, DEFAULT_BACKLOG) {
                Ok(socket) => {
                    tracing::info!(address = %self.address, "listening for peers");
                    return self.socket.get_or_init(|| socket);
                }
                Err(_) => sleep(BIND_RETRY_INTERVAL).await,
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // A process that the embedding application is spawning shares the socket until its `exec`,
        // so closing alone would leave the port in use. Systems other than Linux reject the call.
        if let Some(socket) = self.socket.get() {
            let _ = SockRef::from(socket).shutdown(Shutdown::Both);
        }
    }
}

fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    platform::allow_rebinding(&socket)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Returns the IPv4 wildcard address if `address` is the IPv6 wildcard and `error` indicates that
/// the host has no IPv6.
pub fn ipv4_fallback(address: SocketAddr, error: &io::Error) -> Option<SocketAddr> {
    let is_any = address.ip() == Ipv6Addr::UNSPECIFIED;
    let lacks_ipv6 = error.raw_os_error() == Some(NO_IPV6);
    (is_any && lacks_ipv6).then(|| (Ipv4Addr::UNSPECIFIED, address.port()).into())
}

/// Returns an address at which local clients reach a port that is bound to `address`. The IPv6
/// wildcard can be bound while IPv6 is disabled, as in many containers, but not connected to.
pub(crate) fn connectable(address: SocketAddr) -> SocketAddr {
    let is_any = address.ip() == Ipv6Addr::UNSPECIFIED;
    if is_any && UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ipv4_wildcard_accepts_every_address_family_of_the_host() {
        let listener = Listener::bind((Ipv4Addr::UNSPECIFIED, 0).into(), None).unwrap();
        let bound = listener.address();
        assert_eq!(bound.ip(), Ipv4Addr::UNSPECIFIED);
        for host in ["127.0.0.1", "::1"] {
            let exists = std::net::TcpListener::bind((host, 0)).is_ok();
            let connected = TcpStream::connect((host, bound.port())).await;
            assert_eq!(connected.is_ok(), exists, "{host}");
        }
    }

    #[tokio::test]
    async fn dropped_listener_frees_its_port_while_a_child_process_shares_the_socket() {
        let address = (Ipv4Addr::LOCALHOST, quorate_testkit::ports::free_port()).into();
        let listener = Listener::bind(address, None).unwrap();
        let _inherited = SockRef::from(listener.bound().await).try_clone().unwrap();
        drop(listener);
        Listener::bind(address, None).unwrap();
    }

    #[tokio::test]
    async fn twin_accepts_connections_once_its_port_is_free() {
        let address = (Ipv4Addr::LOCALHOST, quorate_testkit::ports::free_port()).into();
        let other = Listener::bind(address, None).unwrap();
        let twin = Listener::bind_twin(address);
        drop(other);
        let is_open = async || TcpStream::connect(address).await.is_ok();
        tokio::join!(
            quorate_testkit::soon("a connection", twin.accept()),
            quorate_testkit::until("the port opens", is_open),
        );
    }

    #[test]
    fn ipv4_fallback_applies_only_to_the_wildcard_without_ipv6() {
        let at = |address: &str| address.parse().unwrap();
        let no_ipv6 = io::Error::from_raw_os_error(NO_IPV6);
        assert_eq!(
            ipv4_fallback(at("[::]:2181"), &no_ipv6),
            Some(at("0.0.0.0:2181"))
        );
        assert_eq!(ipv4_fallback(at("[::1]:2181"), &no_ipv6), None);
        let taken = io::ErrorKind::AddrInUse.into();
        assert_eq!(ipv4_fallback(at("[::]:2181"), &taken), None);
    }
}
