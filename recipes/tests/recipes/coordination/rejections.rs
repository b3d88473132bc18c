//! Masters, workers and administrators whose requests a server rejects.

use std::assert_matches;
use std::time::Duration;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Ephemeral, Persistent};
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::coordination::{Cluster, TaskState, Worker, WorkerInfo};
use quorate_recipes::{Acl, Client, Error, Perms};
use quorate_server::Ensemble;
use quorate_testkit::relay::Relay;
use quorate_testkit::soon;
use tokio::sync::watch;
use tokio::time::Instant;

use super::handlers::start;
use super::{TASKS, add_tasks, cluster, join, leading, serves};
use crate::support::{PATH, children, next, one_client, relayed_and_direct, set_acl};

async fn permit(client: &Client, path: &str, perms: Perms) {
    let acl = [Acl::new(perms | Perms::ADMIN, "world", "anyone")];
    set_acl(client, path, &acl).await;
}

/// Waits for the responses to `number` more transactions.
async fn attempts(relay: &Relay, number: usize) {
    let total = relay.traffic().answers(OpCode::Multi) + number;
    relay
        .until(|traffic| traffic.answers(OpCode::Multi) >= total)
        .await;
}

/// Returns a worker that serves the task `a`, in a cluster without a master.
async fn serving(client: &Client) -> Worker {
    let cluster = cluster(client);
    cluster.add_task("a").await.unwrap();
    let master = leading(cluster.master("m")).await;
    let worker = join(&cluster, "w1").await;
    serves(&worker, 1).await;
    master.abort();
    worker
}

/// Each plan attempts the rejected assignment once, which makes the plans countable.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn master_plans_once_on_takeover_and_once_per_retry() {
    let (_server, relay, relayed, client) = relayed_and_direct().await;
    add_tasks(&cluster(&client)).await;
    let first = leading(cluster(&client).master("m1")).await;
    let worker = join(&cluster(&client), "w").await;
    serves(&worker, TASKS).await;
    let assignments = format!("{PATH}/assign/{}", worker.name());
    permit(&client, &assignments, Perms::READ).await;
    cluster(&client).add_task("rejected").await.unwrap();
    first.abort();

    let (start, second) = (Instant::now(), cluster(&relayed).master("m2"));
    let ((), second) = tokio::join!(attempts(&relay, 3), leading(second));
    let has_retried = start.elapsed() >= Duration::from_secs(1);
    assert!(has_retried, "three plans before the first retry");
    permit(&client, &assignments, Perms::ALL).await;
    serves(&worker, TASKS + 1).await;
    second.abort();
}

/// The assignment is the task's fence, so the task must not move while it exists.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn task_moves_only_once_its_assignment_can_be_deleted() {
    let (_server, relay, relayed, client) = relayed_and_direct().await;
    let (one, cluster) = (serving(&relayed).await, cluster(&client));
    let task = one.tasks()["a"].clone();
    let stale = task.transaction();
    let assignments = format!("{PATH}/assign/{}", one.name());
    permit(&relayed, &assignments, Perms::READ).await;
    let master = leading(cluster.master("m")).await;
    let two = join(&cluster, "w2").await;
    let drained = one.drain();
    soon("the recall", task.revoked()).await;
    tokio::join!(biased; attempts(&relay, 2), async { drop(task) });
    assert_eq!(
        cluster.tasks().await.unwrap()["a"].state,
        TaskState::Closing
    );

    permit(&client, &assignments, Perms::ALL).await;
    soon("the drain", drained).await.unwrap();
    serves(&two, 1).await;
    assert_matches!(stale.commit().await, Err(Error::Lost { .. }));
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_removal_reports_a_rejected_recall() {
    let (_server, client) = one_client().await;
    let (worker, cluster) = (serving(&client).await, cluster(&client));
    permit(&client, worker.tasks()["a"].fences()[1], Perms::READ).await;
    let removed = soon("the rejection", cluster.remove_task("a")).await;
    assert_matches!(removed, Err(Error::Client(ClientError::Transaction { .. })));
    assert_eq!(cluster.tasks().await.unwrap()["a"].state, TaskState::Open);
}

