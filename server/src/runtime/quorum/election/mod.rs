//! The election port: one connection to each other server, carrying votes in both directions
//! (spec: election, section 2).
//!
//! Of two servers, the one with the larger ID connects. The other can request a connection by
//! connecting and closing again.
//!
//! One [`PeerTask`] per server establishes, maintains and replaces the connection. An accepted
//! connection is passed to the task of the server that it names. That server need not be in the
//! configuration: every server gets a response.

mod initial_message;
pub(super) mod inquiry;
mod peer_task;
pub mod probe;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use self::initial_message::{InitialMessage, Refusal};
use self::inquiry::{INQUIRER, Inquirer, Inquiry};
use self::peer_task::{PeerEvent, PeerTask};
use super::faults::Faults;
use super::foreign::ForeignServers;
use super::refusal_log::RefusalLog;
use super::security::MemberSecurity;
use super::tcp;
use crate::config::{Config, HostPort, Member};
use crate::replica::Address;
use crate::runtime::clients::ConnectionKind;
use crate::runtime::handshake_limit::HandshakeLimit;
use crate::runtime::listener::Listener;
use crate::zab::election::Notification;
use crate::zab::{Input, Membership, ServerId};

/// How long to wait for optional SASL authentication to start. This is shorter than the interval
/// between repeated connection requests.
const SASL_START_TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum number of servers outside the configuration that are served concurrently.
const MAX_UNKNOWN_SERVERS: usize = 256;

/// The election port of a member. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct ElectionPort {
    port: Arc<Port>,
}

/// The state shared by the port's tasks.
struct Port {
    id: ServerId,
    /// The connect timeout.
    connect_timeout: Duration,
    /// The timeout for receiving the initial message.
    initial_message_timeout: Duration,
    /// Whether to send all addresses, which only servers with `multiAddress.enabled` understand.
    multi_address: bool,
    /// The most recently bound port, announced by a member that is in no configuration.
    local_port: AtomicU16,
    faults: Faults,
    security: Arc<MemberSecurity>,
    on_event: Box<dyn Fn(Input) + Send + Sync>,
    /// The election addresses of the servers.
    addresses: RwLock<BTreeMap<ServerId, Vec<HostPort>>>,
    peers: Mutex<BTreeMap<ServerId, PeerHandle>>,
    tasks: Mutex<JoinSet<()>>,
    /// The runtime for spawning tasks, because votes are also sent from threads outside it.
    runtime: Handle,
    unidentified: Arc<HandshakeLimit>,
    foreign: ForeignServers,
    /// Set if the member belongs to a replica.
    inquiries: OnceLock<mpsc::Sender<Inquiry>>,
    refusals: RefusalLog<(Discriminant<Refusal>, String)>,
}

/// A handle to the [`PeerTask`] of a server.
#[derive(Debug)]
struct PeerHandle {
    outbox: Arc<VoteOutbox>,
    events: mpsc::Sender<PeerEvent>,
}

/// The next vote to send to a server. A newer vote replaces it.
#[derive(Debug, Default)]
struct VoteOutbox {
    waiting: Mutex<Option<Bytes>>,
    filled: Notify,
}

impl ElectionPort {
    /// Creates a port that connects to servers on demand. Events, including those of
    /// [accepted](Self::open) connections, are passed to `on_event` as [`Input::Notified`] or
    /// [`Input::Reachable`].
    pub(crate) fn start(
        config: &Config,
        members: &[Arc<Membership>],
        security: &Arc<MemberSecurity>,
        faults: Faults,
        on_event: impl Fn(Input) + Send + Sync + 'static,
    ) -> ElectionPort {
        let own = config.own_member();
        let own = own.map(|own| (config.server_id(), election_addresses(own).collect()));
        let port = Arc::new(Port {
            id: config.server_id(),
            connect_timeout: config.cnx_timeout,
            initial_message_timeout: config.tick_time * config.sync_limit,
            multi_address: config.multi_address_enabled,
            local_port: AtomicU16::new(0),
            faults,
            security: Arc::clone(security),
            on_event: Box::new(on_event),
            addresses: RwLock::new(own.into_iter().collect()),
            peers: Mutex::default(),
            tasks: Mutex::default(),
            runtime: Handle::current(),
            unidentified: Arc::default(),
            foreign: ForeignServers::default(),
            inquiries: OnceLock::new(),
            refusals: RefusalLog::new(),
        });
        let this = ElectionPort { port };
        this.set_members(members);
        this
    }

    /// Accepts connections on `listener`, until the task is aborted.
    pub(crate) fn open(&self, listener: Listener) -> AbortHandle {
        let number = listener.address().port();
        self.port.local_port.store(number, Relaxed);
        let accept = Arc::clone(&self.port).accept(listener);
        self.port.tasks.lock().spawn_on(accept, &self.port.runtime)
    }

