//! The cost of a queue item does not depend on the backlog.

use std::time::{Duration, UNIX_EPOCH};

use futures::future::{join_all, try_join_all};
use quorate_proto::OpCode;
use quorate_recipes::{Client, DelayQueue, Items, Layout, PriorityQueue, Queue};
use quorate_testkit::{soon, spawn_with, until};

use super::Cost;
use crate::support::{PATH, consume, relayed_and_direct};

#[derive(Debug, Clone, Copy)]
enum Kind {
    Fifo(Layout),
    Priority,
    Delay,
}

const KINDS: [Kind; 4] = [
    Kind::Fifo(Layout::Curator),
    Kind::Fifo(Layout::Kazoo),
    Kind::Priority,
    Kind::Delay,
];

impl Kind {
    fn consumer(self, client: &Client) -> Items<String> {
        match self {
            Kind::Fifo(layout) => Items::clone(&Queue::new(client, PATH).layout(layout)),
            Kind::Priority => Items::clone(&PriorityQueue::new(client, PATH)),
            Kind::Delay => Items::clone(&DelayQueue::new(client, PATH)),
        }
    }

    async fn put(self, client: &Client, count: u16) {
        let text = String::new();
        let put = async |n: u16| match self {
            Kind::Fifo(layout) => Queue::new(client, PATH).layout(layout).put(&text).await,
            Kind::Priority => {
                PriorityQueue::new(client, PATH)
                    .put(&text, (n % 3).into())
                    .await
            }
            Kind::Delay => {
                let due = UNIX_EPOCH + Duration::from_secs(n.into());
                DelayQueue::new(client, PATH).put_at(&text, due).await
            }
        };
        try_join_all((0..count).map(put)).await.unwrap();
    }
}

