//! Three servers and the sessions of their library: ours on Quorate, or Curator on Apache ZooKeeper.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_system_tests::foreign::{Curator, Foreigner};
use quorate_system_tests::workload::connect_string;
use quorate_testkit::cluster::Cluster;

use super::arrivals::Demand;
use crate::Contender;
use crate::recipes::ours::Session;
use crate::recipes::workload::{Operation, Recipes};
use crate::recipes::{followers_first, response};
use crate::zookeeper::{JAVA_WARM_UP_SECONDS, ZooKeeper};

/// The sessions that a system starts with.
const SESSIONS: usize = 10;

pub(super) struct System {
    pub(super) name: String,
    library: Library,
    sessions: usize,
    addresses: Vec<SocketAddr>,
    _servers: Cluster,
}

enum Library {
    Ours(Vec<Session>),
    Curator {
        process: Box<Foreigner>,
        _classes: Curator,
    },
}

impl System {
    /// Starts the servers, opens the first sessions, and warms up.
    pub(super) async fn start(server: &ZooKeeper) -> Self {
        let servers = server.start_three();
        let addresses = followers_first(&servers);
        let mut name = server.name();
        let mut library = Library::Ours(Vec::new());
        let mut warm_up_seconds = 1;
        if server.is_java {
            name = format!("Curator on {name}");
            library = Library::curator(&addresses).await;
            warm_up_seconds = JAVA_WARM_UP_SECONDS.min(5 * server.effort.seconds);
        }
        let mut system = System {
            name,
            library,
            sessions: 0,
            addresses,
            _servers: servers,
        };
        system.open_sessions(SESSIONS).await;
        let end = Instant::now() + Duration::from_secs(warm_up_seconds.into());
        while Instant::now() < end {
            system.serve_crowd(Operation::Lock, SESSIONS).await;
            system.serve_crowd(Operation::Semaphore, SESSIONS).await;
        }
        system
    }

    /// Opens sessions on each server in turn, until there are `total`.
    pub(super) async fn open_sessions(&mut self, total: usize) {
        while self.sessions < total {
            match &mut self.library {
                Library::Ours(sessions) => {
                    let server = self.addresses[self.sessions % self.addresses.len()];
                    sessions.push(Session::connect(server).await);
                }
                Library::Curator { process, .. } => {
                    assert_eq!(process.ask("connect").await, "connected");
                }
            }
            self.sessions += 1;
        }
    }

    /// Spreads the demand over all sessions, and returns the number of grants.
    pub(super) async fn count_grants(&mut self, demand: Demand) -> u32 {
        match &mut self.library {
            Library::Ours(sessions) => {
                let locks: Vec<_> = sessions.iter().map(|it| it.lock.clone()).collect();
                demand.count_grants(&locks).await
            }
            Library::Curator { process, .. } => {
                let line = format!("demand {} {}", demand.rate, demand.time.as_nanos());
                response(process, &line).await.parse().unwrap()
            }
        }
    }

    /// Starts the operation in `size` sessions concurrently, and returns the time until all are done.
    pub(super) async fn serve_crowd(&mut self, operation: Operation, size: usize) -> Duration {
        match &mut self.library {
            Library::Ours(sessions) => {
                let prepare = |task: usize| sessions[task].prepare(operation, task);
                let participants: Vec<_> = (0..size).map(prepare).collect();
                let start = Instant::now();
                join_all(participants.iter().map(|perform| perform())).await;
                start.elapsed()
            }
            Library::Curator { process, .. } => {
                let nanos = response(process, &format!("crowd {operation:?} {size}")).await;
                Duration::from_nanos(nanos.parse().unwrap())
            }
        }
    }

    /// Returns the bytes that all sessions have received. The kernel counts them, so that both
    /// systems are measured alike.
    pub(super) fn received_bytes(&self) -> u64 {
        self.addresses.iter().copied().map(bytes_from).sum()
    }
}

impl Library {
    async fn curator(servers: &[SocketAddr]) -> Self {
        let classes = Curator::compile("CuratorBenchmark");
        let servers = connect_string(servers);
        let process = Foreigner::start(classes.optimised(), &servers, "/recipes").await;
        Library::Curator {
            process: Box::new(process),
            _classes: classes,
        }
    }
}

/// Returns the bytes that the open connections to a server have received.
fn bytes_from(server: SocketAddr) -> u64 {
    let mut ss = Command::new("ss");
    ss.args(["--tcp", "--info", "--numeric", "dst", &server.to_string()]);
    let output = ss.output().expect("cannot run ss; install iproute2");
    assert!(output.status.success(), "ss failed: {output:?}");
    String::from_utf8_lossy(&output.stdout)
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("bytes_received:"))
        .map(|bytes| bytes.parse::<u64>().unwrap())
        .sum()
}
