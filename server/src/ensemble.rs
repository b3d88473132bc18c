//! An in-process ensemble for tests and demos: real servers on loopback sockets, with fault
//! injection.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::SessionId;
use socket2::Socket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::config::{self, Config, Member, Members, PeerType};
use crate::error::ServerError;
use crate::membership::ServerId;
use crate::platform;
use crate::runtime::quorum::{Faults, MemberStatus, Ports};
use crate::server::Server;
use crate::storage::disk_faults::DiskFaults;

/// How long to wait for a leader, or for all servers to serve requests.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which server status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The default limit of open files on Linux. It is raised, as is a lower one.
const DEFAULT_FILE_LIMIT: u64 = 1024;

/// An in-process ensemble on 127.0.0.1.
///
/// Dropping it stops all its servers.
///
/// Each server needs about a dozen file descriptors. So that tests can run in parallel, starting an
/// ensemble raises the soft limit of open files if it is at most 1,024, as it is by default on Linux
/// and macOS.
///
/// # Examples
///
/// ```
/// use quorate_server::Ensemble;
///
/// # #[tokio::main(flavor = "multi_thread", worker_threads = 2)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut ensemble = Ensemble::start(3).await?;
/// println!("clients connect to {}", ensemble.connect_string());
/// let leader = ensemble.leader().await?;
/// ensemble.kill(leader).await;
/// assert_ne!(ensemble.leader().await?, leader);
/// ensemble.restart(leader).await?;
/// ensemble.shutdown().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Ensemble {
    members: BTreeMap<ServerId, ServerSlot>,
    settings: EnsembleBuilder,
}

/// A server's configuration and data, which outlive restarts.
struct ServerSlot {
    config: Config,
    client: Option<SocketAddr>,
    /// Keeps the server's ports reserved while it is down.
    _reserved: Vec<Socket>,
    server: Option<Server>,
    links: Faults,
    disk: DiskFaults,
}

/// Omits the settings and the state of the server.
impl fmt::Debug for ServerSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerSlot")
            .field("client", &self.client)
            .field("is_running", &self.server.is_some())
            .finish_non_exhaustive()
    }
}

impl Ensemble {
    /// Starts `servers` voters with ids from 1, like [`EnsembleBuilder::start`].
    ///
    /// # Errors
    ///
    /// Fails if temporary directories cannot be created, ports cannot be bound, or no leader is
    /// elected within 30 seconds.
    pub async fn start(servers: usize) -> Result<Ensemble, ServerError> {
        Ensemble::builder().voters(servers).start().await
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> EnsembleBuilder {
        EnsembleBuilder::default()
    }

    /// Returns the client addresses of all servers, as `host:port,host:port`.
    pub fn connect_string(&self) -> String {
        let addresses = self.members.values().filter_map(ServerSlot::client_addr);
        let addresses: Vec<String> = addresses.map(|address| address.to_string()).collect();
        addresses.join(",")
    }

    /// Returns the ids of the servers, running or not.
    pub fn ids(&self) -> Vec<ServerId> {
        self.members.keys().copied().collect()
    }

    /// Returns the client address of a server.
    pub fn client_addr(&self, id: impl Into<ServerId>) -> Option<SocketAddr> {
        self.members.get(&id.into())?.client_addr()
    }

    /// Returns a server, if it is running.
    pub fn server(&self, id: impl Into<ServerId>) -> Option<&Server> {
        self.members.get(&id.into())?.server.as_ref()
    }

    /// Waits for a leader and returns its id. If a deposed leader has not stepped down yet, returns
    /// the new one.
    ///
    /// # Errors
    ///
    /// Returns [`ServerError::NoLeader`] if there is no leader within 30 seconds.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn leader(&self) -> Result<ServerId, ServerError> {
        self.wait_for(|servers| {
            let leaders = servers.iter().filter(|(_, status)| status.leads);
            let newest = leaders.max_by_key(|(_, status)| status.epoch);
            newest.map(|(id, _)| *id)
        })
        .await
    }

