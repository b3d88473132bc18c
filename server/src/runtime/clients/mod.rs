//! The client ports, and a task for each connection.

mod handler;
mod kerberos;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::sleep;

use crate::admin::four_letter_words;
use crate::config::Config;
use crate::error::ServerError;
use crate::pipeline::connection_driver::ConnectionDriver;
use crate::pipeline::{ClientPort, Phase, Service};
use crate::platform::{self, NO_IPV6};
use crate::runtime::handshake_limit::HandshakeLimit;
use crate::runtime::stream::Security;
use crate::runtime::tls::{ClientCertPolicy, Tls, TlsError};

/// Binds a port. As in Java, either wildcard address accepts both IPv4 and IPv6, or only IPv4 on a
/// host without IPv6.
pub(crate) fn listen(address: SocketAddr, backlog: Option<u32>) -> io::Result<TcpListener> {
    let bind = |address: SocketAddr| {
        let domain = Domain::for_address(address);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        platform::allow_rebinding(&socket)?;
        if address.is_ipv6() {
            socket.set_only_v6(!address.ip().is_unspecified())?;
        }
        socket.bind(&address.into())?;
        socket
            .listen(backlog.map_or(1024, |backlog| i32::try_from(backlog).unwrap_or(i32::MAX)))?;
        socket.set_nonblocking(true)?;
        TcpListener::from_std(socket.into())
    };
    if address.ip() == Ipv4Addr::UNSPECIFIED {
        return bind((Ipv6Addr::UNSPECIFIED, address.port()).into()).or_else(|_| bind(address));
    }
    bind(address).or_else(|error| bind(ipv4_fallback(address, &error).ok_or(error)?))
}

/// Returns the address of a listener that was bound to `wanted`. `0.0.0.0` is not reported as `::`,
/// to which a local client cannot connect if IPv6 is disabled.
pub(crate) fn bound_address(listener: &TcpListener, wanted: SocketAddr) -> io::Result<SocketAddr> {
    let mut bound = listener.local_addr()?;
    if wanted.ip() == Ipv4Addr::UNSPECIFIED && bound.ip().is_unspecified() {
        bound.set_ip(wanted.ip());
    }
    Ok(bound)
}

/// Returns the IPv4 wildcard address if `address` is the IPv6 wildcard and `error` indicates that
/// the host has no IPv6.
pub fn ipv4_fallback(address: SocketAddr, error: &io::Error) -> Option<SocketAddr> {
    let is_any = address.ip() == Ipv6Addr::UNSPECIFIED;
    let lacks_ipv6 = error.raw_os_error() == Some(NO_IPV6);
    (is_any && lacks_ipv6).then(|| (Ipv4Addr::UNSPECIFIED, address.port()).into())
}

/// How long busy clients get to become idle before their connections are closed.
pub(crate) const MAX_WAIT_FOR_IDLE: Duration = Duration::from_millis(500);

