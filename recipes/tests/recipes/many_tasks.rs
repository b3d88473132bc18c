//! The concurrent calls of one client cost no more each than a single call.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::future::{join_all, try_join_all};
use quorate_proto::OpCode;
use quorate_recipes::{Client, Lock, Queue};

use crate::support::{PATH, one_client, relayed_and_direct};

/// Acquires `count` locks in one task, and returns how often each call was polled on average.
async fn polls_per_lock(client: Client, count: usize) -> usize {
    let polls = AtomicUsize::new(0);
    let acquire = |number| {
        let (lock, polls) = (
            Lock::new(&client, format!("{PATH}/{count}-{number}")),
            &polls,
        );
        async move {
            let mut call = pin!(lock.acquire());
            let counted = poll_fn(|cx| {
                polls.fetch_add(1, Relaxed);
                call.as_mut().poll(cx)
            });
            counted.await.unwrap()
        }
    };
    let _guards = join_all((0..count).map(acquire)).await;
    polls.into_inner() / count
}

#[tokio::test(flavor = "multi_thread")]
async fn call_in_join_all_is_polled_a_constant_number_of_times() {
    let (_server, client) = one_client().await;
    // Tokio defers a wake-up only in a spawned task.
    let polls = tokio::spawn(polls_per_lock(client, 2_500)).await.unwrap();
    assert!(polls <= 10, "{polls}");
}

#[tokio::test]
async fn consumers_of_one_client_take_the_first_items() {
    let (_server, client) = one_client().await;
    let queue = || Queue::<u32>::new(&client, PATH);
    for number in 0..72 {
        queue().put(&number).await.unwrap();
    }
    let items = join_all((0..24).map(async |_| queue().take().await.unwrap())).await;
    // A lost race would have made its consumer pick from further back.
    let last = items.iter().map(|item| *item.payload()).max();
    assert_eq!(last, Some(23));
}

#[tokio::test]
async fn burst_of_takes_claims_no_item_that_has_left_an_older_listing() {
    const TAKES: usize = 8;
    let (_server, relay, client, other) = relayed_and_direct().await;
    let [queue, rival] = [&client, &other].map(|it| Queue::<String>::new(it, "/stale"));
    let payloads = Vec::from_iter((0..300).map(|number| number.to_string()));
    try_join_all(payloads.iter().map(|it| rival.put(it)))
        .await
        .unwrap();
    queue.take().await.unwrap().done().await.unwrap();
    // The first item remains, so a probe of it alone shows nothing.
    let first = rival.take().await.unwrap();
    for _ in 0..100 {
        rival.take().await.unwrap().done().await.unwrap();
    }
    first.release().await.unwrap();
    client.sync("/").await.unwrap();

    let before = relay.traffic().requests(OpCode::Create2);
    let items = try_join_all((0..TAKES).map(|_| queue.take()))
        .await
        .unwrap();
    let claims = relay.traffic().requests(OpCode::Create2) - before;
    assert!((items.len()..=2 * TAKES).contains(&claims), "{claims}");
}
