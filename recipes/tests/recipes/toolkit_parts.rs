//! The public toolkit.

use std::time::Duration;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::toolkit::{Ephemeral, Requests};
use quorate_recipes::{Client, Error, Guard, Lock, LostReason, client};
use quorate_testkit::{assert_matches, soon};
use tokio::join;

use crate::support::{
    OPERATIONS, PATH, children, dropped_at_every_await, expire, nothing_left, one_client, relayed,
    relayed_and_direct, with_every_fault,
};

/// A fair lock, as an application would write it from the guide.
async fn take_a_number(client: &Client) -> Result<Guard, Error> {
    let ticket = Ephemeral::builder(client).create_in(PATH).await?;
    let number = |name: &str| name[name.len() - 10..].to_owned();
    let own = number(ticket.path());
    let is_first = |names: &[String]| names.iter().all(|it| number(it) >= own).then_some(());
    Requests::new(client)
        .wait_for_children(PATH, is_first)
        .await?;
    ticket.into_guard().await
}

#[tokio::test(flavor = "multi_thread")]
async fn own_lock_excludes_times_out_and_reports_its_loss() {
    let (_server, client) = one_client().await;
    let first = take_a_number(&client).await.unwrap();
    let second = Requests::new(&client).timeout(PATH, Duration::ZERO, take_a_number(&client));
    assert_matches!(second.await, Err(Error::TimedOut { .. }));
    assert_eq!(
        Requests::new(&client).children(PATH).await.unwrap().len(),
        1
    );
    client.delete(first.node(), None).await.unwrap();
    assert_eq!(
        soon("the loss", first.lost()).await,
        LostReason::NodeDeleted
    );
    let second = take_a_number(&client).await.unwrap();
    assert!(second.fencing_token() > first.fencing_token());
}

#[tokio::test(flavor = "multi_thread")]
async fn ephemeral_is_created_once_and_never_leaks() {
    let (_server, relay, client) = relayed().await;
    dropped_at_every_await(&client, async || take_a_number(&client).await).await;
    with_every_fault(&relay, &OPERATIONS, async |_| {
        let guard = take_a_number(&client).await.unwrap();
        assert_eq!(children(&client, PATH).await.len(), 1);
        drop(guard);
        nothing_left(&client).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ephemeral_of_an_expired_session_gives_no_guard() {
    let (server, client) = one_client().await;
    let znode = Ephemeral::builder(&client).create_in(PATH).await.unwrap();
    expire(&server, client.session().unwrap()).await;
    let gone = Requests::new(&client).wait_until(znode.path(), |it| it.is_none().then_some(()));
    soon("the deletion", gone).await.unwrap();
    assert!(
        znode
            .into_guard()
            .await
            .unwrap_err()
            .is_survived_by(&client)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_follows_a_znode_from_before_its_creation_across_sessions() {
    let (server, relay, client, other) = relayed_and_direct().await;
    let requests = Requests::new(&client);
    assert_eq!(requests.get("/a").await.unwrap(), None);
    assert!(!requests.set("/a", "x").await.unwrap());
    let is_ready = requests.wait_until("/a", |znode| {
        let (data, stat) = znode?;
        (data == b"ready").then_some(stat.version)
    });
    let change = async {
        relay.until(|it| it.answers(OpCode::Exists) > 0).await;
        expire(&server, client.session().unwrap()).await;
        other.create("/a", "", Persistent).await.unwrap();
        assert!(Requests::new(&other).set("/a", "ready").await.unwrap());
    };
    assert_eq!(join!(soon("the data", is_ready), change).0.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn escaped_keys_do_not_block_each_other() {
    let (_server, client) = one_client().await;
    let mut guards = Vec::new();
    for key in [
        "docs/2026/report",
        "docs",
        "",
        "..",
        "https://example.org/?q=\u{1f600}",
    ] {
        let lock = Lock::new(&client, format!("/locks/{}", client::path::escape(key)));
        guards.push(lock.try_acquire().await.unwrap().unwrap());
    }
}
