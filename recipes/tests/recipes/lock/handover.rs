//! Releases that notify the successor with a marker.

use quorate_proto::OpCode;
use quorate_recipes::{Acl, Client, Guard, Perms, RwLock};
use quorate_testkit::relay::{Fault, Relay};
use quorate_testkit::{soon, spawn_with};
use tokio::task::JoinHandle;

use crate::support::{LONG, PATH, Servers, children, connect, lock, queued, relayed, set_acl};

/// Returns a holder that announces its release, and a successor that watches for that.
async fn holder_and_successor(
    server: &Servers,
    relay: &Relay,
    client: &Client,
) -> (Guard, JoinHandle<Guard>, Relay) {
    let first = lock(client).acquire().await.unwrap();
    let holder = spawn_with!(lock = lock(client), lock.acquire().await.unwrap());
    queued(relay, 1).await;
    let other_relay = Relay::to(server.address());
    let other = connect(other_relay.address(), LONG).await;
    let successor = spawn_with!(lock = lock(&other), lock.acquire().await.unwrap());
    queued(&other_relay, 1).await;
    first.release().await.unwrap();
    let holder = soon("the holder", holder).await.unwrap();
    (holder, successor, other_relay)
}

#[tokio::test(flavor = "multi_thread")]
async fn release_falls_back_to_a_delete_if_the_marker_is_rejected() {
    let (server, relay, client) = relayed().await;
    let (holder, successor, _relay) = holder_and_successor(&server, &relay, &client).await;
    let no_create = [Acl::world(Perms(Perms::ALL.0 & !Perms::CREATE.0))];
    set_acl(&client, PATH, &no_create).await;
    holder.release().await.unwrap();
    assert_eq!(relay.traffic().requests(OpCode::Multi), 1);
    let successor = soon("the successor", successor).await.unwrap();
    successor.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn release_with_a_marker_survives_a_lost_request_or_reply() {
    for fault in [Fault::LoseReply, Fault::LoseRequest] {
        let (server, relay, client) = relayed().await;
        let (holder, successor, _relay) = holder_and_successor(&server, &relay, &client).await;
        relay.inject(fault(OpCode::Multi));
        soon("the release", holder.release()).await.unwrap();
        assert!(relay.traffic().is_through_with_faults());
        let _successor = soon("the successor", successor).await.unwrap();
        client.sync(PATH).await.unwrap();
        assert_eq!(children(&client, PATH).await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_that_misses_the_marker_lists_the_queue() {
    let (server, relay, client) = relayed().await;
    let (holder, successor, its_relay) = holder_and_successor(&server, &relay, &client).await;
    let lists = its_relay.traffic().requests(OpCode::GetChildren);
    its_relay.cut();
    holder.release().await.unwrap();
    its_relay.heal();
    drop(soon("the successor", successor).await.unwrap());
    assert!(its_relay.traffic().requests(OpCode::GetChildren) > lists);
}

#[tokio::test(flavor = "multi_thread")]
async fn downgrade_makes_the_next_writer_watch_the_reader() {
    let (_server, relay, client) = relayed().await;
    let lock = RwLock::new(&client, PATH);
    let writing = lock.write().await.unwrap();
    let waiting = spawn_with!(lock, lock.write().await.unwrap());
    queued(&relay, 1).await;
    let reading = writing.downgrade().await.unwrap();
    queued(&relay, 2).await;
    assert!(!waiting.is_finished());
    reading.release().await.unwrap();
    drop(soon("the next writer", waiting).await.unwrap());
}
