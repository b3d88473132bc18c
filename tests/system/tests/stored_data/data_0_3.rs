//! The recipes continue from the znodes of an application that ran on release 0.3.0, and was
//! killed together with its server.

use std::time::{Duration, UNIX_EPOCH};

use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{
    Barrier, Client, Config, Counter, DelayQueue, DoubleBarrier, Election, Error, FencingToken,
    Group, IdGenerator, Instance, Job, Json, Lease, Lock, NameService, Partitioner, PriorityQueue,
    Queue, RwLock, Semaphore, SharedValue,
};
use quorate_system_tests::queues::consume;
use quorate_testkit::{soon, until};

pub(super) async fn continue_recipes(client: &Client) {
    // The first lock is granted when the application's session has expired.
    soon("the grants", Box::pin(grants(client))).await.unwrap();
    soon("the values", Box::pin(values(client))).await.unwrap();
    soon("the queues", Box::pin(queues(client))).await.unwrap();
    soon("the members", Box::pin(members(client)))
        .await
        .unwrap();
    soon("the cluster", Box::pin(cluster(client)))
        .await
        .unwrap();
}

async fn grants(client: &Client) -> Result<(), Error> {
    drop(Lock::new(client, "/lock").acquire().await?);
    drop(RwLock::new(client, "/rwlock").write().await?);
    drop(
        Semaphore::new(client, "/semaphore", 2)
            .acquire_many(2)
            .await?,
    );
    drop(Election::new(client, "/election").campaign().await?);
    // Its holder can renew a lease, whatever the date on this machine.
    let lease = Lease::new(client, "/lease", "old");
    lease.obtain(Duration::from_secs(60)).await?;
    Ok(())
}

async fn values(client: &Client) -> Result<(), Error> {
    let config = Config::<u32>::new(client, "/config");
    assert_eq!(config.get().await?.unwrap().value, 7);
    let flag = Config::<bool>::new(client, "/flag");
    assert!(flag.get().await?.unwrap().value);
    let instances: Vec<Instance> = NameService::new(client, "/services").resolve("db").await?;
    assert_eq!(instances[0].port, Some(5432));
    assert_eq!(
        SharedValue::new(client, "/shared", Json(0))
            .get()
            .await?
            .value,
        Json(8)
    );
    assert_eq!(Counter::new(client, "/counter").add(1).await?, 42);
    assert_eq!(
        IdGenerator::new(Counter::new(client, "/ids"), 10)
            .next()
            .await?,
        11
    );
    assert!(Barrier::new(client, "/barrier").is_closed().await?);
    let last_run = UNIX_EPOCH + Duration::from_secs(1_000_000);
    assert_eq!(Job::new(client, "/job").last_run().await?, Some(last_run));
    Ok(())
}

async fn queues(client: &Client) -> Result<(), Error> {
    let queue = Queue::<String>::new(client, "/queue");
    queue.put(&"new".to_owned()).await?;
    for expected in ["claimed", "waiting", "requeued", "new"] {
        assert_eq!(consume(&queue).await?, expected);
    }
    assert_eq!(
        consume(&Queue::<String>::new(client, "/failed")).await?,
        "moved"
    );
    let priority = PriorityQueue::<String>::new(client, "/priority");
    priority.put(&"five".to_owned(), 5).await?;
    for expected in ["one", "five", "nine"] {
        assert_eq!(consume(&priority).await?, expected);
    }
    // The other item is due in the next century.
    let delay = DelayQueue::<String>::new(client, "/delay");
    assert_eq!(delay.len().await?, 2);
    assert_eq!(consume(&delay).await?, "due");
    assert!(delay.try_take().await?.is_none());
    Ok(())
}

pub(super) async fn members(client: &Client) -> Result<(), Error> {
    drop(
        Group::new(client, "/group")
            .join("host", &"new".to_owned())
            .await?,
    );
    // One round was completed, and both members were inside the next.
    let barrier = DoubleBarrier::new(client, "/double", 2);
    let round = async || barrier.enter(0).await?.leave().await;
    let (first, second) = tokio::try_join!(round(), round())?;
    assert_eq!(first, second);
    let mut share = Partitioner::new(client, "/shards", ["a", "b"])
        .join("new")
        .await?;
    while share.guards().len() < 2 {
        share.changed().await?;
    }
    Ok(())
}

async fn cluster(client: &Client) -> Result<(), Error> {
    let cluster = Cluster::new(client, "/cluster");
    let stored = cluster.overview().await?;
    assert_eq!(Vec::from_iter(stored.drained), ["drained"]);
    assert_eq!(
        stored.tasks["failed"].failure.as_ref().unwrap().error,
        "disk full"
    );
    assert!(stored.tasks["pinned"].pinned);
    let token = Config::<Json<FencingToken>>::new(client, "/task-token");
    let Json(token) = token.get().await?.unwrap().value;
    let (a, b) = (worker(&cluster, "a").await?, worker(&cluster, "b").await?);
    // Both tasks were on `a`, and no master had seen the request to move one.
    let is_placed = async || a.task("pinned").is_some() && b.task("moving").is_some();
    let master = cluster.master("new");
    tokio::select! {
        error = master.run() => return Err(error),
        () = until("both assignments", is_placed) => {}
    }
    let task = a.task("pinned").unwrap();
    assert!(task.epoch() > stored.tasks["pinned"].epoch && task.fencing_token() > token);
    Ok(())
}

pub(super) async fn worker(cluster: &Cluster, id: &str) -> Result<Worker, Error> {
    let handler = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Ok::<_, Error>(())
    };
    Worker::start(cluster, &WorkerInfo::new(id), Duration::MAX, handler).await
}
