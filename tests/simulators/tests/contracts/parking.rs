//! A crowd of waiters in one session behaves as a few do, even if it is not polled for a while.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join, join_all, select_all};
use quorate_recipes::{Error, Guard, Lock};
use quorate_server::tree::Tree;
use tokio::time::{Instant, timeout};

use super::{PATH, Result, Server, advance, configure, connect, simulate};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
/// Later waiters park.
const CROWD: usize = 16;

type Waiter<'a> = LocalBoxFuture<'a, Result<Guard>>;

#[test]
fn parked_waiters_are_evicted_only_once_they_block_the_queue() {
    simulate(async |host| {
        let lock = Lock::new(&connect(host, Server::Follower).await?, PATH);
        let mut holder = lock.acquire().await?;
        let mut waiters = queue_up(&lock, CROWD + 4).await;
        for waiter in waiters.drain(..=CROWD) {
            drop(holder);
            holder = waiter.await?;
        }
        advance(20_000).await;
        assert_eq!(host.truth(Tree::ephemeral_count), 4);
        drop(holder);
        advance(25_000).await;
        assert_eq!(host.truth(Tree::ephemeral_count), 0);
        Ok(())
    })
    .unwrap();
}

#[test]
fn parked_waiter_notices_the_end_of_its_session() {
    simulate(async |host| {
        let client = connect(host, Server::Follower).await?;
        let lock = Lock::new(&client, PATH);
        let other = connect(host, Server::Follower).await?;
        let _holder = Lock::new(&other, PATH).acquire().await?;
        let mut waiters = queue_up(&lock, CROWD + 8).await;
        let waiter = timeout(SECOND, waiters.pop().unwrap());
        let (outcome, closed) = join(waiter, client.close()).await;
        closed?;
        assert!(outcome.unwrap().unwrap_err().is_session_over());
        Ok(())
    })
    .unwrap();
}

#[test]
fn waiters_that_have_timed_out_keep_no_other_parked() {
    simulate(async |host| {
        let client = connect(host, Server::Follower).await?;
        let lock = Lock::new(&client, PATH);
        let holder = lock.acquire().await?;
        let mut waiters = Vec::from_iter((0..CROWD).map(|_| lock.acquire_timeout(SECOND).boxed()));
        for outcome in join_all(&mut waiters).await {
            assert_matches!(outcome, Err(Error::TimedOut { .. }));
        }
        holder.release().await?;
        lock.acquire_timeout(2 * SECOND).await.map(drop)
    })
    .unwrap();
}

#[test]
fn parked_waiter_times_out_without_overtime() {
    simulate(async |host| {
        let lock = Lock::new(&connect(host, Server::Follower).await?, PATH);
        let _holder = lock.acquire().await?;
        let _waiters = queue_up(&lock, CROWD).await;
        configure(host, |profile| profile.latency.client = 10);
        let start = Instant::now();
        let outcome = lock.acquire_timeout(SECOND).await;
        assert_matches!(outcome, Err(Error::TimedOut { .. }));
        assert_eq!(start.elapsed(), SECOND);
        Ok(())
    })
    .unwrap();
}

/// Queues `count` waiters for a held lock, one after the other.
async fn queue_up(lock: &Lock, count: usize) -> Vec<Waiter<'_>> {
    let mut waiters = Vec::new();
    for _ in 0..count {
        waiters.push(lock.acquire_timeout(HOUR).boxed_local());
        let waiting = timeout(SECOND / 10, select_all(&mut waiters));
        assert!(waiting.await.is_err());
    }
    waiters
}