    /// Waits until all running servers are serving requests in the same epoch, and returns the
    /// leader's id.
    ///
    /// # Errors
    ///
    /// Returns [`ServerError::NoLeader`] if that takes more than 30 seconds.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn settled(&self) -> Result<ServerId, ServerError> {
        self.wait_for(|servers| {
            let (leader, leading) = servers.iter().find(|(_, status)| status.leads)?;
            let follows = |status: &MemberStatus| status.serves && status.epoch == leading.epoch;
            servers.values().all(follows).then_some(*leader)
        })
        .await
    }

    /// Polls the running servers until `find` returns a leader.
    async fn wait_for(
        &self,
        find: impl Fn(&BTreeMap<ServerId, MemberStatus>) -> Option<ServerId>,
    ) -> Result<ServerId, ServerError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let running = self
                .members
                .iter()
                .filter_map(|(id, slot)| Some((*id, slot.server.as_ref()?.member_status()?)));
            if let Some(leader) = find(&running.collect()) {
                return Ok(leader);
            }
            if Instant::now() > deadline {
                let time = READY_TIMEOUT;
                return Err(ServerError::NoLeader { time });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn take(&mut self, id: ServerId) -> Option<Server> {
        self.members.get_mut(&id)?.server.take()
    }

    /// Stops a server as if its process had been killed: peers and clients are not notified, and
    /// nothing more is written. Its data is kept for [`Ensemble::restart`].
    pub async fn kill(&mut self, id: impl Into<ServerId>) {
        if let Some(server) = self.take(id.into()) {
            server.kill().await;
        }
    }

    /// Shuts a server down gracefully. A leader transfers leadership first.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the server, if it had already failed.
    pub async fn stop(&mut self, id: impl Into<ServerId>) -> Result<(), Arc<ServerError>> {
        match self.take(id.into()) {
            Some(server) => server.shutdown().await,
            None => Ok(()),
        }
    }

    /// Restarts a server with its existing data and ports. Does nothing if it is running.
    ///
    /// # Errors
    ///
    /// Fails like [`Server::start`].
    pub async fn restart(&mut self, id: impl Into<ServerId>) -> Result<(), ServerError> {
        let Some(slot) = self.members.get_mut(&id.into()) else {
            return Ok(());
        };
        if slot.server.is_none() {
            let ports = Ports::bind(&slot.config).await?;
            slot.start(ports).await?;
        }
        Ok(())
    }

    /// Starts an additional server with the next id, and returns the id. It runs as a non-voting
    /// follower, and becomes a member only when a client's `reconfig` adds its
    /// [`member_line`](Ensemble::member_line).
    ///
    /// # Errors
    ///
    /// Fails like [`Server::start`].
    pub async fn add(&mut self) -> Result<ServerId, ServerError> {
        let last = self.members.keys().next_back();
        let id = ServerId(last.map_or(1, |last| last.0 + 1));
        let (ports, reserved) = Ports::any(IpAddr::V4(Ipv4Addr::LOCALHOST))?;
        let mut members = Members::default();
        members.servers = self
            .members
            .iter()
            .filter_map(|(id, slot)| Some((*id, slot.config.own_member()?.clone())))
            .chain([(id, self.settings.member(id, &ports)?)])
            .collect();
        let mut slot = self.settings.slot(id, &members, reserved)?;
        slot.start(ports).await?;
        self.members.insert(id, slot);
        Ok(id)
    }

    /// Returns the line that describes a server to `reconfig` and in configuration files:
    /// `server.1=127.0.0.1:…`.
    pub fn member_line(&self, id: impl Into<ServerId>) -> Option<String> {
        let id = id.into();
        let member = self.members.get(&id)?.config.own_member()?;
        Some(format!("server.{id}={member}"))
    }

    /// Waits until all running servers follow the leader, then transfers leadership to `to`, or to
    /// a follower of the leader's choice if `to` is `None`. Returns the new leader's id.
    ///
    /// Clients stay connected, unless the transfer takes longer than a
    /// [tick](EnsembleBuilder::tick_time).
    ///
    /// # Errors
    ///
    /// Returns [`ServerError::NoLeader`] if there is no leader within 30 seconds.
    pub async fn hand_over(&self, to: Option<ServerId>) -> Result<ServerId, ServerError> {
        // A server that has not joined yet cannot take over.
        let before = self.settled().await?;
        if let Some(server) = self.server(before) {
            server.hand_over(to);
        }
        self.wait_for(|servers| {
            let mut leaders = servers.iter().filter(|(_, status)| status.leads);
            leaders.find(|(id, _)| **id != before).map(|(id, _)| *id)
        })
        .await
    }

    /// Cuts the link from one server to another, in that direction only. Sent data is held back, as
    /// with TCP during packet loss.
    pub fn cut(&self, from: impl Into<ServerId>, to: impl Into<ServerId>) {
        let from = from.into();
        let to = to.into();
        if let (Some(sender), Some(receiver)) = (self.members.get(&from), self.members.get(&to)) {
            sender.links.cut_to(to);
            receiver.links.cut_from(from);
        }
    }

    /// Partitions the network: cuts every link between different groups, in both directions. A
    /// server that is in no group is isolated.
    pub fn partition(&self, groups: &[&[ServerId]]) {
        let group_of = |id: ServerId| groups.iter().position(|group| group.contains(&id));
        for from in self.ids() {
            for to in self.ids() {
                if from != to && (group_of(from).is_none() || group_of(from) != group_of(to)) {
                    self.cut(from, to);
                }
            }
        }
    }

    /// Heals every link, and removes all delays.
    pub fn heal(&self) {
        self.members.values().for_each(|slot| slot.links.heal());
    }

    /// Delays everything sent from one server to another.
    pub fn slow_link(&self, from: impl Into<ServerId>, to: impl Into<ServerId>, delay: Duration) {
        if let Some(slot) = self.members.get(&from.into()) {
            slot.links.delay_to(to.into(), delay);
        }
    }

    /// Adds `delay` to each fsync on a server. Zero removes the delay.
    pub fn slow_disk(&self, id: impl Into<ServerId>, delay: Duration) {
        if let Some(slot) = self.members.get(&id.into()) {
            slot.disk.delay(delay);
        }
    }

    /// Stalls or resumes a server's disk.
    ///
    /// Resume the disk before you stop that server. [`kill`](Self::kill), [`stop`](Self::stop) and
    /// [`shutdown`](Self::shutdown) wait for its pending writes, so they would never return.
    pub fn hang_disk(&self, id: impl Into<ServerId>, hanging: bool) {
        if let Some(slot) = self.members.get(&id.into()) {
            slot.disk.hang(hanging);
        }
    }

    #[cfg(test)]
    pub(crate) fn disk_faults(&self, id: ServerId) -> DiskFaults {
        self.members[&id].disk.clone()
    }

    /// Expires a session immediately.
    ///
    /// # Errors
    ///
    /// Returns [`ServerError::NoLeader`] if there is no leader within 30 seconds.
    pub async fn expire_session(&self, session: impl Into<SessionId>) -> Result<(), ServerError> {
        let leader = self.leader().await?;
        if let Some(server) = self.server(leader) {
            server.expire_session(session.into());
        }
        Ok(())
    }

    /// Stops all running servers.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped a server, if one had already failed.
    pub async fn shutdown(mut self) -> Result<(), Arc<ServerError>> {
        let slots = self.members.values_mut();
        let servers = slots.filter_map(|slot| slot.server.take());
        let mut stopping: JoinSet<_> = servers.map(Server::stop).collect();
        let mut stopped = Ok(());
        while let Some(outcome) = stopping.join_next().await {
            stopped = stopped.and(outcome.unwrap_or(Ok(())));
        }
        stopped
    }
}

