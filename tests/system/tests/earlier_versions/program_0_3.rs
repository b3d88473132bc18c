//! The release 0.3.0: what it added to the recipes.

use std::time::Duration;

use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{
    Client, Election, Error, FencingToken, Instance, Job, NameService, Partitioner, Pick, Queue,
    Resolver,
};
use quorate_testkit::{PATIENCE, soon, until};
use tokio::sync::Notify;

use super::server;

#[tokio::test]
async fn recipes_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let client = Client::connect(&servers).await.unwrap();
    soon("the queue", Box::pin(queue(&client))).await.unwrap();
    soon("the guards", Box::pin(guards(&client))).await.unwrap();
    soon("the job", Box::pin(job(&client))).await.unwrap();
    soon("the service", Box::pin(service(&client)))
        .await
        .unwrap();
    soon("the cluster", Box::pin(cluster(&client)))
        .await
        .unwrap();
}

async fn queue(client: &Client) -> Result<(), Error> {
    let queue = Queue::<u32>::new(client, "/queue").data("host-1");
    let failed = Queue::new(client, "/failed");
    for number in 1..=3 {
        queue.put(&number).await?;
    }
    queue.take().await?.release().await?;
    queue.take().await?.requeue().await?;
    queue.take().await?.move_to(&failed).await?;
    let (payloads, item) = queue.take_timeout(PATIENCE).await?.into_parts();
    assert_eq!(payloads, [3]);
    item.done().await?;
    assert_eq!((queue.pop().await?, failed.pop().await?), (1, 2));
    Ok(())
}

async fn guards(client: &Client) -> Result<(), Error> {
    let election = Election::new(client, "/election");
    let leadership = election.campaign().await?;
    let token: FencingToken = leadership.fencing_token().to_string().parse().unwrap();
    assert_eq!(token, leadership.fencing_token());
    leadership.release().await?;
    assert!(election.leader().await?.is_none());

    let share = Partitioner::new(client, "/shards", ["a"])
        .join("host-1")
        .await?;
    until("the share", async || share.guards().contains_key("a")).await;
    let guards = share.guards();
    share.leave().await?;
    guards["a"].revoked().await;
    Ok(())
}

async fn job(client: &Client) -> Result<(), Error> {
    let job = Job::new(client, "/job");
    let (mut runs, done) = (0, Notify::new());
    let schedule = job.every_mut(Duration::from_millis(100), async |_| {
        runs += 1;
        if runs == 2 {
            done.notify_one();
        }
    });
    tokio::select! {
        error = schedule => Err(error),
        () = done.notified() => Ok(()),
    }
}

async fn service(client: &Client) -> Result<(), Error> {
    let services = NameService::new(client, "/services");
    let _registration = services.register(&Instance::named("db").port(5432)).await?;
    let resolver: Resolver = services.resolver("db", Pick::RoundRobin);
    resolver.clone().ready().await?;
    assert_eq!(resolver.pick().unwrap().port, Some(5432));
    Ok(())
}

async fn cluster(client: &Client) -> Result<(), Error> {
    let cluster = Cluster::new(client, "/cluster");
    cluster.add_task("region").await?;
    let master = cluster
        .master("host-1")
        .grace_period(Duration::from_millis(100))
        .max_moves(1);
    tokio::select! {
        error = master.run() => Err(error),
        outcome = operate(&cluster) => outcome,
    }
}

async fn operate(cluster: &Cluster) -> Result<(), Error> {
    let handler = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Ok::<_, Error>(())
    };
    let owners = cluster.owners().await?;
    let opens_on = async |id: &str| {
        until(id, async || {
            owners.get("region").is_some_and(|owner| owner.id == id)
        })
        .await;
    };
    let first = Worker::join(cluster, &WorkerInfo::new("first")).await?;
    let _serving = first.serve(handler);
    opens_on("first").await;
    let second = Worker::join(cluster, &WorkerInfo::new("second")).await?;
    let serving = second.serve(handler);
    cluster.move_task("region", "second").await?;
    opens_on("second").await;
    cluster.drain_worker("second").await?;
    opens_on("first").await;
    cluster.undrain_worker("second").await?;
    opens_on("second").await;
    second.leave();
    serving.await?;
    opens_on("first").await;
    Ok(())
}
