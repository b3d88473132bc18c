//! The servers under test: by default, one in-process server. `QUORATE_RECIPES_SERVERS=N` selects
//! an in-process ensemble of N, and `QUORATE_RECIPES_SERVERS=apache` three Apache ZooKeeper
//! processes.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, client};
use quorate_server::config::Config;
use quorate_server::{Ensemble, Server};
use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ports::free_port;
use tempfile::TempDir;
use tokio::task::{block_in_place, spawn_blocking};

use crate::support::{LONG, connect, tracing};

/// The environment variable that selects the servers.
const SERVERS: &str = "QUORATE_RECIPES_SERVERS";

/// Longer than any test, so that a slow one can still inspect a recipe's empty container.
const CONTAINER_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The servers of a test. Clients connect to them round-robin.
pub(crate) struct Servers {
    kind: Kind,
    turn: AtomicUsize,
}

enum Kind {
    /// A standalone server that keeps its port and data across restarts.
    One {
        home: TempDir,
        tick: Duration,
        port: u16,
        server: Option<Server>,
    },
    Ensemble(Ensemble),
    /// Processes take seconds to start, so tests share an ensemble and use a chroot each.
    Apache {
        cluster: Arc<Cluster>,
        chroot: Subtree,
    },
}

/// Where clients connect.
#[derive(Clone, Copy)]
pub(crate) struct Address {
    pub(crate) socket: SocketAddr,
    pub(crate) chroot: Option<Subtree>,
}

/// The chroot of one test.
#[derive(Clone, Copy)]
pub(crate) struct Subtree(usize);

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.socket)?;
        self.chroot.map_or(Ok(()), |chroot| chroot.fmt(f))
    }
}

impl fmt::Display for Subtree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/test-{}", self.0)
    }
}

impl Servers {
    /// Starts servers with this tick time. Session timeouts are at least two ticks.
    pub(crate) async fn start(tick: Duration) -> Self {
        Servers::start_with(tick, shared).await
    }

    /// Like [`start`](Servers::start), for a test that [restarts](Servers::restart) servers.
    pub(crate) async fn start_restartable(tick: Duration) -> Self {
        Servers::start_with(tick, || Arc::new(apache())).await
    }

    async fn start_with(tick: Duration, apache: fn() -> Arc<Cluster>) -> Self {
        tracing();
        let kind = match std::env::var(SERVERS).as_deref() {
            Ok("apache") => {
                let cluster = spawn_blocking(apache).await.unwrap();
                let chroot = Subtree::create(&cluster).await;
                Kind::Apache { cluster, chroot }
            }
            Ok(number) => {
                let ensemble = Ensemble::builder().voters(number.parse().unwrap());
                let ensemble = ensemble.tick_time(tick).configure(tolerate_stalls);
                Kind::Ensemble(ensemble.start().await.unwrap())
            }
            Err(_) => Kind::One {
                home: TempDir::new().unwrap(),
                tick,
                port: free_port(),
                server: None,
            },
        };
        let turn = AtomicUsize::new(0);
        let mut servers = Servers { kind, turn };
        if let Kind::One { .. } = servers.kind {
            servers.restart().await;
        }
        servers
    }

    /// Returns whether these servers can replay a lost reply.
    pub(crate) fn replays_replies(&self) -> bool {
        !matches!(self.kind, Kind::Apache { .. })
    }

    /// Returns whether these servers confirm their leader before they respond to a sync.
    pub(crate) fn confirms_syncs(&self) -> bool {
        !matches!(self.kind, Kind::Apache { .. })
    }

    /// Returns whether these servers abridge the listings of wait queues.
    pub(crate) fn abridges_listings(&self) -> bool {
        !matches!(self.kind, Kind::Apache { .. })
    }

    /// Returns whether a transaction on these servers tells a znode from a later one at its path.
    pub(crate) fn checks_czxids(&self) -> bool {
        !matches!(self.kind, Kind::Apache { .. })
    }

    /// Returns whether these servers send values with their events.
    pub(crate) fn sends_values(&self) -> bool {
        !matches!(self.kind, Kind::Apache { .. })
    }

    /// Returns whether the watch events of these servers are known to have a zxid.
    pub(crate) fn numbers_events(&self) -> bool {
        !matches!(self.kind, Kind::Apache { .. })
    }

