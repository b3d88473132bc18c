//! Multi-process ensembles of Quorate servers, Apache ZooKeeper servers, or both.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use socket2::Socket;

use crate::network::Network;
use crate::ports::reserve;
use crate::process::{Home, Host, Program, Role, Settings, Signal, srvr};
use crate::raw::LONG_SESSION;
use crate::{eventually, or_skip};

/// The timeout for querying a server's role.
const PROBE: Duration = Duration::from_secs(1);

/// An ensemble member and the server implementation that runs it.
pub struct Seat {
    program: Arc<dyn Program>,
    observer: bool,
}

impl Seat {
    /// Creates a voting member.
    pub fn voter(program: impl Program + 'static) -> Self {
        Seat {
            program: Arc::new(program),
            observer: false,
        }
    }

    /// Creates `number` voting members that run the same implementation.
    pub fn voters<P: Program + 'static>(number: usize, program: impl Fn() -> P) -> Vec<Self> {
        (0..number).map(|_| Seat::voter(program())).collect()
    }

    /// Creates an observer.
    pub fn observer(program: impl Program + 'static) -> Self {
        Seat {
            observer: true,
            ..Seat::voter(program)
        }
    }
}

/// The listen addresses of a server.
#[derive(Debug, Clone, Copy)]
struct Place {
    address: IpAddr,
    client: u16,
    quorum: u16,
    election: u16,
}

struct Member {
    host: Host,
    is_observer: bool,
    place: Place,
    /// Per-server overrides.
    own: Vec<(String, String)>,
}

/// An ensemble in which each server is a process with its own directory. Server ids start at 1.
///
/// Addresses and directories are stable, so a server can be restarted. All processes are killed
/// when the value is dropped or the test process dies.
///
/// ```no_run
/// use quorate_testkit::cluster::{Cluster, Seat};
/// use quorate_testkit::ours::Quorate;
/// use quorate_testkit::process::Role;
///
/// let seats = Seat::voters(3, Quorate::from_env);
/// let mut cluster = Cluster::start(seats, Cluster::settings());
/// let leader = cluster.leader();
/// cluster.kill(leader);
/// assert_ne!(cluster.settle(), leader);
/// cluster.restart(leader);
/// cluster.settle();
/// assert_eq!(cluster.role(leader), Some(Role::Follower));
/// ```
pub struct Cluster {
    settings: Settings,
    // Declared first, so that servers are dropped before their network.
    members: BTreeMap<usize, Member>,
    network: Option<Network>,
    /// Keeps the ports reserved while the servers are down.
    _reserved: Vec<Socket>,
}

impl Cluster {
    /// Returns settings under which a busy machine does not count as a fault. A killed server is
    /// still detected immediately, because its connections close.
    pub fn settings() -> Settings {
        // The limits are shorter than `PATIENCE`, so an election that needs one to expire succeeds.
        Self::short_timeouts()
            .with("initLimit", 100)
            .with("syncLimit", 100)
            .with("leaderSilenceLimit", 0)
    }

    /// Returns settings for tests that pause or partition a server, which only a timeout detects.
    /// On a busy machine, the leader may then change at any time.
    pub fn short_timeouts() -> Settings {
        Settings::default()
            .with("tickTime", 200)
            .with("initLimit", 20)
            .with("syncLimit", 10)
            .with("maxSessionTimeout", LONG_SESSION)
    }

    /// Starts an ensemble in new directories and waits until it has a leader and all others follow.
    pub fn start(seats: Vec<Seat>, settings: Settings) -> Self {
        let mut cluster = Self::prepare(seats, settings);
        cluster.start_all();
        cluster
    }

    /// Creates the directories of an ensemble on this host without starting it.
    pub fn prepare(seats: Vec<Seat>, settings: Settings) -> Self {
        let (places, reserved) = loopback(seats.len());
        Self::at(places, reserved, seats, settings, None)
    }

    /// Like [`Cluster::prepare`], but with each server in its own network namespace.
    ///
    /// # Errors
    ///
    /// Fails if this process cannot create network namespaces.
    pub fn prepare_apart(seats: Vec<Seat>, settings: Settings) -> Result<Self, String> {
        let network = Network::new(seats.len())?;
        let place = |id| Place {
            address: network.address(id),
            client: 2181,
            quorum: 2888,
            election: 3888,
        };
        let places = (1..=seats.len()).map(place).collect();
        Ok(Self::at(places, Vec::new(), seats, settings, Some(network)))
    }

