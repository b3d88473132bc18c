//! The release 0.6.0: what it added to the client and the recipes.

use std::future::pending;
use std::time::Duration;

use quorate_recipes::client::{Acl, Perms};
use quorate_recipes::toolkit::Requests;
use quorate_recipes::{
    Client, Config, Counter, Error, Lock, Replica, ReplicaError, Result, RwLock, Security,
    Semaphore,
};
use quorate_testkit::ports::free_port;
use quorate_testkit::{PATIENCE, assert_matches, soon};
use tempfile::tempdir;

use super::server;

#[tokio::test]
async fn replica_serves_its_application_across_a_restart() {
    let data = tempdir().unwrap();
    let backups = tempdir().unwrap();
    let host = format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port());
    let security = Security::password("the password of the program");
    let builder = Replica::builder([host], data.path(), security)
        .client(|client| client.session_timeout(Duration::from_secs(20)));

    let replica = soon("the start", builder.clone().start()).await.unwrap();
    assert!(replica.is_ready());
    assert!(replica.metrics().contains("quorate_server_"));
    assert_eq!(count_start(&replica).await, 1);
    assert!(replica.backup(backups.path()).await.unwrap().is_file());
    replica.shutdown().await.unwrap();
    assert!(!replica.is_ready());

    let run = builder.run(pending::<()>(), async |replica| {
        assert_eq!(count_start(&replica).await, 2);
        Err("the work has failed")
    });
    let outcome = soon("the work", Box::pin(run)).await;
    assert_matches!(outcome, Err(ReplicaError::Work(_)));
}

#[tokio::test]
async fn client_and_recipes_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let directory = tempdir().unwrap();
    let file = directory.path().join("session");
    let builder = Client::builder().session_file(&file);
    let client = builder.connect(&servers).await.unwrap();
    assert!(file.is_file());
    soon("the clone", Box::pin(cloned_guard(&client)))
        .await
        .unwrap();
    soon("the writes", Box::pin(fenced_writes(&client)))
        .await
        .unwrap();
    soon("the revocations", Box::pin(revocations(&client)))
        .await
        .unwrap();
    soon("the toolkit", Box::pin(toolkit(&client)))
        .await
        .unwrap();
}

async fn count_start(replica: &Replica) -> i64 {
    let starts = Counter::new(replica.client(), "/starts");
    starts.add(1).await.unwrap()
}

async fn cloned_guard(client: &Client) -> Result<()> {
    let lock = Lock::new(client, "/lock");
    let guard = lock.acquire().await?;
    let token = guard.fencing_token();
    let clone = guard.clone();
    drop(guard);
    let attempt = lock.acquire_timeout(Duration::from_millis(50)).await;
    assert_matches!(attempt, Err(Error::TimedOut { .. }));
    assert_eq!(clone.run(async |it| it.fencing_token()).await?, token);
    assert!(lock.try_acquire().await?.is_some());
    Ok(())
}

async fn fenced_writes(client: &Client) -> Result<()> {
    let guard = Lock::new(client, "/fence").acquire().await?;
    let config = Config::<u32>::new(client, "/config").fenced_by(&guard);
    let counter = Counter::new(client, "/counter").fenced_by(&guard);
    config.set(&1).await?;
    assert_eq!(counter.add(1).await?, 1);
    guard.release().await?;
    assert_matches!(config.set(&2).await, Err(Error::Lost { .. }));
    assert_matches!(counter.add(1).await, Err(Error::Lost { .. }));
    Ok(())
}

async fn revocations(client: &Client) -> Result<()> {
    let semaphore = Semaphore::new(client, "/semaphore", 2);
    let permit = semaphore.acquire_timeout(PATIENCE).await?;
    assert!(semaphore.revoke().await?);
    permit.run(async |it| it.revoked().await).await?;
    assert!(!semaphore.revoke().await?);

    let lock = RwLock::new(client, "/rwlock");
    let writer = lock.write().await?;
    assert!(lock.revoke().await?);
    writer.run(async |it| it.revoked().await).await
}

async fn toolkit(client: &Client) -> Result<()> {
    let acl = [Acl::world(Perms::ALL)];
    let requests = Requests::new(client);
    assert!(requests.create("/own", "first", &acl).await?);
    assert!(!requests.create("/own", "second", &acl).await?);
    assert!(requests.delete("/own").await?);
    assert!(!requests.delete("/own").await?);
    Ok(())
}
