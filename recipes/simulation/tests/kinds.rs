//! Each opt-in fault breaks code that does not handle it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt as _;
use quorate_recipes::{CreateMode, State};
use quorate_simulation::{FaultKind, Setup, Simulation};
use tokio::time::{Instant, timeout};

use super::failure_of;

/// Checks that this fault alone makes the test fail.
fn hits(kind: FaultKind, reported: &str, test: impl Fn(&mut Setup)) {
    let failure = failure_of(&Simulation::new().faults([kind]), test);
    assert!(failure.contains(reported), "{failure}");
}

/// A process that must not lose its session.
fn outlive(sim: &mut Setup) {
    sim.processes(1, async |process| {
        let client = process.builder().renew_session(false);
        let client = client.connect(&process.servers()).await?;
        while !process.is_over() {
            process.work(500).await;
            assert_ne!(client.state(), State::Expired);
        }
        Ok(())
    });
}

/// A process that writes below a path, and checks each write's latency and timestamp.
fn write(sim: &mut Setup, check: impl Fn(Duration, i64) + Clone + 'static) {
    sim.processes(1, async move |process| {
        let client = process.client();
        let create = |path| client.create(path, "", CreateMode::Persistent);
        let _ = client.retry_idempotent(|| create("/app")).await;
        let long = "0".repeat(3_000);
        while !process.is_over() {
            let begun = Instant::now();
            let mode = CreateMode::EphemeralSequential;
            let created = client.create("/app/n-", &long, mode).await;
            let created = created.expect("nothing is wrong");
            check(begun.elapsed(), created.stat.ctime);
            process.work(100).await;
        }
        Ok(())
    });
}

#[test]
fn suspend_expires_sessions() {
    hits(FaultKind::Suspend, "are suspended", outlive);
}

#[test]
#[ignore = "slow"]
fn outage_does_not_expire_sessions() {
    let simulation = Simulation::new().faults([FaultKind::Outage]);
    simulation.seeds(25).check(outlive);
}

#[test]
#[ignore = "slow"]
fn outage_fails_requests() {
    let reported = "all servers are down";
    hits(FaultKind::Outage, reported, |sim| write(sim, |_, _| {}));
}

#[test]
#[ignore = "slow"]
fn neglect_delays_the_main_task() {
    hits(FaultKind::Neglect, "is not polled", |sim| {
        sim.processes(1, async |process| {
            let begun = Instant::now();
            process.work(100).await;
            assert!(begun.elapsed() < Duration::from_secs(1));
            Ok(())
        });
    });
}

#[test]
#[ignore = "slow"]
fn congest_delays_large_messages() {
    hits(FaultKind::Congest, "bytes a second", |sim| {
        write(sim, |took, _| assert!(took < Duration::from_secs(2)));
    });
}

#[test]
#[ignore = "slow"]
fn forbid_revokes_permissions() {
    let reported = "the permissions of a znode";
    hits(FaultKind::Forbid, reported, |sim| write(sim, |_, _| {}));
}

#[test]
#[ignore = "slow"]
fn litter_creates_a_stray_znode() {
    hits(FaultKind::Litter, "stray znode", |sim| {
        write(sim, |_, _| {});
        sim.always(|tree| assert!(!tree.exists("/app/notes")));
    });
}

#[test]
#[ignore = "slow"]
fn advance_moves_clocks_ahead() {
    hits(FaultKind::Advance, "clocks are ahead", |sim| {
        // Simulated time starts at the beginning of 2026.
        write(sim, |_, now| assert!(now < 1_767_225_600_000 + 600_000));
    });
}

#[test]
#[ignore = "slow"]
fn deny_rejects_credentials() {
    hits(FaultKind::Deny, "rejects credentials", |sim| {
        sim.processes(1, async |process| {
            let client = process.builder().credential("digest", "me:secret");
            // Connect to one server only, so that there is no fallback.
            let client = client.connect_lazy("s0:2181")?;
            while !process.is_over() {
                process.work(500).await;
                assert_ne!(client.state(), State::AuthFailed);
            }
            Ok(())
        });
    });
}

#[test]
fn old_watches_replace_persistent_with_one_shot() {
    let is_notified = |old| {
        let notified = Rc::new(Cell::new(false));
        let simulation = Simulation::new().faults([]).old_watches(old).seeds(1);
        simulation.check(|sim| {
            let notified = Rc::clone(&notified);
            sim.processes(1, async move |process| {
                let client = process.client();
                let mut persistent = client.watch("/app").await?;
                let (_, first) = client.exists_watched("/app").await?;
                let create = || client.create("/app", "", CreateMode::Persistent);
                let _ = client.retry_idempotent(create).await;
                let _ = timeout(Duration::from_secs(1), first).await;
                // The first change was delivered to both watches.
                let _ = timeout(Duration::from_secs(1), persistent.next()).await;
                client.set_data("/app", "", None).await?;
                let second = timeout(Duration::from_secs(1), persistent.next()).await;
                notified.set(notified.get() || second.is_ok());
                Ok(())
            });
        });
        notified.get()
    };
    assert!(is_notified(false));
    assert!(!is_notified(true));
}

#[test]
fn process_that_awaits_the_end_finishes() {
    Simulation::new().check(|sim| {
        sim.processes(1, async |process| {
            process.over().await;
            assert!(process.is_over());
            Ok(())
        });
    });
}
