//! `recipe`, `drain`, `undrain` and `movetask`, on running recipes.

use std::time::UNIX_EPOCH;

use quorate_recipes::CreateMode::{Ephemeral, Persistent};
use quorate_recipes::coordination::{Cluster, ServedTask, TaskState, Worker, WorkerInfo};
use quorate_recipes::{
    Acl, Counter, DoubleBarrier, Election, Group, Instance, Job, Layout, Lock, NameService,
    Partitioner, Perms, PriorityQueue, RwLock, Semaphore,
};
use quorate_testkit::{PATIENCE, spawn, until};
use tokio::time::Instant;

use crate::Cli;

/// Waits until a recipe is `expected`: its kind, and the data of its holders, waiters and consumers.
async fn shows(cli: &Cli, path: &str, expected: &str) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let json = cli.json(&["recipe", path]).await;
        let lists = ["holders", "waiting", "consumers"].map(|list| {
            let entries = json[list].as_array().into_iter().flatten();
            let data: Vec<_> = entries.filter_map(|it| it["data"].as_str()).collect();
            data.join(",")
        });
        if format!(
            "{}: {}",
            json["kind"].as_str().unwrap_or("?"),
            lists.join("|")
        ) == expected
        {
            return;
        }
        assert!(Instant::now() < deadline, "{expected:?} is not {json}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recipe_separates_holders_from_waiters_in_both_layouts() {
    for layout in [Layout::Curator, Layout::Kazoo] {
        let cli = Cli::start().await;
        let client = cli.client().await;
        let lock = |who| RwLock::new(&client, "/rw").layout(layout).data(who);
        let _readers = (lock("a").read().await, lock("b").read().await);
        let (writer, reader) = (lock("c"), lock("d"));
        spawn(async move { writer.write().await });
        shows(&cli, "/rw", "Read/write lock: a,b|c|").await;
        spawn(async move { reader.read().await });
        shows(&cli, "/rw", "Read/write lock: a,b|c,d|").await;

        let semaphore = |who| Semaphore::new(&client, "/db", 1).layout(layout).data(who);
        let (_permit, waiter) = (semaphore("a").acquire().await, semaphore("b"));
        spawn(async move { waiter.acquire().await });
        shows(&cli, "/db", "Semaphore: a|b|").await;
        let part = if layout == Layout::Kazoo {
            "/db-__lock__"
        } else {
            "/db/locks"
        };
        shows(&cli, part, "Semaphore: a|b|").await;

        let barrier = |who| {
            DoubleBarrier::new(&client, "/step", 2)
                .layout(layout)
                .data(who)
        };
        let first = barrier("a");
        let _first = spawn(async move { first.enter(0).await });
        shows(&cli, "/step", "Double barrier: |a|").await;
        let _second = barrier("b").enter(0).await;
        shows(&cli, "/step", "Double barrier: a,b||").await;

        let queue = PriorityQueue::<i32>::new(&client, "/mail").layout(layout);
        let consumer = queue.clone().data("a");
        let taken = spawn(async move { consumer.take().await });
        shows(&cli, "/mail", "Queue: ||a").await;
        queue.put(&5, 5).await.unwrap();
        let _item = taken.await.unwrap();
        for priority in [20, 1] {
            queue.put(&priority, priority).await.unwrap();
        }
        shows(&cli, "/mail", "Queue: |1,5,20|").await;
        assert!(
            cli.ok(&["recipe", "/mail"])
                .await
                .contains("\n  5     claimed  0x")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recipe_names_each_kind() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let _leader = Election::new(&client, "/e").data("a").campaign().await;
    let _member = Group::new(&client, "/workers").join("a", &1).await;
    let _share = Partitioner::new(&client, "/p", ["x", "y"]).join("a").await;
    let _instance = NameService::new(&client, "/")
        .register(&Instance::named("s"))
        .await;
    Job::new(&client, "/j")
        .run_at(UNIX_EPOCH, async |_| {})
        .await
        .unwrap();
    Counter::new(&client, "/c").add(-7).await.unwrap();
    client.create("/b", "", Persistent).await.unwrap();
    client.create("/l", "a\nb", Ephemeral).await.unwrap();
    shows(&cli, "/p", "Partitioner: a,a||").await;
    for (path, text) in [
        ("/e", "Election /e\n\nLeader (1)\n"),
        (
            "/workers",
            "May be: a group, simple locks or held barriers\n\nOwners (1)\n",
        ),
        ("/s", "Service /s\n\nInstances (1)\n"),
        ("/j", "Job /j\nLast run: 1970-01-01T00:00:00Z\n"),
        ("/c", "Counter: -7\n"),
        ("/b", "closed barrier /b\n"),
        ("/l", "\n  a\\nb  0x"),
    ] {
        let out = cli.ok(&["recipe", path]).await;
        assert!(out.contains(text), "{out}");
    }
    let error = cli.fails(1, &["recipe", "/none"]).await;
    assert!(error.contains("Node does not exist"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recipe_keeps_the_place_of_an_unreadable_holder() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let held = Lock::new(&client, "/l")
        .data("secret")
        .acquire()
        .await
        .unwrap();
    client
        .create("/l/x-lock-0000000009", "b", Ephemeral)
        .await
        .unwrap();
    let hidden = [Acl::world(Perms::ADMIN)];
    client.set_acl(held.node(), &hidden, None).await.unwrap();
    shows(&cli, "/l", "Lock: |b|").await;
    let ran = cli.run(&["recipe", "/l"]).await;
    assert!(
        ran.code == Some(1) && ran.err.contains("incomplete"),
        "{ran:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn recipe_orders_long_lists_across_an_overflow() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    for (path, prefix, rest) in [("/q", "queue-", 50), ("/l", "x-lock-", 49)] {
        let parent = client.transaction().create(path, "", Persistent);
        let all = (0..150).fold(parent, |all, n| {
            let number = (i32::MAX - 70).wrapping_add(n);
            all.create(
                &format!("{path}/{prefix}{number}"),
                &n.to_string(),
                Persistent,
            )
        });
        all.commit().await.unwrap();
        let numbers = |out: &str| -> Vec<usize> {
            out.split_whitespace()
                .filter_map(|word| word.parse().ok())
                .collect()
        };
        let first: Vec<_> = (0..150 - rest).chain([rest]).collect();
        assert_eq!(numbers(&cli.ok(&["recipe", path]).await), first);
        assert_eq!(
            numbers(&cli.ok(&["recipe", "-a", path]).await),
            Vec::from_iter(0..150)
        );
        let json = cli.json(&["recipe", path]).await;
        assert_eq!(json["waiting"][99 + rest]["data"], "149");
    }
}

/// Starts a cluster at `/store` with the workers `a` and `b`, and the task `t` on `a`.
pub(super) async fn start_cluster(cli: &Cli) -> Cluster {
    let cluster = Cluster::new(&cli.client().await, "/store");
    cluster.add_task("t").await.unwrap();
    let master = cluster.master("m");
    spawn(async move { master.run().await });
    for id in ["a", "b"] {
        let serve = |task: ServedTask| async move {
            task.ready();
            task.revoked().await;
            std::io::Result::Ok(())
        };
        let worker = Worker::start(
            &cluster,
            &WorkerInfo::new(id),
            std::time::Duration::MAX,
            serve,
        )
        .await
        .unwrap();
        spawn(async move { worker.stopped().await });
        opens_on(&cluster, "a").await;
    }
    cluster
}

pub(super) async fn opens_on(cluster: &Cluster, id: &str) {
    until(id, async || {
        let overview = cluster.overview().await.unwrap();
        let is_open = overview.tasks["t"].state == TaskState::Open;
        is_open
            && overview
                .worker_of("t")
                .is_some_and(|worker| worker.id == id)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_drains_a_worker_and_moves_a_task() {
    let cli = Cli::start().await;
    let cluster = start_cluster(&cli).await;
    shows(&cli, "/store", "Cluster: m||").await;
    cli.ok(&["drain", "/store", "a"]).await;
    opens_on(&cluster, "b").await;
    let out = cli.ok(&["recipe", "/store"]).await;
    let words = out.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "a drained 0",
        "b live 1 1 0 0x",
        "WORKER AGE",
        "Tasks (1 open)",
        "t open b",
    ] {
        assert!(words.contains(expected), "{out}");
    }
    let json = cli.json(&["recipe", "/store"]).await;
    assert_eq!(json["drained"][0], "a");
    assert_eq!(json["tasks"]["t"]["state"], "open");
    cli.fails(1, &["movetask", "/store", "t", "a"]).await;
    cli.ok(&["undrain", "/store", "a"]).await;
    cli.ok(&["movetask", "/store", "t", "a"]).await;
    opens_on(&cluster, "a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_sees_what_a_task_waits_for() {
    let cli = Cli::start().await;
    let cluster = Cluster::new(&cli.client().await, "/store");
    cluster.add_task("unassigned").await.unwrap();
    let assigned = r#"{"state":"open","worker":"a,1","epoch":1}"#;
    cli.ok(&["create", "/store/tasks/whole", assigned]).await;
    cli.ok(&["create", "/store/tasks/ended", assigned]).await;
    let split = cluster.replace_tasks(["whole", "unassigned", "ended"], ["left", "right"]);
    split.await.unwrap();
    cli.ok(&["set", "/store/tasks/ended", r#"{"state":"replaced"}"#])
        .await;
    let out = cli.ok(&["recipe", "/store"]).await;
    let words = out.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in ["left waiting for whole", "2 waiting", "whole removing"] {
        assert!(words.contains(expected), "{out}");
    }
    assert!(
        !out.contains("unassigned") && !out.contains("ended"),
        "{out}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_sees_a_backoff_and_ends_it() {
    let cli = Cli::start().await;
    let cluster = start_cluster(&cli).await;
    // After this many crashes, the next backoff outlasts the test.
    let earlier = r#"{"reason":"","until_millis":0,"crashes":8,"is_failing":false,"worker":"b,0","stage":"recovered"}"#;
    cli.ok(&["create", "/store/backoff"]).await;
    cli.ok(&["create", "/store/backoff/b", earlier]).await;
    // A marker without its worker is a crash.
    cli.ok(&["create", "/store/running/b,1"]).await;
    until("the backoff", async || {
        let overview = cluster.overview().await.unwrap();
        overview.backoffs.get("b").is_some_and(|it| it.crashes == 9)
    })
    .await;
    let out = cli.ok(&["recipe", "/store"]).await;
    let row = out.lines().find(|row| row.starts_with("  b  ")).unwrap();
    assert!(row.contains("backed off"), "{out}");
    assert!(row.ends_with(" left: it keeps crashing"), "{out}");
    assert_eq!(
        cli.json(&["recipe", "/store"]).await["backoffs"]["b"]["crashes"],
        9
    );
    cli.ok(&["undrain", "/store", "b"]).await;
    assert!(cluster.overview().await.unwrap().backoffs.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn steering_an_unknown_name_changes_nothing() {
    let cli = Cli::start().await;
    let _cluster = start_cluster(&cli).await;
    let before = cli.ok(&["tree", "/"]).await;
    for command in [
        "drain /typo a",
        "drain /store typo",
        "undrain /typo a",
        "undrain /store typo",
        "movetask /typo t b",
        "movetask /store typo b",
        "movetask /store t typo",
    ] {
        let error = cli.fails(1, &Vec::from_iter(command.split(' '))).await;
        assert!(error.contains("typo"), "{command}: {error}");
    }
    assert_eq!(cli.ok(&["tree", "/"]).await, before);
}
