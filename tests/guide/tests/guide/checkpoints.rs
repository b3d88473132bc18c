//! The handler of "Checkpoints across splits" processes each record once, or fails.

example! { "workers", checkpoints_across_splits,
    use std::sync::{Arc, Mutex};

    use quorate_recipes::client::{Acl, Perms};
    use quorate_recipes::coordination::{Cluster, Worker, WorkerInfo};
    use quorate_testkit::until;

    /// The positions that the handlers have processed.
    type Processed = Arc<Mutex<Vec<u64>>>;

    async fn start(client: &Client) -> (Cluster, Worker, Processed) {
        let (cluster, processed) = (Cluster::new(client, "/store"), Processed::default());
        cluster.add_task("0-65536").await.unwrap();
        let (client, all) = (client.clone(), Arc::clone(&processed));
        let serve = move |task| {
            let all = Arc::clone(&all);
            consume(client.clone(), task, move |position| all.lock().unwrap().push(position))
        };
        let (info, deadline) = (WorkerInfo::new("a"), Duration::from_secs(60));
        let worker = Worker::start(&cluster, &info, deadline, serve).await.unwrap();
        tokio::spawn(cluster.master("a").run());
        (cluster, worker, processed)
    }

    #[tokio::test]
    async fn splits_and_merges_neither_repeat_nor_skip_a_record() {
        let server = quorate_server::Server::builder().start().await.unwrap();
        let client = Client::connect(&server.connect_string()).await.unwrap();
        let (cluster, _worker, processed) = start(&client).await;
        let count = || processed.lock().unwrap().len();
        let steps: [(&[&str], &[&str]); 5] = [
            (&["0-65536"], &["0-8192", "8192-65536"]),
            (&["8192-65536"], &["8192-32768", "32768-65536"]),
            (&["0-8192", "8192-32768"], &["0-32768"]),
            (&["0-32768", "32768-65536"], &["0-65536"]),
            (&["0-65536"], &["0-8192", "8192-65536"]),
        ];
        for (old, new) in steps {
            let before = count();
            until("progress", async || count() > before + 40).await;
            cluster.replace_tasks(old.iter().copied(), new.iter().copied()).await.unwrap();
        }
        let end = *processed.lock().unwrap().iter().max().unwrap() + 40;
        let is_complete = async || {
            let all = processed.lock().unwrap();
            (0..end).all(|position| all.contains(&position))
        };
        until("all records", is_complete).await;
        let mut all = processed.lock().unwrap().clone();
        all.sort_unstable();
        assert!(all.is_sorted_by(|a, b| a < b), "{all:?}");
    }

    #[tokio::test]
    async fn unreadable_checkpoint_fails_the_handler() {
        for (data, perms) in [("seven", Perms::ALL), ("", Perms::ALL), ("7", Perms::WRITE)] {
            let server = quorate_server::Server::builder().start().await.unwrap();
            let client = Client::connect(&server.connect_string()).await.unwrap();
            let path = "/checkpoints/0-8192";
            Config::new(&client, path).set(&data.to_owned()).await.unwrap();
            client.set_acl(path, &[Acl::world(perms)], None).await.unwrap();
            let (cluster, _worker, processed) = start(&client).await;
            until("the failure", async || {
                let tasks = cluster.overview().await.unwrap().tasks;
                tasks["0-65536"].failure.as_ref().is_some_and(|it| it.error.contains("0-8192"))
            })
            .await;
            assert!(processed.lock().unwrap().is_empty());
        }
    }
}
