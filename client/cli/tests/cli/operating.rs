//! `release`, `restarttask`, `unpin`, and the list of the recipes below a path.

use std::time::Duration;

use quorate_client::path;
use quorate_recipes::CreateMode::{Ephemeral, Persistent};
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{Acl, Election, Layout, Lock, Perms, RwLock, Semaphore};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, spawn, until};

use crate::recipes::{opens_on, start_cluster};
use crate::{Cli, run};

#[tokio::test(flavor = "multi_thread")]
async fn release_asks_one_holder_and_a_repeat_spares_its_successor() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        let root = format!("/{layout:?}");
        let semaphore = Semaphore::new(&client, &root, 2).layout(layout);
        let (asked, other) = (semaphore.acquire().await, semaphore.acquire().await);
        let (asked, other) = (asked.unwrap(), other.unwrap());
        let name = path::name(asked.node()).to_owned();
        let error = cli.fails(1, &["release", &root]).await;
        assert!(error.contains("has 2 holders"), "{error}");
        spawn(async move {
            asked.revoked().await;
            asked.release().await
        });
        let out = cli.ok(&["release", &root, &name]).await;
        assert!(out.starts_with("Released"), "{out}");

        let successor = soon("a permit", semaphore.acquire()).await.unwrap();
        let out = cli.ok(&["release", "-f", &root, &name]).await;
        assert!(out.contains("nothing was changed"), "{out}");
        for guard in [other, successor] {
            assert_ne!(client.get_data(guard.node()).await.unwrap().0, "__REVOKE__");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn release_changes_nothing_unless_it_names_a_holder() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let _cluster = start_cluster(&cli).await;
    let lock = RwLock::new(&client, "/rw");
    let (_reader, writer) = (lock.read().await, lock.clone());
    spawn(async move { writer.write().await });
    until("a writer", async || {
        lock.contenders().await.unwrap().len() == 2
    })
    .await;
    let waiter = lock.contenders().await.unwrap().remove(1).1.node;
    let leader = Election::new(&client, "/e").data("a").campaign().await;
    let kazoo_leader = Election::new(&client, "/k/e").layout(Layout::Kazoo);
    let kazoo_leader = kazoo_leader.campaign().await.unwrap();
    let (elsewhere, cut) = (kazoo_leader.node(), &path::name(kazoo_leader.node())[1..]);
    client.create("/simple", "", Ephemeral).await.unwrap();
    let last_write = client.get_data("/simple").await.unwrap().1.czxid;
    for (command, reason) in [
        (&["release", "/rw", &waiter][..], "does not hold it"),
        (&["release", "/rw", "billing"], "column ZNODE"),
        (&["release", "-f", "/rw"], "-f needs the name"),
        (&["release", "/e"], "`release -f /e _c_"),
        (&["release", "/k/e"], "may be a leader"),
        (&["release", "-f", "/k/e", cut], "but it has"),
        (&["release", "-f", "/k", elsewhere], "lists those below"),
        (&["release", "-f", "/rw", elsewhere], "does not belong"),
        (&["release", "/store"], "restarttask"),
        (&["release", "/simple"], "closesession"),
        (&["release", "/none"], "does not exist"),
    ] {
        let error = cli.run(command).await;
        assert!(
            error.code != Some(0) && error.err.contains(reason),
            "{error:?}"
        );
    }
    let leader = leader.unwrap();
    let contenders = lock.contenders().await.unwrap();
    for node in [&contenders[0].1.node, &contenders[1].1.node, leader.node()] {
        assert!(client.get_data(node).await.unwrap().1.mzxid <= last_write);
    }

    let ran = cli.run(&["release", "-f", "/e", leader.node()]).await;
    assert!(
        ran.code == Some(0) && ran.err.contains("may still be working"),
        "{ran:?}"
    );
    soon("the loss", leader.lost()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn release_prints_the_command_that_frees_a_deaf_holder() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let guard = Lock::new(&client, "/l")
        .data("deaf")
        .acquire()
        .await
        .unwrap();
    let error = cli.fails(1, &["release", "/l"]).await;
    let session = client.session().unwrap().id();
    assert!(
        error.contains(&format!("\"deaf\" in session {session}")),
        "{error}"
    );
    assert_eq!(client.get_data(guard.node()).await.unwrap().0, "deaf");
    let command = error.split('`').nth(1).unwrap();
    cli.ok(&Vec::from_iter(command.split(' '))).await;
    soon("the loss", guard.lost()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_keeps_a_pin_and_unpin_restarts_nothing() {
    let cli = Cli::start().await;
    let cluster = start_cluster(&cli).await;
    let task = async || cluster.tasks().await.unwrap().remove("t").unwrap();
    assert_eq!(
        cli.ok(&["movetask", "/store", "t", "a"]).await,
        "Pinned t to a\n"
    );
    until("the pin", async || task().await.pinned).await;
    let before = task().await;

    assert_eq!(
        cli.ok(&["restarttask", "/store", "t"]).await,
        "Restarted t on a\n"
    );
    let mut after = task().await;
    assert!(after.fencing_token > before.fencing_token, "{after:?}");
    assert!(after.pinned && after.failure.is_none(), "{after:?}");

    after.pinned = false;
    for _ in 0..2 {
        cli.ok(&["unpin", "/store", "t"]).await;
        assert_eq!(task().await, after);
    }
    opens_on(&cluster, "a").await;
    for command in ["unpin", "restarttask"] {
        let error = cli.fails(1, &[command, "/store", "u"]).await;
        assert!(error.contains("has no task \"u\""), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unpin_withdraws_a_move_that_no_master_has_taken() {
    let cli = Cli::start().await;
    let cluster = Cluster::new(&cli.client().await, "/store");
    cluster.add_task("t").await.unwrap();
    cli.ok(&["create", "-p", "/store/moves/t", "a"]).await;
    let error = cli.fails(1, &["restarttask", "/store", "t"]).await;
    assert!(error.contains("t is offline"), "{error}");
    cli.ok(&["unpin", "/store", "t"]).await;
    assert_eq!(cli.ok(&["ls", "/store/moves"]).await, "[]\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restart_of_a_stuck_task_names_the_cost_of_freeing_it() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let cluster = Cluster::new(&client, "/store");
    spawn(cluster.master("m").run());
    let serve = async |task: ServedTask| {
        task.ready();
        std::future::pending::<std::io::Result<()>>().await
    };
    let _worker = Worker::start(&cluster, &WorkerInfo::new("a"), Duration::MAX, serve).await;
    for name in ["t", "healthy"] {
        cluster.add_task(name).await.unwrap();
    }
    opens_on(&cluster, "a").await;
    let error = cli.fails(1, &["restarttask", "/store", "t"]).await;
    let session = client.session().unwrap().id();
    let advice = format!("`closesession {session}` frees it, and also restarts healthy");
    assert!(
        error.contains("worker a") && error.contains(&advice),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn list_shows_what_it_may_read_and_fails_for_the_rest() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let lock = Lock::new(&client, "/app/locks/a").data("billing");
    let _held = lock.acquire().await;
    client.create("/app/up", "", Ephemeral).await.unwrap();
    let out = cli.ok(&["recipe", "/"]).await;
    let words = out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.starts_with("Recipes below / (2)"), "{out}");
    assert!(
        words.contains("/app/locks/a Lock 1 0 ") && words.ends_with("billing"),
        "{out}"
    );
    assert!(cli.ok(&["recipe", "/app"]).await.contains("/app/locks/a"));

    let _hidden = Lock::new(&client, "/private/b").acquire().await;
    client
        .set_acl("/private", &[Acl::world(Perms::ADMIN)], None)
        .await
        .unwrap();
    let ran = cli.run(&["recipe", "/"]).await;
    assert!(
        ran.code == Some(1) && ran.err.contains("incomplete"),
        "{ran:?}"
    );
    assert!(
        ran.out.contains("/app/locks/a") && !ran.out.contains("/private"),
        "{ran:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn list_costs_three_requests_for_each_held_lock() {
    const LOCKS: usize = 1500;
    let cli = Cli::start().await;
    let client = cli.client().await;
    let mut locks = client.transaction().create("/locks", "", Persistent);
    for number in 0..LOCKS {
        let holder = format!("/locks/{number}/_c_1-lock-0000000000");
        locks = locks.create(path::parent(&holder).unwrap(), "", Persistent);
        locks = locks.create(&holder, "", Ephemeral);
    }
    locks.commit().await.unwrap();
    let relay = Relay::to(cli.server.client_addr().unwrap());
    let ran = run(&["--server", relay.address(), "recipe", "/"], "").await;
    assert!(
        ran.out.ends_with("and 1400 more (-a lists all)\n"),
        "{ran:?}"
    );
    let requests = relay.traffic().total_requests();
    assert!(requests < 3 * LOCKS + 100, "{requests}");
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_with_the_names_of_recipes_hide_no_lock() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let paths = [
        "/a/locks/report",
        "/b/locks/orders/17",
        "/c/queue-1700000000",
        "/d/user-lock-1700000000",
    ];
    let mut guards = Vec::new();
    for path in paths {
        guards.push(Lock::new(&client, path).acquire().await.unwrap());
    }
    let machine = format!("/e/{}", "0".repeat(32));
    for path in ["/a/leases", "/b/party", "/e", &machine] {
        client.create(path, "5", Persistent).await.unwrap();
    }
    let json = cli.json(&["recipe", "/"]).await;
    let recipes = json["recipes"].as_array().unwrap().iter();
    let found = recipes.map(|it| (it["path"].as_str(), it["kind"].as_str()));
    assert!(
        found.eq(paths.map(|path| (Some(path), Some("Lock")))),
        "{json}"
    );
}
