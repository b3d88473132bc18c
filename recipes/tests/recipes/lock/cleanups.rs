//! A call never overtakes the cleanup of an earlier one. On a runtime with one thread, no cleanup
//! can progress between a drop and the next call.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::Perms;
use quorate_recipes::{Acl, Election, Error, Group, Lock, Semaphore, SimpleLock};
use quorate_testkit::relay::Fault;
use quorate_testkit::soon;

use crate::support::{PATH, lock, one_client, relayed, set_acl};

#[tokio::test]
async fn cancelled_acquire_is_invisible_to_the_next_call() {
    let (_server, client) = one_client().await;
    client.create("/lock", "", Persistent).await.unwrap();
    let lock = Lock::new(&client, "/lock");
    assert!(lock.acquire().now_or_never().is_none());
    assert_eq!(lock.contenders().await.unwrap(), []);
    assert!(lock.acquire().now_or_never().is_none());
    assert_matches!(lock.try_acquire().await, Ok(_));
}

#[tokio::test]
async fn dropped_simple_lock_is_free_for_the_next_attempt() {
    let (_server, client) = one_client().await;
    let lock = SimpleLock::new(&client, "/simple");
    drop(lock.acquire().await.unwrap());
    assert_matches!(lock.try_acquire().await, Ok(_));
}

#[tokio::test]
async fn attempt_waits_for_the_retry_of_a_lost_delete() {
    let (_server, relay, client) = relayed().await;
    let lose_delete = async |guard| {
        let before = relay.traffic().connections();
        relay.inject(Fault::LoseRequest(OpCode::Delete));
        drop(guard);
        relay.until(|traffic| traffic.connections() > before).await;
    };
    let (lock, semaphore) = (lock(&client), Semaphore::new(&client, "/semaphore", 1));
    lose_delete(lock.acquire().await.unwrap()).await;
    let _guard = lock.try_acquire().await.unwrap();
    lose_delete(semaphore.acquire().await.unwrap()).await;
    assert_matches!(semaphore.try_acquire().await, Ok(_));
}

#[tokio::test]
async fn dropped_membership_and_candidacy_are_invisible_to_the_next_call() {
    let (_server, client) = one_client().await;
    let group = Group::new(&client, "/group");
    drop(group.join("me", &String::new()).await.unwrap());
    assert!(group.ids().await.unwrap().is_empty());

    let election = Election::new(&client, "/election");
    let mut candidacy = election.stand();
    drop(candidacy.leading().await.unwrap());
    drop(candidacy);
    assert_eq!(election.leader().await.unwrap(), None);
}

#[tokio::test]
async fn timeout_limits_the_wait_for_a_cleanup() {
    let (_server, relay, client) = relayed().await;
    let lock = SimpleLock::new(&client, "/simple");
    let guard = lock.acquire().await.unwrap();
    relay.cut();
    drop(guard);
    let next = soon("the timeout", lock.acquire_timeout(Duration::ZERO)).await;
    assert_matches!(next, Err(Error::TimedOut { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_cleanup_does_not_block_an_attempt() {
    let (_server, client) = one_client().await;
    let guard = lock(&client).acquire().await.unwrap();
    set_acl(&client, PATH, &[Acl::world(Perms::READ)]).await;
    drop(guard);
    assert_matches!(
        soon("a result", lock(&client).try_acquire()).await,
        Err(Error::Busy { .. })
    );
}
