//! The workloads for clients in this process. `CuratorBenchmark.java` has the same ones for Curator.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::{LocalBoxStream, select_all};
use tokio::time::sleep;

pub(super) const LOCK: &str = "/recipes/lock";
pub(super) const ELECTION: &str = "/recipes/election";
pub(super) const CONFIG: &str = "/recipes/config";

/// The size of a config, a written value and a queue item.
pub(super) const VALUE_BYTES: usize = 100;
/// More permits than any load has tasks.
pub(super) const MANY_PERMITS: usize = 10_000;
/// The time that a standby gets to join the election, and the pause between config changes.
pub(super) const SETTLE: Duration = Duration::from_millis(50);

/// A measurement that yields a list of durations.
#[derive(Debug, Clone, Copy)]
pub(super) enum Workload {
    /// The intervals between the completions of an operation that every task repeats.
    Rate { load: Load, time: Duration },
    /// The latencies of acquiring a free lock.
    Acquires { time: Duration },
    /// The times from closing the leader's session until the standby leads.
    Failovers { samples: usize },
    /// The times from writing a config until the last watcher has the value.
    Changes { watchers: usize, samples: usize },
}

/// Tasks that repeat an operation, spread evenly over sessions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) operation: Operation,
    pub(super) sessions: usize,
    pub(super) tasks: usize,
}

/// One use of a recipe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    /// A plain write, as the reference: no recipe can do with less than one commit.
    Write,
    /// Acquires and releases a lock that all tasks share.
    Lock,
    /// Acquires and releases a lock that no other task uses.
    OwnLock,
    /// Acquires and releases one of ten permits.
    Semaphore,
    /// Adds one to a counter.
    Counter,
    /// Puts an item, takes one, and completes it.
    Queue,
    /// Like `Queue`, beside a queue that also redelivers the items of a dead consumer.
    ReliableQueue,
    /// Acquires and releases one of [`MANY_PERMITS`].
    SparePermit,
    /// Joins a group, and leaves it.
    Join,
    /// Acquires and releases a lock that has never been used.
    NewLock,
}

/// Returns the path of a lock that has never been used.
pub(super) fn new_lock() -> String {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    format!("/recipes/keys/{}", KEYS.fetch_add(1, Relaxed))
}

/// A session with its own connection.
pub(super) trait Recipes {
    /// Returns whether the library has the recipe for this load.
    fn supports(load: Load) -> bool;

    async fn connect(server: SocketAddr) -> Self;

    /// Returns the function with which task number `task` performs the operation.
    fn prepare(&self, operation: Operation, task: usize) -> impl AsyncFn();

    /// Acquires the lock, calls `held`, and releases the lock.
    async fn with_lock(&self, held: impl FnOnce());

    /// Becomes the leader, until the session is closed.
    async fn campaign(&self);

    async fn set_config(&self, value: Vec<u8>);

    /// Yields once when the watch is established, and then for each new value.
    async fn watch_config(&self) -> LocalBoxStream<'static, ()>;

    async fn close(&self);
}

/// Sessions that are spread evenly over the servers, in their order.
pub(super) struct Sessions<S> {
    servers: Vec<SocketAddr>,
    all: Vec<S>,
}

impl<S: Recipes> Sessions<S> {
    pub(super) async fn open(servers: Vec<SocketAddr>, count: usize) -> Self {
        let mut all = Vec::new();
        for server in servers.iter().cycle().take(count) {
            all.push(S::connect(*server).await);
        }
        Sessions { servers, all }
    }

    pub(super) fn servers(&self) -> &[SocketAddr] {
        &self.servers
    }

    /// Returns no samples if the library does not support the workload.
    pub(super) async fn run(&self, workload: Workload) -> Vec<Duration> {
        match workload {
            Workload::Rate { load, .. } if !S::supports(load) => Vec::new(),
            Workload::Rate { load, time } => self.rate(load, time).await,
            Workload::Acquires { time } => self.acquires(time).await,
            Workload::Failovers { samples } => self.failovers(samples).await,
            Workload::Changes { watchers, samples } => self.changes(watchers, samples).await,
        }
    }

    /// Skips as many operations as there are tasks, after which a wait queue is full.
    async fn rate(&self, load: Load, time: Duration) -> Vec<Duration> {
        let (ends, is_over) = (RefCell::new(Vec::new()), Cell::new(false));
        let record = || {
            if !is_over.get() {
                let (mut ends, now) = (ends.borrow_mut(), Instant::now());
                ends.push(now);
                is_over.set(ends.get(load.tasks).is_some_and(|it| now - *it >= time));
            }
        };
        let repeat = async |task: usize| {
            let perform = self.all[task % load.sessions].prepare(load.operation, task);
            while !is_over.get() {
                perform().await;
                record();
            }
        };
        join_all((0..load.tasks).map(&repeat)).await;
        let ends = ends.take();
        let pairs = ends[load.tasks..].windows(2);
        pairs.map(|pair| pair[1] - pair[0]).collect()
    }

    async fn acquires(&self, time: Duration) -> Vec<Duration> {
        let (start, mut took) = (Instant::now(), Vec::new());
        while start.elapsed() < time {
            let began = Instant::now();
            self.all[0].with_lock(|| took.push(began.elapsed())).await;
        }
        took
    }

    async fn failovers(&self, samples: usize) -> Vec<Duration> {
        let mut took = Vec::new();
        for _ in 0..samples {
            let leader = S::connect(self.servers[0]).await;
            let standby = S::connect(self.servers[1]).await;
            leader.campaign().await;
            let fail = async {
                sleep(SETTLE).await;
                let began = Instant::now();
                leader.close().await;
                began
            };
            let succeed = async { (standby.campaign().await, Instant::now()) };
            let (began, ((), ended)) = join(fail, succeed).await;
            assert!(ended > began, "the standby led before the leader failed");
            took.push(ended - began);
            standby.close().await;
        }
        took
    }

    async fn changes(&self, watchers: usize, samples: usize) -> Vec<Duration> {
        let writer = &self.all[0];
        writer.set_config(vec![0; VALUE_BYTES]).await;
        let watches = join_all(self.all[..watchers].iter().map(S::watch_config)).await;
        // As in an application, a watcher waits for the next value as soon as it has taken one.
        let mut values = select_all(watches);
        let mut all_notified = async || {
            let seen = values.by_ref().take(watchers).count().await;
            assert_eq!(seen, watchers, "the watches have ended");
            Instant::now()
        };
        all_notified().await;
        let mut took = Vec::new();
        for sample in 1..=samples {
            let write = async {
                sleep(SETTLE).await;
                let began = Instant::now();
                writer.set_config(vec![sample as u8; VALUE_BYTES]).await;
                began
            };
            let (began, ended) = join(write, all_notified()).await;
            took.push(ended - began);
        }
        took
    }
}