impl ServerSlot {
    /// Returns the client address, which is retained while the server is stopped.
    fn client_addr(&self) -> Option<SocketAddr> {
        let server = self.server.as_ref();
        server.and_then(Server::client_addr).or(self.client)
    }

    async fn start(&mut self, ports: Ports) -> Result<(), ServerError> {
        let config = self.config.clone();
        let links = self.links.clone();
        let disk = self.disk.clone();
        let server = Server::start_with(config, Some(ports), links, disk).await?;
        self.client = server.client_addr();
        // Restart on the same port, so that clients can reconnect.
        self.config.client_port = self.client.map(|address| address.port());
        self.server = Some(server);
        Ok(())
    }
}

/// Settings for an [`Ensemble`].
pub struct EnsembleBuilder {
    voters: usize,
    observers: usize,
    tick_time: Duration,
    configure: Box<dyn Fn(&mut Config) + Send + Sync>,
}

impl fmt::Debug for EnsembleBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnsembleBuilder")
            .field("voters", &self.voters)
            .field("observers", &self.observers)
            .field("tick_time", &self.tick_time)
            .finish_non_exhaustive()
    }
}

impl Default for EnsembleBuilder {
    fn default() -> Self {
        EnsembleBuilder {
            voters: 3,
            observers: 0,
            tick_time: Duration::from_millis(500),
            configure: Box::new(|_| {}),
        }
    }
}

