//! The concurrent calls of one client cost no more each than a single call.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::future::join_all;
use quorate_recipes::{Client, Lock, Queue};

use crate::support::{PATH, one_client};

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
