//! Only a recipe's own timeout gets overtime.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use quorate_recipes::toolkit::Requests;
use quorate_recipes::{Client, Error, Lock, ReentrantLock, Semaphore};
use quorate_simulation::world::Host;
use tokio::join;
use tokio::time::Instant;

use super::{PATH, Result, Server, advance, configure, connect, simulate};

const MILLIS: u64 = 2_000;
const TIME: Duration = Duration::from_millis(MILLIS);

#[test]
fn enclosing_timeout_starts_no_work_after_its_deadline() {
    simulate(async |host| {
        let client = distant_client(host).await?;
        let lock = Lock::new(&client, PATH);
        let holder = lock.acquire().await?;
        let mut has_started = false;
        let run = lock.run(async |_| has_started = true);
        let start = Instant::now();
        let timed = Requests::new(&client).timeout(PATH, TIME, run);
        let (outcome, ()) = join!(timed, release_at_the_last_moment(holder));
        assert_matches!(outcome, Err(Error::TimedOut { .. }));
        assert_eq!(start.elapsed(), TIME);
        assert!(!has_started);
        Ok(())
    })
    .unwrap();
}

#[test]
fn borrowed_acquisition_keeps_its_place_after_an_enclosing_timeout() {
    simulate(async |host| {
        let client = distant_client(host).await?;
        let lock = Lock::new(&client, PATH);
        let holder = lock.acquire().await?;
        let mut acquire = pin!(lock.acquire());
        let timed = Requests::new(&client).timeout(PATH, TIME, &mut acquire);
        let (outcome, queue) = join!(biased; timed, lock.contenders());
        assert_matches!(outcome, Err(Error::TimedOut { .. }));
        drop(holder);
        assert_eq!(acquire.await?.node(), queue?[1].node);
        Ok(())
    })
    .unwrap();
}

#[test]
fn acquire_many_timeout_takes_free_permits_in_overtime() {
    simulate(async |host| {
        let client = distant_client(host).await?;
        let turn = Lock::new(&client, format!("{PATH}/locks"))
            .acquire()
            .await?;
        let semaphore = Semaphore::new(&client, PATH, 3);
        let start = Instant::now();
        let acquire = semaphore.acquire_many_timeout(2, TIME);
        let (permits, ()) = join!(acquire, release_at_the_last_moment(turn));
        assert_eq!(permits?.guards().len(), 2);
        assert!(start.elapsed() > TIME);
        Ok(())
    })
    .unwrap();
}

#[test]
fn acquire_many_timeout_takes_all_permits_or_none() {
    simulate(async |host| {
        let semaphore = Semaphore::new(&distant_client(host).await?, PATH, 3);
        for time in [Duration::ZERO, Duration::from_millis(1), TIME] {
            let two = semaphore.acquire_many_timeout(2, time).await?;
            let more = semaphore.acquire_many_timeout(2, time).await;
            assert_matches!(more, Err(Error::TimedOut { .. }));
            let too_many = semaphore.acquire_many_timeout(4, time).await;
            assert_matches!(too_many, Err(Error::TooMany { .. }));
            assert_eq!(semaphore.holders().await?.len(), 2);
            assert!(semaphore.waiters().await?.is_empty());
            two.release().await?;
        }
        Ok(())
    })
    .unwrap();
}

#[test]
fn wait_for_another_task_of_a_reentrant_owner_gets_no_overtime() {
    simulate(async |host| {
        let lock = ReentrantLock::new(Lock::new(&distant_client(host).await?, PATH));
        let holder = lock.acquire("a").await?;
        let second = async {
            let start = Instant::now();
            let outcome = lock.acquire_timeout("b", TIME).await;
            assert_matches!(outcome, Err(Error::TimedOut { .. }));
            assert_eq!(start.elapsed(), TIME);
            drop(holder);
        };
        let (first, ()) = join!(biased; lock.acquire_timeout("b", Duration::MAX), second);
        first.map(drop)
    })
    .unwrap();
}

/// Returns a client behind a round trip of 20 ms.
async fn distant_client(host: &Host) -> Result<Client> {
    configure(host, |profile| profile.latency.client = 10);
    connect(host, Server::Follower).await
}

/// Drops `guard` so late that its release is still in flight after [`TIME`].
async fn release_at_the_last_moment<T>(guard: T) {
    advance(MILLIS - 2).await;
    drop(guard);
}
