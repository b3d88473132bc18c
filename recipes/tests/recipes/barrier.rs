//! The barrier.

use std::assert_matches;
use std::time::Duration;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::OPEN_ACL;
use quorate_recipes::toolkit::Requests;
use quorate_recipes::{Acl, Barrier, Error, Outcome, Perms};
use quorate_testkit::relay::{Fault, Relay};
use quorate_testkit::{soon, spawn, spawn_with, until};

use crate::support::{
    LONG, OPERATIONS, PATH, expire, losing_a_delete, one_client, queued, relayed,
    relayed_and_direct, set_acl, two_clients, with_every_fault,
};

#[tokio::test(flavor = "multi_thread")]
async fn barrier_blocks_all_waiters_until_opened() {
    const WAITERS: usize = 100;
    let (server, relay, client) = relayed().await;
    let barrier = Barrier::new(&client, PATH);
    soon("an open barrier", barrier.wait()).await.unwrap();
    barrier.close().await.unwrap();
    barrier.close().await.unwrap();
    assert!(barrier.is_closed().await.unwrap());
    let waiting: Vec<_> = (0..WAITERS)
        .map(|_| spawn_with!(barrier, barrier.wait().await))
        .collect();
    // The wait at the open barrier has read it too.
    queued(&relay, WAITERS + 1).await;
    let late = barrier.wait_timeout(Duration::from_millis(50)).await;
    assert_matches!(late, Err(Error::TimedOut { .. }));
    // Waiters survive a connection loss, even if the barrier opens meanwhile.
    relay.cut();
    let operator = server.client(LONG).await;
    Barrier::new(&operator, PATH).open().await.unwrap();
    Barrier::new(&operator, PATH).open().await.unwrap();
    assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
    relay.heal();
    for waiting in waiting {
        soon("the opening", waiting).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_lets_a_connected_waiter_pass_a_brief_opening() {
    let (_server, relay, client) = relayed().await;
    let barrier = Barrier::new(&client, PATH);
    barrier.close().await.unwrap();
    let waiting = spawn_with!(barrier, barrier.wait().await);
    queued(&relay, 1).await;
    // In one transaction, the opening is too brief for any read to see it.
    let opened = client.transaction().delete(PATH, None);
    opened.create(PATH, "", Persistent).commit().await.unwrap();
    soon("the opening", waiting).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_opens_when_its_holder_crashes() {
    let (server, owner, client) = two_clients().await;
    let held = Barrier::new(&owner, PATH).close_while_held().await.unwrap();
    let barrier = Barrier::new(&client, PATH);
    assert_matches!(barrier.close_while_held().await, Err(Error::Busy { .. }));
    let waiting = spawn(async move { barrier.wait().await });
    expire(&server, owner.session().unwrap()).await;
    soon("the opening", waiting).await.unwrap().unwrap();
    drop(held);
}

/// A follower that lags would otherwise show a closed barrier as open.
#[tokio::test(flavor = "multi_thread")]
async fn barrier_syncs_before_it_reports_that_it_is_open() {
    let (_server, relay, client) = relayed().await;
    let barrier = Barrier::new(&client, PATH);
    let syncs = || relay.traffic().requests(OpCode::Sync);
    let before = syncs();
    soon("an open barrier", barrier.wait()).await.unwrap();
    assert!(syncs() > before);
    let before = syncs();
    assert!(!barrier.is_closed().await.unwrap());
    assert!(syncs() > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_znode_has_the_configured_data_and_acl() {
    let (_server, client) = one_client().await;
    let acl = [Acl::world(Perms::READ | Perms::ADMIN)];
    let barrier = |path| Barrier::new(&client, path).data("host").acl(acl.clone());
    barrier("/closed").close().await.unwrap();
    let _held = barrier("/held").close_while_held().await.unwrap();
    for path in ["/closed", "/held"] {
        // A guard appends a unique id to the data.
        let (data, _) = client.get_data(path).await.unwrap();
        assert!(data.starts_with(b"host"), "{path}: {data:?}");
        assert_eq!(client.get_acl(path).await.unwrap().0, acl, "{path}");
    }
}

/// The retried delete would otherwise open the barrier after `close` has returned.
#[tokio::test(flavor = "multi_thread")]
async fn barrier_close_waits_for_the_rejected_delete_of_a_guard() {
    let (_server, client) = one_client().await;
    let barrier = Barrier::new(&client, "/barriers/gate");
    let held = barrier.close_while_held().await.unwrap();
    let without_delete = [Acl::world(Perms::READ | Perms::CREATE | Perms::ADMIN)];
    set_acl(&client, "/barriers", &without_delete).await;
    drop(held);
    let requests = Requests::new(&client);
    let closing = requests.timeout(barrier.path(), Duration::ZERO, barrier.close());
    assert_matches!(closing.await, Err(Error::TimedOut { .. }));

    set_acl(&client, "/barriers", OPEN_ACL).await;
    soon("the close", barrier.close()).await.unwrap();
    let znode = client.exists(barrier.path()).await.unwrap().unwrap();
    assert_eq!(znode.ephemeral_owner, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let barrier = Barrier::new(&client, PATH);
    with_every_fault(&relay, &OPERATIONS, async |_| {
        barrier.close().await.unwrap();
        assert!(barrier.is_closed().await.unwrap());
        barrier.open().await.unwrap();
        barrier.wait().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_open_is_not_repeated_after_a_lost_reply() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let closed = Barrier::new(&operator, PATH);
    closed.close().await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::Delete));
    let opening = spawn(async move { Barrier::new(&client, PATH).open().await });
    soon("the opening", closed.wait()).await.unwrap();
    closed.close().await.unwrap();
    soon("its end", opening).await.unwrap().unwrap();
    assert!(!relay.withdraw_faults());
    assert!(closed.is_closed().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_open_is_not_repeated_without_reply_recovery() {
    let (server, operator) = one_client().await;
    let closed = Barrier::new(&operator, PATH);
    closed.close().await.unwrap();
    let relay = Relay::to(server.address());
    let client = losing_a_delete(&relay).await;
    let opening = spawn(async move { Barrier::new(&client, PATH).open().await });
    relay
        .until(|traffic| traffic.answers(OpCode::Delete) == 1)
        .await;
    closed.close().await.unwrap();
    relay.withdraw_faults();
    soon("its end", opening).await.unwrap().unwrap();
    assert!(closed.is_closed().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_open_recovers_its_outcome_after_session_expiry() {
    let (server, relay, client, operator) = relayed_and_direct().await;
    let closed = Barrier::new(&operator, PATH);
    closed.close().await.unwrap();
    let session = client.session().unwrap();
    relay.inject(Fault::LoseReply(OpCode::Delete));
    // Keep the client from learning the outcome before its session expires.
    for _ in 0..1000 {
        relay.inject(Fault::LoseRequest(OpCode::Multi));
    }
    let opening = spawn(async move { Barrier::new(&client, PATH).open().await });
    soon("the opening", closed.wait()).await.unwrap();
    // The relay has dropped the reply.
    relay
        .until(|traffic| traffic.answers(OpCode::Delete) == 1)
        .await;
    expire(&server, session).await;
    let outcome = soon("its end", opening).await.unwrap();
    if server.replays_replies() {
        outcome.unwrap();
    } else {
        assert_eq!(outcome.unwrap_err().outcome(), Outcome::Unknown);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_close_is_not_repeated_after_a_lost_reply() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let opened = Barrier::new(&operator, PATH);
    Barrier::new(&client, PATH).close().await.unwrap();
    opened.open().await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::Multi));
    let closing = spawn(async move { Barrier::new(&client, PATH).close().await });
    until("a closed barrier", async || {
        opened.is_closed().await.unwrap()
    })
    .await;
    opened.open().await.unwrap();
    soon("its end", closing).await.unwrap().unwrap();
    assert!(!relay.withdraw_faults());
    assert!(!opened.is_closed().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_open_with_a_receipt_needs_no_read_and_is_not_repeated() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let (barrier, other) = (Barrier::new(&client, PATH), Barrier::new(&operator, PATH));
    barrier.close().await.unwrap();
    let reads = relay.traffic().requests(OpCode::Exists);
    relay.inject(Fault::LoseReply(OpCode::Multi));
    let opening = spawn_with!(barrier, barrier.open().await);
    soon("the opening", other.wait()).await.unwrap();
    other.close().await.unwrap();
    soon("its end", opening).await.unwrap().unwrap();
    assert!(!relay.withdraw_faults());
    assert_eq!(relay.traffic().requests(OpCode::Exists), reads);
    assert!(other.is_closed().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_close_fails_while_a_guard_could_open_it() {
    let (_server, client, other) = two_clients().await;
    let guard = Barrier::new(&other, PATH).close_while_held().await.unwrap();
    let barrier = Barrier::new(&client, PATH);
    assert_matches!(barrier.close().await, Err(Error::Busy { .. }));
    drop(guard);
    soon("an open barrier", barrier.wait()).await.unwrap();
    barrier.close().await.unwrap();
    assert!(barrier.is_closed().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn open_leaves_a_barrier_to_its_guard() {
    let (_server, client, other) = two_clients().await;
    let guard = Barrier::new(&client, PATH).close_while_held().await;
    let barrier = Barrier::new(&other, PATH);
    assert_matches!(barrier.open().await, Err(Error::Busy { .. }));
    guard.unwrap().release().await.unwrap();
    // A close leaves a receipt, with which an open does not read first.
    barrier.close().await.unwrap();
    barrier.open().await.unwrap();
    let _guard = Barrier::new(&client, PATH).close_while_held().await;
    assert_matches!(barrier.open().await, Err(Error::Busy { .. }));
    assert!(barrier.is_closed().await.unwrap());
}
