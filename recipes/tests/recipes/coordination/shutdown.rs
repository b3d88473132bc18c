//! The graceful shutdown of workers.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use quorate_recipes::Error;
use quorate_recipes::coordination::{Cluster, ServedTask, TaskState, Worker, WorkerInfo};
use quorate_testkit::{soon, until};

use super::handlers::{start, stored};
use super::{TASKS, add_tasks, cluster, leading};
use crate::support::{expire, next, one_client, two_clients};

/// Starts a worker that counts its tasks until they have written their flush.
async fn flushing(cluster: &Cluster, id: usize, unflushed: Arc<AtomicUsize>) -> Worker {
    let handler = async move |task: ServedTask| {
        unflushed.fetch_add(1, Ordering::Relaxed);
        task.ready();
        task.revoked().await;
        task.transaction().commit().await?;
        unflushed.fetch_sub(1, Ordering::Relaxed);
        Ok::<_, Error>(())
    };
    Worker::start(
        cluster,
        &WorkerInfo::new(id.to_string()),
        Duration::MAX,
        handler,
    )
    .await
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn shutdown_flushes_all_tasks_whether_or_not_they_can_move() {
    for (leaving, staying, has_master) in [(1, 0, true), (3, 0, true), (1, 1, true), (1, 1, false)]
    {
        let (_server, client) = one_client().await;
        let (cluster, unflushed, mut workers) = (cluster(&client), Arc::default(), Vec::new());
        add_tasks(&cluster).await;
        for id in 0..leaving + staying {
            let count = if id < leaving {
                Arc::clone(&unflushed)
            } else {
                Arc::default()
            };
            workers.push(flushing(&cluster, id, count).await);
        }
        let master = leading(cluster.master("m").max_moves(2)).await;
        let is_served = async || workers.iter().map(|it| it.tasks().len()).sum::<usize>() == TASKS;
        until("all tasks", &is_served).await;
        if !has_master {
            master.abort();
        }
        let shutdowns = workers[..leaving]
            .iter()
            .map(|it| it.shutdown(Duration::MAX));
        soon("the shutdown", try_join_all(shutdowns)).await.unwrap();
        assert_eq!(unflushed.load(Ordering::Relaxed), 0);
        until("the exit", async || {
            cluster.workers().await.unwrap().len() == staying
        })
        .await;
        if has_master && staying > 0 {
            until("the moves", &is_served).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_without_a_drain_keeps_the_tasks_for_the_restart() {
    let (_server, client) = one_client().await;
    let (cluster, unflushed) = (cluster(&client), Arc::default());
    cluster.add_task("a").await.unwrap();
    let first = leading(cluster.master("m1")).await;
    let mut worker = flushing(&cluster, 0, Arc::clone(&unflushed)).await;
    until("the task", async || worker.task("a").is_some()).await;
    let _other = flushing(&cluster, 1, Arc::default()).await;
    first.abort();
    let _second = leading(cluster.master("m2").grace_period(Duration::MAX)).await;
    // The master must see the cluster running, or it waits for more workers.
    cluster.add_task("b").await.unwrap();
    until("a plan", async || {
        cluster.tasks().await.unwrap()["b"].worker.is_some()
    })
    .await;
    for _ in 0..4 {
        soon("the shutdown", worker.shutdown(Duration::ZERO))
            .await
            .unwrap();
        assert_eq!(unflushed.load(Ordering::Relaxed), 0);
        let task = stored(&cluster).await;
        assert_eq!(
            (task.state, task.worker, task.failure),
            (TaskState::Offline, Some(worker.name()), None)
        );
        worker = flushing(&cluster, 0, Arc::clone(&unflushed)).await;
        until("the task", async || worker.task("a").is_some()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_a_flush_that_misses_the_deadline() {
    let (_server, client) = one_client().await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, mut calls) = start(&cluster(&client), "w", Duration::from_secs(2)).await;
    cluster(&client).add_task("a").await.unwrap();
    let (task, _end) = next(&mut calls).await;
    task.ready();
    drop(task);
    until("the task", async || worker.task("a").is_some()).await;
    let outcome = soon("the shutdown", worker.shutdown(Duration::ZERO)).await;
    assert_matches!(outcome, Err(Error::TimedOut { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_a_flush_that_misses_the_deadline_during_the_drain() {
    let (_server, client) = one_client().await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, mut calls) = start(&cluster(&client), "w", Duration::from_secs(2)).await;
    cluster(&client).add_task("a").await.unwrap();
    let (task, _end) = next(&mut calls).await;
    task.ready();
    drop(task);
    until("the task", async || worker.task("a").is_some()).await;
    let _successor = start(&cluster(&client), "next", Duration::MAX).await;
    let outcome = soon("the shutdown", worker.shutdown(Duration::MAX)).await;
    assert_matches!(outcome, Err(Error::TimedOut { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_a_session_that_ends_before_the_flush() {
    let (server, client, mortal) = two_clients().await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, mut calls) = start(&cluster(&mortal), "w", Duration::MAX).await;
    cluster(&client).add_task("a").await.unwrap();
    let (task, _end) = next(&mut calls).await;
    let (outcome, ()) = tokio::join!(
        soon("the shutdown", worker.shutdown(Duration::MAX)),
        async {
            task.revoked().await;
            expire(&server, mortal.session().unwrap()).await;
        }
    );
    assert_matches!(outcome, Err(Error::Lost { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_a_flush_that_fails() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let handler = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Err("the disk is full")
    };
    let info = WorkerInfo::new("w");
    let worker = Worker::start(&cluster, &info, Duration::MAX, handler)
        .await
        .unwrap();
    cluster.add_task("a").await.unwrap();
    until("the task", async || worker.task("a").is_some()).await;
    let outcome = soon("the shutdown", worker.shutdown(Duration::ZERO)).await;
    assert_matches!(&outcome, Err(Error::Flush { reason, .. }) if reason.contains("disk is full"));
}
