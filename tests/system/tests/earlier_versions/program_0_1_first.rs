//! The release 0.1.0 of November 2026.

use std::time::Duration;

use quorate_recipes::coordination::{Cluster, Worker, WorkerInfo};
use quorate_recipes::{
    Barrier, Client, Config, ConfigTree, Counter, CreateMode, DelayQueue, DoubleBarrier, Election,
    Encoding, Group, IdGenerator, Json, Layout, Lease, Lock, Partitioner, PriorityQueue, Queue,
    RwLock, Semaphore, SharedValue,
};
use quorate_testkit::soon;
use tokio::time::Instant;

use super::server;

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

const SESSION: Duration = Duration::from_secs(5);

async fn connect(servers: &str) -> Result<Client, quorate_recipes::client::Error> {
    Client::builder()
        .session_timeout(SESSION)
        .connect(servers)
        .await
}

async fn fill(client: &Client) -> Outcome {
    let q: Queue<String> = Queue::new(client, "/r/queue");
    let k: Queue<String> = Queue::new(client, "/r/kqueue").layout(Layout::Kazoo);
    let p: PriorityQueue<String> = PriorityQueue::new(client, "/r/prio");
    let d: DelayQueue<String> = DelayQueue::new(client, "/r/delay");
    for i in 0..3 {
        q.put(&format!("q{i}")).await?;
        k.put(&format!("k{i}")).await?;
        p.put(&format!("p{i}"), 5 - i).await?;
        let delay = Duration::from_millis(10 * i as u64);
        d.put_after(&format!("d{i}"), delay).await?;
    }
    for e in [Encoding::Long, Encoding::Int, Encoding::Text] {
        let counter = Counter::new(client, format!("/r/counter-{e:?}")).encoding(e);
        counter.add(41).await?;
    }
    let ids = IdGenerator::new(Counter::new(client, "/r/ids"), 10);
    assert_eq!(ids.next().await?, 1);
    let v = SharedValue::new(client, "/r/shared", Json(vec![0u32]));
    let read = v.get().await?;
    assert!(v.compare_and_set(&read, &Json(vec![1, 2])).await?);
    let config = Config::new(client, "/r/config");
    config.set(&Json(("a".to_owned(), 1u8))).await?;
    for i in 0..3 {
        let config = Config::new(client, format!("/r/tree/k{i}"));
        config.set(&format!("v{i}")).await?;
    }
    Barrier::new(client, "/r/barrier").close().await?;
    let s = Semaphore::new(client, "/r/sem", 3).layout(Layout::Kazoo);
    s.acquire().await?.release().await?;
    let c = Cluster::new(client, "/r/cluster");
    for i in 0..4 {
        c.add_task(&format!("t{i}")).await?;
    }
    Ok(())
}

async fn read(client: &Client) -> Outcome {
    let q: Queue<String> = Queue::new(client, "/r/queue");
    let k: Queue<String> = Queue::new(client, "/r/kqueue").layout(Layout::Kazoo);
    let p: PriorityQueue<String> = PriorityQueue::new(client, "/r/prio");
    let d: DelayQueue<String> = DelayQueue::new(client, "/r/delay");
    for i in 0..3 {
        assert_eq!(q.pop().await?, format!("q{i}"));
        assert_eq!(k.pop().await?, format!("k{i}"));
        assert_eq!(p.pop().await?, format!("p{}", 2 - i));
        assert_eq!(d.pop().await?, format!("d{i}"));
    }
    for e in [Encoding::Long, Encoding::Int, Encoding::Text] {
        let counter = Counter::new(client, format!("/r/counter-{e:?}")).encoding(e);
        assert_eq!(counter.add(1).await?, 42);
    }
    let shared = SharedValue::new(client, "/r/shared", Json(vec![0u32]));
    assert_eq!(shared.get().await?.value.0, [1, 2]);
    let c: Config<Json<(String, u8)>> = Config::new(client, "/r/config");
    let found = c.get().await?.map(|v| v.value.0);
    assert_eq!(found, Some(("a".to_owned(), 1)));
    let t: ConfigTree<String> = ConfigTree::new(client, "/r/tree");
    t.ready().await?;
    assert_eq!(t.values().len(), 3);
    assert!(Barrier::new(client, "/r/barrier").is_closed().await?);
    let tasks = Cluster::new(client, "/r/cluster").tasks().await?;
    assert_eq!(tasks.len(), 4);
    Ok(())
}

#[tokio::test]
async fn values_are_kept() {
    let (_server, servers) = server().await;
    fill(&connect(&servers).await.unwrap()).await.unwrap();
    read(&connect(&servers).await.unwrap()).await.unwrap();
}