    /// Restarts the server, or kills the leader of the ensemble and starts it again.
    pub(crate) async fn restart(&mut self) {
        match &mut self.kind {
            Kind::One {
                home,
                tick,
                port,
                server,
            } => {
                if let Some(server) = server.take() {
                    server.shutdown().await.unwrap();
                }
                let mut config = Config::temporary().unwrap();
                config.data_dir = home.path().into();
                (config.client_port, config.tick_time) = (Some(*port), *tick);
                config.max_session_timeout = Some(LONG);
                config.container_check_interval = CONTAINER_CHECK_INTERVAL;
                *server = Some(Server::start(config).await.unwrap());
            }
            Kind::Ensemble(ensemble) => {
                let leader = ensemble.leader().await.unwrap();
                ensemble.kill(leader).await;
                ensemble.restart(leader).await.unwrap();
            }
            Kind::Apache { cluster, .. } => {
                let cluster = Arc::get_mut(cluster).expect("a cluster of its own");
                block_in_place(|| {
                    let leader = cluster.leader();
                    cluster.kill(leader);
                    cluster.restart(leader);
                });
            }
        }
    }

    /// Returns the address for the next client.
    pub(crate) fn address(&self) -> Address {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let socket = match &self.kind {
            Kind::One { server, .. } => server.as_ref().unwrap().client_addr().unwrap(),
            Kind::Ensemble(ensemble) => {
                let ids = ensemble.ids();
                ensemble.client_addr(ids[turn % ids.len()]).unwrap()
            }
            Kind::Apache { cluster, .. } => {
                let addresses = cluster.addresses();
                addresses[turn % addresses.len()]
            }
        };
        let chroot = match &self.kind {
            Kind::Apache { chroot, .. } => Some(*chroot),
            _ => None,
        };
        Address { socket, chroot }
    }

    /// A client with the given session timeout.
    pub(crate) async fn client(&self, timeout: Duration) -> Client {
        connect(&self.address().to_string(), timeout).await
    }
}

/// Keeps a stalled machine from causing elections or expiring sessions, however short the tick is.
fn tolerate_stalls(config: &mut Config) {
    let ticks = u32::try_from(LONG.as_millis() / config.tick_time.as_millis()).unwrap();
    (config.init_limit, config.sync_limit) = (ticks, ticks);
    config.leader_silence_limit = Duration::ZERO;
    config.max_session_timeout = Some(LONG);
    config.container_check_interval = CONTAINER_CHECK_INTERVAL;
}

/// Starts servers with the default tick time.
pub(crate) async fn server() -> Servers {
    Servers::start(Duration::from_secs(2)).await
}

/// The shared ensemble of Apache servers, which runs while any test uses it.
static SHARED: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());

/// Waits until each server of the shared ensemble, if there is one, has applied all committed writes.
pub(crate) async fn apache_has_applied_all_writes() {
    let Some(cluster) = SHARED.lock().unwrap().upgrade() else {
        return;
    };
    for address in cluster.addresses() {
        // Creating a session is a write, so the server applies it after the earlier ones.
        let client = connect(&address.to_string(), LONG).await;
        client.close().await.unwrap();
    }
}

/// Returns the shared ensemble, and starts it if necessary.
fn shared() -> Arc<Cluster> {
    let mut shared = SHARED.lock().unwrap();
    shared.upgrade().unwrap_or_else(|| {
        let cluster = Arc::new(apache());
        *shared = Arc::downgrade(&cluster);
        cluster
    })
}

/// Starts an ensemble that allows every session timeout that the tests use.
fn apache() -> Cluster {
    let container_check_millis = CONTAINER_CHECK_INTERVAL.as_millis();
    let settings = Cluster::settings()
        .with("znode.container.checkIntervalMs", container_check_millis)
        .with("tickTime", 50)
        .with("initLimit", 200)
        .with("syncLimit", 100);
    Cluster::start(Seat::voters(3, Apache::from_env), settings)
}

impl Subtree {
    /// Creates an unused chroot, and syncs it to every server.
    async fn create(cluster: &Cluster) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let subtree = Subtree(NEXT.fetch_add(1, Ordering::Relaxed));
        let path = subtree.to_string();
        for address in cluster.addresses() {
            let client = connect(&address.to_string(), LONG).await;
            let create = || client.create(&path, "", Persistent);
            match client.retry_idempotent(create).await {
                Ok(_) | Err(client::Error::NodeExists { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            client.retry(|| client.sync(&path)).await.unwrap();
            client.close().await.unwrap();
        }
        subtree
    }
}
