//! Which departures count as crashes, and the backoff that follows them.

use std::time::Duration;

use quorate_recipes::client::__private::ensure_path;
use quorate_recipes::coordination::{Cluster, WorkerBackoff, WorkerInfo};
use quorate_recipes::{Acl, Perms};
use quorate_testkit::{soon, until};

use super::handlers::start;
use super::{TASKS, add_tasks, cluster, join, join_as, leading, serves};
use crate::support::{LONG, PATH, Servers, children, connect, expire, next, one_client, set_acl};

async fn backoff(cluster: &Cluster, id: &str) -> Option<WorkerBackoff> {
    cluster.overview().await.unwrap().backoffs.remove(id)
}

/// Starts a worker, and ends its session as if its process had been killed.
async fn crash(server: &Servers, id: &str) {
    let client = server.client(LONG).await;
    let _worker = join(&cluster(&client.this_session()), id).await;
    expire(server, client.session().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn departure_is_no_crash_however_often_it_happens() {
    let (server, client) = one_client().await;
    let observer = cluster(&client);
    add_tasks(&observer).await;
    let _master = leading(observer.master("m")).await;
    let stays = join(&observer, "stays").await;
    for way in ["close", "drop", "restart", "shutdown", "drain"].repeat(2) {
        let own = server.client(LONG).await;
        let worker = join(&cluster(&own), "w").await;
        serves(&worker, TASKS / 2).await;
        match way {
            "close" => own.close().await.unwrap(),
            "drop" => drop(worker),
            "restart" => worker.shutdown(Duration::ZERO).await.unwrap(),
            "shutdown" => worker.shutdown(Duration::MAX).await.unwrap(),
            _ => {
                soon("the drain", worker.drain()).await.unwrap();
                expire(&server, own.session().unwrap()).await;
            }
        }
        serves(&stays, TASKS).await;
        let overview = observer.overview().await.unwrap();
        assert!(overview.backoffs.is_empty(), "{way}");
        assert!(
            overview.tasks.values().all(|it| it.failure.is_none()),
            "{way}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn return_from_main_is_no_crash() {
    let (server, client) = one_client().await;
    let address = server.address().to_string();
    let main = move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let worker = runtime.block_on(async {
            let own = connect(&address, LONG).await;
            join(&cluster(&own), "w").await
        });
        // The session's task ends before the last clone of the worker.
        drop(runtime);
        drop(worker);
    };
    tokio::task::spawn_blocking(main).await.unwrap();
    let is_empty = async |folder| {
        children(&client, &format!("{PATH}/{folder}"))
            .await
            .is_empty()
    };
    until("the departure", async || is_empty("workers").await).await;
    assert!(is_empty("running").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn crashes_without_a_master_count_and_back_off_the_id_across_failovers() {
    let (server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    for _ in 0..2 {
        crash(&server, "sick").await;
    }
    let (well, sick) = (join(&cluster, "well").await, join(&cluster, "sick").await);
    let first = leading(cluster.master("m1")).await;
    serves(&well, TASKS).await;
    let recorded = backoff(&cluster, "sick").await.unwrap();
    assert_eq!(
        (recorded.crashes, &*recorded.reason),
        (2, "it keeps crashing")
    );
    assert_eq!(children(&client, &format!("{PATH}/running")).await.len(), 2);

    first.abort();
    let _second = leading(cluster.master("m2")).await;
    cluster.add_task("late").await.unwrap();
    serves(&well, TASKS + 1).await;
    assert_eq!(backoff(&cluster, "sick").await, Some(recorded));
    cluster.undrain_worker("sick").await.unwrap();
    serves(&sick, TASKS / 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_and_invalid_records_are_deleted() {
    let (_server, client) = one_client().await;
    let folder = format!("{PATH}/backoff");
    let fields = r#""reason":"","crashes":2,"is_failing":false,"worker":"w,1""#;
    let ending = |at: u64| format!(r#"{{{fields},"until_millis":{at}}}"#);
    for (id, data) in [
        ("past", ending(1)),
        ("far", ending(u64::MAX)),
        ("odd", "?".to_owned()),
    ] {
        let path = format!("{folder}/{id}");
        ensure_path(
            &client,
            &path,
            data.as_str().into(),
            0,
            &[Acl::new(Perms::ALL, "world", "anyone")],
        )
        .await
        .unwrap();
    }
    let _master = leading(cluster(&client).master("m")).await;
    until("the deletes", async || {
        children(&client, &folder).await.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_are_served_while_markers_can_be_neither_created_nor_deleted() {
    let (server, client) = one_client().await;
    add_tasks(&cluster(&client)).await;
    crash(&server, "gone").await;
    let read_only = [Acl::new(Perms::READ | Perms::ADMIN, "world", "anyone")];
    set_acl(&client, &format!("{PATH}/running"), &read_only).await;
    let _master = leading(cluster(&client).master("m")).await;
    serves(&join(&cluster(&client), "w").await, TASKS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_worker_gets_its_share_once_it_has_run_for_min_ready() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    add_tasks(&cluster).await;
    let _master = leading(cluster.master("m")).await;
    let old = join(&cluster, "old").await;
    serves(&old, TASKS).await;
    let info = WorkerInfo::new("never").min_ready(Duration::MAX);
    let never = join_as(&cluster, &info).await.unwrap();
    let info = WorkerInfo::new("soon").min_ready(Duration::from_millis(100));
    let proven = join_as(&cluster, &info).await.unwrap();
    serves(&proven, TASKS / 2).await;
    cluster.add_task("new").await.unwrap();
    serves(&never, 1).await;
    assert!(never.task("new").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_worker_is_backed_off_until_a_task_opens_on_it() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (_worker, mut calls) = start(&cluster, "w", Duration::MAX).await;
    cluster.add_task("a").await.unwrap();
    drop(next(&mut calls).await);
    let (task, _end) = next(&mut calls).await;
    assert!(
        backoff(&cluster, "w")
            .await
            .unwrap()
            .reason
            .contains("fail")
    );
    task.ready();
    until("the end", async || backoff(&cluster, "w").await.is_none()).await;
}
