//! Compares our recipes on Quorate with Curator's on Apache ZooKeeper and with etcd's.

mod etcd;
mod kill;
mod ours;
pub(crate) mod scaling;
pub(crate) mod tasks;
mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_system_tests::foreign::{Curator, Foreigner};
use quorate_system_tests::workload::connect_string;
use quorate_testkit::cluster::Cluster;
use tokio::time::sleep;

use crate::etcd::{Etcd, Servers};
use crate::table::{Figure, Table, thousands};
use crate::zookeeper::{JAVA_WARM_UP_SECONDS, ZooKeeper};
use crate::{Contender, Effort};
pub(crate) use kill::Victim;
use workload::{Load, Operation, Sessions, Workload};

/// Failovers and config changes per second of `--seconds`.
const SAMPLES: usize = 5;
/// The pause after a workload, in which its watches are removed.
const PAUSE: Duration = Duration::from_millis(300);

/// The loads whose rates are measured: the operation, and the numbers of sessions and tasks.
const LOADS: [(Operation, usize, usize); 13] = [
    (Operation::Write, 1, 1),
    (Operation::Lock, 1, 1),
    (Operation::Lock, 10, 10),
    (Operation::Lock, 1000, 1000),
    (Operation::Lock, 3, 300),
    (Operation::OwnLock, 100, 100),
    (Operation::Semaphore, 50, 50),
    (Operation::Counter, 1, 1),
    (Operation::Counter, 50, 50),
    (Operation::Counter, 3, 300),
    (Operation::Queue, 1, 1),
    (Operation::Queue, 50, 50),
    (Operation::ReliableQueue, 1, 1),
];

/// A library with open sessions on its own three servers.
enum Library {
    Ours {
        sessions: Sessions<ours::Session>,
        /// `quorate-cli`.
        cli: PathBuf,
        _servers: Cluster,
    },
    Curator {
        process: Box<Foreigner>,
        classes: Curator,
        servers: Cluster,
    },
    Etcd {
        sessions: Sessions<etcd::Session>,
        _servers: Servers,
    },
}

/// Measures the systems that are installed. They take turns at each workload.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn compare(
    ours: &ZooKeeper,
    apache: Option<&ZooKeeper>,
    etcd: Option<&Etcd>,
) -> Table {
    let effort = ours.effort;
    let mut libraries = start(ours, apache, etcd, effort).await;
    let workloads = workloads(effort);
    for (_, library) in &mut libraries {
        library.warm_up(&workloads).await;
    }
    let mut table = Table::new(libraries.iter().map(|(name, _)| name.clone()).collect());
    let mut order: Vec<usize> = (0..libraries.len()).collect();
    for round in 1..=effort.rounds {
        measure_round(&mut libraries, &order, &workloads, round, &mut table).await;
        for &column in &order {
            let (name, library) = &mut libraries[column];
            let millis = library.kill_leader().await.as_secs_f64() * 1e3;
            let figure = Figure::new("Failover after `kill -9` (ms)", millis);
            eprintln!("round {round}, {name}: {figure}");
            table.add(column, figure);
        }
        order.reverse();
    }
    table
}

/// Starts each system, and opens `effort.clients` sessions. Returns them with their names.
async fn start(
    ours: &ZooKeeper,
    apache: Option<&ZooKeeper>,
    etcd: Option<&Etcd>,
    effort: Effort,
) -> Vec<(String, Library)> {
    // Starting servers blocks the thread, so it precedes all sessions.
    let our_servers = ours.start_three();
    let apache = apache.map(|apache| (apache.name(), apache.start_three()));
    let etcd = etcd.map(|etcd| (etcd.name(), Servers::start(3)));
    let mut libraries = Vec::new();
    if let Some((name, servers)) = apache {
        let curator = Library::curator(servers, effort).await;
        libraries.push((format!("Curator on {name}"), curator));
    }
    if let Some((name, servers)) = etcd {
        libraries.push((name, Library::etcd(servers, effort).await));
    }
    let library = Library::ours(our_servers, ours.cli.clone(), effort).await;
    libraries.insert(0, (ours.name(), library));
    libraries
}

/// Runs each workload on the libraries in this `order`, and adds the results to `table`.
async fn measure_round(
    libraries: &mut [(String, Library)],
    order: &[usize],
    workloads: &[Workload],
    round: u16,
    table: &mut Table,
) {
    for &workload in workloads {
        for &column in order {
            let (name, library) = &mut libraries[column];
            sleep(PAUSE).await;
            for figure in figures(workload, library.run(workload).await) {
                eprintln!("round {round}, {name}: {figure}");
                table.add(column, figure);
            }
        }
    }
}

fn workloads(effort: Effort) -> Vec<Workload> {
    let time = Duration::from_secs(effort.seconds.into());
    let samples = SAMPLES * usize::from(effort.seconds);
    let watchers = usize::from(effort.clients);
    let loads = LOADS.map(|(operation, sessions, tasks)| Load {
        operation,
        sessions,
        tasks,
    });
    let loads = loads.into_iter().filter(|load| load.tasks <= watchers);
    loads
        .map(|load| Workload::Rate { load, time })
        .chain([
            Workload::Acquires { time },
            Workload::Failovers { samples },
            Workload::Changes { watchers, samples },
        ])
        .collect()
}

