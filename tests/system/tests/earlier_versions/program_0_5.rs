//! The release 0.5.0: what it added to the client, the recipes and the server.

use std::time::{Duration, UNIX_EPOCH};

use futures::TryStreamExt;
use quorate_recipes::client::path;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::toolkit::{self, Ephemeral, Requests};
use quorate_recipes::{Client, Config, CreateMode, Error, Lock, Result};
use quorate_server::{Role, Server};
use quorate_testkit::ports::free_port;
use quorate_testkit::{PATIENCE, assert_matches, soon, until};
use tokio::time::Instant;

use super::server;

#[tokio::test]
async fn embedded_member_serves_its_application() {
    let data = tempfile::tempdir().unwrap();
    let member = format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port());
    let config = quorate_server::config::Config::embedded(1, [member], data.path());
    let server = Server::start(config.await.unwrap()).await.unwrap();
    assert_eq!(server.serving(PATIENCE).await.unwrap(), Role::Leader);
    assert_eq!(server.role(), Some(Role::Leader));
    let client = Client::connect(&server.connect_string()).await.unwrap();
    soon("the config", config_changes(&client)).await.unwrap();
    let closed = server.shutdown_after(client.close()).await;
    closed.unwrap().unwrap();
}

#[tokio::test]
async fn client_and_recipes_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let margin = Duration::from_secs(1);
    let builder = Client::builder().guard_margin(margin);
    let client = builder.connect(&servers).await.unwrap();
    assert_eq!(client.guard_margin(), margin);
    soon("the subtree", subtree(&client)).await.unwrap();
    soon("the lock", Box::pin(lock(&client))).await.unwrap();
    soon("the toolkit", Box::pin(own_recipe(&client)))
        .await
        .unwrap();
    soon("the cluster", Box::pin(cluster(&client)))
        .await
        .unwrap();
}

/// A watcher that was busy continues with the latest value that its client has seen.
async fn config_changes(client: &Client) -> Result<()> {
    let config = Config::<u32>::new(client, "/limit");
    config.set(&0).await?;
    let mut values = config.watch();
    assert_eq!(values.try_next().await?.flatten().unwrap().value, 0);
    for value in 1..=3 {
        config.set(&value).await?;
    }
    assert_eq!(values.try_next().await?.flatten().unwrap().value, 3);
    Ok(())
}

async fn subtree(client: &Client) -> Result<()> {
    let file = format!("/files/2026/{}", path::escape("docs/report.pdf"));
    let created = client.create_with_parents(&file, "", CreateMode::Persistent);
    assert_eq!(created.await?.path, "/files/2026/docs%2Freport.pdf");
    client.delete_recursive("/files").await?;
    assert_eq!(client.exists("/files").await?, None);
    Ok(())
}

async fn lock(client: &Client) -> Result<()> {
    let lock = Lock::new(client, "/lock");
    let first = lock.run(async |guard| guard.fencing_token()).await?;
    let second = lock.run(async |guard| guard.fencing_token()).await?;
    assert!(second > first);
    Ok(())
}

async fn own_recipe(client: &Client) -> Result<()> {
    let requests = Requests::new(client);
    let started = Instant::now();
    let builder = Ephemeral::builder(client).data("first");
    let owner = builder.try_create("/owner").await?.unwrap();
    assert!(builder.try_create("/owner").await?.is_none());
    assert!(requests.set(owner.path(), "second").await?);
    let read = requests.in_any_session(|| requests.get("/owner"));
    assert_eq!(read.await?.unwrap().0, "second");

    let guard = owner.into_guard().await?;
    toolkit::record_grant(&guard, "owner", started);
    let free = || requests.wait_until("/owner", |found| found.is_none().then_some(()));
    let attempt = requests.timeout("/owner", Duration::ZERO, free());
    assert_matches!(attempt.await, Err(Error::TimedOut { .. }));
    drop(guard);
    free().await?;

    let member = builder.create_in("/members").await?;
    let first = |names: &[String]| names.first().cloned();
    let name = requests.wait_for_children("/members", first).await?;
    assert_eq!(member.path(), format!("/members/{name}"));
    drop(member);
    assert!(requests.children("/members").await?.is_empty());
    assert!(toolkit::now(client) > UNIX_EPOCH);
    Ok(())
}

async fn cluster(client: &Client) -> Result<()> {
    let cluster = Cluster::new(client, "/cluster");
    cluster.add_task("region").await?;
    let master = tokio::spawn(cluster.master("host-1").run());
    let handler = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Ok::<_, Error>(())
    };
    let info = WorkerInfo::new("first").min_ready(Duration::from_millis(50));
    assert_eq!(info.min_ready_millis, 50);
    let worker = Worker::start(&cluster, &info, PATIENCE, handler).await?;
    until("the assignment", async || worker.task("region").is_some()).await;
    assert!(cluster.overview().await?.backoffs.is_empty());
    master.abort();
    Ok(())
}
