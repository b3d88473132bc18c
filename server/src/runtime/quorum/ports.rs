//! Binds a member's quorum, election and client ports, and moves them after a reconfiguration.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use socket2::Socket;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::names::twin_of;
use super::{MemberRuntime, resolver};
use crate::config::{Config, Embedding, HostPort, Member, PeerAddress};
use crate::error::ServerError;
use crate::pipeline::ClientPort;
use crate::platform;
use crate::runtime::listener::{BIND_RETRY_INTERVAL, Listener};
use crate::runtime::stop_on_panic;

/// The timeout for resolving this server's own host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind and address of a quorum or election port.
type PortKey = (PortKind, SocketAddr);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PortKind {
    Quorum,
    Election,
}

impl MemberRuntime {
    /// Keeps this server's ports in line with its entry in the active configuration, for as long as
    /// the member runs. Existing connections stay open when a port moves.
    pub(super) async fn keep_ports(self: Arc<Self>, ports: Ports) {
        let config = &self.service.config;
        let mut open = BTreeMap::new();
        for (kind, listeners) in [
            (PortKind::Quorum, ports.quorum),
            (PortKind::Election, ports.election),
        ] {
            for listener in listeners {
                self.accept_on(kind, listener, &mut open);
            }
        }
        // A client port whose host did not resolve at startup still has to be bound.
        let is_open = |own: &&Member| {
            let wants_tls = own.secure_client.is_some() && config.client_tls.suffices();
            (own.client.is_none() || config.client_port.is_some())
                && (!wants_tls || config.secure_client_port.is_some())
        };
        let mut known = config.own_member().filter(is_open).cloned();
        loop {
            match self.own_entry() {
                Some(entry) if known.as_ref() != Some(&entry) => {
                    let moved = tokio::select! {
                        moved = self.move_with_retries(&entry, &mut open) => Some(moved),
                        // The next configuration may not need the port that is in use.
                        () = self.reconfigured.notified() => None,
                    };
                    if let Some(Err(error)) = &moved {
                        tracing::warn!(%error, "failed to bind the ports of the active configuration");
                    }
                    // An interrupted move is retried.
                    known = moved.map(|_| entry);
                }
                // A server that has left the configuration keeps its ports.
                _ => self.reconfigured.notified().await,
            }
        }
    }

    /// Returns this server's entry in the active configuration.
    fn own_entry(&self) -> Option<Member> {
        let config = self.member.config();
        let servers = &config.members.servers;
        servers.get(&self.service.config.server_id()).cloned()
    }

    /// Calls [`move_to`](MemberRuntime::move_to), retrying transient errors. Cancel safe.
    async fn move_with_retries(
        self: &Arc<Self>,
        entry: &Member,
        open: &mut BTreeMap<PortKey, AbortHandle>,
    ) -> Result<(), ServerError> {
        let mut retries = Retries::new(None);
        loop {
            match self.move_to(entry, open).await {
                Err(error) => retries.pause(error).await?,
                moved => return moved,
            }
        }
    }

    /// Binds the ports in `entry`, and closes all others. Cancel safe and idempotent.
    async fn move_to(
        self: &Arc<Self>,
        entry: &Member,
        open: &mut BTreeMap<PortKey, AbortHandle>,
    ) -> Result<(), ServerError> {
        let config = &self.service.config;
        let mut wanted = Vec::new();
        let mut twins = Vec::new();
        for peer in &entry.addresses {
            for (kind, number) in [
                (PortKind::Quorum, peer.quorum_port),
                (PortKind::Election, peer.election_port),
            ] {
                let address = address_of(config, &peer.host, number).await?;
                wanted.push((kind, address));
                twins.extend(twin_of(&peer.host, address).map(|twin| (kind, twin)));
            }
        }
        let close = |open: &mut BTreeMap<PortKey, AbortHandle>, number: Option<u16>| {
            open.retain(|port, task| {
                let is_kept = wanted.contains(port) || twins.contains(port);
                let is_over = !is_kept && number.is_none_or(|n| n == port.1.port());
                is_over.then(|| task.abort()).is_none()
            });
        };
        for (kind, address) in &wanted {
            if !open.contains_key(&(*kind, *address)) {
                // Keep the old ports open until this host has the new address.
                listen_at((address.ip(), 0).into())?;
                // The wildcard address and a specific one cannot share a port.
                close(open, Some(address.port()));
                let listener = listen_at(*address)?;
                self.accept_on(*kind, listener, open);
            }
        }
        close(open, None);
        for (kind, twin) in &twins {
            if !open.contains_key(&(*kind, *twin)) {
                self.accept_on(*kind, Listener::bind_twin(*twin), open);
            }
        }
        self.move_client_ports(entry).await
    }

