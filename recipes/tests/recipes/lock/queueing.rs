//! The wait queue of the lock.

use std::assert_matches;
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Ephemeral, EphemeralSequential};
use quorate_recipes::{Client, Error, Guard, Layout, Lock, client};
use quorate_testkit::relay::{Fault, Relay, Traffic};
use quorate_testkit::{soon, spawn, spawn_with};
use tokio::task::JoinHandle;
use tokio::time::advance;

use crate::clock::with_stopped_clock;
use crate::support::{
    LONG, PATH, Servers, children, connect, contenders, dropped_at_every_await, expire, lock,
    no_orphans, one_client, queued, reconnect, relayed, relayed_and_direct, server, two_clients,
};

fn acquiring(lock: Lock) -> JoinHandle<Result<Guard, Error>> {
    spawn(async move { lock.acquire().await })
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_fifo() {
    let server = server().await;
    let clients = join_all((0..3).map(|_| server.client(LONG))).await;
    let first = lock(&clients[0]).acquire().await.unwrap();
    let mut waiting = Vec::new();
    for n in 0..9 {
        let lock = lock(&clients[n % 3]).data(format!("waiter {n}"));
        waiting.push(acquiring(lock));
        contenders(&clients[0], n + 2).await;
    }
    let listed = lock(&clients[0]).contenders().await.unwrap();
    assert_eq!(listed[0].token, first.fencing_token());
    assert_eq!(listed[0].node, first.node());
    for (n, contender) in listed[1..].iter().enumerate() {
        assert_eq!(contender.data, format!("waiter {n}"));
        let session = clients[n % 3].session().unwrap().id();
        assert_eq!(contender.session, session);
    }
    first.release().await.unwrap();
    for (waiter, contender) in waiting.into_iter().zip(&listed[1..]) {
        let guard = soon("grant", waiter).await.unwrap().unwrap();
        assert_eq!(guard.fencing_token(), contender.token);
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_release_wakes_one_waiter() {
    const WAITERS: usize = 100;
    let server = server().await;
    let relay = Relay::to(server.address());
    let clients = join_all((0..10).map(|_| async { connect(relay.address(), LONG).await })).await;
    let mut guard = lock(&clients[0]).acquire().await.unwrap();
    let mut waiting: Vec<_> = (0..WAITERS)
        .map(|n| acquiring(lock(&clients[n % clients.len()])))
        .collect();
    contenders(&server.client(LONG).await, WAITERS + 1).await;
    queued(&relay, WAITERS).await;
    assert_eq!(relay.traffic().notifications(), 0);
    for released in 1..=WAITERS {
        let lists = relay.traffic().requests(OpCode::GetChildren);
        guard.release().await.unwrap();
        let (granted, _, others) = soon("grant", futures::future::select_all(waiting)).await;
        (guard, waiting) = (granted.unwrap().unwrap(), others);
        // The successor receives two events and needs no listing. The holder receives one.
        assert!(relay.traffic().notifications() <= 3 * released);
        assert_eq!(relay.traffic().requests(OpCode::GetChildren), lists);
    }
    assert_eq!(relay.traffic().requests(OpCode::GetData), WAITERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_cancellation_advances_its_successor() {
    let (server, client) = one_client().await;
    let holder = lock(&client).acquire().await.unwrap();
    let relay = Relay::to(server.address());
    let waiter = connect(relay.address(), LONG).await;
    let impatient = acquiring(lock(&waiter));
    queued(&relay, 1).await;
    let patient = acquiring(lock(&waiter));
    queued(&relay, 2).await;
    impatient.abort();
    // The second waiter now watches the holder.
    queued(&relay, 3).await;
    contenders(&client, 2).await;
    holder.release().await.unwrap();
    drop(soon("grant", patient).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn try_acquire_succeeds_only_on_a_free_lock() {
    let (_server, one, other) = two_clients().await;
    let guard = lock(&one).try_acquire().await.unwrap();
    assert_matches!(lock(&other).try_acquire().await, Err(Error::Busy { .. }));
    // The lock is not reentrant.
    assert_matches!(lock(&one).try_acquire().await, Err(Error::Busy { .. }));
    contenders(&other, 1).await;
    guard.release().await.unwrap();
    drop(lock(&other).try_acquire().await.unwrap());
}

/// A wake-up must not restart the timeout.
#[tokio::test(flavor = "multi_thread")]
async fn acquire_timeout_spans_all_wake_ups() {
    const STEP: Duration = Duration::from_millis(100);
    let server = server().await;
    let relay = Relay::to(server.address());
    with_stopped_clock(async || {
        let client = server.client(LONG).await;
        let _holder = lock(&client).acquire().await.unwrap();
        let mut ahead = Vec::new();
        for n in 0..5 {
            ahead.push(acquiring(lock(&client)));
            contenders(&client, n + 2).await;
        }
        let waiter = connect(relay.address(), LONG).await;
        let waiting = spawn_with!(lock = lock(&waiter), lock.acquire_timeout(STEP * 6).await);
        queued(&relay, 1).await;
        // The predecessors leave one by one, each causing a wake-up.
        for (n, last) in ahead.iter().rev().enumerate() {
            advance(STEP).await;
            last.abort();
            queued(&relay, n + 2).await;
        }
        let instant = Duration::from_millis(1);
        advance(STEP - instant).await;
        waiter.sync("/").await.unwrap();
        assert!(!waiting.is_finished());
        advance(instant).await;
        assert_matches!(waiting.await.unwrap(), Err(Error::TimedOut { .. }));
        contenders(&client, 1).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn acquire_finds_its_znode_after_a_lost_reply() {
    let (_server, relay, client) = relayed().await;
    for fault in [
        Fault::LoseReply(OpCode::Create2),
        Fault::LoseRequest(OpCode::Create2),
        Fault::LoseReply(OpCode::CreateContainer),
        Fault::LoseReply(OpCode::GetChildren),
        Fault::LoseReply(OpCode::Exists),
    ] {
        if fault == Fault::LoseReply(OpCode::CreateContainer) {
            client.delete(PATH, None).await.unwrap();
        }
        relay.inject(fault);
        let guard = soon("grant", lock(&client).acquire()).await.unwrap();
        // The watch on the holder's znode follows the grant.
        relay.until(Traffic::is_through_with_faults).await;
        let names = children(&client, PATH).await;
        assert_eq!(names.len(), 1, "{fault:?}: {names:?}");
        assert!(guard.node().ends_with(&names[0]), "{fault:?}");
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acquire_is_cancel_safe_at_every_await() {
    let (_server, _relay, client, holder) = relayed_and_direct().await;
    for held in [false, true] {
        let _guard = if held {
            Some(lock(&holder).acquire().await.unwrap())
        } else {
            None
        };
        dropped_at_every_await(&client, async || lock(&client).acquire().await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acquire_is_cancel_safe_with_a_create_in_flight() {
    let (_server, relay, client, observer) = relayed_and_direct().await;
    for fault in [
        Fault::LoseReply(OpCode::Create2),
        Fault::LoseRequest(OpCode::Create2),
    ] {
        let before = relay.traffic().requests(OpCode::Create2);
        relay.inject(fault);
        let waiting = acquiring(lock(&client));
        relay.until(Traffic::is_through_with_faults).await;
        waiting.abort();
        let _ = waiting.await;
        // Wherever the future was dropped, the same session can acquire and release the lock.
        let guard = soon("grant", lock(&client).acquire()).await.unwrap();
        guard.release().await.unwrap();
        no_orphans(&observer).await;
        assert!(relay.traffic().requests(OpCode::Create2) > before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_survives_disconnects_and_restarts() {
    let mut server = Servers::start_restartable(Duration::from_secs(2)).await;
    let relay = Relay::to(server.address());
    let (holder, waiter) = (
        server.client(LONG).await,
        connect(relay.address(), LONG).await,
    );
    let guard = lock(&holder).acquire().await.unwrap();
    let waiting = acquiring(lock(&waiter));
    contenders(&holder, 2).await;
    reconnect(&relay, &waiter).await;
    server.restart().await;
    soon("reconnect", holder.connected()).await.unwrap();
    soon("reconnect", waiter.connected()).await.unwrap();
    // The lock is released while the waiter is disconnected.
    relay.cut();
    soon("release", guard.release()).await.unwrap();
    relay.heal();
    let guard = soon("grant", waiting).await.unwrap().unwrap();
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_bound_to_one_session_fails_on_expiry() {
    let server = server().await;
    let relay = Relay::to(server.address());
    let holder = server.client(LONG).await;
    let waiter = connect(relay.address(), LONG).await;
    let _guard = lock(&holder).acquire().await.unwrap();
    let waiting = acquiring(lock(&waiter.this_session()));
    contenders(&holder, 2).await;
    relay.cut();
    expire(&server, waiter.session().unwrap()).await;
    contenders(&holder, 1).await;
    relay.heal();
    let error = soon("error", waiting).await.unwrap().unwrap_err();
    assert!(error.is_session_over());
    assert_matches!(error, Error::Client(client::Error::SessionExpired { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_requeues_after_its_znode_is_deleted() {
    let (_server, client) = one_client().await;
    let guard = lock(&client).acquire().await.unwrap();
    let waiting = acquiring(lock(&client));
    contenders(&client, 2).await;
    let listed = lock(&client).contenders().await.unwrap();
    client.delete(&listed[1].node, None).await.unwrap();
    guard.release().await.unwrap();
    let guard = soon("grant", waiting).await.unwrap().unwrap();
    assert!(guard.fencing_token() > listed[1].token);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_recreates_a_deleted_parent() {
    let (_server, client) = one_client().await;
    let guard = lock(&client).acquire().await.unwrap();
    let waiting = acquiring(lock(&client));
    contenders(&client, 2).await;
    let listed = lock(&client).contenders().await.unwrap();
    let mut everything = client.transaction();
    for contender in listed.iter().rev() {
        everything = everything.delete(&contender.node, None);
    }
    everything.delete(PATH, None).commit().await.unwrap();
    let next = soon("grant", waiting).await.unwrap().unwrap();
    assert!(next.fencing_token() > guard.fencing_token());
    assert!(client.exists(next.node()).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_ignores_data_changes_to_its_predecessor() {
    let (server, client) = one_client().await;
    let guard = lock(&client).acquire().await.unwrap();
    let relay = Relay::to(server.address());
    let waiter = connect(relay.address(), LONG).await;
    let waiting = acquiring(lock(&waiter));
    for n in 1..=5 {
        queued(&relay, n).await;
        client
            .set_data(guard.node(), "__REVOKE__", None)
            .await
            .unwrap();
    }
    // The waiter has consumed five watches and set a sixth.
    queued(&relay, 6).await;
    assert_eq!(relay.traffic().requests(OpCode::GetChildren), 1);
    guard.release().await.unwrap();
    drop(soon("grant", waiting).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_rejects_a_foreign_child() {
    let (_server, client) = one_client().await;
    drop(lock(&client).acquire().await.unwrap());
    for (layout, name) in [
        (Layout::Curator, "notes"),
        (
            Layout::Curator,
            "de305d5475b4431badb2eb6b9e546014__lock__0000000007",
        ),
        (
            Layout::Kazoo,
            "_c_de305d54-75b4-431b-adb2-eb6b9e546014-lock-0000000007",
        ),
    ] {
        let path = format!("{PATH}/{name}");
        client.create(&path, "", Ephemeral).await.unwrap();
        let lock = lock(&client).layout(layout);
        let error = soon("error", lock.acquire()).await.unwrap_err();
        assert_matches!(&error, Error::ForeignChild { path: found } if *found == path);
        assert!(lock.contenders().await.is_err());
        client.delete(&path, None).await.unwrap();
        contenders(&client, 0).await;
    }
    // kazoo's layout ignores children without a sequence number.
    client
        .create(&format!("{PATH}/notes"), "", Ephemeral)
        .await
        .unwrap();
    let lock = lock(&client).layout(Layout::Kazoo);
    lock.acquire().await.unwrap().release().await.unwrap();
}

/// Raw creates emulate other libraries' contenders before and after ours.
#[tokio::test(flavor = "multi_thread")]
async fn lock_queues_with_contenders_of_other_libraries() {
    let (server, client) = one_client().await;
    let id = "de305d54-75b4-431b-adb2-eb6b9e546014";
    for (layout, prefix) in [
        (Layout::Curator, format!("_c_{id}-lock-")),
        (Layout::Curator, "lock-".to_owned()),
        (Layout::Kazoo, format!("{}__lock__", id.replace('-', ""))),
    ] {
        let other = async || {
            let path = format!("{PATH}/{prefix}");
            client
                .create(&path, "10.0.0.7", EphemeralSequential)
                .await
                .unwrap()
                .path
        };
        drop(lock(&client).layout(layout).acquire().await.unwrap());
        let before = other().await;
        let relay = Relay::to(server.address());
        let waiter = connect(relay.address(), LONG).await;
        let waiting = acquiring(lock(&waiter).layout(layout));
        queued(&relay, 1).await;
        let behind = other().await;
        client.delete(&before, None).await.unwrap();
        let guard = soon("grant", waiting).await.unwrap().unwrap();
        let name = guard.node().strip_prefix(&format!("{PATH}/")).unwrap();
        let (guid, number) = name.split_at(name.len() - 10);
        assert!(number.bytes().all(|b| b.is_ascii_digit()), "{name}");
        match layout {
            Layout::Kazoo => assert_eq!(guid.len(), 32 + "__lock__".len(), "{name}"),
            _ => assert_eq!(guid.len(), "_c_".len() + 36 + "-lock-".len(), "{name}"),
        }
        guard.release().await.unwrap();
        client.delete(&behind, None).await.unwrap();
    }
}

/// Covers sequence numbers that wrap around, and the equal numbers that servers assign once their
/// counter is exhausted.
#[tokio::test(flavor = "multi_thread")]
async fn lock_order_survives_sequence_wraparound() {
    let (server, client) = one_client().await;
    drop(lock(&client).acquire().await.unwrap());
    no_orphans(&client).await;
    let raw = async |name: &str| {
        let path = format!("{PATH}/{name}");
        client.create(&path, "", Ephemeral).await.unwrap().path
    };
    // Created earlier, but far behind by sequence number.
    let after = raw("lock--2147483648").await;
    let guard = soon("grant", lock(&client).acquire()).await.unwrap();
    let number = &guard.node()[guard.node().len() - 10..];
    // The same sequence number, but created later.
    let twin = raw(&format!("lock-{number}")).await;
    guard.release().await.unwrap();
    client.delete(&after, None).await.unwrap();
    client.delete(&twin, None).await.unwrap();
    // Take the next sequence number in advance.
    let next = format!("lock-{:010}", children_created(&client).await + 1);
    let before = raw(&next).await;
    let relay = Relay::to(server.address());
    let waiter = connect(relay.address(), LONG).await;
    let waiting = acquiring(lock(&waiter));
    queued(&relay, 1).await;
    let listed = lock(&client).contenders().await.unwrap();
    assert_eq!(listed[0].node, before);
    assert!(listed[1].node.ends_with(&next[5..]), "{listed:?}");
    client.delete(&before, None).await.unwrap();
    drop(soon("grant", waiting).await.unwrap().unwrap());
}

/// Returns the sequence number that the server would assign to the next child.
async fn children_created(client: &Client) -> i32 {
    let probe = format!("{PATH}/lock-");
    let created = client.create(&probe, "", EphemeralSequential).await;
    let path = created.unwrap().path;
    client.delete(&path, None).await.unwrap();
    path[path.len() - 10..].parse::<i32>().unwrap() + 1
}

/// Each listing contains all waiters, so separate listings would cost quadratic traffic.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn waiters_share_concurrent_listings() {
    const WAITERS: usize = 200;
    let (_server, relay, client) = relayed().await;
    let guard = lock(&client).acquire().await.unwrap();
    let lists = relay.traffic().requests(OpCode::GetChildren);
    let pass = |lock: Lock| async move { drop(lock.acquire().await.unwrap()) };
    let waiting = (0..WAITERS).map(|_| spawn(pass(lock(&client))));
    let waiting = join_all(waiting.collect::<Vec<_>>());
    // Every waiter is watching its predecessor.
    queued(&relay, WAITERS).await;
    let lists = relay.traffic().requests(OpCode::GetChildren) - lists;
    assert!(lists < WAITERS / 4, "{lists}");
    drop(guard);
    for passed in soon("all others", waiting).await {
        passed.unwrap();
    }
}
