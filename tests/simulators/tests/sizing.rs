//! What the workers' guide promises in "Sizing a worker", under the restart delays of Kubernetes.
#![allow(clippy::unwrap_used, reason = "a failed step should fail the test")]

use std::time::Duration;

use quorate_simulation::Checked;
use quorate_simulators::recipe_simulator::worker_sweep::supervised::{
    Deployment, Service, Size, TASKS, run_supervised,
};

const WORKERS: usize = 3;
/// The limit that the guide recommends: twice a worker's share.
const LIMIT: usize = 2 * TASKS / WORKERS;
const UNLIMITED: Size = Size {
    limit: None,
    capacity: 1,
};

fn limited(limit: usize, capacity: u32) -> Size {
    Size {
        limit: Some(limit),
        capacity,
    }
}

fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

/// Lets one task crash its processes for ten minutes, and checks the recovery.
async fn poison_task(deployment: &Deployment) -> Checked {
    deployment.poison(minutes(10)).await;
    assert!(deployment.crashes() > WORKERS, "the poison had no effect");
    deployment.check_recovery(minutes(10)).await
}

/// Cuts the power for a minute, lets the hosts return five minutes apart, and checks the recovery.
async fn power_cut(deployment: &Deployment) -> Checked {
    for (slot, downtime) in [1, 6, 11].into_iter().enumerate() {
        deployment.replace(slot, minutes(downtime));
    }
    deployment.check_recovery(minutes(1)).await
}

#[test]
fn workers_with_a_limit_recover_from_a_poison_task() {
    for seed in 0..3 {
        let recovered = run_supervised(&[limited(LIMIT, 1); WORKERS], seed, poison_task);
        assert_eq!(recovered, Ok(()), "seed {seed}");
    }
}

#[test]
fn workers_with_a_limit_recover_from_a_power_cut_without_a_crash() {
    for seed in 0..3 {
        let crashes = run_supervised(&[limited(LIMIT, 1); WORKERS], seed, async |deployment| {
            power_cut(deployment).await?;
            Ok(deployment.crashes())
        });
        assert_eq!(crashes, Ok(0), "seed {seed}");
    }
}

/// Requires that `fault` causes a collapse, and that a restart of all workers ends it.
fn collapse_ends_with_a_restart(fault: impl AsyncFn(&Deployment) -> Checked + Copy + 'static) {
    let collapses = |seed| {
        let script = async move |deployment: &Deployment| {
            if fault(deployment).await.is_ok() {
                return Ok(false);
            }
            for slot in 0..WORKERS {
                deployment.replace(slot, Duration::from_secs(1));
            }
            deployment.check_recovery(minutes(10)).await?;
            Ok(true)
        };
        run_supervised(&[UNLIMITED; WORKERS], seed, script).unwrap()
    };
    // By chance, two workers can return together, which also ends a collapse.
    assert!((0..3).any(collapses), "no seed causes a collapse");
}

#[test]
fn workers_without_a_limit_collapse_after_a_poison_task_until_they_restart_together() {
    collapse_ends_with_a_restart(poison_task);
}

#[test]
fn workers_without_a_limit_collapse_after_a_power_cut_until_they_restart_together() {
    collapse_ends_with_a_restart(power_cut);
}

/// Returns what the first `running` workers do once they have settled. The period is twice as long
/// as a worker's longest backoff.
fn lasting_service(sizes: [Size; WORKERS], running: usize) -> Service {
    let script = async move |deployment: &Deployment| {
        for slot in running..WORKERS {
            deployment.replace(slot, minutes(600));
        }
        deployment.observe(minutes(2)).await;
        Ok(deployment.observe(minutes(10)).await)
    };
    run_supervised(&sizes, 0, script).unwrap()
}

fn steady(served: usize) -> Service {
    Service {
        fewest_served: served,
        moves: 0,
    }
}

#[test]
fn workers_with_too_little_room_serve_what_fits_without_moves() {
    let service = lasting_service([limited(8, 1); WORKERS], WORKERS);
    assert_eq!(service, steady(24));
}

#[test]
fn lone_worker_serves_what_fits_without_moves() {
    let service = lasting_service([limited(LIMIT, 1); WORKERS], 1);
    assert_eq!(service, steady(LIMIT));
}

#[test]
fn capacities_in_proportion_to_the_limits_prevent_moves() {
    let equal = [limited(5, 1), limited(20, 1), limited(20, 1)];
    assert!(lasting_service(equal, WORKERS).moves > 0);
    let proportional = [limited(5, 1), limited(20, 4), limited(20, 4)];
    assert_eq!(lasting_service(proportional, WORKERS), steady(TASKS));
}
