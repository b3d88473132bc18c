//! Typical application bugs, each of which must be detected, and their fixes, which must pass.
//!
//! `.ci/run` repeats these tests in an optimized build, with `QUORATE_SEEDS=1000`.

use std::collections::BTreeSet;

use quorate_recipes::{CreateMode, Group, Lock};
use quorate_simulation::{Setup, Simulation};

use super::failure;

/// A bug must be detected within this many seeds.
const MOST: u64 = 100;
/// The number of seeds for correct code.
const FEW: u64 = 5;

/// Works under a lock. Stops when the lock is lost only if `stops`.
fn work(sim: &mut Setup, stops: bool) {
    let job = sim.place(1);
    sim.processes(3, async move |process| {
        let guard = Lock::new(&process.client(), "/job").acquire().await?;
        let work = job.during(process.work(3_000));
        if !stops {
            work.await;
            return Ok(guard.release().await?);
        }
        tokio::select! {
            biased;
            _ = guard.lost() => Ok(()),
            () = work => Ok(guard.release().await?),
        }
    });
}

#[test]
#[ignore = "slow"]
fn work_after_lock_loss_is_detected() {
    let failure = failure(MOST, |sim| work(sim, false));
    assert!(failure.contains("room for 1"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn work_that_stops_on_lock_loss_passes() {
    Simulation::new().seeds(FEW).check(|sim| work(sim, true));
}

/// Adds orders. Retries writes with an unknown outcome only if `repeats`.
fn order(sim: &mut Setup, repeats: bool) {
    sim.processes(3, async move |process| {
        let client = process.client();
        let number = fastrand::u64(..).to_string();
        let create = || {
            let mode = CreateMode::PersistentSequential;
            client.create("/order-", &number, mode)
        };
        if repeats {
            client.retry_idempotent(create).await?
        } else {
            client.retry(create).await?
        };
        process.work(500).await;
        Ok(())
    });
    sim.always(|tree| {
        let mut orders = BTreeSet::new();
        for name in tree.children("/") {
            if name.starts_with("order-") {
                let is_new = orders.insert(tree.data(&format!("/{name}")));
                assert!(is_new, "/{name} is there twice");
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn create_retried_unsafely_is_detected() {
    let failure = failure(MOST, |sim| order(sim, true));
    assert!(failure.contains("is there twice"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn create_retried_safely_passes() {
    Simulation::new().seeds(FEW).check(|sim| order(sim, false));
}

/// Joins a group once. Renews the session only if `lasts`.
fn join(sim: &mut Setup, lasts: bool) {
    sim.processes(3, async move |process| {
        let client = process.builder().renew_session(lasts);
        let client = client.connect(&process.servers()).await?;
        let group: Group<String> = Group::new(&client, "/members");
        let name = process.index().to_string();
        let _membership = group.join(&name, &name).await?;
        while !process.is_over() {
            process.work(500).await;
        }
        Ok(())
    });
    sim.eventually(|tree| tree.children("/members").len() == 3);
}

#[test]
#[ignore = "slow"]
fn membership_without_session_renewal_is_detected() {
    let failure = failure(MOST, |sim| join(sim, false));
    assert!(failure.contains("is still false"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn membership_with_session_renewal_passes() {
    Simulation::new().seeds(FEW).check(|sim| join(sim, true));
}