/// Returns the response bytes for 24 items, which four consumers take in turns while more arrive.
async fn bytes_with_backlog(kind: Kind, backlog: u16) -> usize {
    let (_server, relay, client, producer) = relayed_and_direct().await;
    kind.put(&producer, backlog).await;
    client.sync("/").await.unwrap();
    let observer = kind.consumer(&client);
    observer.len().await.unwrap();
    let consumers = [(); 4].map(|()| kind.consumer(&client));
    for consumer in &consumers {
        consume(consumer).await.unwrap();
    }
    let clients = [client];
    let before = Cost::so_far(&relay, &clients).await;
    for consumer in consumers.iter().cycle().take(24) {
        kind.put(&producer, 1).await;
        consume(consumer).await.unwrap();
    }
    assert_eq!(observer.len().await.unwrap(), usize::from(backlog) - 4);
    assert!(!kind.consumer(&clients[0]).is_empty().await.unwrap());
    before.since(&relay, &clients).await.bytes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_item_and_length_cost_the_same_with_any_backlog() {
    for kind in KINDS {
        let short = Box::pin(bytes_with_backlog(kind, 150)).await;
        let long = Box::pin(bytes_with_backlog(kind, 600)).await;
        assert!(long < short * 11 / 10, "{kind:?}: {short} and {long} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_competing_consumers_list_once_each() {
    for kind in KINDS {
        let (_server, relay, _, producer) = relayed_and_direct().await;
        kind.put(&producer, 200).await;
        let consume = async |_| {
            let client = crate::support::connect(relay.address(), crate::support::LONG).await;
            client.sync("/").await.unwrap();
            let consumer = kind.consumer(&client);
            for _ in 0..6 {
                consume(&consumer).await.unwrap();
            }
        };
        join_all((0..8).map(consume)).await;
        assert_eq!(
            relay.traffic().requests(OpCode::GetChildren2),
            8,
            "{kind:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_item_costs_a_sole_consumer_two_writes_and_seven_reads() {
    let (_server, relay, client, producer) = relayed_and_direct().await;
    let kind = Kind::Fifo(Layout::Curator);
    kind.put(&producer, 21).await;
    client.sync("/").await.unwrap();
    let consumer = kind.consumer(&client);
    consume(&consumer).await.unwrap();
    let clients = [client];
    let before = Cost::so_far(&relay, &clients).await;
    for _ in 0..20 {
        consume(&consumer).await.unwrap();
    }
    let cost = before.since(&relay, &clients).await;
    assert!(cost.requests / 20 <= 9, "{cost:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delay_queue_waiter_lists_its_backlog_once() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let producer = DelayQueue::new(&other, PATH);
    let (later, day) = ("later".to_owned(), Duration::from_secs(86_400));
    try_join_all((0..300).map(|_| producer.put_after(&later, day)))
        .await
        .unwrap();
    client.sync("/").await.unwrap();
    let consumer = Kind::Delay.consumer(&client);
    assert!(consumer.try_take().await.unwrap().is_none());
    let listing = relay.traffic().response_bytes();
    let has_waiter = async || !producer.waiters().await.unwrap().is_empty();
    let popping = spawn_with!(consumer, consume(&consumer).await.unwrap());
    until("a waiter", has_waiter).await;
    for _ in 0..5 {
        producer.put_after(&later, day).await.unwrap();
    }
    producer
        .put_at(&"due".to_owned(), UNIX_EPOCH)
        .await
        .unwrap();
    assert_eq!(soon("the item", popping).await.unwrap(), "due");
    let total = relay.traffic().response_bytes();
    assert!(total < listing * 3 / 2, "{listing} of {total} bytes");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn priority_queue_stops_watching_when_idle_or_dropped() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let (kind, clients) = (Kind::Priority, [client]);
    let rival = kind.consumer(&other);
    let is_silent = async || {
        let before = Cost::so_far(&relay, &clients).await;
        kind.put(&other, 1).await;
        consume(&rival).await.unwrap();
        before.since(&relay, &clients).await.events == 0
    };
    kind.put(&other, 40).await;
    for is_kept in [true, false] {
        clients[0].sync("/").await.unwrap();
        let consumer = kind.consumer(&clients[0]);
        consume(&consumer).await.unwrap();
        assert!(!is_silent().await);
        let _idle = is_kept.then_some(consumer);
        until("no more events", &is_silent).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn take_from_a_short_queue_takes_five_requests() {
    let (_server, relay, client, producer) = relayed_and_direct().await;
    let (kind, clients) = (Kind::Fifo(Layout::Curator), [client.clone()]);
    let consumer = kind.consumer(&client);
    kind.put(&producer, 1).await;
    consume(&consumer).await.unwrap();
    kind.put(&producer, 1).await;

    let start = Cost::so_far(&relay, &clients).await;
    let _item = consumer.take().await.unwrap();
    // The claims and the items, the new claim, the item's data, and the watch on the claim.
    assert_eq!(start.since(&relay, &clients).await.requests, 5);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_clones_share_one_listing() {
    for kind in KINDS {
        let (_server, relay, client, producer) = relayed_and_direct().await;
        kind.put(&producer, 100).await;
        client.sync("/").await.unwrap();
        let clones = vec![kind.consumer(&client); 10];
        let _items = try_join_all(clones.iter().map(Items::take)).await.unwrap();
        assert_eq!(
            relay.traffic().requests(OpCode::GetChildren2),
            1,
            "{kind:?}"
        );
    }
}

#[tokio::test]
async fn concurrent_consumers_of_one_client_list_the_claims_and_the_items_once() {
    for kind in KINDS {
        let (_server, relay, client, producer) = relayed_and_direct().await;
        kind.put(&producer, 40).await;
        client.sync("/").await.unwrap();
        let consumers = Vec::from_iter((0..40).map(|_| kind.consumer(&client)));
        let takes = consumers.iter().map(Items::take);
        let _items = try_join_all(takes).await.unwrap();
        let listings = [OpCode::GetChildren, OpCode::GetChildren2];
        let listings = listings.map(|op| relay.traffic().requests(op));
        assert_eq!(listings, [1, 1], "{kind:?}");
    }
}
