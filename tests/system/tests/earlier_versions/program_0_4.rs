//! The release 0.4.0: what it added to the client and the recipes.

use std::time::Duration;

use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{Client, Error};
use quorate_testkit::{PATIENCE, soon, until};
use tokio::sync::mpsc::unbounded_channel;

use super::server;

#[tokio::test]
async fn workers_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let builder = Client::builder().recover_lost_replies(false);
    let client = builder.connect(&servers).await.unwrap();
    soon("the cluster", Box::pin(cluster(&client)))
        .await
        .unwrap();
}

async fn cluster(client: &Client) -> Result<(), Error> {
    let cluster = Cluster::new(client, "/cluster");
    cluster.add_task("region").await?;
    let master = cluster
        .master("host-1")
        .grace_period(Duration::from_millis(100))
        .drain_expiry(Duration::from_millis(100));
    tokio::select! {
        error = master.run() => Err(error),
        outcome = operate(&cluster) => outcome,
    }
}

async fn operate(cluster: &Cluster) -> Result<(), Error> {
    let (flush, mut flushed) = unbounded_channel();
    let handler = async move |task: ServedTask| {
        task.ready();
        task.revoked().await;
        flush.send(task.fencing_token())
    };
    let start = async |id: &str| {
        Worker::start(cluster, &WorkerInfo::new(id), PATIENCE, handler.clone()).await
    };
    let owners = cluster.owners().await?;
    let token_of = async |id: &str| {
        let owner = || owners.get("region").filter(|owner| owner.id == id);
        until(id, async || owner().is_some()).await;
        owner().unwrap().fencing_token
    };

    let first = start("first").await?;
    let token = token_of("first").await;
    assert_eq!(cluster.tasks().await?["region"].fencing_token, token);
    let ended = first.task("region").unwrap().ended();
    let _second = start("second").await?;
    first.shutdown(PATIENCE).await?;
    first.stopped().await?;
    ended.await;
    assert_eq!(Some(flushed.try_recv().unwrap()), token);
    assert!(token_of("second").await > token);

    let third = start("third").await?;
    cluster.drain_worker("third").await?;
    third.shutdown(PATIENCE).await?;
    until("the end of the drain", async || {
        cluster.overview().await.unwrap().drained.is_empty()
    })
    .await;
    Ok(())
}
