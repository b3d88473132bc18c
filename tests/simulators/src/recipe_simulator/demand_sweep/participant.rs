//! Clients that take part in a recipe, and then only hold, wait or watch.

use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::LocalBoxFuture;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{
    Barrier, Cache, Client, Config, ConfigTree, Counter, DelayQueue, DoubleBarrier, Election,
    Error, Group, Instance, Job, Lease, Lock, MultiLock, NameService, Partitioner, PersistentNode,
    PriorityQueue, Queue, ReentrantLock, RwLock, Semaphore, SimpleLock,
};

const PATH: &str = "/resource";
const HOUR: Duration = Duration::from_secs(3_600);

/// A way to take part in a recipe. Of several contenders, some hold and the others wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct Participant {
    pub(super) name: &'static str,
    /// The most transactions with which it may resume its session and clean up after an outage.
    pub(super) recovery: usize,
    /// Takes part under a unique id.
    pub(super) run: for<'a> fn(&'a Client, &'a str) -> Participation<'a>,
}

type Participation<'a> = LocalBoxFuture<'a, Result<!, Error>>;

/// Defines a participant that keeps the result of its code.
macro_rules! participant {
    ($name:literal, |$client:pat_param, $id:pat_param| $body:expr) => {
        Participant {
            name: $name,
            recovery: 4,
            run: |$client, $id| {
                Box::pin(async move {
                    let _kept = $body;
                    pending().await
                })
            },
        }
    };
}

/// A client without a recipe.
pub(super) const PLAIN: Participant = participant!("Client", |client, _| client);

/// `Counter` also stands for the other recipes that keep nothing but a receipt between their calls.
pub(super) const PARTICIPANTS: &[Participant] = &[
    participant!("Lock", |client, _| {
        Lock::new(client, PATH).acquire().await?
    }),
    participant!("ReentrantLock", |client, _| {
        let lock = ReentrantLock::new(Lock::new(client, PATH));
        lock.acquire("me").await?
    }),
    participant!("MultiLock", |client, _| {
        let locks = [PATH, "/second"].map(|path| Lock::new(client, path));
        MultiLock::new(locks).acquire().await?
    }),
    participant!("RwLock", |client, _| {
        RwLock::new(client, PATH).read().await?
    }),
    participant!("SimpleLock", |client, _| {
        SimpleLock::new(client, PATH).acquire().await?
    }),
    participant!("Semaphore", |client, _| {
        Semaphore::new(client, PATH, 2).acquire().await?
    }),
    participant!("Election", |client, _| {
        Election::new(client, PATH).campaign().await?
    }),
    participant!("Lease", |client, id| {
        match Lease::new(client, PATH, id).obtain(HOUR).await {
            Err(Error::Busy { .. }) => {}
            obtained => obtained?,
        }
    }),
    participant!("Job", |client, _| {
        let job = Job::new(client, PATH);
        match job
            .run_at(UNIX_EPOCH, async |_| pending::<()>().await)
            .await
        {
            Err(Error::Lost { .. }) => None,
            ended => ended?,
        }
    }),
    participant!("Queue", |client, _| {
        let queue = Queue::<u32>::new(client, PATH);
        queue.put(&1).await?;
        queue.take().await?
    }),
    participant!("PriorityQueue", |client, _| {
        PriorityQueue::<u32>::new(client, PATH).take().await?
    }),
    participant!("DelayQueue", |client, _| {
        DelayQueue::<u32>::new(client, PATH).take().await?
    }),
    participant!("Barrier", |client, _| {
        let barrier = Barrier::new(client, PATH);
        barrier.close().await?;
        barrier.wait().await?;
    }),
    participant!("DoubleBarrier", |client, _| {
        DoubleBarrier::new(client, PATH, 100).enter(0).await?
    }),
    participant!("Group", |client, id| {
        Group::<u32>::new(client, PATH).join(id, &1).await?
    }),
    participant!("NameService", |client, _| {
        let names = NameService::new(client, PATH);
        names.register(&Instance::<String>::new("service")).await?
    }),
    participant!("PersistentNode", |client, id| {
        PersistentNode::new(client, format!("{PATH}/{id}"), "")
    }),
    participant!("Partitioner", |client, id| {
        let partitioner = Partitioner::new(client, PATH, ["a", "b", "c"]);
        partitioner.join(id).await?
    }),
    participant!("Config", |client, _| {
        Config::new(client, PATH).follow(0_u32).await?
    }),
    participant!("Counter", |client, _| {
        Counter::new(client, PATH).add(1).await?
    }),
    participant!("Cache", |client, _| Cache::new(client, PATH)),
    participant!("ConfigTree", |client, _| {
        ConfigTree::<u32>::new(client, PATH)
    }),
    Participant {
        name: "coordination",
        // Workers register again, and a new master assigns the tasks.
        recovery: 24,
        run: |client, id| Box::pin(coordinate(client, id)),
    },
];

/// Adds a task, and runs a worker and a candidate for master.
async fn coordinate(client: &Client, id: &str) -> Result<!, Error> {
    let cluster = Cluster::new(client, PATH);
    cluster.add_task(id).await?;
    let serve = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Ok::<(), Error>(())
    };
    let info = WorkerInfo::new(id);
    let _worker = Worker::start(&cluster, &info, Duration::from_secs(10), serve).await?;
    Err(cluster.master(id).run().await)
}