    /// Binds the client ports in `entry`. A port that `entry` omits is closed if it came from this
    /// server's line at startup rather than from its own setting. An entry without any client port
    /// changes nothing.
    async fn move_client_ports(&self, entry: &Member) -> Result<(), ServerError> {
        let named = [&entry.client, &entry.secure_client];
        let mut wanted = [None; 2];
        for (client, wanted) in named.into_iter().zip(&mut wanted) {
            if let Some(client) = client {
                let address = resolve(&client.host, client.port).await?;
                *wanted = Some(unify_wildcards(address));
            }
        }
        if wanted == [None; 2] {
            return Ok(());
        }
        let ports = [ClientPort::Plain, ClientPort::Secure];
        let now = ports.map(|port| self.service.ports.address(port).map(unify_wildcards));
        let configured = self.service.config.own_member();
        let in_line = configured.map_or([false; 2], |own| {
            [&own.client, &own.secure_client].map(Option::is_some)
        });
        for port in ports {
            let open = now[port as usize];
            let wanted_here = wanted[port as usize];
            let is_over = wanted_here.is_none() && in_line[port as usize];
            let numbers = wanted.iter().flatten().map(SocketAddr::port);
            let is_in_the_way = open != wanted_here
                && open.is_some_and(|open| numbers.clone().any(|number| number == open.port()));
            if is_over || is_in_the_way {
                self.clients.close_port(port);
            }
        }
        for port in ports {
            if let Some(address) = wanted[port as usize]
                && now[port as usize] != Some(address)
            {
                let listener =
                    Listener::bind(address, self.service.config.client_port_listen_backlog)
                        .map_err(|source| ServerError::Listen { address, source })?;
                self.clients.open(port, listener).await?;
            }
        }
        Ok(())
    }

    /// Accepts connections from other members on `listener`.
    fn accept_on(
        self: &Arc<Self>,
        kind: PortKind,
        listener: Listener,
        open: &mut BTreeMap<PortKey, AbortHandle>,
    ) {
        let address = listener.address();
        let mut tasks = self.tasks.lock();
        if self.member.is_stopped() {
            return;
        }
        let task = match kind {
            PortKind::Quorum => {
                let accept = Arc::clone(self).accept(listener);
                tasks.spawn(stop_on_panic(Arc::clone(&self.service), accept))
            }
            PortKind::Election => self.election.open(listener),
        };
        open.insert((kind, unify_wildcards(address)), task);
    }
}

/// Maps the IPv4 and IPv6 wildcards to the same address.
fn unify_wildcards(address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        (Ipv6Addr::UNSPECIFIED, address.port()).into()
    } else {
        address
    }
}

/// Bound ports. Connections wait in the listen backlog until the member has started.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    pub(super) quorum: Vec<Listener>,
    pub(super) election: Vec<Listener>,
    /// The client port, if it had to be known before startup.
    pub(crate) client: Option<Listener>,
}

impl Ports {
    /// Binds OS-assigned ports. Also returns sockets that keep them reserved while the server is
    /// down.
    pub(crate) fn any(host: IpAddr) -> Result<(Self, Vec<Socket>), ServerError> {
        let mut reserved = Vec::new();
        let mut open = || {
            let address = (host, 0).into();
            let failed = |source| ServerError::QuorumPort { address, source };
            let (socket, address) = platform::reserve_port(host).map_err(failed)?;
            reserved.push(socket);
            listen_at(address)
        };
        let ports = Ports {
            quorum: vec![open()?],
            election: vec![open()?],
            client: Some(open()?),
        };
        Ok((ports, reserved))
    }

    /// Binds this server's configured ports. Transient errors are retried
    /// (`electionPortBindRetry`): a port in use, or a name or address that does not exist yet.
    pub(crate) async fn bind(config: &Config) -> Result<Self, ServerError> {
        let mut ports = Ports::default();
        let own = config.own_member();
        let is_replica = config.embedding == Some(Embedding::Replica);
        let mut bound = Vec::new();
        let mut twins = Vec::new();
        for peer in own.into_iter().flat_map(|own| &own.addresses) {
            for (kind, number) in [
                (PortKind::Quorum, peer.quorum_port),
                (PortKind::Election, peer.election_port),
            ] {
                // With `quorumListenOnAllIPs`, all addresses with one port share a listener.
                let host = (!config.quorum_listen_on_all_ips).then_some(&peer.host);
                if bound.contains(&(host, number)) {
                    continue;
                }
                bound.push((host, number));
                let mut retries = Retries::new(config.election_port_bind_retry);
                let listener = loop {
                    let address = address_of(config, &peer.host, number).await;
                    match address.and_then(listen_at) {
                        Err(error) if is_replica => retries.pause(error.for_replica()).await?,
                        Err(error) => retries.pause(error).await?,
                        opened => break opened?,
                    }
                };
                twins.extend(twin_of(&peer.host, listener.address()).map(|twin| (kind, twin)));
                ports.of(kind).push(listener);
            }
        }
        // The twins come last, because the line may list the same addresses.
        for (kind, twin) in twins {
            let listeners = ports.of(kind);
            if listeners.iter().all(|it| it.address() != twin) {
                listeners.push(Listener::bind_twin(twin));
            }
        }
        Ok(ports)
    }

