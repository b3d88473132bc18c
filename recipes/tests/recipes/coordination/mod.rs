//! Masters, workers and tasks.

mod clones;
mod crashes;
mod deploys;
mod handlers;
mod rejections;
mod replacement;
mod shutdown;
mod status;

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::coordination::{
    Cluster, Master, Overview, ServedTask, TaskState, Worker, WorkerInfo,
};
use quorate_recipes::{Client, Error, HoldState, LostReason, client};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, spawn, spawn_with, until};
use tokio::time::{Instant, sleep};

use crate::support::{
    LONG, PATH, Servers, children, connect, expire, next, nothing_left, one_client, two_clients,
};

const TASKS: usize = 12;

fn cluster(client: &Client) -> Cluster {
    Cluster::new(client, PATH)
}

async fn add_tasks(cluster: &Cluster) {
    for n in 0..TASKS {
        cluster.add_task(&format!("task-{n}")).await.unwrap();
    }
}

fn spawn_master(master: Master) -> tokio::task::JoinHandle<Error> {
    spawn(async move { master.run().await })
}

/// Runs a master, and waits until it is active.
async fn leading(master: Master) -> tokio::task::JoinHandle<Error> {
    let mut active = master.watch_active();
    let master = spawn_master(master);
    let active = soon("a master", active.wait_for(Option::is_some)).await;
    active.unwrap();
    master
}

/// Keeps a task open until it is recalled.
async fn serve(task: ServedTask) -> Result<(), Error> {
    task.ready();
    task.revoked().await;
    Ok(())
}

async fn join_as(cluster: &Cluster, info: &WorkerInfo) -> Result<Worker, Error> {
    Worker::start(cluster, info, Duration::MAX, serve).await
}

async fn join(cluster: &Cluster, id: &str) -> Worker {
    join_as(cluster, &WorkerInfo::new(id)).await.unwrap()
}