/// The backoff after `accept` fails for lack of resources.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Waits for the next connection on a port. Cancel safe.
pub(crate) async fn next_connection(port: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut failing = false;
    loop {
        match port.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                if !std::mem::replace(&mut failing, true) {
                    tracing::warn!(port = ?port.local_addr().ok(), %error, "failed to accept connections");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// File descriptors that clients may not use. Each further kind of connection may use a part of
/// them, and the rest is for the log, without which the server cannot continue.
const RESERVED_FILES: u64 = 96;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    Client,
    /// A connection to a client port that may only send a four-letter word.
    Word,
    /// A connection to the admin or metrics port, such as a health probe.
    #[cfg(feature = "http")]
    Http,
    /// A connection to the quorum or election port, authenticated or not.
    Member,
}

impl ConnectionKind {
    /// Returns true if the open file limit leaves room for a connection.
    pub(crate) fn has_room(self, stream: &TcpStream) -> bool {
        let Some(limit) = platform::file_limit() else {
            return true;
        };
        let own = RESERVED_FILES.min(limit / 2);
        let kept = match self {
            ConnectionKind::Client => own,
            ConnectionKind::Word => own * 5 / 6,
            #[cfg(feature = "http")]
            ConnectionKind::Http => own * 2 / 3,
            ConnectionKind::Member => own / 3,
        };
        platform::files_open_before(stream).is_none_or(|open| open < limit - kept)
    }
}

/// The client ports, bound but not served yet.
#[derive(Debug, Default)]
pub(crate) struct ClientPorts {
    plain: Option<(TcpListener, SocketAddr)>,
    secure: Option<(TcpListener, SocketAddr)>,
    tls: Option<Arc<Tls>>,
}

impl ClientPorts {
    /// Binds the ports in `config`, except the plaintext port if it is already `opened`. Writes
    /// OS-assigned ports back to `config`, so that admin commands report them.
    ///
    /// # Errors
    ///
    /// Fails if a port is in use, or if the client TLS stores cannot be loaded.
    pub(crate) fn open(
        config: &mut Config,
        opened: Option<TcpListener>,
    ) -> Result<Self, ServerError> {
        let mut ports = ClientPorts::default();
        if config.offers_tls() {
            ports.tls = Some(client_tls(config)?);
        }
        let backlog = config.client_port_listen_backlog;
        let open = |address, opened| {
            let failed = |source| ServerError::Listen { address, source };
            let listener = match opened {
                Some(listener) => listener,
                None => listen(address, backlog).map_err(failed)?,
            };
            let bound = bound_address(&listener, address).map_err(failed)?;
            Ok::<_, ServerError>((listener, bound))
        };
        if let Some(address) = config.client_address() {
            let port = open(address, opened)?;
            config.client_port = Some(port.1.port());
            ports.plain = Some(port);
        }
        if let Some(address) = config.secure_client_address() {
            let port = open(address, None)?;
            config.secure_client_port = Some(port.1.port());
            ports.secure = Some(port);
        }
        Ok(ports)
    }

    /// Returns the client TLS context.
    pub(crate) fn tls(&self) -> Option<Arc<Tls>> {
        self.tls.clone()
    }
}

/// Accepts connections on the client ports. Dropping it closes them.
#[derive(Debug)]
pub(crate) struct ClientListener {
    service: Arc<Service>,
    /// The client TLS context, once a port needs it.
    tls: Mutex<Option<Arc<Tls>>>,
    /// The accept task of each [`ClientPort`].
    accepting: [Mutex<Option<AbortHandle>>; 2],
    /// The tasks that accept connections and reload certificates. An aborted task keeps its port
    /// until it has ended.
    tasks: Mutex<JoinSet<()>>,
}

impl ClientListener {
    /// Creates a listener without any ports.
    pub(crate) fn new(service: &Arc<Service>, tls: Option<Arc<Tls>>) -> Arc<Self> {
        Arc::new(ClientListener {
            service: Arc::clone(service),
            tls: Mutex::new(tls),
            accepting: Default::default(),
            tasks: Mutex::default(),
        })
    }

    /// Accepts connections on `ports` until the service stops.
    ///
    /// # Errors
    ///
    /// Fails if the client TLS stores cannot be loaded.
    pub(crate) fn serve(&self, ports: ClientPorts) -> Result<(), TlsError> {
        if let Some(tls) = &*self.tls.lock() {
            self.reload_on_change(tls);
        }
        for (port, opened) in [
            (ClientPort::Usual, ports.plain),
            (ClientPort::Secure, ports.secure),
        ] {
            if let Some((listener, address)) = opened {
                self.open(port, listener, address)?;
            }
        }
        Ok(())
    }

    /// Accepts connections on `listener` until the service stops, replacing the previous port of
    /// this kind. Existing connections stay open.
    ///
    /// # Errors
    ///
    /// Fails if the client TLS stores cannot be loaded.
    pub(crate) fn open(
        &self,
        port: ClientPort,
        listener: TcpListener,
        address: SocketAddr,
    ) -> Result<(), TlsError> {
        let security = match port {
            ClientPort::Secure => Security::Tls(self.tls()?),
            ClientPort::Usual if self.service.config.client_port_unification => {
                Security::Either(self.tls()?)
            }
            ClientPort::Usual => Security::Plain,
        };
        match port {
            ClientPort::Usual => tracing::info!(%address, "serving clients"),
            ClientPort::Secure => tracing::info!(%address, "serving clients with TLS"),
        }
        let task = self.spawn(accept(Arc::clone(&self.service), port, listener, security));
        let before = self.accepting[port as usize].lock().replace(task);
        self.service.set_client_address(port, Some(address));
        if let Some(before) = before {
            before.abort();
        }
        Ok(())
    }

    /// Returns the client TLS context. It is loaded on demand, because a reconfiguration may add
    /// the first TLS port.
    fn tls(&self) -> Result<Arc<Tls>, TlsError> {
        let mut loaded = self.tls.lock();
        if let Some(tls) = &*loaded {
            return Ok(Arc::clone(tls));
        }
        let tls = client_tls(&self.service.config)?;
        self.reload_on_change(&tls);
        *loaded = Some(Arc::clone(&tls));
        Ok(tls)
    }

    fn reload_on_change(&self, tls: &Arc<Tls>) {
        let follow = Arc::clone(tls).reload_on_change(self.service.stats.certificate_ends());
        self.spawn(follow);
    }

    /// Spawns a task that shutdown waits for, and frees the tasks that have ended.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task)
    }

    /// Aborts the accept task of a port. The port can be bound again once that task has ended.
    pub(crate) fn close_port(&self, port: ClientPort) {
        let task = self.accepting[port as usize].lock().take();
        self.service.set_client_address(port, None);
        if let Some(task) = task {
            task.abort();
        }
    }

    /// Stops accepting connections, without waiting for the ports to close.
    pub(crate) fn close(&self) {
        self.close_port(ClientPort::Usual);
        self.close_port(ClientPort::Secure);
        self.tasks.lock().abort_all();
    }

    /// Ends all tasks, and waits until the ports can be bound again.
    pub(crate) async fn closed(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }
}

/// Loads the client key store and trust store.
fn client_tls(config: &Config) -> Result<Arc<Tls>, TlsError> {
    Tls::load(&config.client_tls, "ssl.", ClientCertPolicy::Clients).map(Arc::new)
}

/// Accepts connections until the service stops.
async fn accept(
    service: Arc<Service>,
    port: ClientPort,
    listener: TcpListener,
    security: Security,
) {
    let mut phase = service.subscribe_phase();
    let word_slots = Arc::<HandshakeLimit>::default();
    loop {
        let (stream, address) = tokio::select! {
            accepted = next_connection(&listener) => accepted,
            _ = phase.wait_for(|phase| !matches!(phase, Phase::Serving)) => return,
        };
        // On a dual-stack socket, IPv4 clients have IPv4-mapped IPv6 addresses.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let is_full = !ConnectionKind::Client.has_room(&stream);
        if is_full && service.may_warn() {
            tracing::warn!(%address, "no room for another client: too many open files (ulimit -Hn)");
        }
        if is_full && !ConnectionKind::Word.has_room(&stream) {
            service.metrics.connection_rejected.add(1);
            continue;
        }
        prepare(&service, &stream, address);
        let driver = Box::new(ConnectionDriver::on(
            port,
            &service,
            address,
            is_full,
            four_letter_words::read,
        ));
        let is_for_words = driver.connection().is_for_words;
        let place = is_for_words.then(|| word_slots.add());
        let service = Arc::clone(&service);
        handler::spawn(service, driver, stream, security.clone(), place);
        // Keep serving existing connections during a connection storm.
        yield_now().await;
    }
}

/// Sets the options of a connection's socket.
fn prepare(service: &Service, stream: &TcpStream, address: SocketAddr) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%address, %error, "failed to set TCP_NODELAY");
    }
    if service.config.client_tcp_keep_alive {
        let socket = socket2::SockRef::from(stream);
        if let Err(error) = socket.set_keepalive(true) {
            tracing::debug!(%address, %error, "failed to set SO_KEEPALIVE");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ipv4_wildcard_accepts_every_address_family_of_the_host() {
        let wanted = (Ipv4Addr::UNSPECIFIED, 0).into();
        let listener = listen(wanted, None).unwrap();
        let bound = bound_address(&listener, wanted).unwrap();
        assert_eq!(bound.ip(), Ipv4Addr::UNSPECIFIED);
        for host in ["127.0.0.1", "::1"] {
            let exists = std::net::TcpListener::bind((host, 0)).is_ok();
            let connected = TcpStream::connect((host, bound.port())).await;
            assert_eq!(connected.is_ok(), exists, "{host}");
        }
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
