//! The release 0.8.0: what it added to the recipes.

use std::time::Duration;

use quorate_recipes::toolkit::{Requests, WaitLog};
use quorate_recipes::{Client, CreateMode, Error, Result, Semaphore};
use quorate_testkit::{PATIENCE, assert_matches, soon};
use tokio::sync::Notify;

use super::server;

#[tokio::test]
async fn recipes_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let client = Client::connect(&servers).await.unwrap();
    soon("the permits", Box::pin(several_permits(&client)))
        .await
        .unwrap();
    soon("the decision", Box::pin(logged_wait(&client)))
        .await
        .unwrap();
}

async fn several_permits(client: &Client) -> Result<()> {
    let semaphore = Semaphore::new(client, "/semaphore", 3);
    // A timeout does not fail on free permits.
    let two = semaphore.acquire_many_timeout(2, Duration::ZERO).await?;
    assert_eq!(two.guards().len(), 2);

    let brief = Duration::from_millis(50);
    let too_many = semaphore.acquire_many_timeout(2, brief).await;
    assert_matches!(too_many, Err(Error::TimedOut { .. }));
    // The call that timed out has kept no permit.
    let third = semaphore.acquire_timeout(PATIENCE).await?;
    third.release().await?;

    two.release().await?;
    let all = semaphore.acquire_many_timeout(3, PATIENCE).await?;
    assert_eq!(all.guards().len(), 3);
    all.release().await
}

/// Runs an application's own recipe, which reports what it waits for.
async fn logged_wait(client: &Client) -> Result<()> {
    let is_waiting = Notify::new();
    let log = WaitLog::new(client, "vote", "/decision");
    let decision = Requests::new(client).wait_until("/decision", |znode| {
        if znode.is_none() {
            log.waits_for("the coordinator to decide");
            is_waiting.notify_one();
        }
        znode.map(|(data, _)| data.to_vec())
    });
    let decide = async {
        is_waiting.notified().await;
        let create = client.create("/decision", "commit", CreateMode::Persistent);
        create.await.unwrap();
    };
    let (decision, ()) = tokio::join!(decision, decide);
    assert_eq!(decision?, b"commit");
    Ok(())
}
