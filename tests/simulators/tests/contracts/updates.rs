//! One client's updates of one value cost a bounded number of transactions, and none delays another.

use std::time::Duration;

use futures::future::{join_all, poll_immediate, try_join_all};
use futures::{StreamExt, stream};
use quorate_recipes::{Client, Config};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::time::{Instant, timeout};
use tokio::{join, try_join};

use super::{PATH, Result, Server, advance, configure, connect, simulate};

const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The documented cost of an update in a burst over a slow link, including its receipt.
const MAX_TRANSACTIONS: usize = 8;

#[test]
fn updates_through_separate_handles_and_chroots_spread_their_retries() {
    check(async |host, client| {
        let inside = client.with_chroot("/app")?;
        let before = transactions(host);
        try_join!(burst(client, PATH, 50), burst(&inside, "/p", 50))?;
        let cost = transactions(host) - before;
        assert!(cost <= 100 * MAX_TRANSACTIONS, "{cost}");
        assert_eq!(value(client).await?, 100);
        Ok(())
    });
}

#[test]
fn updates_of_one_path_in_different_chroots_do_not_wait_for_each_other() {
    check(async |_, client| {
        let inside = client.with_chroot("/app")?;
        let both = async || try_join!(increment(client, "/p"), increment(&inside, "/p"));
        // This creates the second value and the second receipt.
        both().await?;
        assert_eq!(round_trips(both()).await?, 2);
        Ok(())
    });
}

#[test]
fn updates_spread_their_retries_while_the_disks_are_slow() {
    check(async |host, client| {
        configure(host, |profile| profile.latency.fsync = 2_000);
        let before = transactions(host);
        burst(client, PATH, 30).await?;
        assert!(transactions(host) - before <= 30 * MAX_TRANSACTIONS);
        Ok(())
    });
}

#[test]
fn updates_spread_their_retries_through_an_outage() {
    check(async |host, client| {
        let before = transactions(host);
        let outage = async {
            advance(110).await;
            lock(&host.world.ensemble).start_outage();
            advance(10_000).await;
            lock(&host.world.ensemble).end_outage();
        };
        join!(burst(client, PATH, 50), outage).0?;
        assert!(transactions(host) - before <= 50 * MAX_TRANSACTIONS);
        assert_eq!(value(client).await?, 50);
        Ok(())
    });
}

#[test]
fn stall_during_the_first_attempts_does_not_lengthen_the_retries() {
    check(async |host, client| {
        let undisturbed = round_trips(burst(client, PATH, 50)).await?;
        configure(host, |profile| profile.latency.fsync = 2_000);
        let stall = async {
            advance(100).await;
            configure(host, |profile| profile.latency.fsync = 0);
        };
        let stalled = join!(round_trips(burst(client, PATH, 50)), stall).0?;
        // The stall itself lasts for 100 round trips.
        assert!(
            stalled <= 2 * (100 + undisturbed),
            "{stalled}, {undisturbed}"
        );
        Ok(())
    });
}

#[test]
fn updates_regain_their_speed_when_slow_disks_recover() {
    check(async |host, client| {
        let undisturbed = round_trips(burst(client, PATH, 50)).await?;
        configure(host, |profile| profile.latency.fsync = 1_000);
        let fault = async {
            advance(6_000).await;
            configure(host, |profile| profile.latency.fsync = 0);
        };
        let delayed = join!(round_trips(burst(client, PATH, 50)), fault).0?;
        // The fault and its last fsync last for up to 350 round trips.
        assert!(delayed <= 350 + 2 * undisturbed, "{delayed}, {undisturbed}");
        Ok(())
    });
}

#[test]
fn updates_that_a_conflict_makes_unnecessary_do_not_wait_for_a_retry() {
    check(async |_, client| {
        let config = Config::<u32>::new(client, PATH);
        let initialize = || config.update(|old| (old == Some(0)).then_some(1));
        let burst = try_join_all((0..100).map(|_| initialize()));
        let took = round_trips(burst).await?;
        assert!(took <= 15, "{took}");
        assert_eq!(value(client).await?, 1);
        Ok(())
    });
}

#[test]
fn update_is_not_delayed_by_a_buffered_batch_with_a_slow_consumer() {
    check(async |_, client| {
        let batch = async {
            let updates = stream::iter(0..48).map(|_| increment(client, PATH));
            let mut results = updates.buffer_unordered(16);
            while let Some(result) = results.next().await {
                result?;
                // The other updates are not polled meanwhile.
                advance(90).await;
            }
            Ok(())
        };
        let single_updates = async {
            let mut durations = Vec::new();
            for _ in 0..9 {
                advance(200).await;
                durations.push(round_trips(increment(client, PATH)).await?);
            }
            assert!(durations.iter().sum::<u32>() <= 90, "{durations:?}");
            Ok(())
        };
        try_join!(batch, single_updates).map(drop)
    });
}

