//! What clients notice when the leader, its disk or the network stalls, or a server is partitioned.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fmt, fs, thread};

use futures::StreamExt;
use quorate_client::{Client, CreateMode};
use quorate_recipes::{Guard, Lock};
use quorate_system_tests::workload::connect_string;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::interpose::{self, Control, Interposed};
use quorate_testkit::process::zxid;
use quorate_testkit::soon;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::Contender;
use crate::table::thousands;
use crate::zookeeper::{NEW_LEADER, ZooKeeper, settings};

const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS_PER_SERVER: usize = 2;
/// The pause between a reply and the session's next write.
const WRITE_PAUSE: Duration = Duration::from_millis(10);
/// How long the sessions keep writing after a fault has ended.
const RECOVERY: Duration = Duration::from_secs(5);

/// The faults, with their durations in seconds.
const FAULTS: [Fault; 11] = [
    Fault::Pause(1.0),
    Fault::Pause(3.0),
    Fault::Disk(1.5),
    Fault::Disk(3.0),
    Fault::PartitionLeader(1.0),
    Fault::PartitionLeader(3.0),
    // These last long enough for every client of that server to fail over.
    Fault::PartitionLeader(20.0),
    Fault::PartitionFollower(20.0),
    Fault::PartitionAll(1.0),
    Fault::PartitionAll(3.0),
    Fault::Kill,
];

/// Prints a table with a row for each fault and contender.
///
/// # Errors
///
/// Fails without the privileges or the tools to inject the faults.
pub(crate) fn report(ours: &ZooKeeper) -> Result<(), String> {
    let mut results = Vec::new();
    for contender in [ours].into_iter().chain(&ours.apache()) {
        let (name, mut ensemble) = (contender.name(), Ensemble::start(contender)?);
        results.push(FAULTS.map(|fault| {
            let row = format!("| {fault} | {name} | {} |", ensemble.measure(fault));
            eprintln!("{row}");
            row
        }));
    }
    println!(
        "| Fault | Server | Elections | Failed requests | Lost connections | Lost guards | \
         Longest write gap (ms) |\n|---|---|--:|--:|--:|--:|--:|"
    );
    for fault in 0..FAULTS.len() {
        results.iter().for_each(|rows| println!("{}", rows[fault]));
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Pause(f64),
    Disk(f64),
    PartitionLeader(f64),
    PartitionFollower(f64),
    PartitionAll(f64),
    Kill,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Pause(seconds) => write!(f, "Leader paused, {seconds} s"),
            Fault::Disk(seconds) => write!(f, "Leader's fsync stalled, {seconds} s"),
            Fault::PartitionLeader(seconds) => write!(f, "Leader partitioned, {seconds} s"),
            Fault::PartitionFollower(seconds) => write!(f, "Follower partitioned, {seconds} s"),
            Fault::PartitionAll(seconds) => write!(f, "All servers partitioned, {seconds} s"),
            Fault::Kill => f.write_str("Leader killed"),
        }
    }
}

/// Three servers, each with its own network namespace and a disk that can stall.
struct Ensemble {
    cluster: Cluster,
    servers: [Arc<Interposed>; 3],
    _files: TempDir,
}

impl Ensemble {
    fn start(contender: &ZooKeeper) -> Result<Self, String> {
        let files = tempfile::tempdir().unwrap();
        let library = files.path().join("interpose.so");
        let compiled = interpose::compile().map_err(|error| error.to_string())?;
        fs::write(&library, compiled).unwrap();
        let servers = [1, 2, 3].map(|id| {
            Arc::new(Interposed {
                program: Arc::clone(&contender.program),
                library: library.clone(),
                disk: Control::create(files.path().join(format!("control-{id}"))),
            })
        });
        let seats = servers.clone().map(Seat::voter);
        Ok(Ensemble {
            cluster: Cluster::prepare_apart(seats.into(), settings())?,
            servers,
            _files: files,
        })
    }

