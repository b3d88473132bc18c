//! The release 0.1.0 of December 2026: every recipe, and every setting of the client.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use quorate_recipes::client::{Error as ClientError, RetryPolicy, TlsOptions, rustls};
use quorate_recipes::coordination::{Cluster, Worker, WorkerInfo};
use quorate_recipes::{
    Barrier, Cache, Client, Config, ConfigTree, Counter, CreateMode, DelayQueue, DoubleBarrier,
    Election, Error, ExactlyOnce, Group, HoldState, IdGenerator, Instance, Job, Json, Lease, Lock,
    LostReason, MultiLock, NameService, Partitioner, PersistentNode, Pick, PriorityQueue, Queue,
    ReentrantLock, RwLock, Semaphore, SharedValue, SimpleLock, State, blocking,
};
use quorate_testkit::{assert_matches, soon};

use super::server;

const SOON: Duration = Duration::from_secs(20);

#[tokio::test]
async fn the_settings_of_the_client() {
    let (_server, servers) = server().await;
    let setup = Client::connect(&servers).await.unwrap();
    setup
        .create("/app", "", CreateMode::Persistent)
        .await
        .unwrap();
    let policy = RetryPolicy::default()
        .first_pause(Duration::from_millis(10))
        .longest_pause(Duration::from_secs(1))
        .give_up_after(SOON);
    let builder = Client::builder()
        .session_timeout(Duration::from_secs(4))
        .connect_timeout(SOON)
        .fail_fast(true)
        .credential("digest", "alice:secret")
        .chroot("/app")
        .read_only(true)
        .shuffle(false)
        .follow_membership(true)
        .renew_session(true)
        .settle(false)
        .retry_policy(policy)
        .max_frame(100_000)
        .max_queued(100);
    let client = builder.clone().connect(&servers).await.unwrap();
    assert_eq!(client.chroot(), "/app");
    client
        .create("/a", "x", CreateMode::Ephemeral)
        .await
        .unwrap();
    let names = client.retry(|| client.get_children("/")).await.unwrap();
    assert_eq!(names, ["a"]);
    assert_eq!(client.who_am_i().await.unwrap().len(), 2);
    let session = client.detach().await.unwrap();
    let client = builder.session(session).connect(&servers).await.unwrap();
    assert!(client.exists("/a").await.unwrap().is_some());
    client.close().await.unwrap();

    let sasl = Client::builder().sasl_digest_md5("alice", "secret");
    assert_matches!(
        sasl.connect(&servers).await,
        Err(ClientError::SaslFailed { .. })
    );
    let tls = Client::builder().tls(TlsOptions::ca_file("/nowhere/ca.pem"));
    assert_matches!(
        tls.connect(&servers).await,
        Err(ClientError::TlsFile { .. })
    );
    let provider = rustls::crypto::ring::default_provider();
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let tls = Client::builder()
        .tls_config(Arc::new(config))
        .fail_fast(true);
    assert_matches!(
        tls.connect(&servers).await,
        Err(ClientError::Connect { .. })
    );
}

async fn locks(client: &Client) -> Result<(), Error> {
    let lock = Lock::new(client, "/locks/a").data("host-1");
    let guard = lock.acquire_timeout(SOON).await?;
    assert!(lock.try_acquire().await?.is_none());
    assert_matches!(guard.state(), HoldState::Held);
    let write = guard
        .transaction()
        .create("/written", "", CreateMode::Persistent);
    write.commit().await?;
    let lost = guard.lost();
    guard.release().await?;
    assert_eq!(lost.await, LostReason::Released);

    let both = MultiLock::new(["/locks/a", "/locks/b"].map(|path| Lock::new(client, path)));
    assert_eq!(both.acquire().await?.guards().len(), 2);
    let again = ReentrantLock::new(Lock::new(client, "/locks/c"));
    let first = again.acquire("me").await?;
    drop((again.acquire("me").await?, first));
    let rw = RwLock::new(client, "/locks/rw");
    drop((rw.read().await?, rw.read().await?));
    rw.write().await?.downgrade().await?.release().await?;
    SimpleLock::new(client, "/locks/simple")
        .acquire()
        .await?
        .release()
        .await?;
    let permits = Semaphore::new(client, "/locks/permits", 3);
    permits.acquire_many(2).await?.release().await?;
    let lease = Lease::new(client, "/locks/lease", "host-1");
    assert!(lease.obtain(SOON).await? && lease.end().await?);
    Ok(())
}

async fn elections(client: &Client) -> Result<(), Error> {
    let election = Election::new(client, "/election").payload(&Json(7))?;
    let leadership = election.campaign().await?;
    leadership.proclaim(&Json(8)).await?;
    let leader = election.leader().await?.unwrap();
    assert_eq!(leader.payload::<Json<i32>>()?.0, 8);
    leadership.resign().await?;
    assert_eq!(election.lead(async |_| 7).await?, 7);
    let mut candidacy = election.stand();
    candidacy.leading().await?;
    candidacy.resign().await?;

    let job = Job::new(client, "/job");
    let ran = job
        .run_at(SystemTime::now(), async |run| run.moment())
        .await?;
    assert!(ran.is_some() && job.last_run().await?.is_some());
    Ok(())
}

