//! What masters, tasks and observers report.

use std::pin::pin;
use std::sync::Arc;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::coordination::Master;
use quorate_testkit::{soon, until};

use super::{cluster, join, leading, serves};
use crate::support::{PATH, next, one_client, relayed_and_direct, with_every_fault};

/// Polls `run` until the master is active, and drops it while the channel is borrowed.
async fn activate(master: &Master, run: impl Future) {
    let mut active = master.watch_active();
    tokio::select! {
        _ = run => panic!("the master has stopped"),
        active = soon("a master", active.wait_for(Option::is_some)) => drop(active.unwrap()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn master_is_inactive_before_its_successor_leads() {
    let (_server, client) = one_client().await;
    let master = cluster(&client).master("m");
    for _ in 0..2 {
        activate(&master, master.run()).await;
        let election = cluster(&client).election();
        let _successor = soon("a successor", election.campaign()).await.unwrap();
        assert_eq!(*master.watch_active().borrow(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn master_reports_its_loss_while_it_is_not_polled() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let master = cluster.master("m");
    let mut run = pin!(master.run());
    activate(&master, &mut run).await;
    let leader = cluster.election().leader().await.unwrap().unwrap();
    client.delete(&leader.node, None).await.unwrap();
    let mut active = master.watch_active();
    soon("the loss", active.wait_for(Option::is_none))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_token_increases_when_it_moves_to_an_older_worker() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    cluster.add_task("task").await.unwrap();
    // The first name wins a tie.
    let older = join(&cluster, "b").await;
    let younger = join(&cluster, "a").await;
    let master = leading(cluster.master("m")).await;
    serves(&younger, 1).await;
    let first = younger.tasks()["task"].fencing_token();
    soon("the move", younger.drain()).await.unwrap();
    assert_eq!(younger.assigned(), 0);
    serves(&older, 1).await;
    let second = older.tasks()["task"].fencing_token();
    assert!(second > first, "{second} after {first}");
    // A store may have seen the token of the membership.
    assert!(first > younger.guard().fencing_token());

    cluster.remove_task("task").await.unwrap();
    cluster.add_task("task").await.unwrap();
    serves(&older, 1).await;
    assert!(older.tasks()["task"].fencing_token() > second);
    master.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn task_epoch_increases_if_a_lagging_master_assigns_a_readded_task() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    cluster.add_task("task").await.unwrap();
    let worker = join(&cluster, "a").await;
    let master = leading(cluster.master("m")).await;
    serves(&worker, 1).await;
    let first = worker.tasks()["task"].epoch();
    master.abort();
    assert!(master.await.is_err_and(|error| error.is_cancelled()));
    let assignments = format!("{PATH}/assign/{}", worker.name());
    cluster.remove_task("task").await.unwrap();
    serves(&worker, 0).await;
    cluster.add_task("task").await.unwrap();

    // The write of a master that still sees version 0 of the removed task.
    let stale = format!(
        r#"{{"state":"opening","worker":"{}","epoch":{first}}}"#,
        worker.name()
    );
    let assign = client
        .transaction()
        .set_data(&format!("{PATH}/tasks/task"), &stale, 0);
    let assign = assign.create(&format!("{assignments}/task"), "", Persistent);
    // The servers may delete the empty container at any time.
    until("the assignment", async || {
        let _ = client.create(&assignments, "", Persistent).await;
        assign.clone().commit().await.is_ok()
    })
    .await;
    serves(&worker, 1).await;
    assert!(worker.tasks()["task"].epoch() > first);
}

#[tokio::test(flavor = "multi_thread")]
async fn overview_survives_a_connection_loss_during_any_read() {
    let (_server, relay, observer, client) = relayed_and_direct().await;
    let election = cluster(&client).election();
    let _active = election.clone().data("active").campaign().await.unwrap();
    let mut overviews = cluster(&observer).observe();
    assert_eq!(next(&mut overviews).await.unwrap().masters, ["active"]);
    let reads = [OpCode::Sync, OpCode::GetData, OpCode::MultiRead];
    let faults = with_every_fault(&relay, &reads, async |_| {
        let standby = election.clone().data("standby").stand();
        while next(&mut overviews).await.unwrap().masters != ["active", "standby"] {}
        drop(standby);
        while next(&mut overviews).await.unwrap().masters != ["active"] {}
    });
    assert!(faults.await > 0);
}

/// On a single thread, the test holds no snapshot while the worker runs.
#[tokio::test]
async fn worker_gains_a_task_without_copying_the_others() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let master = leading(cluster.master("m")).await;
    let worker = join(&cluster, "w").await;
    let before = Arc::as_ptr(&worker.tasks());
    cluster.add_task("a").await.unwrap();
    serves(&worker, 1).await;
    assert_eq!(Arc::as_ptr(&worker.tasks()), before);
    master.abort();
}