    /// Takes the servers' addresses from these configurations. The first one's are tried first.
    pub(crate) fn set_members(&self, members: &[Arc<Membership>]) {
        let mut addresses: BTreeMap<ServerId, Vec<HostPort>> = BTreeMap::new();
        for config in members {
            for (sid, member) in &config.members.servers {
                let known = addresses.entry(*sid).or_default();
                known.extend(election_addresses(member));
            }
        }
        let mut known = self.port.addresses.write();
        // A server that the configurations omit announces its last address, at first the one in its
        // settings. Servers with larger IDs have no other way to connect to it.
        if let Some(own) = known.remove(&self.port.id) {
            addresses.entry(self.port.id).or_insert(own);
        }
        *known = addresses;
    }

    /// Sends a vote in place of any that is still queued. Without a connection, this only connects:
    /// the caller sends its current vote on [`Input::Reachable`].
    pub(crate) fn send(&self, to: ServerId, notification: &Notification) {
        self.port.send(to, notification);
    }

    /// Returns the servers of other ensembles that have contacted this member.
    pub(super) fn foreign(&self) -> &ForeignServers {
        &self.port.foreign
    }

    /// Accepts inquiries from now on, and returns them with the means to make others.
    pub(super) fn open_inquiries(&self, own: Address) -> (Inquirer, mpsc::Receiver<Inquiry>) {
        let (sender, inquiries) = mpsc::channel(MAX_UNKNOWN_SERVERS);
        self.port.inquiries.get_or_init(|| sender);
        let security = Arc::clone(&self.port.security);
        (Inquirer { own, security }, inquiries)
    }

    /// Connects to a server that is in no configuration, as if it had requested that.
    pub(super) fn contact(&self, sid: ServerId, address: HostPort) {
        // The caller repeats the request for as long as it is necessary.
        let _ = self.port.tell(sid, PeerEvent::CallBack(vec![address]));
    }

    /// Closes the port and all connections, and waits for its tasks to end.
    pub(crate) async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.port.tasks.lock());
        tasks.shutdown().await;
    }
}

impl Drop for ElectionPort {
    fn drop(&mut self) {
        // Break the reference cycle between the tasks and their shared state.
        self.port.tasks.lock().abort_all();
    }
}

impl Port {
    fn send(self: &Arc<Self>, to: ServerId, notification: &Notification) {
        self.foreign.note_own_vote(notification);
        let mut peers = self.peers.lock();
        if !peers.contains_key(&to) && !self.addresses.read().contains_key(&to) {
            tracing::debug!(server = %to, "dropping a vote for a server without a known address");
            return;
        }
        let peer = self.peer(&mut peers, to);
        *peer.outbox.waiting.lock() = Some(to_frame(notification));
        peer.outbox.filled.notify_one();
    }

    /// Accepts connections for as long as the port is open.
    async fn accept(self: Arc<Self>, listener: Listener) {
        let mut handshakes = JoinSet::new();
        loop {
            while handshakes.try_join_next().is_some() {}
            let (stream, address) = listener.accept().await;
            if !ConnectionKind::Member.has_room(&stream) {
                self.refuse(address, &Refusal::TooMany);
                continue;
            }
            let place = self.unidentified.add();
            let this = Arc::clone(&self);
            handshakes.spawn(async move {
                let identified = tokio::select! {
                    identified = this.identify_peer(stream, address) => identified,
                    () = place.lost() => Err(Refusal::TooMany),
                };
                if let Err(refusal) = identified {
                    this.refuse(address, &refusal);
                }
            });
        }
    }

