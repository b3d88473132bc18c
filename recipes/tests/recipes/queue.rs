//! Queues.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Persistent, PersistentSequential};
use quorate_recipes::{
    Acl, Client, CreateOptions, DelayQueue, Error, Json, Layout, Perms, PriorityQueue, Queue,
};
use quorate_testkit::{soon, spawn_with, until};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{
    LONG, OPERATIONS, PATH, assert_node_deleted, children, consume, dropped_at_every_await, expire,
    nothing_left, on_breaking_connections, one_client, relayed, relayed_and_direct, two_clients,
    with_every_fault,
};

fn queue(client: &Client) -> Queue<String> {
    Queue::new(client, PATH)
}

/// Waits until `number` consumers are waiting for an item.
async fn wait_for_waiters(queue: &Queue<String>, number: usize) {
    let line = async {
        while queue.waiters().await.unwrap().len() != number {
            sleep(Duration::from_millis(2)).await;
        }
    };
    soon("the line", line).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_is_fifo() {
    let (_server, client) = one_client().await;
    for (layout, directory) in [
        (Layout::Curator, PATH.to_owned()),
        (Layout::Kazoo, format!("{PATH}/entries")),
    ] {
        let queue = queue(&client).layout(layout);
        assert!(queue.try_take().await.unwrap().is_none());
        for n in 0..20 {
            queue.put(&n.to_string()).await.unwrap();
        }
        assert_eq!(queue.len().await.unwrap(), 20);
        for n in 0..20 {
            let item = soon("an item", queue.take()).await.unwrap();
            assert_eq!(*item.payload(), n.to_string());
            assert_eq!(queue.claimed().await.unwrap().len(), 1);
            item.done().await.unwrap();
        }
        assert!(queue.is_empty().await.unwrap());
        assert!(children(&client, &directory).await.is_empty());
        assert!(queue.claimed().await.unwrap().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_claims_items_at_the_configured_path() {
    let (_server, client, other) = two_clients().await;
    let [ours, theirs] = [&client, &other].map(|it| queue(it).claims_at("/claims"));
    ours.put_str("a").await.unwrap();
    let item = ours.take().await.unwrap();
    assert_eq!(
        item.node(),
        item.item_node().replace(&format!("{PATH}/"), "/claims/")
    );
    assert!(theirs.try_take().await.unwrap().is_none());
    item.done().await.unwrap();
    assert!(children(&client, "/claims").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_item_keeps_its_position_when_released() {
    let (server, client, dying) = two_clients().await;
    for text in ["a", "b"] {
        queue(&client).put(&text.to_owned()).await.unwrap();
    }
    let first = queue(&client).take().await.unwrap();
    let second = queue(&client).take().await.unwrap();
    assert_eq!((&first.payload()[..], &second.payload()[..]), ("a", "b"));
    first.release().await.unwrap();
    let again = queue(&dying).take().await.unwrap();
    assert_eq!(again.payload(), "a");
    // A waiting consumer gets the item when its holder's session expires.
    let waiting = spawn_with!(queue = queue(&client), queue.take().await.unwrap());
    until("a waiter", async || {
        !queue(&client).waiters().await.unwrap().is_empty()
    })
    .await;
    expire(&server, dying.session().unwrap()).await;
    let last = soon("the item of the dead", waiting).await.unwrap();
    assert_eq!(last.payload(), "a");
    assert_matches!(again.done().await, Err(Error::Lost { .. }));
    last.done().await.unwrap();
    drop(second);
    assert_eq!(
        soon("the other", consume(&queue(&client))).await.unwrap(),
        "b"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_pops_a_curator_multi_item_one_payload_at_a_time() {
    let (_server, client) = one_client().await;
    queue(&client).put(&"first".to_owned()).await.unwrap();
    let several = b"\0\x01\0\x01\x01\0\0\0\x01a\x01\0\0\0\x01b\x01\0\0\0\x01c\x02";
    let (path, mode) = (format!("{PATH}/queue-"), PersistentSequential);
    client.create(&path, several, mode).await.unwrap();
    queue(&client).put(&"last".to_owned()).await.unwrap();
    for expected in ["first", "a", "b", "c", "last"] {
        let popped = soon("an item", consume(&queue(&client))).await.unwrap();
        assert_eq!(popped, expected);
    }
    assert!(queue(&client).is_empty().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_item_cannot_be_completed_after_losing_its_claim() {
    let (_server, client, operator) = two_clients().await;
    queue(&client).put(&"a".to_owned()).await.unwrap();
    let item = queue(&client).take().await.unwrap();
    let fenced = item.transaction().delete(item.item_node(), None);
    operator.delete(item.node(), None).await.unwrap();
    let refused = fenced.commit().await;
    assert_node_deleted(&refused);
    assert!(item.done().await.is_err());
    assert_eq!(queue(&client).len().await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn priority_queue_takes_the_lowest_number_first() {
    let (_server, client) = one_client().await;
    for (layout, priorities) in [
        (Layout::Curator, [5, -3, 0, i32::MAX, i32::MIN, 5, -3]),
        (Layout::Kazoo, [5, 100, 0, 999, 7, 5, 100]),
    ] {
        let queue = PriorityQueue::<Json<(i32, usize)>>::new(&client, PATH).layout(layout);
        for (n, priority) in priorities.into_iter().enumerate() {
            queue.put(&Json((priority, n)), priority).await.unwrap();
        }
        let mut popped = Vec::new();
        for _ in priorities {
            popped.push(consume(&queue).await.unwrap().0);
        }
        assert!(popped.is_sorted(), "{popped:?}");
    }
    let refused = PriorityQueue::<String>::new(&client, PATH).layout(Layout::Kazoo);
    let refused = refused.put(&String::new(), 1000).await;
    let message = refused.as_ref().unwrap_err().to_string();
    assert!(message.contains("1000 is out of range"), "{message}");
    assert_matches!(refused, Err(Error::Overflow { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn delay_queue_delivers_items_when_due() {
    let (_server, client) = one_client().await;
    let queue: DelayQueue<String> = DelayQueue::new(&client, PATH);
    let day = Duration::from_secs(86_400);
    queue.put_after(&"tomorrow".to_owned(), day).await.unwrap();
    assert!(queue.try_take().await.unwrap().is_none());
    let popping = spawn_with!(queue, consume(&queue).await.unwrap());
    let past = SystemTime::now() - Duration::from_secs(60);
    queue.put_at(&"early".to_owned(), past).await.unwrap();
    assert_eq!(soon("early", popping).await.unwrap(), "early");
    let (begun, delay) = (Instant::now(), Duration::from_secs(1));
    // Due times are rounded down to milliseconds.
    let rounded = delay + Duration::from_millis(1);
    queue.put_after(&"late".to_owned(), rounded).await.unwrap();
    assert_eq!(soon("late", consume(&queue)).await.unwrap(), "late");
    assert!(begun.elapsed() >= delay);
}

/// Waiting consumers queue up, and only the first watches for items.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_item_wakes_one_consumer() {
    const CONSUMERS: usize = 100;
    let (_server, relay, client, producer) = relayed_and_direct().await;
    let mut waiting: Vec<_> = (0..CONSUMERS)
        .map(|_| spawn_with!(queue = queue(&client), consume(&queue).await.unwrap()))
        .collect();
    // All but the first watch their predecessor.
    relay
        .until(|traffic| traffic.requests(OpCode::GetData) >= CONSUMERS - 1)
        .await;
    let producer = queue(&producer);
    for n in 0..CONSUMERS {
        producer.put(&n.to_string()).await.unwrap();
        let (popped, _, others) = soon("an item", futures::future::select_all(waiting)).await;
        assert_eq!(popped.unwrap(), n.to_string());
        waiting = others;
        // A constant number of events per item, independent of the number of consumers. The next
        // consumer may also see the deletions of the claim and the item.
        let events = relay.traffic().notifications();
        assert!(events <= 8 * (n + 1) + 6, "{events} events after {n} items");
    }
}

/// Neither foreign znodes nor unreadable items block the items behind them.
#[tokio::test(flavor = "multi_thread")]
async fn queue_skips_foreign_and_unreadable_items() {
    let (_server, client, operator) = two_clients().await;
    let text = queue(&client);
    let numbers = Queue::<Json<u32>>::new(&client, PATH);
    text.put(&"of another version".to_owned()).await.unwrap();
    operator.add_auth("digest", "other:secret").await.unwrap();
    let theirs = CreateOptions::new(Persistent);
    let acl = [Acl::new(Perms::ALL, "auth", "")];
    for (name, options) in [
        ("notes", Persistent.into()),
        ("queue-x", Persistent.into()),
        // These would be at the head of the queue.
        ("queue-0000000001", Persistent.into()),
        ("queue-0000000002", theirs.acl(&acl)),
    ] {
        let path = format!("{PATH}/{name}");
        operator.create(&path, "no frame", options).await.unwrap();
    }
    for number in 0..3 {
        numbers.put(&Json(number)).await.unwrap();
    }
    for number in 0..3 {
        let popped = soon("a number", consume(&numbers)).await.unwrap();
        assert_eq!(popped, Json(number));
    }
    assert!(numbers.try_take().await.unwrap().is_none());
    // They do not make a waiting consumer spin.
    let waiting = timeout(Duration::from_millis(100), numbers.take()).await;
    assert!(waiting.is_err());

    // Unreadable items can be claimed raw, once each, and deleted.
    let broken = numbers.try_take_unreadable().await.unwrap().unwrap();
    assert!(broken.payload().ends_with(b"of another version\x02"));
    let next = numbers.try_take_unreadable().await.unwrap().unwrap();
    assert_eq!(next.payload(), "no frame");
    next.done().await.unwrap();
    assert!(numbers.try_take_unreadable().await.unwrap().is_none());
    broken.release().await.unwrap();
    assert_eq!(consume(&text).await.unwrap(), "of another version");
    assert_eq!(children(&client, PATH).await.len(), 3);
    drop((text, numbers));
    nothing_left(&client).await;
}

/// Only the first waiting consumer is notified, and it may run an older version than the next.
#[tokio::test(flavor = "multi_thread")]
async fn queue_consumer_yields_its_turn_for_an_unreadable_item() {
    let (_server, client) = one_client().await;
    let text = queue(&client);
    let numbers = Queue::<Json<u32>>::new(&client, PATH);
    let mut waiting = Vec::new();
    for n in 1..=2 {
        waiting.push(spawn_with!(numbers, consume(&numbers).await.unwrap()));
        wait_for_waiters(&text, n).await;
    }
    let reader = spawn_with!(text, consume(&text).await.unwrap());
    wait_for_waiters(&text, 3).await;
    text.put(&"for the last".to_owned()).await.unwrap();
    assert_eq!(soon("the text", reader).await.unwrap(), "for the last");
    for n in 0..2 {
        numbers.put(&Json(n)).await.unwrap();
    }
    for popped in waiting {
        soon("a number", popped).await.unwrap();
    }
}

/// Listing thousands of items for each take would cost more than processing the item.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_sole_consumer_reuses_its_listing() {
    const ITEMS: usize = 50;
    let (_server, relay, client, other) = relayed_and_direct().await;
    let (consumer, producer) = (queue(&client), queue(&other));
    for n in 0..ITEMS {
        producer.put(&n.to_string()).await.unwrap();
    }
    client.sync("/").await.unwrap();
    let lists = relay.traffic().requests(OpCode::GetChildren);
    for n in 0..ITEMS / 2 {
        let item = consumer.take().await.unwrap();
        assert_eq!(item.payload(), &n.to_string());
        item.done().await.unwrap();
    }
    // One listing of the claims per item, and one of the items in total.
    assert_eq!(relay.traffic().requests(OpCode::GetChildren2), 1);
    let lists = relay.traffic().requests(OpCode::GetChildren) - lists;
    assert!(lists <= ITEMS / 2 + 2, "{lists}");
    // A released item returns to the head, whichever consumer releases it.
    let next = consumer.take().await.unwrap();
    // A consumer whose server lacks the latest claim would lose a race, and may then skip an item.
    other.sync("/").await.unwrap();
    let theirs = queue(&other).take().await.unwrap();
    client.sync("/").await.unwrap();
    let after = consumer.take().await.unwrap();
    let payloads = [&next, &theirs, &after].map(|item| item.payload().clone());
    assert_eq!(payloads, ["25", "26", "27"]);
    after.done().await.unwrap();
    theirs.release().await.unwrap();
    client.sync("/").await.unwrap();
    assert_eq!(consumer.take().await.unwrap().payload(), "26");
}

/// Clients that start together all try the first item. If the losers then all tried the second, and
/// so on, they would always end up with exactly the first items.
#[tokio::test]
async fn queue_consumers_spread_under_contention() {
    const CONSUMERS: usize = 24;
    let (server, client) = one_client().await;
    for n in 0..3 * CONSUMERS {
        queue(&client).put(&n.to_string()).await.unwrap();
    }
    let clients = futures::future::join_all((0..CONSUMERS).map(|_| server.client(LONG))).await;
    let takes = clients
        .iter()
        .map(async |client| queue(client).take().await.unwrap());
    let items = soon("the items", futures::future::join_all(takes)).await;
    let picked: BTreeSet<usize> = items
        .iter()
        .map(|item| item.payload().parse().unwrap())
        .collect();
    assert_eq!(picked.len(), CONSUMERS);
    assert_eq!(picked.first(), Some(&0));
    assert!(picked.last() >= Some(&CONSUMERS), "{picked:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let queue = queue(&client);
        queue.put(&"a".to_owned()).await.unwrap();
        queue.put(&"b".to_owned()).await.unwrap();
        let item = queue.take().await.unwrap();
        assert_eq!(item.payload(), "a", "{fault:?}");
        item.done().await.unwrap();
        assert_eq!(consume(&queue).await.unwrap(), "b", "{fault:?}");
        assert!(queue.try_take().await.unwrap().is_none(), "{fault:?}");
        drop(queue);
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 8, "{happened}");
    dropped_at_every_await(&client, async || queue(&client).take().await).await;
    queue(&client).put(&"a".to_owned()).await.unwrap();
    dropped_at_every_await(&client, async || queue(&client).take().await).await;
    assert_eq!(queue(&client).len().await.unwrap(), 1);
}

/// Despite connection losses, every item is processed exactly once, because no consumer crashes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queue_processes_each_item_once_despite_connection_loss() {
    const EACH: u64 = 60;
    let (server, client) = one_client().await;
    let handled = Arc::new(Mutex::new(BTreeMap::<u64, usize>::new()));
    // Three producers and six consumers.
    on_breaking_connections(&server, 9, |n, client| {
        let handled = Arc::clone(&handled);
        async move {
            let queue = Queue::<Json<u64>>::new(&client, PATH);
            if n < 3 {
                for item in 0..EACH {
                    queue.put(&Json(n as u64 * EACH + item)).await.unwrap();
                }
                return;
            }
            while handled.lock().len() as u64 != 3 * EACH {
                // Timeouts range from immediate to long enough for a busy machine.
                let limit = Duration::from_millis(1 << fastrand::u32(..13));
                let Ok(item) = timeout(limit, queue.take()).await else {
                    continue;
                };
                let item = item.unwrap();
                // Items that are not acknowledged return to the queue.
                if fastrand::u8(..4) > 0 {
                    let payload = item.payload().0;
                    item.done().await.unwrap();
                    *handled.lock().entry(payload).or_default() += 1;
                }
            }
        }
    })
    .await;
    assert!(handled.lock().values().all(|times| *times == 1));
    assert!(children(&client, PATH).await.is_empty());
}