/// Waits until a worker serves `number` tasks.
async fn serves(worker: &Worker, number: usize) {
    until(&format!("{number} tasks"), async || {
        worker.tasks().len() == number
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_rebalance_as_workers_join_and_crash() {
    let (server, client, dying) = two_clients().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let master = leading(cluster.master("m1")).await;
    let info = WorkerInfo::new("w1").address("10.0.0.1");
    let one = join_as(&cluster, &info).await.unwrap();
    serves(&one, TASKS).await;
    let two = join_as(
        &Cluster::new(&dying, PATH),
        &WorkerInfo::new("w2").capacity(2),
    )
    .await
    .unwrap();
    serves(&one, TASKS / 3).await;
    serves(&two, TASKS - TASKS / 3).await;
    let workers = cluster.workers().await.unwrap();
    assert_eq!(workers[&one.name()].address, "10.0.0.1");
    until("rest", async || {
        let tasks = cluster.tasks().await.unwrap();
        tasks.values().all(|task| task.state == TaskState::Open)
    })
    .await;

    // A worker whose session has expired loses its tasks, and its writes are fenced.
    let (name, served) = two
        .tasks()
        .iter()
        .next()
        .map(|(n, t)| (n.clone(), t.clone()))
        .unwrap();
    client.create("/written", "", Persistent).await.unwrap();
    served
        .transaction()
        .set_data("/written", "by two", None)
        .commit()
        .await
        .unwrap();
    let stale = served
        .transaction()
        .set_data("/written", "by a ghost", None);
    expire(&server, dying.detach().await.unwrap()).await;
    serves(&one, TASKS).await;
    assert!(stale.commit().await.is_err());
    assert!(served.state().is_lost());
    assert!(one.tasks()[&name].epoch() > served.epoch());
    assert!(soon("the end", two.stopped()).await.is_err());
    assert!(two.tasks().is_empty());
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_moves_only_after_it_is_dropped() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    cluster.add_task("a").await.unwrap();
    cluster.add_task("b").await.unwrap();
    let master = spawn_master(cluster.master("m"));
    let one = join(&cluster, "w1").await;
    serves(&one, 2).await;
    let held = one.tasks();
    let two = join(&cluster, "w2").await;
    serves(&one, 1).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(two.tasks().len(), 0);
    // The worker can still write while it holds the recalled task.
    client.create("/flushed", "", Persistent).await.unwrap();
    let moving = held
        .keys()
        .find(|name| !one.tasks().contains_key(*name))
        .unwrap()
        .clone();
    let flush = held[&moving]
        .transaction()
        .set_data("/flushed", "all", None);
    let late = flush.clone();
    flush.commit().await.unwrap();
    drop(held);
    serves(&two, 1).await;
    assert!(two.tasks().contains_key(&moving));
    let refused = late.commit().await;
    assert_matches!(refused, Err(Error::Lost { .. }));
    drop((one, two));
    until("nobody", async || {
        let (workers, tasks) = (cluster.workers().await, cluster.tasks().await);
        workers.unwrap().is_empty() && tasks.unwrap().values().all(|task| task.worker.is_none())
    })
    .await;
    master.abort();
    let _ = master.await;
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn master_fails_over_to_the_standby() {
    let (server, client, dying) = two_clients().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let first = leading(Cluster::new(&dying, PATH).master("m1")).await;
    let second = spawn_master(cluster.master("m2"));
    let worker = join(&cluster, "w1").await;
    serves(&worker, TASKS).await;
    expire(&server, dying.detach().await.unwrap()).await;
    let error = soon("the end of the first", first).await.unwrap();
    assert!(error.is_session_over(), "{error}");
    // The failover does not disturb workers, and a new worker gets its share.
    assert_eq!(worker.tasks().len(), TASKS);
    let late = join(&cluster, "w2").await;
    serves(&late, TASKS / 2).await;
    let leader = cluster.election().leader().await.unwrap().unwrap();
    assert_eq!(leader.data, "m2");
    second.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn overview_shows_masters_workers_and_tasks() {
    let (server, client) = one_client().await;
    let (cluster, observer) = (cluster(&client), server.client(LONG).await);
    cluster.add_task("a").await.unwrap();
    let first = leading(cluster.master("m1")).await;
    let mut changes = Cluster::new(&observer, PATH).observe();
    let mut seen = next(&mut changes).await.unwrap();
    let mut sees = async |what: &str, enough: &dyn Fn(&Overview) -> bool| {
        soon(what, async {
            while !enough(&seen) {
                seen = next(&mut changes).await.unwrap();
            }
        })
        .await;
    };
    let second = spawn_master(cluster.master("m2"));
    sees("a standby", &|seen| seen.masters == ["m1", "m2"]).await;
    assert_eq!(cluster.masters().await.unwrap(), ["m1", "m2"]);
    let worker = join(&cluster, "w1").await;
    serves(&worker, 1).await;
    sees("an open task", &|seen| {
        seen.tasks["a"].state == TaskState::Open
            && seen.worker_of("a").is_some_and(|info| info.id == "w1")
    })
    .await;
    worker.report(7);
    sees("its load", &|seen| {
        seen.worker_of("a").is_some_and(|info| info.load == 7)
    })
    .await;
    first.abort();
    sees("another master", &|seen| seen.masters == ["m2"]).await;
    drop(worker);
    sees("nobody", &|seen| seen.workers.is_empty()).await;
    second.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_fences_apply_to_other_sessions() {
    let (server, client, dying) = two_clients().await;
    let cluster = cluster(&client);
    cluster.add_task("a").await.unwrap();
    let master = spawn_master(cluster.master("m"));
    let worker = join(&Cluster::new(&dying, PATH), "w1").await;
    serves(&worker, 1).await;
    let task = worker.tasks()["a"].clone();
    client.create("/written", "", Persistent).await.unwrap();
    let write = || {
        let [member, assignment] = task.fences();
        let fenced = client.transaction().check(member, None);
        let fenced = fenced.check(assignment, None);
        fenced.set_data("/written", "by w1", None).commit()
    };
    write().await.unwrap();
    expire(&server, dying.detach().await.unwrap()).await;
    soon("the end of the worker", async {
        assert!(worker.stopped().await.is_err());
        while !cluster.workers().await.unwrap().is_empty() {}
    })
    .await;
    let refused = write().await.unwrap_err();
    assert_matches!(refused, client::Error::Transaction { index: 0, .. });
    // The membership itself is lost, not just the connection.
    assert!(worker.guard().state().is_lost());
    master.abort();
}

/// Invalid znodes block neither masters nor workers.
#[tokio::test(flavor = "multi_thread")]
async fn master_skips_invalid_tasks_and_workers() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    for name in ["a", "b"] {
        cluster.add_task(name).await.unwrap();
    }
    let greatest = r#"{"state":"offline","worker":null,"epoch":18446744073709551615}"#;
    for (path, data) in [
        ("tasks/odd", "?"),
        ("workers", ""),
        ("workers/odd", "?"),
        ("tasks/greatest", greatest),
    ] {
        let path = format!("{PATH}/{path}");
        client.create(&path, data, Persistent).await.unwrap();
    }
    let master = spawn_master(cluster.master("m"));
    let worker = join(&cluster, "w1").await;
    serves(&worker, 3).await;
    assert_eq!(cluster.tasks().await.unwrap().len(), 3);
    assert_eq!(cluster.workers().await.unwrap().len(), 1);
    // Nor does a task whose data becomes invalid.
    let spoilt = format!("{PATH}/tasks/a");
    client.set_data(&spoilt, "?", None).await.unwrap();
    cluster.add_task("c").await.unwrap();
    serves(&worker, 4).await;
    client.delete(&spoilt, None).await.unwrap();
    serves(&worker, 3).await;
    assert!(!master.is_finished());
    // Adding a task over an invalid znode fails.
    let refused = cluster.add_task("odd").await;
    assert_matches!(refused, Err(Error::Payload { .. }));
    // The invalid znode can still be removed.
    cluster.remove_task("odd").await.unwrap();
    assert!(
        !children(&client, &format!("{PATH}/tasks"))
            .await
            .contains(&"odd".to_owned())
    );
    // An epoch at its maximum does not stop the master.
    let last = format!(
        r#"{{"state":"offline","worker":null,"epoch":{}}}"#,
        u64::MAX
    );
    let path = format!("{PATH}/tasks/last");
    client.create(&path, &last[..], Persistent).await.unwrap();
    serves(&worker, 4).await;
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn task_recall_resolves_revoked() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let master = spawn_master(cluster.master("m"));
    let one = join(&cluster, "w1").await;
    serves(&one, TASKS).await;
    // This task is not released, which blocks no other task.
    let kept = one.tasks()["task-0"].clone();
    let two = join(&cluster, "w2").await;
    serves(&one, TASKS / 2).await;
    let three = join(&cluster, "w3").await;
    serves(&one, TASKS / 3).await;
    let moved = TASKS - TASKS / 3;
    let others = async |number| {
        until("the others", async || {
            two.tasks().len() + three.tasks().len() == number
        })
        .await;
    };
    others(moved - 1).await;
    soon("its recall", kept.revoked()).await;
    assert_eq!(kept.state(), HoldState::Lost(LostReason::Recalled));
    // Work in progress can still be committed.
    let created = kept.transaction().create("/done", "", Persistent);
    created.commit().await.unwrap();
    drop(kept);
    others(moved).await;
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_is_removed_after_its_worker_stops() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    for name in ["a", "b", "c"] {
        cluster.add_task(name).await.unwrap();
    }
    // The task is not assigned yet.
    cluster.remove_task("c").await.unwrap();
    cluster.remove_task("c").await.unwrap();
    let master = spawn_master(cluster.master("m"));
    let worker = join(&cluster, "w1").await;
    serves(&worker, 2).await;
    let served = worker.tasks()["a"].clone();
    let removing = spawn_with!(cluster, cluster.remove_task("a").await);
    soon("its recall", served.revoked()).await;
    serves(&worker, 1).await;
    assert!(!removing.is_finished());
    let again = spawn_with!(cluster, cluster.add_task("a").await);
    let before = served.epoch();
    drop(served);
    soon("its end", removing).await.unwrap().unwrap();
    soon("another one", again).await.unwrap().unwrap();
    serves(&worker, 2).await;
    assert!(worker.tasks()["a"].epoch() > before);
    // An operator deletes the task's znode by hand.
    let deleted = worker.tasks()["b"].clone();
    client
        .delete(&format!("{PATH}/tasks/b"), None)
        .await
        .unwrap();
    soon("its recall", deleted.revoked()).await;
    drop(deleted);
    serves(&worker, 1).await;
    cluster.add_task("b").await.unwrap();
    serves(&worker, 2).await;
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn worker_rejoins_after_session_expiry() {
    let (server, client, mortal) = two_clients().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let master = spawn_master(cluster.master("m"));
    let worker = join(&Cluster::new(&mortal, PATH), "w1").await;
    for load in 1..=2 {
        worker.report(load);
        serves(&worker, TASKS).await;
        let (name, before) = (worker.name(), worker.tasks());
        expire(&server, mortal.session().unwrap()).await;
        let task = &before["task-0"];
        soon("its loss", task.ended()).await;
        assert_ne!(task.state(), HoldState::Lost(LostReason::Recalled));
        until("another grant", async || {
            worker
                .task("task-0")
                .is_some_and(|now| now.epoch() > task.epoch())
        })
        .await;
        assert_ne!(worker.name(), name);
        // The worker republishes its previous description.
        let workers = cluster.workers().await.unwrap();
        assert_eq!(workers[&worker.name()].load, load);
    }
    // The worker also rejoins after its znode is deleted.
    let guard = worker.guard();
    client.delete(guard.node(), None).await.unwrap();
    soon("its loss", guard.lost()).await;
    until("another life", async || {
        worker.guard().node() != guard.node()
    })
    .await;
    serves(&worker, TASKS).await;
    mortal.close().await.unwrap();
    let ended = soon("the end", worker.stopped()).await.unwrap_err();
    assert!(ended.is_session_over(), "{ended}");
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn worker_drain_moves_all_tasks() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let master = spawn_master(cluster.master("m"));
    let one = join(&cluster, "w1").await;
    serves(&one, TASKS).await;
    // No other worker can take the tasks yet.
    let mut drained = std::pin::pin!(one.drain());
    let early = tokio::time::timeout(Duration::from_millis(300), &mut drained).await;
    assert!(early.is_err());
    assert_eq!(one.tasks().len(), TASKS);
    let in_use = one.tasks()["task-0"].clone();
    let two = join(&cluster, "w2").await;
    serves(&two, TASKS - 1).await;
    // The last one moves when its work is done.
    let early = tokio::time::timeout(Duration::from_millis(300), &mut drained).await;
    assert!(early.is_err());
    soon("its recall", in_use.revoked()).await;
    drop(in_use);
    soon("the end", drained).await.unwrap();
    serves(&two, TASKS).await;
    // The drained worker gets no new tasks.
    cluster.add_task("late").await.unwrap();
    serves(&two, TASKS + 1).await;
    assert!(one.tasks().is_empty());
    master.abort();
    // A worker without tasks must still publish capacity 0 for the next master.
    let idle = join(&cluster, "w3").await;
    soon("the end", idle.drain()).await.unwrap();
    assert_eq!(cluster.workers().await.unwrap()[&idle.name()].capacity, 0);
    // A worker that was dropped has no tasks.
    let drained = idle.drain();
    drop(idle);
    soon("the end", drained).await.unwrap();
}

/// Masters and workers are partitioned and killed. No task is served by two workers, and all are
/// eventually served.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn task_is_never_served_by_two_workers() {
    const SESSION: Duration = Duration::from_millis(600);
    let server = Servers::start(Duration::from_millis(50)).await;
    let client = server.client(LONG).await;
    add_tasks(&cluster(&client)).await;
    let end = Instant::now() + Duration::from_secs(6);
    let users = Arc::new(Mutex::new(BTreeMap::<String, u64>::new()));
    // On a slow machine, continue until some tasks have been served.
    let used = Arc::new(AtomicUsize::new(0));
    let should_continue = {
        let used = Arc::clone(&used);
        move || Instant::now() < end || used.load(Ordering::Relaxed) < 10
    };
    let was_cut = Arc::new(AtomicBool::new(false));
    let address = server.address();
    let masters: Vec<_> = (0..2)
        .map(|n| {
            let should_continue = should_continue.clone();
            spawn(async move {
                let relay = Relay::to(address);
                while should_continue() {
                    relay.heal();
                    let client = connect(relay.address(), SESSION).await;
                    let master = cluster(&client).master(format!("m{n}"));
                    let time = Duration::from_millis(1 << fastrand::u32(8..13));
                    let _ = tokio::time::timeout(time, master.run()).await;
                    if fastrand::bool() {
                        relay.cut();
                    } else {
                        drop(client.detach().await);
                    }
                }
            })
        })
        .collect();
    let workers: Vec<_> = (0..3)
        .map(|n| {
            let (users, used) = (Arc::clone(&users), Arc::clone(&used));
            let was_cut = Arc::clone(&was_cut);
            let should_continue = should_continue.clone();
            spawn(async move {
                let relay = Relay::to(address);
                while should_continue() {
                    relay.heal();
                    let client = connect(relay.address(), SESSION).await;
                    let info = WorkerInfo::new(format!("w{n}"));
                    let Ok(worker) = join_as(&cluster(&client), &info).await else {
                        continue;
                    };
                    let life = Instant::now() + Duration::from_millis(1 << fastrand::u32(9..13));
                    let cut = fastrand::bool();
                    while Instant::now() < life && should_continue() {
                        for (name, task) in &*worker.tasks() {
                            if task.state().is_lost() {
                                break;
                            }
                            let epoch = task.epoch();
                            let other = users.lock().insert(name.clone(), epoch);
                            assert!(other.is_none_or(|other| other <= epoch), "{name}");
                            used.fetch_add(1, Ordering::Relaxed);
                        }
                        sleep(Duration::from_millis(2)).await;
                        // At least one worker is partitioned while it serves a task.
                        let is_first =
                            !worker.tasks().is_empty() && !was_cut.swap(true, Ordering::Relaxed);
                        if is_first || (cut && Instant::now() + SESSION > life) {
                            relay.cut();
                        }
                    }
                    if fastrand::bool() {
                        drop(worker);
                    } else {
                        drop(client.detach().await);
                    }
                }
            })
        })
        .collect();
    for master in masters {
        soon("a master", master).await.unwrap();
    }
    for worker in workers {
        soon("a worker", worker).await.unwrap();
    }
    assert!(was_cut.load(Ordering::Relaxed));
    let (cluster, info) = (cluster(&client), WorkerInfo::new("last"));
    let master = spawn_master(cluster.master("last"));
    let worker = join_as(&cluster, &info).await.unwrap();
    until("all tasks", async || {
        // So many crashes can make any task a sole suspect.
        for (name, task) in cluster.tasks().await.unwrap() {
            if task.failure.is_some_and(|it| it.error.contains("only")) {
                cluster.move_task(&name, "last").await.unwrap();
            }
        }
        worker.tasks().len() == TASKS
    })
    .await;
    master.abort();
}
