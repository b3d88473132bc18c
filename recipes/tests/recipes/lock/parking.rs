//! Many waiters with timeouts in one session.

use std::assert_matches;
use std::time::Duration;

use quorate_proto::OpCode;
use quorate_recipes::{Client, Error, Guard};
use quorate_testkit::{soon, until};
use tokio::task::JoinHandle;

use crate::support::{lock, nothing_left, one_client, relayed};

const HOUR: Duration = Duration::from_secs(3600);
/// Later waiters park.
const CROWD: usize = 16;

async fn until_contenders(client: &Client, count: usize) {
    let lock = lock(client);
    until("the waiter", async || {
        lock.contenders().await.unwrap().len() == count
    })
    .await;
}

/// Queues `count` waiters, one after the other.
async fn queue_up(client: &Client, count: usize) -> Vec<JoinHandle<Guard>> {
    let ahead = lock(client).contenders().await.unwrap().len();
    let mut waiters = Vec::new();
    for number in 1..=count {
        let lock = lock(client);
        waiters.push(tokio::spawn(async move {
            lock.acquire_timeout(HOUR).await.unwrap()
        }));
        until_contenders(client, ahead + number).await;
    }
    waiters
}

#[tokio::test(flavor = "multi_thread")]
async fn parked_waiters_time_out_without_reads_and_are_granted_in_order() {
    let (_server, relay, client) = relayed().await;
    let holder = lock(&client).acquire().await.unwrap();
    let waiters = queue_up(&client, CROWD + 5).await;

    let reads = || [OpCode::GetChildren, OpCode::Multi].map(|it| relay.traffic().requests(it));
    let before = reads();
    let waited = lock(&client)
        .acquire_timeout(Duration::from_millis(10))
        .await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));
    assert_eq!(reads(), before);

    drop(holder);
    for waiter in waiters {
        drop(soon("the next grant", waiter).await.unwrap());
    }
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unpolled_waiters_do_not_keep_others_parked() {
    let (_server, client) = one_client().await;
    let lock = lock(&client);
    let holder = lock.acquire().await.unwrap();
    let mut unpolled = [(); 2].map(|()| Box::pin(lock.acquire_timeout(HOUR)));
    let [first, second] = &mut unpolled;
    let waiters = tokio::select! {
        biased;
        _ = first => panic!("the lock is held"),
        _ = second => panic!("the lock is held"),
        waiters = queue_up(&client, CROWD + 3) => waiters,
    };
    drop(holder);
    for waiter in waiters {
        drop(soon("the next grant", waiter).await.unwrap());
    }
}
