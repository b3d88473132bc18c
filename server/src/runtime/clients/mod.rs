//! The client ports, and a task for each connection.

mod handler;
mod kerberos;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet, yield_now};

use crate::admin::four_letter_words;
use crate::blocking::assert_may_block;
use crate::config::Config;
use crate::error::ServerError;
use crate::pipeline::connection_driver::ConnectionDriver;
use crate::pipeline::{ClientPort, Phase, Service};
use crate::platform;
use crate::runtime::handshake_limit::HandshakeLimit;
use crate::runtime::listener::Listener;
use crate::runtime::startup::run_blocking;
use crate::runtime::stream::Security;
use crate::runtime::tls::{ClientCertPolicy, Tls, TlsError};

/// How long busy clients get to become idle before their connections are closed.
pub(crate) const MAX_WAIT_FOR_IDLE: Duration = Duration::from_millis(500);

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
    plain: Option<Listener>,
    secure: Option<Listener>,
    tls: Option<Arc<Tls>>,
}

impl ClientPorts {
    /// Binds the ports in `config`, except the plaintext port if it is already `opened`. Writes
    /// OS-assigned ports back to `config`, so that admin commands report them.
    ///
    /// # Errors
    ///
    /// Fails if a port is in use, or if the client TLS stores cannot be loaded.
    pub(crate) fn open(config: &mut Config, opened: Option<Listener>) -> Result<Self, ServerError> {
        let mut ports = ClientPorts::default();
        if config.offers_tls() {
            ports.tls = Some(client_tls(config)?);
        }
        let backlog = config.client_port_listen_backlog;
        let open = |address, opened: Option<Listener>| {
            let bound = opened.map_or_else(|| Listener::bind(address, backlog), Ok);
            bound.map_err(|source| ServerError::Listen { address, source })
        };
        if let Some(address) = config.client_address() {
            let listener = open(address, opened)?;
            config.client_port = Some(listener.address().port());
            ports.plain = Some(listener);
        }
        if let Some(address) = config.secure_client_address() {
            let listener = open(address, None)?;
            config.secure_client_port = Some(listener.address().port());
            ports.secure = Some(listener);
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
    pub(crate) async fn serve(&self, ports: ClientPorts) -> Result<(), ServerError> {
        if let Some(tls) = &*self.tls.lock() {
            self.reload_on_change(tls);
        }
        for (port, opened) in [
            (ClientPort::Plain, ports.plain),
            (ClientPort::Secure, ports.secure),
        ] {
            if let Some(listener) = opened {
                self.open(port, listener).await?;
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
    pub(crate) async fn open(
        &self,
        port: ClientPort,
        listener: Listener,
    ) -> Result<(), ServerError> {
        let address = listener.address();
        let security = match port {
            ClientPort::Secure => Security::Tls(self.tls().await?),
            ClientPort::Plain if self.service.config.client_port_unification => {
                Security::Either(self.tls().await?)
            }
            ClientPort::Plain => Security::Plain,
        };
        match port {
            ClientPort::Plain => tracing::info!(%address, "serving clients"),
            ClientPort::Secure => tracing::info!(%address, "serving clients with TLS"),
        }
        let task = self.spawn(accept(Arc::clone(&self.service), port, listener, security));
        let before = self.accepting[port as usize].lock().replace(task);
        self.service.ports.set_address(port, Some(address));
        if let Some(before) = before {
            before.abort();
        }
        Ok(())
    }

    /// Returns the client TLS context. It is loaded on demand, because a reconfiguration may add
    /// the first TLS port.
    async fn tls(&self) -> Result<Arc<Tls>, ServerError> {
        let loaded = self.tls.lock().clone();
        if let Some(tls) = loaded {
            return Ok(tls);
        }
        let service = Arc::clone(&self.service);
        let tls = run_blocking(move || Ok(client_tls(&service.config)?)).await?;
        self.reload_on_change(&tls);
        *self.tls.lock() = Some(Arc::clone(&tls));
        Ok(tls)
    }

    fn reload_on_change(&self, tls: &Arc<Tls>) {
        let follow =
            Arc::clone(tls).reload_on_change(self.service.telemetry.stats.certificate_ends());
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
        self.service.ports.set_address(port, None);
        if let Some(task) = task {
            task.abort();
        }
    }

    /// Stops accepting connections, without waiting for the ports to close.
    pub(crate) fn close(&self) {
        self.close_port(ClientPort::Plain);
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
    assert_may_block();
    Tls::load(&config.client_tls, "ssl.", ClientCertPolicy::Clients).map(Arc::new)
}

/// Accepts connections until the service stops.
async fn accept(service: Arc<Service>, port: ClientPort, listener: Listener, security: Security) {
    let mut phase = service.status.subscribe_phase();
    let word_slots = Arc::<HandshakeLimit>::default();
    loop {
        let (stream, address) = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = phase.wait_for(|phase| !matches!(phase, Phase::Serving)) => return,
        };
        // On a dual-stack socket, IPv4 clients have IPv4-mapped IPv6 addresses.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let is_full = !ConnectionKind::Client.has_room(&stream);
        if is_full && service.limits.may_warn() {
            tracing::warn!(%address, "no room for another client: too many open files (ulimit -Hn)");
        }
        if is_full && !ConnectionKind::Word.has_room(&stream) {
            service.telemetry.metrics.connection_rejected.add(1);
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
