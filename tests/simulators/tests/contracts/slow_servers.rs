//! Slow servers delay a call, but do not change its result.

use std::assert_matches;
use std::time::Duration;

use quorate_recipes::{DoubleBarrier, Error, Queue, Semaphore};
use tokio::{join, try_join};

use super::{PATH, Server, advance, configure, connect, simulate};

#[test]
fn free_semaphore_grants_an_attempt_that_takes_seconds() {
    simulate(async |host| {
        let semaphore = Semaphore::new(&connect(host, Server::Follower).await?, PATH, 10);
        configure(host, |profile| profile.latency.fsync = 1_500);
        drop(semaphore.try_acquire().await?);
        Ok(())
    })
    .unwrap();
}

#[test]
fn take_timeout_never_abandons_a_claim() {
    // The item arrives at every phase of the last round trips.
    for arrival in (3_000..4_000).step_by(100) {
        simulate(async move |host| {
            let producer = Queue::new(&connect(host, Server::Leader).await?, PATH);
            let consumer = Queue::<u32>::new(&connect(host, Server::Follower).await?, PATH);
            producer.put(&0).await?;
            consumer.take().await?.done().await?;
            configure(host, |profile| profile.latency.client = 110);
            let put = async {
                advance(arrival).await;
                producer.put(&1).await
            };
            let (first, put) = join!(consumer.take_timeout(Duration::from_secs(4)), put);
            put?;
            if first.is_err() {
                drop(consumer.take_timeout(Duration::from_secs(1)).await?);
            }
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn member_whose_leave_has_timed_out_counts_as_finished() {
    simulate(async |host| {
        let early = connect(host, Server::Follower).await?;
        let late = connect(host, Server::Follower).await?;
        let [a, b] = [&early, &late].map(|client| DoubleBarrier::new(client, PATH, 2));
        let (a, b) = try_join!(a.enter(0), b.enter(0))?;
        configure(host, |profile| profile.latency.client = 20);
        assert_matches!(
            a.leave_timeout(Duration::ZERO).await,
            Err(Error::TimedOut { .. })
        );
        early.close().await?;
        assert_eq!(b.leave().await?.finished.len(), 2);
        Ok(())
    })
    .unwrap();
}
