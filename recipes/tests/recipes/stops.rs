//! Planned stops, which give the clones of a guard their time to stop.

use std::time::Duration;

use futures::FutureExt;
use quorate_recipes::{Client, Election, Error, Guard, Partitioner};
use quorate_testkit::{assert_matches, soon, spawn};
use tokio::time::timeout;

use crate::support::{lock, two_clients};

/// How long a stop must not complete. It is far below the time to stop.
const BRIEF: Duration = Duration::from_millis(200);

/// Checks that `stop` reports the loss to `clone`, but keeps its znode until it is dropped.
async fn assert_waits_for(clone: Guard, other: &Client, stop: impl Future + Send + 'static) {
    let mut stopping = spawn(stop.map(drop));
    soon("the loss", clone.lost()).await;
    assert!(timeout(BRIEF, &mut stopping).await.is_err());
    let node = clone.node().to_owned();
    assert!(other.exists(&node).await.unwrap().is_some());
    drop(clone);
    soon("the stop", stopping).await.unwrap();
    other.sync("/").await.unwrap();
    assert!(other.exists(&node).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn close_waits_for_a_clone_but_not_for_the_acquired_guard() {
    let (_server, client, other) = two_clients().await;
    let guard = lock(&client).acquire().await.unwrap();
    assert_waits_for(guard.clone(), &other, client.close()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detach_waits_for_a_clone() {
    let (_server, client, other) = two_clients().await;
    let guard = lock(&client).acquire().await.unwrap();
    assert_waits_for(guard.clone(), &other, client.detach()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resign_waits_for_a_clone() {
    let (_server, client, other) = two_clients().await;
    let mut candidacy = Election::new(&client, "/election").stand();
    let leadership = candidacy.leading().await.unwrap();
    assert_waits_for(Guard::clone(&leadership), &other, candidacy.resign()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn argument_of_run_keeps_the_lock_until_the_close_has_waited_for_it() {
    let (_server, client, other) = two_clients().await;
    let kept = lock(&client).run(async |guard| guard).await.unwrap();
    assert_matches!(lock(&other).try_acquire().await, Err(Error::Busy { .. }));
    assert_waits_for(kept, &other, client.close()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn close_waits_for_a_clone_of_a_partition() {
    let (_server, client, other) = two_clients().await;
    let partitioner = Partitioner::new(&client, "/shards", ["east"]);
    let mut share = partitioner.join("one").await.unwrap();
    while share.guards().is_empty() {
        soon("the item", share.changed()).await.unwrap();
    }
    let clone = share.guards()["east"].clone();
    assert_waits_for(clone, &other, client.close()).await;
}
