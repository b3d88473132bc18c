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
runs!("tasks", removing_a_field, remove_retired_field);
runs!("workers", routing_requests, async |client| route(
    &Cluster::new(client, "/store")
)
.await);

example! { "tasks", changing_the_type_of_a_value,
    #[tokio::test]
    async fn keeps_an_unknown_field_beside_the_changed_one() {
        let server = quorate_server::Server::builder().start().await.unwrap();
        let client = Client::connect(&server.connect_string()).await.unwrap();
        let text = Config::<String>::new(&client, "/settings");
        let with_pool = |pool| format!(r#"{{"limit":1,"db":{{"host":"a","pool":{pool},"tls":true}}}}"#);
        text.set(&with_pool(2)).await.unwrap();
        enlarge_pool(&client).await.unwrap();
        assert_eq!(client.get_data("/settings").await.unwrap().0, with_pool(6));
    }
}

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

example! { "workers", splitting_and_merging,
    #[tokio::test]
    async fn routes_each_key_to_a_newer_owner_after_a_split_and_a_merge() {
        use quorate_recipes::coordination::{ServedTask, Worker, WorkerInfo};

        let server = quorate_server::Server::builder().start().await.unwrap();
        let client = quorate_recipes::Client::connect(&server.connect_string()).await.unwrap();
        let cluster = Cluster::new(&client, "/store");
        let serve = async |task: ServedTask| {
            task.ready();
            task.revoked().await;
            std::io::Result::Ok(())
        };
        let deadline = std::time::Duration::from_secs(60);
        let _worker = Worker::start(&cluster, &WorkerInfo::new("a"), deadline, serve).await.unwrap();
        let governed = cluster.clone();
        let _master = tokio::spawn(async move { govern(&governed, "a").await });
        let token_of = async |key| {
            let mut owners = cluster.owners().await.unwrap();
            owner_of(&mut owners, key).await.unwrap().fencing_token.unwrap()
        };
        let whole = token_of(7).await;

        split(&cluster, 0..65536, 100).await.unwrap();
        let again = split(&cluster, 0..65536, 200).await;
        assert!(matches!(again, Err(Error::NotFound { .. })), "{again:?}");
        let halves = [token_of(99).await, token_of(100).await];
        assert!(halves.iter().all(|half| *half > whole));
        cluster.add_task("0-65536").await.unwrap();
        assert!(cluster.tasks().await.unwrap().keys().eq(["0-100", "100-65536"]));

        merge(&cluster, 0..100, 100..65536).await.unwrap();
        let merged = token_of(7).await;
        assert!(halves.iter().all(|half| *half < merged));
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
