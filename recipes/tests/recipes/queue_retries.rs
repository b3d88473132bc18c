//! Postponing queue items that have failed.

use std::assert_matches;
use std::time::Duration;

use quorate_recipes::client::Error::InvalidArgument;
use quorate_recipes::{DelayQueue, Error, PriorityQueue, Queue};
use quorate_testkit::soon;

use crate::support::{PATH, drain, one_client};

#[tokio::test(flavor = "multi_thread")]
async fn delay_queue_postpones_an_item_and_counts_its_retries() {
    let (_server, client) = one_client().await;
    let queue = DelayQueue::<u32>::new(&client, PATH);
    queue.put_after(&7, Duration::ZERO).await.unwrap();
    for (retries, delay) in (0..).zip([Duration::ZERO, Duration::from_millis(10), Duration::MAX]) {
        // Neither a release nor a plain requeue changes the count.
        drop(soon("the item", queue.take()).await.unwrap());
        queue.take().await.unwrap().requeue().await.unwrap();
        let item = soon("the item", queue.take()).await.unwrap();
        assert_eq!((*item.payload(), item.retries()), (7, retries));
        item.requeue_after(delay).await.unwrap();
    }
    assert!(queue.try_take().await.unwrap().is_none());
    assert_eq!(queue.len().await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_queues_refuse_to_postpone_an_item_and_keep_it() {
    let (_server, client) = one_client().await;
    let fifo = Queue::<String>::new(&client, "/fifo");
    let priority = PriorityQueue::new(&client, "/priority");
    for text in ["a", "b"].map(str::to_owned) {
        fifo.put(&text).await.unwrap();
        priority.put(&text, 1).await.unwrap();
    }
    for items in [&*fifo, &*priority] {
        let item = items.take().await.unwrap();
        let refused = item.requeue_after(Duration::ZERO).await;
        assert_matches!(refused, Err(Error::Client(InvalidArgument { .. })));
        assert_eq!(drain(items).await, ["a", "b"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn item_moved_to_a_delay_queue_is_due_and_has_no_retries() {
    let (_server, client) = one_client().await;
    let queue = Queue::<u32>::new(&client, PATH);
    let [first, second] = ["/first", "/second"].map(|path| DelayQueue::new(&client, path));
    queue.put(&7).await.unwrap();
    queue.take().await.unwrap().move_to(&first).await.unwrap();
    let item = first.try_take().await.unwrap().unwrap();
    item.requeue_after(Duration::ZERO).await.unwrap();
    first.take().await.unwrap().move_to(&second).await.unwrap();
    let item = second.try_take().await.unwrap().unwrap();
    assert_eq!((*item.payload(), item.retries()), (7, 0));
    assert!(queue.is_empty().await.unwrap() && first.is_empty().await.unwrap());
}