#[tokio::test(flavor = "multi_thread")]
async fn task_transaction_reports_an_unreadable_fence_as_a_rejection() {
    let (_server, client) = one_client().await;
    let worker = serving(&client).await;
    let task = worker.tasks()["a"].clone();
    permit(&client, task.fences()[1], Perms::WRITE).await;
    let written = task.transaction().commit().await;
    assert_matches!(written, Err(Error::Client(ClientError::NoAuth { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn overview_reports_an_unreadable_master() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _active = cluster.election().campaign().await.unwrap();
    let node = format!("{PATH}/election/_c_de305d54-75b4-431b-adb2-eb6b9e546014-latch-0000000007");
    client.create(&node, "m", Ephemeral).await.unwrap();
    permit(&client, &node, Perms::WRITE).await;
    let overview = next(&mut cluster.observe()).await;
    assert_matches!(overview, Err(Error::Client(ClientError::NoAuth { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_task_is_retried_even_if_its_failure_exceeds_a_quota() {
    let ensemble = Ensemble::builder()
        .voters(1)
        .configure(|config| config.enforce_quota = true);
    let ensemble = ensemble.start().await.unwrap();
    let client = Client::connect(&ensemble.connect_string()).await.unwrap();
    let cluster = Cluster::new(&client, "/limited");
    cluster.add_task("a").await.unwrap();
    for (path, data) in [
        ("", ""),
        ("/tasks", ""),
        (
            "/tasks/zookeeper_limits",
            "count=-1,bytes=-1=;byteHardLimit=200",
        ),
        ("/tasks/zookeeper_stats", "count=0,bytes=0"),
    ] {
        let path = format!("/zookeeper/quota/limited{path}");
        client.create(&path, data, Persistent).await.unwrap();
    }
    let _master = leading(cluster.master("m")).await;
    let (started, mut starts) = watch::channel(0);
    let handler = async move |_| {
        started.send_modify(|count| *count += 1);
        Err("x".repeat(200))
    };
    let _worker = Worker::start(&cluster, &WorkerInfo::new("w"), Duration::MAX, handler)
        .await
        .unwrap();
    soon("the retry", starts.wait_for(|count| *count > 1))
        .await
        .unwrap();
    assert_eq!(cluster.tasks().await.unwrap()["a"].failure, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn unassignable_task_does_not_count_as_a_move() {
    let (_server, client) = one_client().await;
    let (one, cluster) = (serving(&client).await, cluster(&client));
    let _two = join(&cluster, "w2").await;
    cluster.add_task("b").await.unwrap();
    permit(&client, &format!("{PATH}/tasks/b"), Perms::READ).await;
    let _master = leading(cluster.master("m").max_moves(1)).await;
    soon("the drain", one.drain()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_is_drained_even_if_the_request_is_unreadable() {
    let (_server, client) = one_client().await;
    let (_one, cluster) = (serving(&client).await, cluster(&client));
    cluster.drain_worker("w1").await.unwrap();
    permit(&client, &format!("{PATH}/drained/w1"), Perms::WRITE).await;
    let two = join(&cluster, "w2").await;
    let _master = leading(cluster.master("m")).await;
    serves(&two, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_assignment_leaves_no_folder() {
    let (_server, relay, relayed, client) = relayed_and_direct().await;
    cluster(&client).add_task("a").await.unwrap();
    permit(&client, &format!("{PATH}/tasks/a"), Perms::READ).await;
    let _master = leading(cluster(&relayed).master("m")).await;
    let cluster = cluster(&client);
    let _worker = tokio::join!(biased; attempts(&relay, 1), start(&cluster, "w", Duration::MAX));
    assert!(
        children(&client, &format!("{PATH}/assign"))
            .await
            .is_empty()
    );
}
