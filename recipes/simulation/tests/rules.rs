//! Runs are deterministic, and violations of the simulation's rules are reported.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_recipes::{CreateMode, Lock, State};
use quorate_simulation::{FaultKind, Setup, Simulation};

use super::{failure, failure_of};

#[test]
#[ignore = "slow"]
fn seed_replays_identically() {
    let test = |sim: &mut Setup| {
        sim.processes(3, async |process| {
            let client = process.client();
            let guard = Lock::new(&client, "/lock").acquire().await?;
            process.work(500).await;
            Ok(guard.release().await?)
        });
        sim.finally(|_| panic!("the end"));
    };
    let (first, second) = (failure(1, test), failure(1, test));
    assert!(first.contains("the end"), "{first}");
    assert_eq!(first, second);
}

#[test]
#[ignore = "slow"]
fn hash_map_order_is_detected() {
    let failure = failure(3, |sim| {
        sim.processes(1, async |process| {
            let client = process.client();
            let names: HashMap<u32, ()> = (0..20).map(|name| (name, ())).collect();
            for name in names.keys() {
                let create = || client.create(&format!("/{name}"), "", CreateMode::Ephemeral);
                client.retry_idempotent(create).await?;
            }
            Ok(client.close().await?)
        });
    });
    assert!(failure.contains("is nondeterministic"), "{failure}");
    assert!(failure.contains("HashMap"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn system_clock_use_is_detected() {
    let failure = failure(3, |sim| {
        sim.processes(1, async |process| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
            let now = now.as_nanos().to_string();
            let client = process.client();
            client
                .create("/now-", &now, CreateMode::PersistentSequential)
                .await?;
            Ok(())
        });
    });
    assert!(failure.contains("is nondeterministic"), "{failure}");
}

#[test]
fn tokio_spawn_is_detected() {
    let failure = failure(3, |sim| {
        sim.processes(1, async |process| {
            tokio::spawn(async {});
            process.work(10).await;
            Ok(())
        });
    });
    assert!(failure.contains("tokio::spawn"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn deadlock_and_livelock_are_detected() {
    let waits = failure(3, |sim| {
        sim.processes(1, async |_| std::future::pending().await);
    });
    assert!(waits.contains("still waits"), "{waits}");
    let spins = failure(3, |sim| {
        sim.processes(1, async |_| {
            loop {
                tokio::task::yield_now().await;
            }
        });
    });
    assert!(spins.contains("without letting time pass"), "{spins}");
}

#[test]
fn error_without_a_fault_is_detected() {
    let failure = failure(3, |sim| {
        sim.processes(1, async |_| Err("no such thing".into()));
    });
    assert!(failure.contains("no such thing"), "{failure}");
    assert!(failure.contains("It fails without any fault"), "{failure}");
}

#[test]
#[ignore = "slow"]
fn tasks_are_killed_with_their_process() {
    Simulation::new().seeds(10).check(|sim| {
        let one = sim.place(1);
        sim.processes(1, async move |process| {
            let is_last = process.is_over();
            let (place, worker) = (one.clone(), process.clone());
            process.spawn(async move { place.during(worker.work(100_000)).await });
            process.work(500).await;
            if is_last {
                Ok(())
            } else {
                Err("starts again".into())
            }
        });
    });
}

#[test]
#[should_panic(expected = "no processes")]
fn setup_without_processes_panics() {
    quorate_simulation::check(|_| {});
}

#[test]
#[ignore = "slow"]
fn long_sessions_expire_too() {
    let expired = Rc::new(Cell::new(false));
    let simulation = Simulation::new().session_timeout(Duration::from_secs(30));
    simulation.seeds(10).check(|sim| {
        let expired = Rc::clone(&expired);
        sim.processes(2, async move |process| {
            let client = process.builder().renew_session(false);
            let client = client.connect(&process.servers()).await?;
            while !process.is_over() && !client.state().is_over() {
                process.work(1_000).await;
            }
            expired.set(expired.get() || client.state().is_over());
            Ok(())
        });
    });
    assert!(expired.get());
}

/// Fails if, and only if, the session of a process expires.
fn outlive(sim: &mut Setup, processes: usize) {
    sim.processes(processes, async |process| {
        let client = process.builder().renew_session(false);
        let client = client.connect(&process.servers()).await?;
        while !process.is_over() {
            process.work(500).await;
            assert_ne!(client.state(), State::Expired);
        }
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn report_lists_only_the_necessary_faults() {
    let kinds = [FaultKind::Expire, FaultKind::Depose];
    let mut left_out = 0;
    for processes in 1..5 {
        let simulation = Simulation::new().faults(kinds);
        let failure = failure_of(&simulation, |sim| outlive(sim, processes));
        let (_, reported) = failure.split_once("\nOf ").expect("some faults");
        let (all, reported) = reported
            .split_once(" faults, these are needed:\n")
            .expect("a list");
        let reported: Vec<_> = reported
            .lines()
            .take_while(|line| !line.is_empty())
            .collect();
        assert_eq!(reported.len(), 1, "{failure}");
        assert!(
            reported[0].contains("partitioned from all servers"),
            "{failure}"
        );
        left_out += all.parse::<usize>().expect("their number") - 1;
    }
    assert!(left_out > 0);
}

#[test]
#[ignore = "slow"]
fn faults_are_limited_to_the_selected_kinds() {
    let simulation = Simulation::new().seeds(10);
    simulation
        .faults([FaultKind::Depose])
        .check(|sim| outlive(sim, 3));
}

#[tokio::test]
#[should_panic(expected = "use `#[test]` instead of `#[tokio::test]`")]
async fn simulation_in_async_code_names_the_remedy() {
    Simulation::new().seeds(1).check(|_| {});
}

#[tokio::test]
async fn simulation_runs_on_a_blocking_thread() {
    let simulation = Simulation::new().seeds(1).faults([FaultKind::Depose]);
    let check = move || simulation.check(|sim| outlive(sim, 1));
    tokio::task::spawn_blocking(check).await.expect("no panic");
}