fn figures(workload: Workload, mut samples: Vec<Duration>) -> Vec<Figure> {
    samples.sort_unstable();
    let millis = |percentile: usize| samples[samples.len() * percentile / 100].as_secs_f64() * 1e3;
    match workload {
        _ if samples.is_empty() => Vec::new(),
        Workload::Rate { load, .. } => {
            let rate = samples.len() as f64 / samples.iter().sum::<Duration>().as_secs_f64();
            vec![Figure::new(describe(load), rate)]
        }
        Workload::Acquires { .. } => vec![
            Figure::new("Uncontended acquire, median (ms)", millis(50)),
            Figure::new("Uncontended acquire, p99 (ms)", millis(99)),
        ],
        Workload::Failovers { .. } => vec![Figure::new("Leader failover (ms)", millis(50))],
        Workload::Changes { watchers, .. } => {
            let watchers = thousands(watchers as u64);
            let name = format!("Config change reaches {watchers} watchers (ms)");
            vec![Figure::new(name, millis(50))]
        }
    }
}

fn describe(load: Load) -> String {
    let what = match load.operation {
        Operation::Write => "Writes",
        Operation::Lock => "Grants of one lock",
        Operation::OwnLock => "Grants of independent locks",
        Operation::Semaphore => "Grants of a semaphore of 10",
        Operation::Counter => "Additions to a counter",
        Operation::Queue => "Queue items",
        Operation::ReliableQueue => "Queue items with redelivery",
        Operation::SparePermit => "Grants of a semaphore with room",
        Operation::Join => "Group joins",
        Operation::NewLock => "Grants of locks on new keys",
    };
    match (load.sessions, load.tasks) {
        (1, 1) => format!("{what}/s, alone"),
        (1, tasks) => format!("{what}/s, {} tasks", thousands(tasks as u64)),
        (sessions, tasks) if sessions < tasks => {
            format!("{what}/s, {tasks} tasks in {sessions} sessions")
        }
        (sessions, _) => format!("{what}/s, {} sessions", thousands(sessions as u64)),
    }
}

impl Library {
    async fn ours(servers: Cluster, cli: PathBuf, effort: Effort) -> Self {
        Library::Ours {
            sessions: Sessions::open(followers_first(&servers), effort.clients.into()).await,
            cli,
            _servers: servers,
        }
    }

    async fn etcd(servers: Servers, effort: Effort) -> Self {
        servers.fill().await;
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let addresses = servers.followers_first().into_iter().map(address);
        Library::Etcd {
            sessions: Sessions::open(addresses.collect(), effort.clients.into()).await,
            _servers: servers,
        }
    }

    async fn curator(servers: Cluster, effort: Effort) -> Self {
        let classes = Curator::compile("CuratorBenchmark");
        let addresses = connect_string(&followers_first(&servers));
        let mut process = Foreigner::start(classes.optimised(), &addresses, "/recipes").await;
        for _ in 0..effort.clients {
            assert_eq!(process.ask("connect").await, "connected");
        }
        // Warm up the JIT compilers of the client and the servers.
        let seconds = JAVA_WARM_UP_SECONDS.min(10 * effort.seconds);
        let load = Load {
            operation: Operation::OwnLock,
            sessions: 10,
            tasks: 10,
        };
        let time = Duration::from_secs(seconds.into());
        ask(&mut process, Workload::Rate { load, time }).await;
        Library::Curator {
            process: Box::new(process),
            classes,
            servers,
        }
    }

    /// Runs each workload once without recording it, except the largest loads.
    async fn warm_up(&mut self, workloads: &[Workload]) {
        for &workload in workloads {
            if !matches!(workload, Workload::Rate { load, .. } if load.tasks > 50) {
                self.run(workload).await;
            }
        }
    }

    /// Returns the failover time after a leader's process is killed.
    async fn kill_leader(&mut self) -> Duration {
        match self {
            Library::Ours { sessions, cli, .. } => kill::ours(sessions.servers(), cli).await,
            Library::Etcd { sessions, .. } => kill::etcd(sessions.servers()).await,
            Library::Curator {
                process,
                classes,
                servers,
            } => kill::curator(classes, &followers_first(servers)[0].to_string(), process).await,
        }
    }

    async fn run(&mut self, workload: Workload) -> Vec<Duration> {
        match self {
            Library::Ours { sessions, .. } => Box::pin(sessions.run(workload)).await,
            Library::Etcd { sessions, .. } => Box::pin(sessions.run(workload)).await,
            Library::Curator { process, .. } => ask(process, workload).await,
        }
    }
}

/// Runs a workload in `CuratorBenchmark.java`.
async fn ask(curator: &mut Foreigner, workload: Workload) -> Vec<Duration> {
    let line = match workload {
        Workload::Rate { load, time } => {
            let (operation, nanos) = (load.operation, time.as_nanos());
            format!(
                "rate {operation:?} {} {} {nanos}",
                load.sessions, load.tasks
            )
        }
        Workload::Acquires { time } => format!("acquires {}", time.as_nanos()),
        Workload::Failovers { samples } => format!("failovers {samples}"),
        Workload::Changes { watchers, samples } => format!("changes {watchers} {samples}"),
    };
    let samples = response(curator, &line).await;
    let sample = |nanos: &str| Duration::from_nanos(nanos.parse().unwrap());
    samples.split(' ').map(sample).collect()
}

/// Sends a line to `CuratorBenchmark.java`, and skips its reports of progress.
async fn response(curator: &mut Foreigner, line: &str) -> String {
    let mut response = curator.ask(line).await;
    while response == "running" {
        response = curator.told().await;
    }
    response
}

fn followers_first(cluster: &Cluster) -> Vec<SocketAddr> {
    let leader = cluster.address(cluster.leader());
    let mut servers = cluster.addresses();
    servers.sort_by_key(|address| *address == leader);
    servers
}
