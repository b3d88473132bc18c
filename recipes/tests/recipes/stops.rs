//! Planned stops, which give every guard its time to stop.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use quorate_recipes::{Client, Election, Error, Guard, Partitioner, Queue};
use quorate_testkit::{soon, spawn, until};
use tokio::time::timeout;

use crate::support::{lock, one_client, two_clients};

/// How long a stop must not complete. It is far below the time to stop.
const BRIEF: Duration = Duration::from_millis(200);

/// Checks that `stop` reports the loss to the guard in `kept`, but waits until that is dropped.
async fn assert_waits_for<T>(
    kept: T,
    guard: fn(&T) -> &Guard,
    other: &Client,
    stop: impl Future + Send + 'static,
) {
    let mut stopping = spawn(stop.map(drop));
    soon("the loss", guard(&kept).lost()).await;
    assert!(timeout(BRIEF, &mut stopping).await.is_err());
    let node = guard(&kept).node().to_owned();
    assert!(other.exists(&node).await.unwrap().is_some());
    drop(kept);
    soon("the stop", stopping).await.unwrap();
    other.sync("/").await.unwrap();
    assert!(other.exists(&node).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn close_waits_for_a_guard() {
    let (_server, client, other) = two_clients().await;
    let guard = lock(&client).acquire().await.unwrap();
    assert_waits_for(guard, |it| it, &other, client.close()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detach_waits_for_a_guard() {
    let (_server, client, other) = two_clients().await;
    let guard = lock(&client).acquire().await.unwrap();
    assert_waits_for(guard, |it| it, &other, client.detach()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn close_waits_for_an_item() {
    let (_server, client, other) = two_clients().await;
    let queue = Queue::<String>::new(&client, "/queue");
    queue.put(&"job".to_owned()).await.unwrap();
    let item = queue.take().await.unwrap();
    assert_waits_for(item, |it| it, &other, client.close()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn close_overtakes_a_guard_after_its_time_to_stop() {
    let (server, other) = one_client().await;
    let client = server.client(Duration::from_secs(4)).await;
    let guard = lock(&client).acquire().await.unwrap();
    soon("the close", client.close()).await.unwrap();
    other.sync("/").await.unwrap();
    assert!(other.exists(guard.node()).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_keeps_its_znode_after_the_resignation() {
    let (_server, client, other) = two_clients().await;
    let mut candidacy = Election::new(&client, "/election").stand();
    let leadership = candidacy.leading().await.unwrap();
    soon("the resignation", candidacy.resign()).await.unwrap();
    assert!(leadership.state().is_lost());
    let node = leadership.node().to_owned();
    other.sync("/").await.unwrap();
    assert!(other.exists(&node).await.unwrap().is_some());
    drop(leadership);
    until("the delete", async || {
        other.exists(&node).await.unwrap().is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn argument_of_run_keeps_the_lock_until_the_close_has_waited_for_it() {
    let (_server, client, other) = two_clients().await;
    let kept = lock(&client).run(async |guard| guard).await.unwrap();
    assert_matches!(lock(&other).try_acquire().await, Err(Error::Busy { .. }));
    assert_waits_for(kept, |it| it, &other, client.close()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn close_waits_for_the_guards_of_a_share() {
    let (_server, client, other) = two_clients().await;
    let partitioner = Partitioner::new(&client, "/shards", ["east"]);
    let mut share = partitioner.join("one").await.unwrap();
    while share.guards().is_empty() {
        soon("the item", share.changed()).await.unwrap();
    }
    assert_waits_for(share.guards(), |it| &it["east"], &other, client.close()).await;
}
