//! Timeouts that are shorter than a round trip, or that expire within one.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use quorate_proto::OpCode;
use quorate_recipes::toolkit::Requests;
use quorate_recipes::{
    Barrier, Election, Error, Guard, Lock, MultiLock, ReentrantLock, RwLock, Semaphore, SimpleLock,
    State,
};
use quorate_testkit::relay::Relay;
use quorate_testkit::{becomes, soon};
use tokio::time::advance;

use crate::clock::with_stopped_clock;
use crate::support::{LONG, connect, lock, nothing_left, one_client, queued, relayed, server};

const ZERO: Duration = Duration::ZERO;

/// A timeout that expires when the test advances the stopped clock.
const TIME: Duration = Duration::from_millis(100);

/// Asserts that `attempt` gets a free resource, and times out while the result holds it.
async fn succeeds_once<T>(attempt: impl AsyncFn() -> Result<T, Error>) {
    let _held = attempt().await.unwrap();
    assert_matches!(attempt().await.map(drop), Err(Error::TimedOut { .. }));
}

/// On a stopped clock, an attempt times out only by noticing that it is blocked.
#[tokio::test(flavor = "multi_thread")]
async fn zero_timeout_acquires_only_a_free_resource() {
    let server = server().await;
    with_stopped_clock(async || {
        let client = server.client(LONG).await;
        succeeds_once(async || lock(&client).acquire_timeout(ZERO).await).await;
        let both = MultiLock::new(["/a", "/b"].map(|path| Lock::new(&client, path)));
        succeeds_once(async || both.acquire_timeout(ZERO).await).await;
        let simple = SimpleLock::new(&client, "/simple");
        succeeds_once(async || simple.acquire_timeout(ZERO).await).await;
        let shared = RwLock::new(&client, "/rw");
        drop(shared.read_timeout(ZERO).await.unwrap());
        succeeds_once(async || shared.write_timeout(ZERO).await).await;
        let semaphore = Semaphore::new(&client, "/semaphore", 1);
        succeeds_once(async || semaphore.acquire_timeout(ZERO).await).await;
        let election = Election::new(&client, "/election");
        succeeds_once(async || election.campaign_timeout(ZERO).await).await;
        let barrier = Barrier::new(&client, "/barrier");
        succeeds_once(async || {
            barrier.wait_timeout(ZERO).await?;
            barrier.close().await
        })
        .await;
        nothing_left(&client).await;
    });
}

/// Asserts that `attempt` succeeds if its timeout of `TIME` expires after the release of `holder`,
/// but before the waiter has seen that release.
async fn succeeds_late<T>(
    relay: &Relay,
    holder: Guard,
    attempt: impl Future<Output = Result<T, Error>>,
) {
    let mut attempt = Box::pin(attempt);
    let earlier = relay.traffic().answers(OpCode::GetData);
    tokio::select! {
        _ = &mut attempt => panic!("{} is held", holder.path()),
        () = queued(relay, earlier + 1) => {}
    }
    holder.release().await.unwrap();
    advance(TIME).await;
    assert_matches!(attempt.await.map(drop), Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_that_is_first_at_its_deadline_gets_the_resource() {
    let server = server().await;
    let relay = Relay::to(server.address());
    with_stopped_clock(async || {
        let client = connect(relay.address(), LONG).await;
        let other = server.client(LONG).await;
        let held = async |path| Lock::new(&other, path).acquire().await.unwrap();
        let lock = Lock::new(&client, "/lock");
        succeeds_late(&relay, held("/lock").await, lock.acquire_timeout(TIME)).await;
        let multi = MultiLock::new([Lock::new(&client, "/multi")]);
        succeeds_late(&relay, held("/multi").await, multi.acquire_timeout(TIME)).await;
        let reentrant = ReentrantLock::new(Lock::new(&client, "/reentrant"));
        let attempt = reentrant.acquire_timeout("me", TIME);
        succeeds_late(&relay, held("/reentrant").await, attempt).await;

        let writer = async |path| Guard::clone(&RwLock::new(&other, path).write().await.unwrap());
        let shared = RwLock::new(&client, "/read");
        succeeds_late(&relay, writer("/read").await, shared.read_timeout(TIME)).await;
        let shared = RwLock::new(&client, "/write");
        succeeds_late(&relay, writer("/write").await, shared.write_timeout(TIME)).await;

        let leader = Guard::clone(&Election::new(&other, "/lead").campaign().await.unwrap());
        let election = Election::new(&client, "/lead");
        succeeds_late(&relay, leader, election.campaign_timeout(TIME)).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn short_timeout_expires_without_a_response() {
    let (_server, relay, client) = relayed().await;
    let lock = lock(&client);
    relay.freeze();
    // Both expire long before the client gives up the connection.
    for time in [ZERO, Duration::from_millis(1)] {
        let late = soon("the timeout", lock.acquire_timeout(time)).await;
        assert_matches!(
            late,
            Err(Error::TimedOut {
                busy: false,
                connected: true,
                ..
            })
        );
    }
    relay.cut();
    becomes(client.watch_state(), State::Disconnected).await;
    let late = futures::FutureExt::now_or_never(lock.acquire_timeout(ZERO));
    assert_matches!(
        late,
        Some(Err(Error::TimedOut {
            connected: false,
            ..
        }))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reentrant_timeout_fails_only_for_another_owner() {
    let (_server, client) = one_client().await;
    let lock = ReentrantLock::new(lock(&client));
    let _outer = lock.acquire("a").await.unwrap();
    for time in [ZERO, Duration::from_millis(10)] {
        drop(lock.acquire_timeout("a", time).await.unwrap());
        assert_matches!(
            lock.acquire_timeout("b", time).await,
            Err(Error::TimedOut { .. })
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn borrowed_acquisition_stays_queued_through_repeated_timeouts() {
    let (_server, client) = one_client().await;
    let lock = lock(&client);
    let holder = lock.acquire().await.unwrap();
    let mut acquire = pin!(lock.acquire());
    let time = Duration::from_millis(20);
    for _ in 0..3 {
        let waited = Requests::new(&client).timeout(lock.path(), time, &mut acquire);
        assert_matches!(waited.await, Err(Error::TimedOut { .. }));
    }
    let waiter = lock.contenders().await.unwrap().remove(1);
    drop(holder);
    assert_eq!(
        soon("the grant", acquire).await.unwrap().node(),
        waiter.node
    );
}
