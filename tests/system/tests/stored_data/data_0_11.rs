//! The recipes and the members of an ensemble continue from the files that release 0.11.0 left when
//! it was killed.

use std::path::Path;
use std::time::Duration;

use quorate_recipes::Client;
use quorate_recipes::coordination::{Cluster, ServedTask, TaskState, Worker, WorkerInfo};
use quorate_server::Server;
use quorate_testkit::{soon, until};

use super::data_0_9_3::{PLAIN, assert_queue_delivers};
use super::fixture::serve;
use super::hosts::{Access, Hosts, Stage, network};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.11.0";

/// The servers have started from a backup that was stored as `snapshot.0`.
const RESTORED: Stage = Stage {
    name: "restored",
    znodes: &["before", "after"],
    ..PLAIN
};

#[tokio::test]
async fn restored_members_continue_with_their_data() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::Writable, RESTORED);
    // In the second start, one server reads the files that the first has written.
    hosts.assert_continue(&[1, 2]).await;
    hosts.assert_continue(&[2, 3]).await;
}

/// A consumer had split a batch of three payloads, completed the first, and claimed the second.
#[tokio::test]
async fn split_batch_delivers_its_remaining_parts() {
    let (_server, client) = serve_recipes().await;
    assert_queue_delivers(&client, &["b", "c", "single"]).await;
}

#[tokio::test]
async fn replaced_tasks_are_not_added_again() {
    let (_server, client) = serve_recipes().await;
    let cluster = Cluster::new(&client, "/store");
    for replaced in ["0-9", "a-z"] {
        soon(replaced, cluster.add_task(replaced)).await.unwrap();
    }
    let tasks = cluster.tasks().await.unwrap();
    assert!(!tasks.contains_key("0-9"));
    assert_eq!(tasks["a-z"].state, TaskState::Removing);
}

/// The worker had not stopped `a-z` after its split, and its session has a timeout of an hour. Of the
/// three new tasks, `z-z` was being removed.
#[tokio::test]
async fn waiting_tasks_open_after_their_predecessor_has_stopped() {
    let (_server, client) = serve_recipes().await;
    let cluster = Cluster::new(&client, "/store");
    let predecessor = cluster.tasks().await.unwrap().remove("a-z").unwrap();
    let _worker = start_master_and_worker(&cluster).await;

    // The master has planned with all stored tasks once it has opened a later one.
    cluster.add_task("later").await.unwrap();
    let is_open = async || cluster.tasks().await.unwrap()["later"].state == TaskState::Open;
    until("the later task", is_open).await;
    let tasks = cluster.tasks().await.unwrap();
    assert_eq!(tasks["a-m"].state, TaskState::Waiting);
    assert_eq!(tasks["n-y"].state, TaskState::Waiting);
    assert_eq!(tasks["z-z"].state, TaskState::Removing);

    let stored_worker = format!("/store/workers/{}", predecessor.worker.unwrap());
    client.delete(&stored_worker, None).await.unwrap();
    until("the end of the split", async || {
        let tasks = cluster.tasks().await.unwrap();
        tasks.values().all(|task| task.state == TaskState::Open)
    })
    .await;
    let tasks = cluster.tasks().await.unwrap();
    assert!(tasks.keys().eq(["0-4", "5-9", "a-m", "later", "n-y"]));
    for successor in ["a-m", "n-y"] {
        assert!(tasks[successor].fencing_token.unwrap() > predecessor.fencing_token.unwrap());
    }
}

async fn start_master_and_worker(cluster: &Cluster) -> Worker {
    let handler = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Ok::<(), std::io::Error>(())
    };
    let info = WorkerInfo::new("new");
    let worker = Worker::start(cluster, &info, Duration::MAX, handler).await;
    tokio::spawn(cluster.master("new").grace_period(Duration::ZERO).run());
    worker.unwrap()
}

async fn serve_recipes() -> (Server, Client) {
    serve(&Path::new(FIXTURE).join("data/version-2")).await
}