async fn presence(client: &Client) -> Result<(), Error> {
    let group: Group<String> = Group::new(client, "/group");
    let membership = group.join("a", &"here".to_owned()).await?;
    let members = group.watch().next().await.unwrap()?;
    assert_eq!(members["a"], "here");
    membership.leave().await?;

    let names = NameService::new(client, "/services");
    let instance = Instance::<u8>::new("web")
        .id("1")
        .address("10.0.0.7")
        .port(80);
    let registered = names.register(&instance).await?;
    let resolver = names.resolver::<u8>("web", Pick::RoundRobin);
    resolver.ready().await?;
    assert_eq!(resolver.pick().unwrap().port, Some(80));
    registered.close().await?;

    let node = PersistentNode::new(client, "/up", "starting");
    node.present().await?;
    node.set("running");
    node.close().await?;

    let barrier = Barrier::new(client, "/barrier");
    barrier.close().await?;
    barrier.open().await?;
    barrier.wait().await?;
    let inside = DoubleBarrier::new(client, "/both", 1).enter().await?;
    inside.leave().await?;
    let mut share = Partitioner::new(client, "/shards", ["a", "b"])
        .join("me")
        .await?;
    while share.guards().len() < 2 {
        share.changed().await?;
    }
    share.leave().await
}

async fn values(client: &Client) -> Result<(), Error> {
    let config = Config::new(client, "/config/limit");
    config.set(&Json(1)).await?;
    let followed = config.follow(Json(0)).await?;
    assert_eq!(
        config.update(|old| old.map(|old| Json(old.0 + 1))).await?,
        Some(Json(2))
    );
    assert!(followed.is_current());
    let tree: ConfigTree<Json<i32>> = ConfigTree::new(client, "/config");
    tree.ready().await?;
    assert_eq!(tree.get("limit")?, Some(Json(2)));
    let cache = Cache::new(client, "/config");
    cache.ready().await?;
    assert_eq!(cache.children("/config"), ["limit"]);

    let shared = SharedValue::new(client, "/shared", Json(1));
    let read = shared.get().await?;
    assert!(shared.compare_and_set(&read, &Json(2)).await?);
    let counter = Counter::new(client, "/counter");
    assert_eq!(counter.add(2).await?, 2);
    assert_eq!(IdGenerator::new(counter, 10).next().await?, 3);

    let once = ExactlyOnce::new(client);
    once.commit(client.transaction().delete("/shared", None))
        .await?;
    Ok(())
}

async fn queues(client: &Client) -> Result<(), Error> {
    let queue: Queue<String> = Queue::new(client, "/queue");
    queue.put(&"a".to_owned()).await?;
    let item = queue.take().await?;
    assert_eq!(item.payload(), "a");
    item.done().await?;
    assert!(queue.try_take().await?.is_none());
    let urgent: PriorityQueue<String> = PriorityQueue::new(client, "/urgent");
    urgent.put(&"b".to_owned(), 1).await?;
    urgent.take().await?.give_back().await?;
    assert_eq!(urgent.pop().await?, "b");
    let later: DelayQueue<String> = DelayQueue::new(client, "/later");
    later
        .put_after(&"c".to_owned(), Duration::from_millis(1))
        .await?;
    assert_eq!(later.pop().await?, "c");
    Ok(())
}

async fn cluster(client: &Client) -> Result<(), Error> {
    let cluster = Cluster::new(client, "/cluster");
    cluster.add_task("region-1").await?;
    let master = cluster.master("host-1");
    let serving = async {
        let mut worker = Worker::join(&cluster, &WorkerInfo::new("host-1")).await?;
        worker.report(3);
        while worker.tasks().is_empty() {
            worker.changed().await?;
        }
        let task = worker.tasks()["region-1"].clone();
        assert!(task.epoch() > 0 && !task.state().is_lost());
        assert!(!worker.guard().state().is_lost());
        Ok(())
    };
    tokio::select! {
        error = master.run() => Err(error),
        served = serving => served,
    }
}

#[tokio::test]
async fn the_recipes() {
    let (_server, servers) = server().await;
    let client = Client::connect(&servers).await.unwrap();
    soon("the locks", locks(&client)).await.unwrap();
    soon("the elections", elections(&client)).await.unwrap();
    soon("who is there", presence(&client)).await.unwrap();
    soon("the values", values(&client)).await.unwrap();
    soon("the queues", queues(&client)).await.unwrap();
    soon("the cluster", Box::pin(cluster(&client)))
        .await
        .unwrap();
}

#[test]
fn the_client_that_blocks() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_server, servers) = runtime.block_on(server());
    let client = blocking::Client::connect(&servers).unwrap();
    let guard = client
        .block_on(Lock::new(&client, "/locks/a").acquire())
        .unwrap();
    drop(guard);
    let limit: Config<String> = Config::new(&client, "/config/limit");
    let first = client.iter(limit.watch()).next().unwrap();
    assert!(first.unwrap().is_none());
}

/// "The client begins the next one by itself", and what lasts goes on.
#[tokio::test]
async fn a_program_goes_on_after_its_session() {
    let (server, servers) = server().await;
    let client = Client::connect(&servers).await.unwrap();
    let node = PersistentNode::new(&client, "/up", "");
    node.present().await.unwrap();
    let guard = Lock::new(&client, "/lock").acquire().await.unwrap();
    let session = client.this_session();
    let mut states = client.states();
    let id = client.session().unwrap().id();
    server.expire_session(id).await.unwrap();
    soon("the loss", guard.lost()).await;
    while soon("a state", states.next()).await != Some(State::Expired) {}
    soon("the next session", client.connected()).await.unwrap();
    assert_matches!(
        session.exists("/").await,
        Err(ClientError::SessionExpired { .. })
    );
    // Nothing was created but by recipes, so that no write is refused.
    let create = || client.create("/written", "", CreateMode::Persistent);
    client.retry(create).await.unwrap();
    let other = Client::connect(&servers).await.unwrap();
    soon("the znode", async {
        let owner = client.session().unwrap().id().0;
        while other
            .exists("/up")
            .await
            .unwrap()
            .is_none_or(|up| up.ephemeral_owner != owner)
        {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
