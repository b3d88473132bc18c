//! `Semaphore::try_acquire` rejects the calls that exceed its capacity, and only those.

use std::assert_matches;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_recipes::{Error, Semaphore};
use quorate_server::tree::Tree;
use quorate_simulation::world::Host;
use tokio::time::Instant;

use super::{PATH, Result, Server, advance, configure, connect, simulate};

const PERMITS: usize = 10;
/// The time to serve a queue of twice the permits, and some more round trips.
const SLOWEST: Duration = Duration::from_secs(2);

#[test]
fn ten_concurrent_attempts_get_ten_free_permits() {
    // With gaps, an attempt counts the others while they turn from waiters into holders.
    for gap in [0, 1, 7, 15, 30, 45, 60] {
        for sessions in [1, PERMITS] {
            simulate(async move |host| {
                let handles = handles(host, sessions).await?;
                let attempts = (0..PERMITS).map(async |number| {
                    advance(gap * number as u64).await;
                    handles[number % sessions].try_acquire().await
                });
                let guards = try_join_all(attempts).await?;
                let granted = guards.len();
                assert_eq!(granted, PERMITS, "{sessions} sessions, {gap} ms apart");
                Ok(())
            })
            .unwrap();
        }
    }
}

#[test]
fn concurrent_attempts_get_free_permits_however_slow_the_grants_are() {
    for fsync in [300, 1_500] {
        simulate(async move |host| {
            let handles = handles(host, PERMITS).await?;
            let _first = handles[0].acquire().await?;
            configure(host, |profile| profile.latency.fsync = fsync);
            let guards = try_join_all(handles[1..].iter().map(Semaphore::try_acquire)).await?;
            assert_eq!(guards.len(), PERMITS - 1, "{fsync} ms per fsync");
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn attempt_does_not_wait_for_a_release_behind_a_blocked_waiter() {
    // The first request leaves either no permit, or too few for the second.
    for (taken, limit) in [(PERMITS, 1_000), (1, 2_500)] {
        simulate(async move |host| {
            let semaphore = handles(host, 1).await?.remove(0);
            semaphore.acquire().await?.release().await?;
            let attempt = async {
                let start = Instant::now();
                assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));
                Result::Ok(start.elapsed())
            };
            let first = semaphore.acquire_many(taken);
            let second = semaphore.acquire_many_timeout(PERMITS, 5 * SLOWEST);
            let (first, _, took) = tokio::join!(biased; first, second, attempt);
            assert!(took? < Duration::from_millis(limit));
            first.map(drop)
        })
        .unwrap();
    }
}

#[test]
fn attempts_beyond_the_capacity_are_rejected_promptly() {
    const SECONDS: usize = 5;
    // The capacity is about 16 grants per second.
    for rate in [30, 150] {
        simulate(async move |host| {
            let granted = serve(host, rate * SECONDS, 1_000.0 / rate as f64).await?;
            assert!(granted >= 8 * SECONDS, "{granted} grants at {rate}/s");
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn burst_of_attempts_is_rejected_promptly() {
    simulate(async |host| {
        let granted = serve(host, 10 * PERMITS, 0.0).await?;
        assert!(granted >= PERMITS, "{granted} grants");
        Ok(())
    })
    .unwrap();
}

/// Makes attempts that are `gap` milliseconds apart and hold a permit briefly. Returns the number
/// of grants.
async fn serve(host: &Host, attempts: usize, gap: f64) -> Result<usize> {
    let handles = handles(host, 3).await?;
    let attempts = (0..attempts).map(async |number| {
        advance((gap * number as f64) as u64).await;
        let start = Instant::now();
        let guard = match handles[number % handles.len()].try_acquire().await {
            Err(Error::Busy { .. }) => None,
            guard => Some(guard?),
        };
        let took = start.elapsed();
        assert!(took <= SLOWEST, "attempt {number} took {took:?}");
        advance(20).await;
        Result::Ok(usize::from(guard.is_some()))
    });
    let grants = try_join_all(attempts).await?;
    advance(1_000).await;
    assert_eq!(host.truth(Tree::ephemeral_count), 0);
    Ok(grants.iter().sum())
}

/// Returns handles with a session each, behind a round trip of 30 ms.
async fn handles(host: &Host, sessions: usize) -> Result<Vec<Semaphore>> {
    let clients = try_join_all((0..sessions).map(|_| connect(host, Server::Follower))).await?;
    configure(host, |profile| profile.latency.client = 15);
    let handle = |client| Semaphore::new(client, PATH, PERMITS);
    Ok(clients.iter().map(handle).collect())
}
