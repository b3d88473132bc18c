//! The release 0.7.0: what it added to the recipes.

use std::fs;
use std::time::Duration;

use futures::StreamExt;
use quorate_recipes::{
    Bytes, Client, Counter, CreateMode, Error, Instance, JsonValue, Lock, NameService,
    ReentrantLock, Replica, ReplicaError, Result, Security, ServerError, Stat, Stream, Transaction,
    TransactionResult,
};
use quorate_testkit::ports::free_port;
use quorate_testkit::{PATIENCE, assert_matches, soon};
use tempfile::tempdir;

use super::server;

#[tokio::test]
async fn recipes_keep_their_behaviour() {
    let (_server, servers) = server().await;
    let client = Client::connect(&servers).await.unwrap();
    soon("the lock", Box::pin(reentrant_timeout(&client)))
        .await
        .unwrap();
    soon("the types", Box::pin(reexported_types(&client)))
        .await
        .unwrap();
}

#[tokio::test]
async fn unlisted_replica_joins_with_its_own_session_file() {
    let directory = tempdir().unwrap();
    let hosts = [address()];
    let builder = |name| Replica::builder(&hosts, directory.path().join(name), Security::none());
    let voter = soon("the voter", builder("voter").start()).await.unwrap();
    let file = directory.path().join("session");
    let unlisted = builder("unlisted")
        .address(address())
        .client(|client| client.session_file(&file));
    let unlisted = soon("the replica", unlisted.start()).await.unwrap();
    assert!(file.is_file());

    let count = async |replica: &Replica| Counter::new(replica.client(), "/count").add(1).await;
    assert_eq!(count(&unlisted).await.unwrap(), 1);
    unlisted.shutdown().await.unwrap();
    // The quorum does not need the unlisted replica.
    assert_eq!(soon("the write", count(&voter)).await.unwrap(), 2);
    voter.shutdown().await.unwrap();
}

#[tokio::test]
async fn replica_reports_the_error_of_its_member() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("not-a-directory");
    fs::write(&file, "").unwrap();
    let start = Replica::builder([address()], file, Security::none()).start();
    let Err(ReplicaError::Member(error)) = soon("the start", start).await else {
        panic!("the member must fail");
    };
    let error: &ServerError = &error;
    assert!(error.to_string().contains("not-a-directory"), "{error}");
}

fn address() -> String {
    format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port())
}

async fn reentrant_timeout(client: &Client) -> Result<()> {
    let lock = ReentrantLock::new(Lock::new(client, "/lock"));
    // A timeout does not fail on a free lock.
    let outer = lock.acquire_timeout("a", Duration::ZERO).await?;
    let inner = lock.acquire_timeout("a", Duration::ZERO).await?;
    let other = lock.acquire_timeout("b", Duration::from_millis(50)).await;
    assert_matches!(other, Err(Error::TimedOut { .. }));
    drop(inner);
    drop(outer);
    lock.acquire_timeout("b", PATIENCE).await.map(drop)
}

async fn reexported_types(client: &Client) -> Result<()> {
    let transaction: Transaction = client.transaction();
    let create = transaction.create("/znode", "data", CreateMode::Persistent);
    let results = create.commit().await?;
    assert_matches!(&results[0], TransactionResult::Created { .. });
    let (data, stat): (Bytes, Stat) = client.get_data("/znode").await?;
    assert_eq!(data, "data");
    assert_eq!(stat.version, 0);

    let services = NameService::new(client, "/services");
    let instance = Instance::named("db").payload(JsonValue::from(7));
    services.publish(&instance).await?;
    let found: Vec<Instance<JsonValue>> = first(services.watch("db")).await?;
    assert_eq!(found[0].payload, instance.payload);
    Ok(())
}

async fn first<T>(mut stream: impl Stream<Item = T> + Unpin) -> T {
    stream.next().await.unwrap()
}
