//! Workers that join without a handler.

#![allow(deprecated, reason = "these are the tests of the deprecated methods")]

use std::time::Duration;

use quorate_recipes::LostReason;
use quorate_recipes::coordination::{Cluster, ServedTask, TaskState, Worker, WorkerInfo};
use quorate_testkit::{soon, until};

use super::handlers::stored;
use super::{cluster, leading, serve};
use crate::support::one_client;

async fn join(cluster: &Cluster, id: &str) -> Worker {
    Worker::join(cluster, &WorkerInfo::new(id)).await.unwrap()
}

/// Waits until a worker lists `number` tasks.
async fn serves(worker: &mut Worker, number: usize) {
    soon(&format!("{number} tasks"), async {
        while worker.tasks().len() != number {
            worker.changed().await.unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_task_is_open_and_moves_once_it_is_dropped() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let mut one = join(&cluster, "w1").await;
    cluster.add_task("a").await.unwrap();
    serves(&mut one, 1).await;
    assert_eq!(stored(&cluster).await.state, TaskState::Open);
    let (task, mut two) = (one.task("a").unwrap(), join(&cluster, "w2").await);
    drop(one.drain());
    assert_eq!(soon("the recall", task.lost()).await, LostReason::Recalled);
    assert_eq!(stored(&cluster).await.state, TaskState::Closing);
    drop(task);
    serves(&mut two, 1).await;
    client.close().await.unwrap();
    soon("the error", async { while two.changed().await.is_ok() {} }).await;
    assert!(two.tasks().is_empty());
}

#[test]
fn handler_of_serve_outlives_the_runtime_of_the_caller() {
    let dedicated = tokio::runtime::Runtime::new().unwrap();
    let (_server, client) = dedicated.block_on(one_client());
    let (cluster, mut setup) = (
        cluster(&client),
        tokio::runtime::Builder::new_current_thread(),
    );
    let worker = setup.enable_all().build().unwrap().block_on(async {
        let worker = join(&cluster, "w").await;
        drop(worker.serve(async |task: ServedTask| {
            tokio::time::sleep(Duration::ZERO).await;
            serve(task).await
        }));
        worker
    });
    dedicated.block_on(async {
        let _master = leading(cluster.master("m")).await;
        cluster.add_task("a").await.unwrap();
        until("the task", async || worker.task("a").is_some()).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn task_without_a_handler_fails_when_its_user_panics() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let mut worker = join(&cluster, "w").await;
    cluster.add_task("a").await.unwrap();
    serves(&mut worker, 1).await;
    // The backoff does not grow.
    for _ in 0..2 {
        let task = worker.task("a").unwrap();
        let epoch = task.epoch();
        assert!(
            std::thread::spawn(move || panic!("{}", task.name()))
                .join()
                .is_err()
        );
        until("the retry", async || {
            worker.task("a").is_some_and(|task| task.epoch() > epoch)
        })
        .await;
        assert_eq!(stored(&cluster).await.failure.unwrap().attempts, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_handler_takes_over_the_open_tasks() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let worker = join(&cluster, "w").await;
    cluster.add_task("a").await.unwrap();
    until("the task", async || worker.task("a").is_some()).await;
    let _serving = worker.serve(|_| std::future::pending::<Result<(), String>>());
    until("the handler", async || {
        stored(&cluster).await.state == TaskState::Opening
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_task_map_neither_causes_nor_hides_a_failure() {
    fn panic_with(held: impl Send + 'static) {
        let user = std::thread::spawn(move || {
            let _held = held;
            panic!("corrupt");
        });
        assert!(user.join().is_err());
    }
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let mut worker = join(&cluster, "w").await;
    cluster.add_task("a").await.unwrap();
    serves(&mut worker, 1).await;
    let outdated = worker.tasks();
    cluster.add_task("b").await.unwrap();
    serves(&mut worker, 2).await;
    panic_with(outdated);

    let outdated = worker.tasks();
    cluster.add_task("c").await.unwrap();
    until("the task", async || worker.task("c").is_some()).await;
    assert_eq!(stored(&cluster).await.failure, None);
    panic_with(worker.task("b"));
    soon("the failure", outdated["b"].revoked()).await;
}
