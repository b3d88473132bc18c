//! The release 0.2.0: the recipes that it changed, and the simulator.

use std::time::Duration;

use quorate_recipes::coordination::{Cluster, Worker, WorkerInfo};
use quorate_recipes::{Client, Config, ConfigTree, DoubleBarrier, Error, Json, Lock, Partitioner};
use quorate_simulation::{FaultKind, Simulation};
use quorate_testkit::{soon, until};

use super::server;

#[tokio::test]
async fn recipes_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let client = Client::connect(&servers).await.unwrap();
    soon("the barrier", Box::pin(barrier(&client)))
        .await
        .unwrap();
    soon("the rollout", Box::pin(rollout(&client)))
        .await
        .unwrap();
    soon("the value", Box::pin(last_good_value(&client)))
        .await
        .unwrap();
    soon("the cluster", Box::pin(cluster(&client)))
        .await
        .unwrap();
}

async fn barrier(client: &Client) -> Result<(), Error> {
    let barrier = DoubleBarrier::new(client, "/rounds", 2);
    let round = async || barrier.enter().await?.leave_without_report().await;
    for _ in 0..3 {
        tokio::try_join!(round(), round())?;
    }
    Ok(())
}

async fn rollout(client: &Client) -> Result<(), Error> {
    let old = Partitioner::new(client, "/shards", ["a"])
        .join("old")
        .await?;
    let new = Partitioner::new(client, "/shards", ["a", "b"])
        .join("new")
        .await?;
    until("both shares", async || {
        old.guards().contains_key("a") && new.guards().contains_key("b")
    })
    .await;
    // Leaving neither waits for a guard that is in use nor invalidates it.
    let guards = new.guards();
    new.leave().await?;
    guards["b"].transaction().commit().await.map(drop)
}

async fn last_good_value(client: &Client) -> Result<(), Error> {
    Config::new(client, "/config/limit").set(&Json(1)).await?;
    let tree: ConfigTree<Json<i32>> = ConfigTree::new(client, "/config");
    tree.ready().await?;
    client.set_data("/config/limit", "many", None).await?;
    until("the invalid value", async || !tree.is_current()).await;
    assert_eq!(tree.get("limit")?, Some(Json(1)));
    Ok(())
}

async fn cluster(client: &Client) -> Result<(), Error> {
    let cluster = Cluster::new(client, "/cluster");
    let master = cluster.master("host-1");
    let mut active = master.watch_active();
    tokio::select! {
        error = master.run() => return Err(error),
        _ = active.wait_for(Option::is_some) => {}
    }
    let worker = Worker::join(&cluster, &WorkerInfo::new("host-1")).await?;
    worker.report(3).await?;
    worker.drain().await?;
    assert_eq!(cluster.workers().await?[&worker.name()].capacity, 0);
    Ok(())
}

#[test]
fn simulation_checks_an_application() {
    let simulation = Simulation::new()
        .seeds(2)
        .faults([FaultKind::Kill, FaultKind::Cut]);
    simulation
        .session_timeout(Duration::from_secs(4))
        .check(|sim| {
            let job = sim.place(1);
            sim.processes(2, async move |process| {
                let guard = Lock::new(&process.client(), "/job").acquire().await?;
                tokio::select! {
                    biased;
                    reason = guard.lost() => process.note(reason),
                    () = job.during(process.work(3_000)) => guard.release().await?,
                }
                Ok(())
            });
            sim.eventually(|tree| tree.children("/job").len() == 2);
            sim.finally(|tree| assert!(tree.children("/job").is_empty()));
        });
}
