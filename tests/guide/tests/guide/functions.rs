//! The examples that are functions without work under a guard.

use std::time::Duration;

use quorate_recipes::{Client, Result};
use quorate_simulation::Simulation;

/// Runs `code` without faults, until it returns or has waited for some simulated seconds.
fn succeeds<T>(code: impl AsyncFn(&Client) -> Result<T> + Copy + 'static) {
    Simulation::new().seeds(1).faults([]).check(|sim| {
        sim.processes(1, async move |process| {
            let ended = tokio::time::timeout(Duration::from_secs(5), code(&process.client())).await;
            ended.ok().transpose().unwrap();
            process.work(10_000).await;
            Ok(())
        });
    });
}

macro_rules! runs {
    ($page:literal, $heading:ident, $code:expr) => {
        example! { $page, $heading,
            #[test]
            fn runs() {
                super::succeeds($code);
            }
        }
    };
}

runs!("comparison", wait_for_a_lock_for_two_seconds_at_most, wait);
runs!("comparison", join_a_group_and_list_it, join);
runs!("comparison", count, count);
runs!("comparison", follow_a_value, follow);
runs!("tasks", changing_the_type_of_a_value, remove_retired_field);
runs!("workers", routing_requests, async |client| route(
    &Cluster::new(client, "/store")
)
.await);

example! { "workers", sizing_a_worker,
    #[tokio::test]
    async fn rejects_the_task_beyond_its_limit() {
        let server = quorate_server::Server::builder().start().await.unwrap();
        let client = quorate_recipes::Client::connect(&server.connect_string()).await.unwrap();
        let cluster = Cluster::new(&client, "/store");
        for shard in 0..=LIMIT {
            cluster.add_task(&format!("shard-{shard}")).await.unwrap();
        }
        let _worker = start(&cluster, &WorkerInfo::new("a")).await.unwrap();
        let _master = tokio::spawn(cluster.master("a").run());

        quorate_testkit::until("one task waits for room", async || {
            let tasks = cluster.overview().await.unwrap().tasks;
            let is_open = |state| state == quorate_recipes::coordination::TaskState::Open;
            let open = tasks.values().filter(|task| is_open(task.state)).count();
            let mut failures = tasks.values().filter_map(|task| task.failure.as_ref());
            open == LIMIT && failures.any(|failure| failure.error == "the worker is full")
        })
        .await;
    }
}

example! { "comparison", connect,
    #[tokio::test]
    async fn runs() {
        let server = quorate_server::Server::builder().start().await.unwrap();
        connect(&server.connect_string()).await.unwrap();
    }
}

example! { "server", quorate_server,
    #[tokio::test]
    async fn runs() {
        let home = quorate_testkit::process::Home::temporary();
        let (member, data) = (crate::lab::free_member(), home.dir().to_str().unwrap());
        start(1, &[&member], data).await.unwrap().shutdown().await.unwrap();
    }
}

example! { "server", testing,
    #[test]
    fn runs() {
        main().unwrap();
    }
}

// Only compiled, because it needs a KDC and a keytab in `/etc`.
example!("kerberos", log_in);
