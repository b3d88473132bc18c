//! Restarts, failovers and an operator's requests, and what they cost.

use std::assert_matches;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_proto::OpCode;
use quorate_recipes::coordination::{TaskState, Worker, WorkerInfo};
use quorate_recipes::{Client, Error};
use quorate_testkit::{soon, until};

use super::handlers::start;
use super::{TASKS, add_tasks, cluster, join, leading, serves, spawn_master};
use crate::support::{PATH, children, one_client, relayed_and_direct};

/// Waits until a worker serves half of the tasks, and returns their names.
async fn half(worker: &Worker) -> Vec<String> {
    serves(worker, TASKS / 2).await;
    worker.tasks().keys().cloned().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn operator_drain_survives_a_report_a_restart_and_a_failover() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let (mut one, two) = (join(&cluster, "w,1").await, join(&cluster, "w,2").await);
    let first = leading(cluster.master("m1").max_moves(2)).await;
    let before = half(&one).await;
    cluster.drain_worker("w,1").await.unwrap();
    one.report(1);
    serves(&two, TASKS).await;
    first.abort();
    one = join(&cluster, "w,1").await;
    let _second = leading(cluster.master("m2")).await;
    cluster.add_task("late").await.unwrap();
    serves(&two, TASKS + 1).await;
    assert!(cluster.overview().await.unwrap().drained.contains("w,1"));
    assert_matches!(
        cluster.move_task("late", "w,1").await,
        Err(Error::Mismatch { .. })
    );
    cluster.undrain_worker("w,1").await.unwrap();
    assert_eq!(half(&one).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn load_report_keeps_an_edited_capacity() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let worker = join(&cluster, "w").await;
    let edited = serde_json::to_vec(&WorkerInfo::new("w").capacity(0)).unwrap();
    client
        .set_data(worker.guard().node(), &edited, None)
        .await
        .unwrap();
    worker.report(3);
    let stored = async || cluster.workers().await.unwrap()[&worker.name()].clone();
    until("the report", async || stored().await.load == 3).await;
    assert_eq!(stored().await.capacity, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_within_the_grace_period_moves_no_task() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let (one, two) = (join(&cluster, "w1").await, join(&cluster, "w2").await);
    let first = leading(cluster.master("m1").grace_period(Duration::from_millis(50))).await;
    let before = half(&one).await;
    half(&two).await;
    first.abort();
    let _second = leading(cluster.master("m2").grace_period(Duration::MAX)).await;
    drop(one);
    until("the exit", async || {
        cluster.workers().await.unwrap().len() == 1
    })
    .await;
    cluster.add_task("z").await.unwrap();
    until("the next plan", async || two.task("z").is_some()).await;
    assert_eq!(two.assigned(), TASKS / 2 + 1);
    assert_eq!(half(&join(&cluster, "w1").await).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_task_stays_while_another_restores_the_balance() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let (one, two) = (join(&cluster, "w1").await, join(&cluster, "w2").await);
    let _master = leading(cluster.master("m")).await;
    let task = half(&one).await.remove(0);
    cluster.move_task(&task, "w2").await.unwrap();
    until("the move", async || two.tasks().contains_key(&task)).await;
    half(&one).await;
    assert!(half(&two).await.contains(&task));
    assert!(children(&client, &format!("{PATH}/moves")).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_requests_with_unknown_names_change_nothing() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let error = cluster.drain_worker("w").await.unwrap_err();
    assert_eq!(error.to_string(), format!("no cluster at {PATH:?}"));
    let _worker = join(&cluster, "w").await;
    for (outcome, missing) in [
        (cluster.drain_worker("x").await, "worker"),
        (cluster.undrain_worker("x").await, "worker"),
        (cluster.move_task("a", "x").await, "worker"),
        (cluster.move_task("x", "w").await, "task"),
    ] {
        let expected = format!("no {missing} \"x\" in the cluster at {PATH:?}");
        assert_eq!(outcome.unwrap_err().to_string(), expected);
    }
    let mut folders = children(&client, PATH).await;
    folders.sort();
    assert_eq!(folders, ["running", "workers"]);
}

/// Returns the least number of bytes that a client receives when it lists and reads these tasks.
async fn size_in_replies(client: &Client, tasks: &[String]) -> usize {
    /// The lengths of the name and the data, the header within a `multiRead`, and the stat.
    const OVERHEAD: usize = 4 + 4 + 9 + 68;
    let sizes = tasks.iter().map(async |name| {
        let read = client.get_data(&format!("{PATH}/tasks/{name}")).await;
        read.map(|(data, _)| name.len() + data.len() + OVERHEAD)
    });
    try_join_all(sizes).await.unwrap().into_iter().sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failover_cost_does_not_grow_with_the_tasks() {
    for tasks in [60, 1200] {
        let (_server, relay, relayed, client) = relayed_and_direct().await;
        let (standby, cluster) = (cluster(&relayed).master("m2"), cluster(&client));
        let names: Vec<_> = (0..tasks).map(|n| n.to_string()).collect();
        try_join_all(names.iter().map(|name| cluster.add_task(name)))
            .await
            .unwrap();
        let worker = join(&cluster, "w").await;
        let first = leading(cluster.master("m1")).await;
        until("open tasks", async || {
            let stored = cluster.tasks().await.unwrap();
            stored.values().all(|task| task.state == TaskState::Open)
        })
        .await;
        let size = size_in_replies(&client, &names).await;
        let _second = spawn_master(standby);
        // The standby syncs to read its place in line, and then before it lists each of six folders.
        // Its heartbeats are syncs too, so only the bytes prove that it has read the tasks.
        let loaded = relay.until(|it| it.answers(OpCode::Sync) >= 7 && it.response_bytes() >= size);
        soon("the load", loaded).await;
        let before = relay.traffic().response_bytes();
        first.abort();
        assert!(first.await.is_err());
        cluster.add_task("late").await.unwrap();
        serves(&worker, tasks + 1).await;
        let bytes = relay.traffic().response_bytes() - before;
        assert!(bytes < 5000, "{bytes} bytes for {tasks} tasks");
        assert_eq!(relay.traffic().requests(OpCode::Multi), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_expires_only_while_its_worker_is_absent() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m").drain_expiry(Duration::from_millis(200))).await;
    let mut workers = Vec::new();
    for id in ["live", "gone"] {
        workers.push(start(&cluster, id, Duration::MAX).await);
        cluster.drain_worker(id).await.unwrap();
    }
    drop(workers.pop());
    until("the expiry", async || {
        children(&client, &format!("{PATH}/drained")).await == ["live"]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn load_is_written_at_most_once_a_second() {
    let (_server, client) = one_client().await;
    let (cluster, began) = (cluster(&client), std::time::Instant::now());
    let (worker, _calls) = start(&cluster, "w", Duration::MAX).await;
    for load in 1..30 {
        worker.report(load);
        client.sync("/").await.unwrap();
        let (_, stat) = client.get_data(worker.guard().node()).await.unwrap();
        assert!(stat.version as u64 <= 1 + began.elapsed().as_secs());
    }
}