#[test]
fn unpolled_updates_delay_no_other_and_resume_later() {
    // The updates stop during a write, and during a read.
    for millis in [30, 50] {
        check(async move |_, client| {
            let mut unpolled = Box::pin(burst(client, PATH, 50));
            let polled_for = Duration::from_millis(millis);
            assert!(timeout(polled_for, &mut unpolled).await.is_err());
            // The unpolled updates may hold all receipts, and a new one takes a round trip.
            assert!(round_trips(increment(client, PATH)).await? <= 3);
            unpolled.await?;
            assert_eq!(value(client).await?, 51);
            Ok(())
        });
    }
}

#[test]
fn update_retries_within_a_second_however_many_others_are_not_polled() {
    check(async |host, client| {
        let mut unpolled = Box::pin(burst(client, PATH, 1_000));
        assert!(timeout(ROUND_TRIP / 2, &mut unpolled).await.is_err());
        // The other client starts first, so this one's first attempt meets a conflict.
        let other = connect(host, Server::Leader).await?;
        increment(&other, PATH).await?;
        let later = async {
            advance(5).await;
            round_trips(increment(client, PATH)).await
        };
        let took = try_join!(increment(&other, PATH), later)?.1;
        assert!((4..=55).contains(&took), "{took}");
        Ok(())
    });
}

#[test]
fn updates_that_change_nothing_cause_no_retries_of_others() {
    check(async |host, client| {
        let config = Config::<u32>::new(client, PATH);
        let reader = async || {
            while config.update(|_| None).await? != Some(50) {}
            Ok(())
        };
        let before = transactions(host);
        let readers = try_join_all((0..20).map(|_| reader()));
        try_join!(burst(client, PATH, 50), readers)?;
        let cost = transactions(host) - before;
        assert!(cost <= 50 * MAX_TRANSACTIONS, "{cost}");
        Ok(())
    });
}

#[test]
fn dropped_updates_delay_no_other() {
    check(async |_, client| {
        let dropped = timeout(ROUND_TRIP * 5 / 2, burst(client, PATH, 50));
        assert!(dropped.await.is_err());
        assert_eq!(round_trips(increment(client, PATH)).await?, 2);
        Ok(())
    });
}

#[test]
fn updates_that_are_rarely_polled_complete() {
    check(async |_, client| {
        let mut updates = Vec::from_iter((0..3).map(|_| Box::pin(increment(client, PATH))));
        while let Some(mut update) = updates.pop() {
            if poll_immediate(&mut update).await.transpose()?.is_none() {
                updates.insert(0, update);
            }
            advance(300).await;
        }
        assert_eq!(value(client).await?, 3);
        Ok(())
    });
}

#[test]
fn updates_with_a_timeout_keep_completing_at_four_times_the_capacity() {
    check(async |_, client| {
        let call = async |index: u64| {
            advance(10 * index).await;
            timeout(Duration::from_millis(500), increment(client, PATH)).await
        };
        let calls = join_all((0..600).map(call)).await;
        // These four seconds have room for 100 updates.
        let completed = calls[100..500].iter().flatten().flatten().count();
        assert!(completed >= 70, "{completed}");
        Ok(())
    });
}

/// Runs `test` with a client that has set the value to 0.
fn check(test: impl AsyncFn(&Host, &Client) -> Result + 'static) {
    simulate(async move |host| {
        let client = connect(host, Server::Leader).await?;
        Config::new(&client, PATH).set(&0_u32).await?;
        // Lets the session that prepared the run close.
        advance(100).await;
        configure(host, |it| {
            it.latency.client = ROUND_TRIP.as_millis() as u64 / 2;
        });
        test(host, &client).await
    })
    .unwrap();
}

async fn increment(client: &Client, path: &str) -> Result {
    let config = Config::<u32>::new(client, path);
    config.update(|old| Some(old.unwrap_or(0) + 1)).await?;
    Ok(())
}

async fn burst(client: &Client, path: &str, calls: usize) -> Result {
    try_join_all((0..calls).map(|_| increment(client, path))).await?;
    Ok(())
}

async fn value(client: &Client) -> Result<u32> {
    Ok(Config::new(client, PATH).get().await?.unwrap().value)
}

async fn round_trips<T>(step: impl Future<Output = Result<T>>) -> Result<u32> {
    let start = Instant::now();
    step.await?;
    Ok(start.elapsed().div_duration_f64(ROUND_TRIP).round() as u32)
}

fn transactions(host: &Host) -> usize {
    lock(&host.world.ensemble).transactions()
}