impl EnsembleBuilder {
    /// Sets the number of voting servers. The default is 3.
    pub fn voters(mut self, voters: usize) -> Self {
        self.voters = voters;
        self
    }

    /// Sets the number of observers. Their ids follow those of the voters.
    pub fn observers(mut self, observers: usize) -> Self {
        self.observers = observers;
        self
    }

    /// Sets `tickTime`. The default is 500 ms. Session timeouts range from 2 to 60 ticks, and a
    /// server that is unresponsive for 4 ticks is considered failed.
    pub fn tick_time(mut self, tick: Duration) -> Self {
        self.tick_time = tick;
        self
    }

    /// Sets a function that modifies each server's configuration before it starts.
    pub fn configure(mut self, configure: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        self.configure = Box::new(configure);
        self
    }

    /// Starts the servers and waits until all of them are serving requests. If a server has not
    /// joined 30 seconds after the election, logs a warning and returns without it.
    ///
    /// # Errors
    ///
    /// Fails like [`Ensemble::start`].
    pub async fn start(self) -> Result<Ensemble, ServerError> {
        if platform::file_limit().is_some_and(|limit| limit <= DEFAULT_FILE_LIMIT) {
            platform::raise_file_limit();
        }
        let mut all_ports = Vec::new();
        let mut members = Members::default();
        let servers = i64::try_from(self.voters + self.observers).unwrap_or(i64::MAX);
        for id in (1..=servers).map(ServerId) {
            let (ports, reserved) = Ports::any(IpAddr::V4(Ipv4Addr::LOCALHOST))?;
            let member = self.member(id, &ports)?;
            members.servers.insert(id, member);
            all_ports.push((id, ports, reserved));
        }
        let mut ensemble = Ensemble {
            members: BTreeMap::new(),
            settings: self,
        };
        for (id, ports, reserved) in all_ports {
            let mut slot = ensemble.settings.slot(id, &members, reserved)?;
            slot.start(ports).await?;
            ensemble.members.insert(id, slot);
        }
        ensemble.leader().await?;
        // Until it has joined, a server has no data, and would abstain if the leader were killed.
        if ensemble.settled().await.is_err() {
            let serves = |id| {
                let status = ensemble.server(id).and_then(Server::member_status);
                status.is_some_and(|status| status.serves)
            };
            let mut missing = ensemble.ids();
            missing.retain(|id| !serves(*id));
            tracing::warn!(?missing, "not every server has joined the new ensemble");
        }
        Ok(ensemble)
    }

    fn member(&self, id: ServerId, ports: &Ports) -> Result<Member, ServerError> {
        let observes = (self.voters + 1..=self.voters + self.observers)
            .any(|number| i64::try_from(number) == Ok(id.0));
        let role = if observes {
            PeerType::Observer
        } else {
            PeerType::Participant
        };
        let address = ports.address().map_err(ServerError::Scratch)?;
        Ok(Member::new(address, role, ports.client_address()))
    }

    fn slot(
        &self,
        id: ServerId,
        members: &Members,
        reserved: Vec<Socket>,
    ) -> Result<ServerSlot, ServerError> {
        let mut config = Config::temporary().map_err(ServerError::Scratch)?;
        config.ensemble = Some(config::Ensemble::new(id, members.clone()));
        config.tick_time = self.tick_time;
        config.max_session_timeout = Some(self.tick_time * 60);
        config.init_limit = 20;
        config.sync_limit = 4;
        (self.configure)(&mut config);
        Ok(ServerSlot {
            config,
            client: None,
            _reserved: reserved,
            server: None,
            links: Faults::default(),
            disk: DiskFaults::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn start_waits_for_a_server_that_joins_after_the_election() {
        let settings = Ensemble::builder().voters(2).observers(1);
        // The voters elect their leader without the observer, which starts late.
        let settings = settings.configure(|config| {
            if config.server_id() == ServerId(3) {
                std::thread::sleep(Duration::from_millis(200));
            }
        });
        let ensemble = settings.start().await.unwrap();
        for id in ensemble.ids() {
            let status = ensemble.server(id).unwrap().member_status().unwrap();
            assert!(status.serves, "server {id}");
        }
    }
}