async fn hold(client: &Client) -> Outcome {
    let guard = Lock::new(client, "/i/lock").acquire().await?;
    assert!(guard.fencing_token().get() > 0);
    guard.release().await?;
    let guard = RwLock::new(client, "/i/rw").write().await?;
    assert!(!guard.state().is_lost());
    drop(guard);
    let led = Election::new(client, "/i/elect")
        .data("a")
        .campaign()
        .await?;
    led.proclaim(format!("{} serves", "a")).await?;
    led.proclaim("a").await?;
    led.resign().await?;
    let lease = Lease::new(client, "/i/lease", "a");
    assert!(lease.obtain(Duration::from_secs(1)).await?);
    Ok(())
}

async fn gather(client: &Client) -> Outcome {
    let inside = DoubleBarrier::new(client, "/i/dbar", 1)
        .data("a")
        .enter()
        .await?;
    inside.leave_timeout(Duration::from_secs(20)).await?;
    let g: Group<String> = Group::new(client, "/i/group");
    let m = g.join("a", &"hello".to_owned()).await?;
    assert_eq!(g.members().await?.len(), 1);
    drop(m);
    let mut share = Partitioner::new(client, "/i/part", ["a", "b"])
        .join("a")
        .await?;
    while share.guards().len() < 2 {
        share.changed().await?;
    }
    share.leave().await?;
    Ok(())
}

async fn work(client: &Client) -> Outcome {
    let c = Cluster::new(client, "/i/cluster");
    c.add_task("t").await?;
    let m = c.master("a");
    let serving = async {
        let mut w = Worker::join(&c, &WorkerInfo::new("a")).await?;
        w.report(7).await?;
        while w.tasks().is_empty() {
            w.changed().await?;
        }
        assert!(!w.state().is_lost());
        for task in w.tasks().values() {
            assert!(task.fencing_token().get() > 0);
        }
        Ok(())
    };
    tokio::select! {
        e = m.run() => Err(e.into()),
        served = serving => served,
    }
}

#[tokio::test]
async fn locks_leaders_groups_and_workers_do_their_work() {
    let (_server, servers) = server().await;
    let client = connect(&servers).await.unwrap();
    soon("what is held", hold(&client)).await.unwrap();
    soon("who is there", gather(&client)).await.unwrap();
    soon("a worker", Box::pin(work(&client))).await.unwrap();
}

/// A leader by hand. "The end of a session ends everything", so a write that succeeds is a leader's.
async fn lead(client: &Client, me: &str, retries: bool) -> Outcome {
    while client
        .create("/leader", me, CreateMode::Ephemeral)
        .await
        .is_err()
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for i in 0.. {
        let said = format!("{me} {i}");
        if retries {
            let write = || client.set_data("/state", &said, None);
            client.retry_idempotent(write).await?;
        } else {
            client.set_data("/state", &said, None).await?;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_leader_by_hand_ends_with_its_session() {
    for retries in [false, true] {
        let (server, servers) = server().await;
        let (client, other) = (
            connect(&servers).await.unwrap(),
            connect(&servers).await.unwrap(),
        );
        other
            .create("/state", "", CreateMode::Persistent)
            .await
            .unwrap();
        let leading = tokio::spawn({
            let client = client.clone();
            async move { lead(&client, "a", retries).await }
        });
        let (_, mut led) = other.exists_watched("/leader").await.unwrap();
        if other.exists("/leader").await.unwrap().is_none() {
            soon("the leader", &mut led).await.unwrap();
        }
        let session = client.session().unwrap();
        server.expire_session(session.id()).await.unwrap();
        let end = soon("the end of the leader", leading).await.unwrap();
        let error = end.unwrap_err().to_string();
        // The expiry closes the connection, which fails a write in flight unless it is retried.
        let was_in_flight = !retries && error.contains("the connection was lost");
        assert!(error.contains("expired") || was_in_flight, "{error}");
    }
}

/// "Who holds something by this session must let go of it then."
#[tokio::test]
async fn the_deadline_of_a_healthy_session_is_ahead() {
    let (_server, servers) = server().await;
    let timeout = Duration::from_secs(3);
    let client = Client::builder().session_timeout(timeout);
    let client = client.connect(&servers).await.unwrap();
    let end = Instant::now() + timeout * 3;
    while Instant::now() < end {
        assert!(client.session_deadline() > Some(Instant::now()));
        tokio::time::sleep(timeout / 10).await;
    }
}