    /// Injects a fault while new sessions write.
    fn measure(&mut self, fault: Fault) -> Impact {
        self.cluster.start_all();
        let leader = self.cluster.leader();
        // Its threads inherit the network namespace, which the cluster has entered.
        let runtime = Runtime::new().unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let mut ids = self.cluster.ids();
        // No implementation can keep the connections of a killed server.
        ids.retain(|id| fault != Fault::Kill || *id != leader);
        let mut writers = Vec::new();
        for id in ids.repeat(SESSIONS_PER_SERVER) {
            let mut addresses = self.cluster.addresses();
            addresses.rotate_left(id - 1);
            writers.push(runtime.block_on(Writer::connect(&connect_string(&addresses))));
        }
        let start = |writer: Writer| runtime.spawn(writer.run(Arc::clone(&stop)));
        let writers: Vec<_> = writers.into_iter().map(start).collect();
        thread::sleep(NEW_LEADER);
        let epoch = self.epoch();
        self.inject(fault, leader);
        thread::sleep(RECOVERY);
        stop.store(true, Relaxed);
        let mut total = Impact::default();
        for writer in writers {
            let impact = runtime.block_on(soon("writes resume", writer)).unwrap();
            total.failed_requests += impact.failed_requests;
            total.lost_connections += impact.lost_connections;
            total.lost_guards += impact.lost_guards;
            total.longest_gap = total.longest_gap.max(impact.longest_gap);
        }
        total.elections = self.epoch() - epoch;
        total
    }

    /// Injects a fault, and returns when it has ended.
    fn inject(&mut self, fault: Fault, leader: usize) {
        let wait = |seconds| thread::sleep(Duration::from_secs_f64(seconds));
        let partition = |isolated: &[usize], seconds| {
            let mut links = vec![(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
            links.retain(|(from, to)| isolated.contains(from) || isolated.contains(to));
            self.cluster.network().set_cuts(&links);
            wait(seconds);
            self.cluster.network().set_cuts(&[]);
        };
        match fault {
            Fault::Pause(seconds) => {
                self.cluster.pause(leader);
                wait(seconds);
                self.cluster.resume(leader);
            }
            Fault::Disk(seconds) => {
                let disk = &self.servers[leader - 1].disk;
                disk.set_sync_latency(Duration::from_secs_f64(seconds));
                wait(seconds);
                disk.set_sync_latency(Duration::ZERO);
            }
            Fault::PartitionLeader(seconds) => partition(&[leader], seconds),
            Fault::PartitionFollower(seconds) => partition(&[leader % 3 + 1], seconds),
            Fault::PartitionAll(seconds) => partition(&self.cluster.ids(), seconds),
            Fault::Kill => self.cluster.kill(leader),
        }
    }

    /// Returns the epoch of the last write.
    fn epoch(&self) -> u32 {
        let leader = self.cluster.address(self.cluster.leader());
        zxid(leader).unwrap().epoch()
    }
}

/// A session that holds a lock and writes to a znode of its own.
struct Writer {
    client: Client,
    path: String,
    guard: Guard,
}

impl Writer {
    /// Connects to the first of `servers`.
    async fn connect(servers: &str) -> Self {
        // Recovering lost replies would hide the failures that other client libraries report.
        let builder = Client::builder().recover_lost_replies(false).shuffle(false);
        let builder = builder.session_timeout(SESSION_TIMEOUT);
        let client = builder.connect(servers).await.unwrap();
        let created = client.create("/writer-", "", CreateMode::PersistentSequential);
        let path = created.await.unwrap().path;
        let lock = Lock::new(&client, format!("{path}/lock"));
        let guard = lock.acquire().await.unwrap();
        Writer {
            client,
            path,
            guard,
        }
    }

    /// Writes until a write succeeds after `stop` is set.
    async fn run(self, stop: Arc<AtomicBool>) -> Impact {
        let mut impact = Impact::default();
        let mut was_connected = false;
        let counting = self.client.states().for_each(|state| {
            // Any state that follows `Connected` implies a loss, even `Connected` itself.
            impact.lost_connections += u32::from(was_connected);
            was_connected = state.is_connected();
            async {}
        });
        let writing = async {
            while !stop.load(Relaxed) {
                let acknowledged = Instant::now();
                sleep(WRITE_PAUSE).await;
                while self
                    .client
                    .set_data(&self.path, "value", None)
                    .await
                    .is_err()
                {
                    impact.failed_requests += 1;
                    sleep(WRITE_PAUSE).await;
                }
                impact.longest_gap = impact.longest_gap.max(acknowledged.elapsed());
            }
        };
        tokio::select! {
            () = counting => panic!("the client has ended"),
            () = writing => {}
        }
        impact.lost_guards = self.guard.state().is_lost().into();
        drop(self.guard);
        let _ = self.client.close().await;
        impact
    }
}

/// The cost of one fault.
#[derive(Default)]
struct Impact {
    elections: u32,
    failed_requests: u32,
    lost_connections: u32,
    lost_guards: u32,
    /// The longest time between two acknowledged writes of one session.
    longest_gap: Duration,
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = thousands(self.longest_gap.as_millis() as u64);
        write!(
            f,
            "{} | {} | {} | {} | {gap}",
            self.elections, self.failed_requests, self.lost_connections, self.lost_guards
        )
    }
}
