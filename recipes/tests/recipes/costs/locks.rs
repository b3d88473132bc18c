//! The costs of the locks, the semaphore and the election.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, try_join_all};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{EphemeralSequential, Persistent};
use quorate_recipes::{Client, Election, Error, Layout, Lock, RwLock, Semaphore, SimpleLock};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, spawn, spawn_with};
use tokio::task::unconstrained;

use super::Cost;
use crate::support::{LONG, connect, next, queued, relayed, relayed_and_direct};

/// Requests a resource at a path. Dropping the result releases it.
type Acquire = fn(Client, &'static str) -> BoxFuture<'static, Box<dyn Send>>;

fn held(guard: impl Send + 'static) -> Box<dyn Send> {
    Box::new(guard)
}

const LOCK: Acquire =
    |client, path| async move { held(Lock::new(&client, path).acquire().await.unwrap()) }.boxed();
const READ: Acquire =
    |client, path| async move { held(RwLock::new(&client, path).read().await.unwrap()) }.boxed();
const WRITE: Acquire =
    |client, path| async move { held(RwLock::new(&client, path).write().await.unwrap()) }.boxed();
const LEAD: Acquire = |client, path| {
    async move { held(Election::new(&client, path).campaign().await.unwrap()) }.boxed()
};

/// Creates paths that, unlike containers, the servers never delete.
async fn create_paths(client: &Client, paths: &[&str]) {
    for path in paths {
        client.create(path, "", Persistent).await.unwrap();
    }
}

/// Appends raw contenders to a queue, and returns the path of the first.
async fn pad(client: &Client, prefix: &str, number: usize) -> String {
    let first = client.create(prefix, "", EphemeralSequential).await;
    let rest = (1..number).fold(client.transaction(), |transaction, _| {
        transaction.create(prefix, "", EphemeralSequential)
    });
    rest.commit().await.unwrap();
    first.unwrap().path
}

async fn sessions(relay: &Relay, number: usize) -> Vec<Client> {
    join_all((0..number).map(|_| connect(relay.address(), LONG))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn uncontended_lock_takes_one_round_trip_and_four_requests() {
    let (_server, relay, client) = relayed().await;
    let clients = [client.clone()];
    for (path, acquire) in [
        ("/lock", LOCK),
        ("/read", READ),
        ("/write", WRITE),
        ("/lead", LEAD),
    ] {
        create_paths(&client, &[path]).await;
        let start = Cost::so_far(&relay, &clients).await;
        let mut acquiring = unconstrained(acquire(client.clone(), path));
        // The first poll sends the requests, and their replies suffice for the second.
        let guard = match (&mut acquiring).now_or_never() {
            Some(guard) => guard,
            None => {
                client.sync("/").await.unwrap();
                acquiring.now_or_never().expect("a grant")
            }
        };
        drop(guard);
        let cost = start.since(&relay, &clients).await;
        assert_eq!((cost.requests, cost.events), (4, 1), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uncontended_simple_lock_takes_two_requests_to_acquire() {
    let (_server, relay, client) = relayed().await;
    let clients = [client.clone()];
    let start = Cost::so_far(&relay, &clients).await;
    let _guard = SimpleLock::new(&client, "/simple").acquire().await.unwrap();
    assert_eq!(start.since(&relay, &clients).await.requests, 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hand_over_among_a_thousand_takes_one_request() {
    for (prefix, acquire) in [("lock-", LOCK), ("__WRIT__", WRITE), ("latch-", LEAD)] {
        let (server, relay, _) = relayed().await;
        let clients = sessions(&relay, 3).await;
        let first = acquire(clients[0].clone(), "/line").await;
        let second = spawn(acquire(clients[1].clone(), "/line"));
        queued(&relay, 1).await;
        let mut third = unconstrained(acquire(clients[2].clone(), "/line"));
        let prepared = async {
            queued(&relay, 2).await;
            pad(&clients[0], &format!("/line/{prefix}"), 1000).await;
            drop(first);
            let second = soon("the second grant", second).await.unwrap();
            (second, Cost::so_far(&relay, &clients).await)
        };
        let (second, start) = tokio::select! {
            _ = &mut third => panic!("granted out of turn"),
            prepared = prepared => prepared,
        };

        drop(second);
        start.since(&relay, &clients).await;
        let _third = if server.numbers_events() {
            // The events suffice.
            third.now_or_never().expect("a grant")
        } else {
            soon("the third grant", third).await
        };
        let cost = start.since(&relay, &clients).await;
        // The marker, and the deletion for both the holder and its successor.
        assert_eq!((cost.requests, cost.events), (1, 3), "{prefix}");
        assert!(cost.bytes < 1000, "{prefix}: {cost:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn writer_admits_a_hundred_readers_with_one_request() {
    const SESSIONS: usize = 20;
    const READERS: usize = 100;
    let (_server, relay, writer) = relayed().await;
    let first = WRITE(writer.clone(), "/rw").await;
    let second = spawn(WRITE(writer.clone(), "/rw"));
    queued(&relay, 1).await;
    let mut clients = sessions(&relay, SESSIONS).await;
    let readers = clients.iter().cycle().take(READERS);
    let readers = readers.map(|client| spawn(READ(client.clone(), "/rw")));
    let readers = try_join_all(readers.collect::<Vec<_>>());
    queued(&relay, 1 + READERS).await;
    drop(first);
    let second = soon("the second writer", second).await.unwrap();
    clients.insert(0, writer);

    let start = Cost::so_far(&relay, &clients).await;
    drop(second);
    let _readers = soon("the readers", readers).await.unwrap();
    let cost = start.since(&relay, &clients).await;
    assert_eq!((cost.requests, cost.events), (1, 1 + 2 * SESSIONS));
    // Scaled to one session per reader.
    assert!(cost.bytes * READERS / SESSIONS < 50_000, "{cost:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn uncontended_semaphore_takes_ten_requests() {
    let (_server, relay, client) = relayed().await;
    let clients = [client.clone()];
    create_paths(&client, &["/java", "/java/locks", "/java/leases"]).await;
    for (path, layout) in [("/java", Layout::Curator), ("/python", Layout::Kazoo)] {
        let semaphore = Semaphore::new(&client, path, 3).layout(layout);
        semaphore.acquire().await.unwrap().release().await.unwrap();
        let start = Cost::so_far(&relay, &clients).await;
        semaphore.acquire().await.unwrap().release().await.unwrap();
        let cost = start.since(&relay, &clients).await;
        assert_eq!((cost.requests, cost.events), (10, 1), "{layout:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contended_semaphore_takes_one_write_per_grant() {
    const WAITERS: usize = 5;
    let (_server, relay, client, holder) = relayed_and_direct().await;
    let semaphore = |client| Semaphore::new(client, "/semaphore", WAITERS);
    let all = semaphore(&holder).acquire_many(WAITERS).await.unwrap();
    let waiter = semaphore(&client);
    let waiting = (0..WAITERS).map(|_| spawn_with!(waiter, waiter.acquire().await.unwrap()));
    let waiting: Vec<_> = waiting.collect();
    queued(&relay, WAITERS - 1).await;
    let writes = || [OpCode::Multi, OpCode::Delete].map(|op| relay.traffic().requests(op));
    let [transactions, deletes] = writes();

    all.release().await.unwrap();
    let _permits = soon("the permits", try_join_all(waiting)).await.unwrap();
    assert!(waiter.waiters().await.unwrap().is_empty());
    assert_eq!(writes(), [transactions + WAITERS, deletes]);
}

#[tokio::test(flavor = "multi_thread")]
async fn observer_reads_only_the_next_of_a_thousand_candidates() {
    let (_server, relay, observer, client) = relayed_and_direct().await;
    create_paths(&client, &["/election"]).await;
    let first = pad(&client, "/election/latch-", 1000).await;
    let clients = [observer.clone()];
    observer.sync("/").await.unwrap();
    let mut leaders = Election::new(&observer, "/election").observe();
    assert_eq!(next(&mut leaders).await.unwrap().unwrap().node, first);

    let start = Cost::so_far(&relay, &clients).await;
    client.delete(&first, None).await.unwrap();
    let second = next(&mut leaders).await.unwrap().unwrap();
    assert_eq!(second.node, "/election/latch-0000000001");
    let cost = start.since(&relay, &clients).await;
    assert_eq!((cost.requests, cost.events), (1, 1));
    assert!(cost.bytes < 1000, "{cost:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn different_locks_at_once_take_three_requests_each() {
    const LOCKS: usize = 500;
    let (_server, relay, client) = relayed().await;
    let clients = [client.clone()];
    let locks: Vec<_> = (0..LOCKS)
        .map(|n| Lock::new(&client, format!("/{n}")))
        .collect();
    let paths = locks
        .iter()
        .fold(client.transaction(), |transaction, lock| {
            transaction.create(lock.path(), "", Persistent)
        });
    paths.commit().await.unwrap();
    let start = Cost::so_far(&relay, &clients).await;
    // On a busy machine, a single task could leave a call unpolled until it has to queue again.
    let acquire = |lock: Lock| spawn(async move { lock.acquire().await.unwrap() });
    let all = try_join_all(locks.into_iter().map(acquire));
    let _guards = soon("all grants", all).await.unwrap();
    assert_eq!(start.since(&relay, &clients).await.requests, 3 * LOCKS);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn calls_on_a_long_queue_receive_only_a_few_names() {
    const QUEUE: usize = 1000;
    let (server, relay, client) = relayed().await;
    create_paths(&client, &["/queue"]).await;
    let first = pad(&client, "/queue/lock-", QUEUE).await;
    let before = relay.traffic().response_bytes();

    let lock = Lock::new(&client, "/queue");
    assert_matches!(lock.try_acquire().await, Err(Error::Busy { .. }));
    let election = Election::new(&client, "/queue").like_selector();
    assert_eq!(election.leader().await.unwrap().unwrap().node, first);
    let observed = next(&mut Box::pin(election.observe())).await;
    assert_eq!(observed.unwrap().unwrap().node, first);
    let waited = lock.acquire_timeout(Duration::from_millis(50)).await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));

    let received = relay.traffic().response_bytes() - before;
    let one_listing = QUEUE * "lock-0000000000".len();
    assert_eq!(
        received < one_listing,
        server.abridges_listings(),
        "{received} bytes"
    );
    assert_eq!(lock.contenders().await.unwrap().len(), QUEUE);
}