    /// Reads the initial message, and passes the connection to that server's task.
    async fn identify_peer(
        self: &Arc<Self>,
        stream: TcpStream,
        address: SocketAddr,
    ) -> Result<(), Refusal> {
        let secured = self.security.accept(stream, address).await;
        let mut stream = secured.map_err(Refusal::Insecure)?;
        let greeting = timeout(
            self.initial_message_timeout,
            InitialMessage::read(&mut stream),
        )
        .await
        .map_err(|_| Refusal::Silent)??;
        self.faults.inbound(greeting.sid).await;
        let is_inquiry = greeting.sid == INQUIRER;
        // The login of an inquiry must not be valid for a vote or a quorum connection.
        let addressee = if is_inquiry { INQUIRER } else { self.id };
        let admitted = self
            .security
            .admit(&mut stream, SASL_START_TIMEOUT, addressee);
        let admitted = admitted.await;
        if matches!(&admitted, Err(error) if error.kind() == ErrorKind::ConnectionAborted) {
            // A server stops dialing when this one has connected to it first.
            tracing::debug!(server = %greeting.sid, %address, "the peer abandoned its login");
            return Ok(());
        }
        admitted.map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::UnexpectedEof => Refusal::Stranger(error),
            ErrorKind::TimedOut => Refusal::Silent,
            _ => Refusal::Broken(error),
        })?;
        if is_inquiry {
            if let Some(inquiries) = self.inquiries.get() {
                inquiries
                    .try_send(Inquiry(stream))
                    .map_err(|_| Refusal::TooMany)?;
            }
            return Ok(());
        }
        if greeting.sid == self.id {
            return Err(Refusal::OwnId(self.id));
        }
        // Only a TLS peer resets log suppression; otherwise any host could flood the log.
        let is_secured = stream.is_secured();
        let event = if greeting.sid > self.id {
            tcp::adjust(stream.tcp(), self.connect_timeout);
            PeerEvent::Accepted(stream)
        } else {
            PeerEvent::CallBack(greeting.addresses)
        };
        tracing::debug!(server = %greeting.sid, %address, "accepted an election connection");
        if is_secured {
            self.refusals.forget(address.ip());
        }
        self.tell(greeting.sid, event)
    }

    /// Sends an event to the task of a server.
    fn tell(self: &Arc<Self>, sid: ServerId, event: PeerEvent) -> Result<(), Refusal> {
        let mut peers = self.peers.lock();
        if !peers.contains_key(&sid) {
            let addresses = self.addresses.read();
            let strangers = peers.keys().filter(|sid| !addresses.contains_key(sid));
            if !addresses.contains_key(&sid) && strangers.count() >= MAX_UNKNOWN_SERVERS {
                return Err(Refusal::TooMany);
            }
        }
        let peer = self.peer(&mut peers, sid);
        match peer.events.try_send(event) {
            Err(TrySendError::Full(_)) => Err(Refusal::TooMany),
            // The task ends when this member shuts down.
            Ok(()) | Err(TrySendError::Closed(_)) => Ok(()),
        }
    }

    /// Returns the handle of a server's task, starting the task if needed.
    fn peer<'a>(
        self: &Arc<Self>,
        peers: &'a mut BTreeMap<ServerId, PeerHandle>,
        sid: ServerId,
    ) -> &'a mut PeerHandle {
        peers.entry(sid).or_insert_with(|| {
            let outbox = Arc::<VoteOutbox>::default();
            let (events, heard) = mpsc::channel(8);
            let peer_task = PeerTask::new(Arc::clone(self), sid, Arc::clone(&outbox), heard);
            let mut tasks = self.tasks.lock();
            while tasks.try_join_next().is_some() {}
            tasks.spawn_on(peer_task.run(), &self.runtime);
            PeerHandle { outbox, events }
        })
    }

    /// Returns this member's encoded initial message.
    fn greeting(&self) -> Bytes {
        let own = self.addresses.read().get(&self.id).cloned();
        let addresses =
            own.unwrap_or_else(|| vec![HostPort::new("0.0.0.0", self.local_port.load(Relaxed))]);
        let greeting = InitialMessage {
            sid: self.id,
            addresses,
        };
        greeting.encode(self.multi_address)
    }

    /// Logs a rejected connection, once per address and reason.
    fn refuse(&self, address: SocketAddr, refusal: &Refusal) {
        if refusal.is_abandoned() {
            return tracing::debug!(%address, "election connection abandoned: {refusal}");
        }
        let detail = match refusal {
            Refusal::Insecure(error) => error.to_string(),
            // An unauthenticated peer could vary the other details to flood the log.
            _ => String::new(),
        };
        let reason = (discriminant(refusal), detail);
        if self.refusals.is_new(address.ip(), reason) {
            tracing::warn!(%address, "connection refused on the election port: {refusal}");
        }
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port")
            .field("id", &self.id)
            .field("addresses", &self.addresses)
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

impl VoteOutbox {
    /// Takes the vote to send next.
    fn take(&self) -> Option<Bytes> {
        self.waiting.lock().take()
    }

    fn is_empty(&self) -> bool {
        self.waiting.lock().is_none()
    }
}

fn election_addresses(member: &Member) -> impl Iterator<Item = HostPort> {
    let addresses = member.addresses.iter();
    addresses.map(|at| HostPort::new(&at.host, at.election_port))
}

fn to_frame(notification: &Notification) -> Bytes {
    let payload = notification.encode();
    let mut frame = BytesMut::with_capacity(4 + payload.len());
    frame.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    frame.put(payload);
    frame.freeze()
}
