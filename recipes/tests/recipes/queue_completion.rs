//! Completing, requeueing and moving queue items.

use std::assert_matches;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Persistent, PersistentSequential};
use quorate_recipes::client::Error::{NoAuth, NoNode, NotEmpty};
use quorate_recipes::{Acl, Client, DelayQueue, Error, Layout, Perms, PriorityQueue, Queue};
use quorate_testkit::relay::Fault;
use quorate_testkit::soon;

use crate::clock::with_stopped_clock;
use crate::support::{
    LONG, PATH, assert_node_deleted, consume, drain, dropped_after, nothing_left, one_client,
    relayed, set_acl,
};

async fn queue_of(client: &Client, texts: &[&str]) -> Queue<String> {
    let queue = Queue::new(client, PATH);
    for &text in texts {
        queue.put(&text.to_owned()).await.unwrap();
    }
    queue
}

async fn permit(client: &Client, perms: Perms) {
    let acl = [Acl::world(perms | Perms::READ | Perms::ADMIN)];
    set_acl(client, PATH, &acl).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_reports_an_item_that_it_cannot_delete() {
    let (_server, relay, client) = relayed().await;
    let queue = queue_of(&client, &["a", "b"]).await;
    permit(&client, Perms::CREATE).await;
    assert_matches!(consume(&queue).await, Err(Error::Client(NoAuth { .. })));
    relay.inject(Fault::LoseReply(OpCode::Multi));
    assert_matches!(consume(&queue).await, Err(Error::Client(NoAuth { .. })));
    assert!(relay.traffic().is_through_with_faults());
    permit(&client, Perms::ALL).await;

    let item = queue.take().await.unwrap();
    let child = format!("{}/child", item.item_node());
    client.create(&child, "", Persistent).await.unwrap();
    assert_matches!(item.done().await, Err(Error::Client(NotEmpty { .. })));
    client.delete(&child, None).await.unwrap();
    assert_eq!(drain(&queue).await, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_requeues_behind_the_items_of_the_same_rank() {
    let (_server, client) = one_client().await;
    let fifo = queue_of(&client, &["a", "b", "c"]).await;
    let kazoo = Queue::new(&client, "/kazoo").layout(Layout::Kazoo);
    let priority = PriorityQueue::new(&client, "/priority");
    let delay = DelayQueue::new(&client, "/delay");
    for (text, rank) in [("a", -1), ("b", -1), ("c", 0)] {
        let text = text.to_owned();
        kazoo.put(&text).await.unwrap();
        priority.put(&text, rank).await.unwrap();
        let due = UNIX_EPOCH + Duration::from_secs((rank == 0).into());
        delay.put_at(&text, due).await.unwrap();
    }
    for (items, order) in [
        (&*fifo, "bca"),
        (&*kazoo, "bca"),
        (&*priority, "bac"),
        (&*delay, "bca"),
    ] {
        items.take().await.unwrap().requeue().await.unwrap();
        assert_eq!(drain(items).await.concat(), order, "{}", items.path());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_moves_an_item_once_despite_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let dead = Queue::new(&client, "/dead/letters");
    for fault in [Fault::LoseReply, Fault::LoseRequest, Fault::LoseReply] {
        let queue = queue_of(&client, &["a", "b", "c"]).await;
        let (a, b) = (queue.take().await.unwrap(), queue.take().await.unwrap());
        relay.inject(fault(OpCode::Multi));
        a.requeue().await.unwrap();
        relay.inject(fault(OpCode::Multi));
        b.move_to(&dead).await.unwrap();
        assert!(!relay.withdraw_faults());
        assert_eq!(drain(&queue).await, ["c", "a"]);
        assert_eq!(drain(&dead).await, ["b"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_keeps_one_copy_when_a_move_is_cancelled() {
    let (_server, client) = one_client().await;
    let queue = queue_of(&client, &["a"]).await;
    for polls in 0.. {
        let is_dropped = dropped_after(polls, queue.take().await.unwrap().requeue()).await;
        nothing_left(&client).await;
        assert_eq!(queue.len().await.unwrap(), 1);
        if !is_dropped {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_is_unchanged_by_a_failed_move() {
    let (_server, client) = one_client().await;
    let queue = queue_of(&client, &["a", "b", "c"]).await;
    let item = queue.take().await.unwrap();
    client.delete(item.item_node(), None).await.unwrap();
    assert_matches!(item.requeue().await, Err(Error::Client(NoNode { .. })));

    let item = queue.take().await.unwrap();
    client.delete(item.node(), None).await.unwrap();
    assert_node_deleted(&item.requeue().await);

    permit(&client, Perms::DELETE).await;
    let item = queue.take().await.unwrap();
    assert_matches!(item.requeue().await, Err(Error::Client(NoAuth { .. })));
    assert_eq!(drain(&queue).await, ["b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_moves_items_across_layouts_and_chroots() {
    let (_server, client) = one_client().await;
    client.create("/app", "", Persistent).await.unwrap();
    for data in [
        &b"\0\x01\0\x01\x01\0\0\0\x01a\x01\0\0\0\x01b\x02"[..],
        b"no frame",
    ] {
        client
            .create("/app/queue-", data, PersistentSequential)
            .await
            .unwrap();
    }
    let queue = Queue::<String>::new(&client, "/app");
    client.create("/other", "", Persistent).await.unwrap();
    let kazoo = Queue::new(&client.with_chroot("/other").unwrap(), "/dead").layout(Layout::Kazoo);
    for _ in 0..2 {
        queue.take().await.unwrap().move_to(&kazoo).await.unwrap();
    }
    assert_eq!(drain(&kazoo).await, ["a", "b"]);

    let raw = Queue::<Bytes>::new(&client, "/raw");
    let unreadable = queue.try_take_unreadable().await.unwrap().unwrap();
    unreadable.move_to(&raw).await.unwrap();
    assert_eq!(soon("the data", consume(&raw)).await.unwrap(), "no frame");
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_search_for_unreadable_items_survives_a_lost_reply() {
    let (_server, relay, client) = relayed().await;
    let queue = queue_of(&client, &["a"]).await;
    relay.inject(Fault::LoseReply(OpCode::GetData));
    assert!(queue.try_take_unreadable().await.unwrap().is_none());
    assert!(!relay.withdraw_faults());
}

#[tokio::test]
async fn queue_keeps_its_order_after_a_cancelled_take_or_a_dropped_item() {
    let (_server, client) = one_client().await;
    let queue = queue_of(&client, &["a", "b"]).await;
    for polls in 0..8 {
        dropped_after(polls, queue.take()).await;
        assert_eq!(queue.take().await.unwrap().payload(), "a");
        assert_eq!(queue.try_take().await.unwrap().unwrap().payload(), "a");
        assert!(queue.claimed().await.unwrap().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_completion_spares_a_new_item_with_the_same_name() {
    let (_server, client) = one_client().await;
    let item = queue_of(&client, &["old"]).await.take().await.unwrap();
    for path in [item.item_node(), PATH] {
        client.delete(path, None).await.unwrap();
    }
    let queue = queue_of(&client, &["new"]).await;
    item.done().await.unwrap();
    assert_eq!(drain(&queue).await, ["new"]);
}

/// The consumer has not received the events, and its read of the item is recent.
#[tokio::test(flavor = "multi_thread")]
async fn queue_completion_does_not_trust_a_quiet_watch() {
    let (server, producer) = one_client().await;
    let runtime = tokio::runtime::Handle::current();
    drop(queue_of(&producer, &["old"]).await);
    with_stopped_clock(async || {
        let queue = Queue::<String>::new(&server.client(LONG).await, PATH);
        let item = queue.take().await.unwrap();
        let path = item.item_node();
        let replace = producer.transaction().delete(path, None);
        let replace = replace.create(path, "new", Persistent).commit();
        // Blocks the consumer's runtime.
        std::thread::scope(|scope| scope.spawn(|| runtime.block_on(replace)).join().unwrap())
            .unwrap();
        let path = path.to_owned();
        item.done().await.unwrap();
        assert_eq!(
            producer.linearizable().get_data(&path).await.unwrap().0,
            "new"
        );
    });
}