    /// Like [`Cluster::prepare_apart`], but the `server` lines have names with an IPv4 and an IPv6
    /// address. Skips the test if this host cannot provide them.
    pub fn prepare_dual_stack(seats: Vec<Seat>, settings: Settings) -> Option<Self> {
        let mut cluster = or_skip("netns", Self::prepare_apart(seats, settings))?;
        or_skip("ipv6", cluster.network.as_mut()?.make_dual_stack())?;
        Some(cluster)
    }

    fn at(
        places: Vec<Place>,
        reserved: Vec<Socket>,
        seats: Vec<Seat>,
        settings: Settings,
        network: Option<Network>,
    ) -> Self {
        let root = Home::temporary();
        let member = |(id, (seat, place)): (usize, (Seat, Place))| {
            let home = root.below(&format!("server-{id}"));
            home.set_id(id);
            let member = Member {
                host: Host::new(home, seat.program),
                is_observer: seat.observer,
                place,
                own: Vec::new(),
            };
            (id, member)
        };
        let members = (1..).zip(seats.into_iter().zip(places));
        Cluster {
            _reserved: reserved,
            settings,
            members: members.map(member).collect(),
            network,
        }
    }

    /// The ids of all servers.
    pub fn ids(&self) -> Vec<usize> {
        self.members.keys().copied().collect()
    }

    /// Returns the ids of the servers that are running and not paused.
    pub fn active(&self) -> Vec<usize> {
        let ids = self.ids().into_iter();
        ids.filter(|id| self.host(*id).is_active()).collect()
    }