    fn of(&mut self, kind: PortKind) -> &mut Vec<Listener> {
        match kind {
            PortKind::Quorum => &mut self.quorum,
            PortKind::Election => &mut self.election,
        }
    }

    /// Returns the quorum and election address.
    pub(crate) fn address(&self) -> io::Result<PeerAddress> {
        let address = |listeners: &[Listener]| match listeners.first() {
            Some(listener) => Ok(listener.address()),
            None => Err(io::Error::from(io::ErrorKind::AddrNotAvailable)),
        };
        let quorum = address(&self.quorum)?;
        let election = address(&self.election)?;
        Ok(PeerAddress::new(
            quorum.ip().to_string(),
            quorum.port(),
            election.port(),
        ))
    }

    /// Returns the client address, if it is already known.
    pub(crate) fn client_address(&self) -> Option<HostPort> {
        let address = self.client.as_ref()?.address();
        Some(HostPort::new(address.ip().to_string(), address.port()))
    }
}

/// Returns the bind address for a quorum or election port.
async fn address_of(config: &Config, host: &str, number: u16) -> Result<SocketAddr, ServerError> {
    if config.quorum_listen_on_all_ips {
        Ok((Ipv6Addr::UNSPECIFIED, number).into())
    } else {
        resolve(host, number).await
    }
}

async fn resolve(host: &str, port: u16) -> Result<SocketAddr, ServerError> {
    let found = resolver::SYSTEM.resolve(host, port, LOOKUP_TIMEOUT).await;
    let first = found.map(|all| all[0]);
    let host = host.to_owned();
    first.map_err(|source| ServerError::OwnHost { host, source })
}

fn listen_at(address: SocketAddr) -> Result<Listener, ServerError> {
    Listener::bind(address, None).map_err(|source| ServerError::QuorumPort { address, source })
}

/// The retry state for binding a port.
struct Retries {
    /// The number of retries left; `None` for unlimited.
    left: Option<u32>,
    /// The last logged error, to avoid repeating it every second.
    told: String,
}

impl Retries {
    fn new(left: Option<u32>) -> Self {
        let told = String::new();
        Retries { left, told }
    }

    /// Waits until the next attempt is due. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns `error` if it is permanent or no retries are left.
    async fn pause(&mut self, error: ServerError) -> Result<(), ServerError> {
        if !is_transient(&error) || self.left == Some(0) {
            return Err(error);
        }
        let text = error.to_string();
        if text != self.told {
            tracing::warn!("{text}; retrying");
            self.told = text;
        }
        self.left = self.left.map(|left| left - 1);
        sleep(BIND_RETRY_INTERVAL).await;
        Ok(())
    }
}

/// Returns true for transient errors: the port may be released, the name may resolve, or the host
/// may get the address.
fn is_transient(error: &ServerError) -> bool {
    match error {
        ServerError::OwnHost { .. } => true,
        ServerError::QuorumPort { source, .. } | ServerError::Listen { source, .. } => matches!(
            source.kind(),
            io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable
        ),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown_name() -> ServerError {
        let host = "zk-0.zk".to_owned();
        let source = io::ErrorKind::NotFound.into();
        ServerError::OwnHost { host, source }
    }

    fn port(kind: io::ErrorKind) -> ServerError {
        let address = (IpAddr::from([10, 0, 0, 1]), 3888).into();
        let source = kind.into();
        ServerError::QuorumPort { address, source }
    }

    /// Returns how many of these errors are retried.
    async fn retried(left: Option<u32>, errors: Vec<ServerError>) -> usize {
        let (mut retries, mut count) = (Retries::new(left), 0);
        for error in errors {
            if retries.pause(error).await.is_err() {
                break;
            }
            count += 1;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn bind_retries_only_transient_errors() {
        let late = || {
            let taken = port(io::ErrorKind::AddrInUse);
            vec![taken, port(io::ErrorKind::AddrNotAvailable), unknown_name()]
        };
        assert_eq!(retried(Some(3), late()).await, 3);
        assert_eq!(retried(Some(2), late()).await, 2);
        let many = (0..1000).map(|_| unknown_name()).collect();
        assert_eq!(retried(None, many).await, 1000);
        let forbidden = vec![port(io::ErrorKind::PermissionDenied)];
        assert_eq!(retried(None, forbidden).await, 0);
    }
}
