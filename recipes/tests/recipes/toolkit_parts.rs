//! The public toolkit.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::toolkit::{Ephemeral, Requests};
use quorate_recipes::{Client, Error, Guard, Lock, LostReason, client};
use quorate_testkit::{soon, until};
use tokio::join;

use crate::support::{
    LONG, OPERATIONS, PATH, children, connect, dropped_at_every_await, expire, nothing_left,
    one_client, relayed, relayed_and_direct, with_every_fault,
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
        guards.push(lock.try_acquire().await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_that_is_bound_to_an_expired_session_yields() {
    let (server, client) = one_client().await;
    let expired = client.this_session();
    expire(&server, client.session().unwrap()).await;
    until("the expiry", async || expired.state().is_over()).await;
    let mut attempts = 0;
    let retrying = Requests::new(&client).in_any_session(|| {
        attempts += 1;
        assert!(attempts < 100, "the retries block the runtime");
        Requests::new(&expired).get(PATH)
    });
    assert!(retrying.now_or_never().is_none());
}

/// On one thread, the cleanup cannot end before the read is first polled.
#[tokio::test]
async fn read_of_a_dropped_sequential_znode_waits_for_its_deletion() {
    let (_server, relay, client) = relayed().await;
    let znode = Ephemeral::builder(&client).create_in(PATH).await.unwrap();
    let path = znode.path().to_owned();
    drop(znode);
    let mut read = pin!(Requests::new(&client).get(&path));
    assert!(read.as_mut().now_or_never().is_none());
    client.sync("/").await.unwrap();
    // A read that is sent earlier would overtake a delete that has to be retried.
    assert_eq!(relay.traffic().requests(OpCode::GetData), 0);
    assert_eq!(read.await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn timeout_limits_a_wait_inside_an_inner_timeout() {
    let (_server, client) = one_client().await;
    let (requests, lock) = (Requests::new(&client), Lock::new(&client, PATH));
    let hour = Duration::from_secs(3_600);
    let nested = || {
        let inner = requests.timeout(PATH, hour, lock.acquire_timeout(hour));
        requests.timeout(PATH, Duration::ZERO, inner)
    };
    let _held = nested().await.unwrap();
    // Pings alone would leave the timeout to conclude that the server is unresponsive.
    let responses = async {
        loop {
            client.sync("/").await.unwrap();
        }
    };
    tokio::select! {
        outcome = tokio::time::timeout(LONG / 2, nested()) => {
            assert_matches!(outcome, Ok(Err(Error::TimedOut { within: Duration::ZERO, .. })));
        }
        () = responses => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn detach_deletes_ephemerals() {
    let (server, other) = one_client().await;
    let client = connect(&server.address().to_string(), Duration::from_secs(20)).await;
    let znodes = Ephemeral::builder(&client);
    let sequential = znodes.create_in(PATH).await.unwrap();
    let fixed = znodes.try_create(&format!("{PATH}/a")).await.unwrap();
    client.detach().await.unwrap();
    let left = Requests::new(&other).children(PATH).await.unwrap();
    assert_eq!(left, [""; 0]);
    for znode in [sequential, fixed.unwrap()] {
        let guard = znode.into_guard().await;
        assert_matches!(guard, Err(Error::Client(client::Error::Closed)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_data_is_stored_unchanged() {
    let (_server, client) = one_client().await;
    let data = [b' ', 0xff, 1];
    let znodes = Ephemeral::builder(&client).data(data);
    let stored = async |znode: Ephemeral| client.get_data(znode.path()).await.unwrap().0;
    let sequential = stored(znodes.create_in(PATH).await.unwrap()).await;
    assert_eq!(sequential[..], data);
    let fixed = stored(znodes.try_create("/a").await.unwrap().unwrap()).await;
    assert_eq!(fixed[..fixed.len() - 37], data);
}
