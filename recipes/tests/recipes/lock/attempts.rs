//! Attempts that do not wait: the `try_` methods and timeouts of zero.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, try_join};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Election, Error, Lock, MultiLock, RwLock, Semaphore};
use quorate_testkit::soon;

use crate::support::{
    LONG, OPERATIONS, children, disconnect, expire, lock, nothing_left, one_client, relayed,
    relayed_and_direct, server, unless_busy, with_every_fault,
};

/// The znode of a failed attempt would make other attempts fail, even after the release.
#[tokio::test(flavor = "multi_thread")]
async fn attempt_on_a_held_lock_creates_no_znode() {
    let (_server, relay, client, holder) = relayed_and_direct().await;
    let _held = (
        lock(&holder).acquire().await.unwrap(),
        RwLock::new(&holder, "/rw").write().await.unwrap(),
        Election::new(&holder, "/lead").campaign().await.unwrap(),
    );
    let (lock, shared) = (lock(&client), RwLock::new(&client, "/rw"));
    let (multi, election) = (
        MultiLock::new([lock.clone()]),
        Election::new(&client, "/lead"),
    );
    assert_matches!(lock.try_acquire().await, Err(Error::Busy { .. }));
    assert_matches!(multi.try_acquire().await, Err(Error::Busy { .. }));
    assert_matches!(shared.try_read().await, Err(Error::Busy { .. }));
    assert_matches!(shared.try_write().await, Err(Error::Busy { .. }));
    for error in [
        lock.acquire_timeout(Duration::ZERO).await.unwrap_err(),
        multi.acquire_timeout(Duration::ZERO).await.unwrap_err(),
        shared.read_timeout(Duration::ZERO).await.unwrap_err(),
        shared.write_timeout(Duration::ZERO).await.unwrap_err(),
        election.campaign_timeout(Duration::ZERO).await.unwrap_err(),
    ] {
        assert_matches!(error, Error::TimedOut { .. });
    }
    assert_eq!(relay.traffic().requests(OpCode::Create2), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn retried_attempts_all_succeed() {
    let server = server().await;
    let clients = join_all((0..20).map(|_| server.client(LONG))).await;
    let retries = clients.iter().map(async |client| {
        while unless_busy(lock(client).try_acquire().await)
            .unwrap()
            .is_none()
        {}
        let semaphore = Semaphore::new(client, "/semaphore", 1);
        while unless_busy(semaphore.try_acquire().await)
            .unwrap()
            .is_none()
        {}
    });
    soon("a grant for each client", join_all(retries)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn attempt_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let operations = [&OPERATIONS[..], &[OpCode::Sync]].concat();
    let happened = with_every_fault(&relay, &operations, async |_| {
        let guard = lock(&client).try_acquire().await.unwrap();
        guard.release().await.unwrap();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 8, "{happened}");
}

/// Polls `attempt` until it has created a child of `path`, and returns the child. On a runtime with
/// one thread, the attempt has not seen the response yet.
async fn until_queued(client: &Client, path: &str, mut attempt: impl Future + Unpin) -> String {
    loop {
        assert!((&mut attempt).now_or_never().is_none());
        if let Some(name) = children(client, path).await.pop() {
            return format!("{path}/{name}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn unpolled_attempt_does_not_block_a_waiter() {
    let (_server, client) = one_client().await;
    let lock = Lock::new(&client, "/lock");
    client.create("/lock", "", Persistent).await.unwrap();
    let mut attempt = pin!(lock.try_acquire());
    until_queued(&client, lock.path(), &mut attempt).await;
    drop(soon("the lock", lock.acquire()).await.unwrap());
}

#[tokio::test]
async fn semaphore_attempt_gets_a_free_permit_after_its_znode_is_deleted() {
    let (_server, client) = one_client().await;
    let semaphore = Semaphore::new(&client, "/semaphore", 2);
    // Beside a waiter of unknown size, no permit is spare, so the attempt queues.
    let turn = Lock::new(&client, "/semaphore/locks")
        .acquire()
        .await
        .unwrap();
    let mut attempt = pin!(semaphore.try_acquire());
    let node = loop {
        assert!((&mut attempt).now_or_never().is_none());
        let names = children(&client, "/semaphore/locks").await;
        if let Some(name) = names.iter().find(|name| !turn.node().ends_with(*name)) {
            break format!("/semaphore/locks/{name}");
        }
    };
    client.delete(&node, None).await.unwrap();
    turn.release().await.unwrap();
    assert_matches!(attempt.await, Ok(_));
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_continues_in_the_next_session() {
    let (server, relay, client) = relayed().await;
    let session = client.session().unwrap();
    disconnect(&relay, &client).await;
    let (lock, semaphore) = (lock(&client), Semaphore::new(&client, "/semaphore", 1));
    let attempts = try_join(lock.try_acquire(), semaphore.try_acquire());
    let expiry = async {
        expire(&server, session).await;
        relay.heal();
    };
    let (guards, ()) = tokio::join!(biased; soon("the guards", attempts), expiry);
    drop(guards.unwrap());
}
