//! The counting semaphore.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Acl, Client, Error, Layout, Perms, Semaphore};
use quorate_testkit::{scaled, soon, spawn_with, until};
use tokio::time::{sleep, timeout};

use crate::support::{
    LONG, OPERATIONS, PATH, children, dropped_at_every_await, expire, nothing_left,
    on_breaking_connections, one_client, queued, relayed, server, set_acl, two_clients,
    unless_busy, with_every_fault,
};

fn semaphore(client: &Client, permits: usize) -> Semaphore {
    Semaphore::new(client, PATH, permits)
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_enforces_its_limit() {
    let (_server, client) = one_client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        // Use separate paths: kazoo counts every child as a permit.
        let path = format!("{PATH}-{layout:?}");
        let semaphore = Semaphore::new(&client, &path, 3).layout(layout).data("me");
        let one = semaphore.acquire().await.unwrap();
        let two = semaphore.acquire_many(2).await.unwrap();
        assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));
        let holders = semaphore.holders().await.unwrap();
        assert_eq!(holders.len(), 3);
        assert!(holders.iter().all(|holder| holder.data == "me"));
        one.release().await.unwrap();
        let again = semaphore.try_acquire().await.unwrap();
        two.release().await.unwrap();
        assert_eq!(semaphore.holders().await.unwrap().len(), 1);
        again.release().await.unwrap();
        let refused = semaphore.acquire_many(4).await;
        assert_matches!(
            refused,
            Err(Error::TooMany {
                asked: 4,
                limit: 3,
                ..
            })
        );
        nothing_left(&client).await;
    }
}