    /// Returns the network of an ensemble created by [`Cluster::prepare_apart`].
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("prepared apart")
    }

    /// Overrides a setting for one server, effective at its next start.
    pub fn set(&mut self, id: usize, key: &str, value: impl fmt::Display) {
        let own = &mut self.member_mut(id).own;
        own.push((key.to_owned(), value.to_string()));
    }

    /// Returns the client address of a server.
    pub fn address(&self, id: usize) -> SocketAddr {
        let place = self.member(id).place;
        SocketAddr::new(place.address, place.client)
    }

    /// Returns the client addresses of all servers.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let ids = self.ids().into_iter();
        ids.map(|id| self.address(id)).collect()
    }

    /// Returns the election address of a server.
    pub fn election_address(&self, id: usize) -> SocketAddr {
        let place = self.member(id).place;
        SocketAddr::new(place.address, place.election)
    }

    /// Returns the quorum address of a server.
    pub fn quorum_address(&self, id: usize) -> SocketAddr {
        let place = self.member(id).place;
        SocketAddr::new(place.address, place.quorum)
    }

    /// Returns the directory of a server.
    pub fn home(&self, id: usize) -> &Home {
        self.host(id).home()
    }

    /// Returns a server's output across all restarts.
    pub fn log(&self, id: usize) -> String {
        self.host(id).log()
    }

    /// Returns the process id of a running server.
    pub fn pid(&self, id: usize) -> u32 {
        self.host(id).pid().expect("it runs")
    }

    /// Starts a stopped server without waiting for it to serve.
    pub fn restart(&mut self, id: usize) {
        self.write_zoo_cfg(id);
        self.restart_as_left(id);
    }

    /// Starts a stopped server with its existing `zoo.cfg`, which a reconfig may have changed.
    pub fn restart_as_left(&mut self, id: usize) {
        let command = self.on_host(id, self.host(id).command());
        self.member_mut(id).host.spawn(&command);
    }

    /// Wraps `command` to run in the network namespace of server `id`, if it has one.
    pub fn on_host(&self, id: usize, command: Command) -> Command {
        match &self.network {
            Some(network) => network.inside(id, &command),
            None => command,
        }
    }

    /// Starts every stopped server, and waits until the ensemble has settled.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            if !self.host(id).is_running() {
                self.restart(id);
            }
        }
        self.settle();
    }

    /// Writes the configuration for a server's next start.
    pub fn write_zoo_cfg(&mut self, id: usize) {
        let member = self.member(id);
        let mut settings = self
            .settings
            .clone()
            .with("clientPort", member.place.client)
            .with("clientPortAddress", member.place.address);
        for (id, other) in &self.members {
            let role = if other.is_observer { ":observer" } else { "" };
            let host = self.host_name(*id);
            let ports = format!("{}:{}", other.place.quorum, other.place.election);
            settings = settings.with_lines(&format!("server.{id}={host}:{ports}{role}"));
        }
        if member.is_observer {
            settings = settings.with("peerType", "observer");
        }
        for (key, value) in &member.own {
            settings = settings.with(key, value);
        }
        self.member_mut(id).host.configure(settings);
    }

    /// Stops a server with SIGTERM and waits for it to exit.
    pub fn stop(&mut self, id: usize) -> ExitStatus {
        self.member_mut(id).host.stop()
    }

    /// Sends SIGTERM to all running servers at once, and waits for them to exit successfully.
    pub fn stop_all(&mut self) {
        let ids = self.active();
        for id in &ids {
            self.host(*id).signal(Signal::TERM);
        }
        for id in ids {
            let status = self.wait(id);
            assert!(status.success(), "server {id} stopped with {status}");
        }
    }

    /// Kills a server with SIGKILL, even if it is paused.
    pub fn kill(&mut self, id: usize) {
        self.member_mut(id).host.kill();
    }

    /// Waits for a server to exit on its own.
    pub fn wait(&mut self, id: usize) -> ExitStatus {
        self.member_mut(id).host.wait()
    }

    /// Pauses a server with SIGSTOP.
    pub fn pause(&mut self, id: usize) {
        self.member_mut(id).host.set_paused(true);
    }

    /// Resumes a paused server.
    pub fn resume(&mut self, id: usize) {
        self.member_mut(id).host.set_paused(false);
    }

    /// Returns the role that a server reports, or `None` if it is not serving.
    pub fn role(&self, id: usize) -> Option<Role> {
        Role::of(&srvr(self.address(id), PROBE)?)
    }

    /// Returns the leader of a settled ensemble.
    pub fn leader(&self) -> usize {
        self.settle()
    }

    /// Returns the voting followers of a settled ensemble.
    pub fn followers(&self) -> Vec<usize> {
        let leader = self.settle();
        let mut ids = self.active();
        ids.retain(|id| *id != leader && !self.member(*id).is_observer);
        ids
    }

    /// Waits until one running server leads and all others follow. Returns the leader.
    pub fn settle(&self) -> usize {
        self.settle_among(&self.active())
    }

    /// Waits until one of `ids` leads and the others follow. Returns the leader.
    pub fn settle_among(&self, ids: &[usize]) -> usize {
        let what = format!("one of {ids:?} leads, the others follow");
        eventually(&what, || self.leader_among(ids))
    }

    fn leader_among(&self, ids: &[usize]) -> Option<usize> {
        let mut leader = None;
        for id in ids {
            match self.role(*id)? {
                Role::Leader if leader.is_none() => leader = Some(*id),
                Role::Follower | Role::Observer => {}
                _ => return None,
            }
        }
        leader
    }

    /// Returns the host in the `server` line of `id`.
    fn host_name(&self, id: usize) -> String {
        if self.network.as_ref().is_some_and(Network::is_dual_stack) {
            return format!("zk{id}");
        }
        self.member(id).place.address.to_string()
    }

    fn host(&self, id: usize) -> &Host {
        &self.member(id).host
    }

    fn member(&self, id: usize) -> &Member {
        &self.members[&id]
    }

    fn member_mut(&mut self, id: usize) -> &mut Member {
        self.members
            .get_mut(&id)
            .expect("a server of this ensemble")
    }
}

/// Reserves ports for `servers` servers on a dedicated loopback address.
fn loopback(servers: usize) -> (Vec<Place>, Vec<Socket>) {
    let octet = || fastrand::u8(1..255);
    let address = Ipv4Addr::new(127, octet(), octet(), octet());
    let (ports, reserved): (Vec<_>, _) = (0..3 * servers).map(|_| reserve(0).unwrap()).unzip();
    let places = ports.chunks(3).map(|ports| Place {
        address: address.into(),
        client: ports[0],
        quorum: ports[1],
        election: ports[2],
    });
    (places.collect(), reserved)
}
