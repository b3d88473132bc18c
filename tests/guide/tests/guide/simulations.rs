//! Under simulated faults, no example keeps working after it has lost its guard.

use std::time::Duration;

use quorate_recipes::{Client, Lock, Result, RwLock};
use quorate_simulation::Simulation;

use crate::observed_tokio::time::{PLACE, sleep};

/// Runs `code` in a process for each name, and checks that at most `room` of them work concurrently.
fn check(
    room: usize,
    names: &'static [&str],
    code: impl AsyncFn(&Client, &str) -> Result<()> + Copy + 'static,
) {
    Simulation::new().seeds(10).check(|sim| {
        PLACE.set(Some(sim.place(room)));
        sim.processes(names.len(), async move |process| {
            let client = process.client();
            // A service runs until it is stopped.
            let stopped = async {
                while !process.is_over() {
                    process.work(1_000).await;
                }
            };
            tokio::select! {
                biased;
                result = code(&client, names[process.index()]) => result?,
                () = stopped => {}
            }
            process.work(2_000).await;
            Ok(())
        });
    });
}

async fn work() {
    sleep(Duration::from_secs(5)).await;
}

async fn write(client: &Client, path: &str) -> Result<()> {
    RwLock::new(client, path)
        .write()
        .await?
        .run(async |_| work().await)
        .await
}

#[test]
#[should_panic(expected = "critical section")]
fn work_that_ignores_its_guard_is_detected() {
    check(1, &["a", "b"], async |client, _| {
        let _guard = Lock::new(client, "/lock").acquire().await?;
        work().await;
        Ok(())
    });
}

/// Defines a test for each example, with the arguments of [`check`].
macro_rules! simulations {
    ($($page:literal, $heading:ident: $room:literal of $names:expr, $code:expr;)+) => {
        $(example! { $page, $heading,
            #[allow(unused_imports, reason = "an example either sleeps or is given its work")]
            use {super::work, crate::observed_tokio as tokio};

            #[test]
            fn survives_faults() {
                super::check($room, &$names, $code);
            }
        })+
    };
}

simulations! {
    "tasks", lock: 1 of ["a", "b"], run;
    "tasks", running_a_migration_once: 1 of ["a", "b"], run;
    "tasks", read_write_lock: 1 of ["indexer", "indexer", "a"], run;
    "tasks", election: 1 of ["a", "b"], run;
    "tasks", semaphore: 2 of ["a", "b", "c"], run;
    "tasks", scheduled_job: 1 of ["a", "b"], async |client, name| {
        schedule(client, name, std::future::pending::<()>()).await
    };
    // After a run long ago, the job repeats today's run until one host has completed it.
    "tasks", daily_job: 1 of ["a", "b"], async |client, name| {
        let job = Job::new(client, "/jobs/report");
        job.run_at(std::time::UNIX_EPOCH, async |_| ()).await?;
        schedule(client, name, std::future::pending::<()>()).await
    };
    "tasks", multi_lock: 1 of ["a", "b"], run;
    "tasks", reentrant_lock: 1 of ["a", "b"], run;
    "tasks", simple_lock: 1 of ["a", "b"], run;
    "tasks", partitioner: 2 of ["a", "b", "c"], run;
    // The queue never has more than one item.
    "tasks", queue: 1 of ["intro.mp4", "a", "b"], async |client, name| {
        let queue = DelayQueue::<String>::new(client, "/queues/videos");
        if name == "intro.mp4" && !queue.is_empty().await? {
            return Ok(());
        }
        run(client, name).await
    };
    // A barrier excludes no process, so these only must not panic.
    "tasks", double_barrier: 3 of ["a", "b", "c"], async |client, name| {
        run(client, name).await.or(Ok(()))
    };
    "tasks", repeating_steps: 3 of ["a", "b", "c"], run;
    "comparison", begin_and_end_a_step_together: 2 of ["a", "b"], async |client, _| {
        step(client, work).await.map(drop)
    };
    "comparison", work_under_a_lock: 1 of ["a", "b"], async |client, _| locked(client, work).await;
    "comparison", work_while_leading: 1 of ["a", "b"], async |client, _| lead(client, work).await;
    "comparison", take_two_permits_of_five: 2 of ["a", "b", "c"], async |client, _| {
        limited(client, work).await
    };
    "comparison", read_beside_other_readers: 1 of ["writer", "a"], async |client, name| match name {
        "writer" => super::write(client, "/locks/document").await,
        _ => read(client, work).await,
    };
    "service", writing_a_service: 1 of ["a", "b"], async |client, _| {
        let retention = Config::new(client, "/days").follow(30).await?;
        lead(&Election::new(client, "/leader"), &retention).await
    };
}