/// `try_acquire` waits only for contenders that are currently taking permits.
#[tokio::test(flavor = "multi_thread")]
async fn semaphore_try_acquire_succeeds_while_a_permit_is_free() {
    const PERMITS: usize = 10;
    let (_server, client) = one_client().await;
    let semaphore = semaphore(&client, PERMITS);
    let tries = (0..PERMITS + 5).map(|_| semaphore.try_acquire());
    let tried = soon("all", join_all(tries)).await;
    let mut taken: Vec<_> = tried
        .into_iter()
        .filter_map(|it| unless_busy(it).unwrap())
        .collect();
    assert_eq!(taken.len(), PERMITS);
    // A blocked waiter does not block `try_acquire`.
    let waiting = spawn_with!(semaphore, semaphore.acquire_many(2).await.unwrap());
    until("a waiter", async || {
        !semaphore.waiters().await.unwrap().is_empty()
    })
    .await;
    assert_matches!(
        soon("an answer", semaphore.try_acquire()).await,
        Err(Error::Busy { .. })
    );
    taken.pop().unwrap().release().await.unwrap();
    assert_matches!(
        soon("an answer", semaphore.try_acquire()).await,
        Err(Error::Busy { .. })
    );
    taken.pop().unwrap().release().await.unwrap();
    soon("two permits", waiting)
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_in_kazoo_layout_rejects_a_different_limit() {
    let (_server, client) = one_client().await;
    let layout = Layout::Kazoo;
    drop(
        semaphore(&client, 2)
            .layout(layout)
            .acquire()
            .await
            .unwrap(),
    );
    assert_eq!(&client.get_data(PATH).await.unwrap().0[..], b"2");
    let refused = semaphore(&client, 3).layout(layout).acquire().await;
    assert_matches!(refused, Err(Error::Mismatch { .. }));
}

/// Taking permits one by one could deadlock two clients that each want several.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn semaphore_acquire_many_is_atomic() {
    let server = server().await;
    let clients = join_all((0..4).map(|_| server.client(LONG))).await;
    let tasks = clients.iter().map(|client| async move {
        for _ in 0..10 {
            let permits = semaphore(client, 3).acquire_many(2).await.unwrap();
            assert_eq!(permits.guards().len(), 2);
            permits.release().await.unwrap();
        }
    });
    soon("the end", join_all(tasks)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn semaphore_release_wakes_one_waiter() {
    const WAITERS: usize = 100;
    let (_server, relay, client) = relayed().await;
    let mut held = vec![
        semaphore(&client, 2).acquire().await.unwrap(),
        semaphore(&client, 2).acquire().await.unwrap(),
    ];
    let waiting: Vec<_> = (0..WAITERS)
        .map(|_| {
            spawn_with!(
                semaphore = semaphore(&client, 2),
                semaphore.acquire().await.unwrap()
            )
        })
        .collect();
    // All but the first waiter watch their predecessor.
    queued(&relay, WAITERS - 1).await;
    let (mut waiting, before) = (waiting, relay.traffic().notifications());
    for released in 1..=WAITERS {
        held.remove(0).release().await.unwrap();
        let (granted, _, others) = soon("a permit", futures::future::select_all(waiting)).await;
        held.push(granted.unwrap());
        waiting = others;
        // The release notifies the holder and the first waiter, whose marker and departure notify
        // the second.
        let reported = relay.traffic().notifications() - before;
        assert!(reported <= 4 * released, "{reported} events");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_limit_can_change() {
    let (_server, client) = one_client().await;
    let count = |n: i32| n.to_be_bytes();
    client
        .create("/permits", &count(0), Persistent)
        .await
        .unwrap();
    let semaphore = semaphore(&client, 0).permits_at("/permits");
    let waiting = spawn_with!(semaphore, semaphore.acquire().await.unwrap());
    until("a waiter", async || {
        !semaphore.waiters().await.unwrap().is_empty()
    })
    .await;
    client.set_data("/permits", &count(1), None).await.unwrap();
    let one = soon("a permit", waiting).await.unwrap();
    assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));
    client.set_data("/permits", "several", None).await.unwrap();
    let refused = semaphore.acquire().await;
    assert_matches!(refused, Err(Error::Mismatch { .. }));
    one.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_rejects_a_request_above_the_stored_limit() {
    let (_server, client) = one_client().await;
    let count = |n: i32| n.to_be_bytes();
    client
        .create("/permits", &count(3), Persistent)
        .await
        .unwrap();
    let semaphore = semaphore(&client, 0).permits_at("/permits");
    let _held = semaphore.acquire().await.unwrap();
    let large = spawn_with!(semaphore, semaphore.acquire_many(3).await);
    until("a waiter", async || {
        !semaphore.waiters().await.unwrap().is_empty()
    })
    .await;
    // It does not wait for its turn first.
    let rejected = soon("a rejection", semaphore.acquire_many(4)).await;
    assert_matches!(rejected, Err(Error::TooMany { limit: 3, .. }));

    let small = spawn_with!(semaphore, semaphore.acquire().await.unwrap());
    client.set_data("/permits", &count(2), None).await.unwrap();
    let rejected = soon("the waiter's rejection", large).await.unwrap();
    assert_matches!(rejected, Err(Error::TooMany { limit: 2, .. }));
    drop(soon("the free permit", small).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn semaphore_is_cancel_safe() {
    let (_server, client) = one_client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        let path = format!("{PATH}-{layout:?}");
        let semaphore = Semaphore::new(&client, path, 3).layout(layout);
        dropped_at_every_await(&client, async || semaphore.acquire_many(2).await).await;
        dropped_at_every_await(&client, async || semaphore.try_acquire().await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn semaphore_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let permits = semaphore(&client, 2).acquire_many(2).await.unwrap();
        let held = children(&client, &format!("{PATH}/leases")).await;
        assert_eq!(held.len(), 2, "{fault:?}: {held:?}");
        permits.release().await.unwrap();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 8, "{happened}");
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_reclaims_permits_of_expired_sessions() {
    let (server, dying, client) = two_clients().await;
    let permits = semaphore(&dying, 2).acquire_many(2).await.unwrap();
    expire(&server, dying.session().unwrap()).await;
    let again = soon("the permits", semaphore(&client, 2).acquire_many(2)).await;
    again.unwrap().release().await.unwrap();
    drop(permits);
}

/// Counts the permits in use while connections break and waiters time out.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn semaphore_limit_holds_despite_connection_loss() {
    const PERMITS: usize = 3;
    let each = scaled(15, 60);
    let server = server().await;
    let inside = Arc::new(AtomicUsize::new(0));
    on_breaking_connections(&server, 8, |_, client| {
        let inside = Arc::clone(&inside);
        async move {
            let semaphore = semaphore(&client, PERMITS);
            let mut entered = 0;
            while entered < each {
                let number = fastrand::usize(1..=2);
                // Timeouts range from immediate to long enough for a busy machine.
                let limit = Duration::from_millis(1 << fastrand::u32(..13));
                let Ok(permits) = timeout(limit, semaphore.acquire_many(number)).await else {
                    continue;
                };
                let others = inside.fetch_add(number, Ordering::SeqCst);
                assert!(others + number <= PERMITS, "{others} + {number}");
                sleep(Duration::from_millis(fastrand::u64(..5))).await;
                inside.fetch_sub(number, Ordering::SeqCst);
                entered += 1;
                drop(permits.unwrap());
            }
            nothing_left(&client).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_lists_contenders_despite_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let semaphore = semaphore(&client, 1);
    let _held = semaphore.acquire().await.unwrap();
    with_every_fault(&relay, &OPERATIONS, async |_| {
        assert_eq!(semaphore.holders().await.unwrap().len(), 1);
    })
    .await;
    with_every_fault(&relay, &[OpCode::Sync], async |_| {
        assert_eq!(semaphore.waiters().await.unwrap(), []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_grants_permits_if_the_hand_over_marker_is_rejected() {
    let (_server, relay, client) = relayed().await;
    let semaphore = semaphore(&client, 3);
    let all = semaphore.acquire_many(3).await.unwrap();
    let waiting = (0..3).map(|_| spawn_with!(semaphore, semaphore.acquire().await.unwrap()));
    let waiting: Vec<_> = waiting.collect();
    queued(&relay, 2).await;
    let no_create = [Acl::world(Perms::READ | Perms::DELETE)];
    let turns = format!("{PATH}/locks");
    set_acl(&client, &turns, &no_create).await;

    all.release().await.unwrap();
    let permits = soon("the permits", join_all(waiting)).await;
    assert!(permits.iter().all(Result::is_ok));
    assert_eq!(semaphore.holders().await.unwrap().len(), 3);
    assert!(semaphore.waiters().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_waiter_rejoins_if_its_znode_is_deleted() {
    let (_server, client) = one_client().await;
    let semaphore = semaphore(&client, 3);
    let (one, other) = (semaphore.acquire().await, semaphore.acquire().await);
    let waiting = spawn_with!(semaphore, semaphore.acquire_many(3).await.unwrap());
    let turns = format!("{PATH}/locks");
    let is_queued = async || !semaphore.waiters().await.unwrap().is_empty();
    until("the waiter", is_queued).await;
    let turn = format!("{turns}/{}", children(&client, &turns).await[0]);
    client.delete(&turn, None).await.unwrap();

    one.unwrap().release().await.unwrap();
    until("the waiter's return", is_queued).await;
    other.unwrap().release().await.unwrap();
    let all = soon("the permits", waiting).await.unwrap();
    assert_eq!(all.guards().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_reads_a_limit_in_text_as_that_number() {
    let (_server, client) = one_client().await;
    client.create("/permits", "", Persistent).await.unwrap();
    let semaphore = semaphore(&client, 0).permits_at("/permits");
    let request_too_many = async |text: &str| {
        client.set_data("/permits", text, None).await.unwrap();
        semaphore.acquire_many(1_001).await.unwrap_err()
    };
    for (text, expected) in [("5", 5), ("1000", 1_000), ("100\n", 100), ("10\r\n", 10)] {
        let refused = request_too_many(text).await;
        assert_matches!(&refused, Error::TooMany { limit, .. } if *limit == expected);
    }
    for text in ["none", "-100", "10.5", ""] {
        assert_matches!(request_too_many(text).await, Error::Mismatch { .. });
    }
}
