//! One client's updates of one value take turns, and none of them can block the others.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join_all, poll_immediate, try_join_all};
use quorate_recipes::{Client, Config, Counter};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::time::{Instant, timeout};
use tokio::{join, try_join};

use super::{PATH, Result, Server, advance, configure, connect, simulate};

const ROUND_TRIP: Duration = Duration::from_millis(20);

#[test]
fn updates_through_separate_handles_and_chroots_cost_one_transaction_each() {
    check(async |host, client| {
        let inside = client.with_chroot("/app")?;
        let before = transactions(host);
        try_join!(burst(client, PATH, 50), burst(&inside, "/p", 50))?;
        assert_eq!(transactions(host) - before, 100);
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
fn updates_keep_their_turns_while_the_disks_are_slow() {
    check(async |host, client| {
        configure(host, |profile| profile.latency.fsync = 2_000);
        let before = transactions(host);
        burst(client, PATH, 10).await?;
        assert_eq!(transactions(host) - before, 10);
        Ok(())
    });
}

#[test]
fn updates_keep_their_turns_through_an_outage() {
    check(async |host, client| {
        let before = transactions(host);
        let outage = async {
            advance(110).await;
            lock(&host.world.ensemble).start_outage();
            advance(10_000).await;
            lock(&host.world.ensemble).end_outage();
        };
        join!(burst(client, PATH, 50), outage).0?;
        // The session is resumed, and the write that was in flight may be repeated.
        assert!(transactions(host) - before <= 52);
        assert_eq!(value(client).await?, 50);
        Ok(())
    });
}

#[test]
fn updates_that_turn_out_to_write_nothing_share_a_read() {
    check(async |_, client| {
        let counter = Counter::new(client, "/app/counter");
        let calls = async {
            let wins = try_join_all((0..100).map(|_| counter.compare_and_set(0, 1))).await?;
            assert_eq!(wins.iter().filter(|has_won| **has_won).count(), 1);
            Ok(())
        };
        assert_eq!(round_trips(calls).await?, 4);
        Ok(())
    });
}

#[test]
fn update_does_not_inherit_a_read_from_before_its_call() {
    check(async |host, client| {
        let other = connect(host, Server::Leader).await?;
        let config = Config::<u32>::new(client, PATH);
        let replace =
            |from, to| Box::pin(config.update(move |it| (it == Some(from)).then_some(to)));
        // The early update waits for the winner, and is not polled when its second read returns 1.
        let mut winner = replace(0, 1);
        let mut early = replace(0, 1);
        tokio::select! {
            biased;
            won = &mut winner => won?,
            _ = &mut early => panic!("the second update has overtaken the first"),
        };
        assert!(poll_immediate(&mut early).await.is_none());
        advance(30).await;
        Config::new(&other, PATH).set(&2_u32).await?;
        let mut late = replace(2, 3);
        assert!(timeout(2 * ROUND_TRIP, &mut late).await.is_err());
        early.await?;
        assert_eq!(late.await?, Some(3));
        Ok(())
    });
}

#[test]
fn unpolled_updates_delay_another_only_once_and_resume_later() {
    // The holder of the turn stops during a write, and during a read.
    for millis in [30, 50] {
        check(async move |_, client| {
            let mut unpolled = Box::pin(burst(client, PATH, 50));
            let polled_for = Duration::from_millis(millis);
            assert!(timeout(polled_for, &mut unpolled).await.is_err());
            assert!(round_trips(burst(client, PATH, 3)).await? <= 15);
            unpolled.await?;
            assert_eq!(value(client).await?, 53);
            Ok(())
        });
    }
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
fn updates_that_are_too_slow_to_keep_a_turn_complete() {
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
fn update_that_always_conflicts_lets_others_take_a_turn() {
    check(async |_, client| {
        let config = Config::<u32>::new(client, PATH);
        let is_over = Cell::new(false);
        let (data, _) = client.get_data(PATH).await?;
        let loser = config.update(|old| {
            // The request is sent without being awaited.
            drop(client.set_data(PATH, &data, None));
            old.filter(|_| !is_over.get())
        });
        let other = async {
            advance(100).await;
            increment(client, PATH).await?;
            is_over.set(true);
            Ok(())
        };
        try_join!(loser, other).map(drop)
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
