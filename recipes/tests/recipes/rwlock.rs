//! The read-write lock.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::OpCode;
use quorate_recipes::Access::{Read, Write};
use quorate_recipes::{Access, Client, Error, Guard, Layout, RwLock};
use quorate_testkit::{PATIENCE, scaled, soon, spawn, spawn_with};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::{
    OPERATIONS, PATH, contenders, dropped_at_every_await, nothing_left, on_breaking_connections,
    one_client, queued, relayed, relayed_and_direct, server, two_clients, with_every_fault,
};

/// A timeout that is meant to expire.
const BRIEF: Duration = Duration::from_millis(200);

fn lock(client: &Client) -> RwLock {
    RwLock::new(client, PATH)
}

/// Spawns a contender, whose result keeps the lock.
fn acquiring(client: &Client, access: Access) -> JoinHandle<Guard> {
    let lock = lock(client).data("me");
    spawn(async move {
        match access {
            Read => lock.read().await.unwrap(),
            Write => Guard::clone(&lock.write().await.unwrap()),
        }
    })
}

/// Asserts that the last of three contenders waits for the first one after the second has left.
async fn last_waits_for_first([first, second, last]: [Access; 3]) {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let holder = soon("the holder", acquiring(&other, first)).await.unwrap();
    let leaving = acquiring(&other, second);
    contenders(&other, 2).await;
    let mut waiter = acquiring(&client, last);
    queued(&relay, 1).await;
    leaving.abort();
    drop(leaving);
    tokio::select! {
        _ = &mut waiter => panic!("{last:?} access was granted beside {first:?} access"),
        () = queued(&relay, 2) => {}
    }
    holder.release().await.unwrap();
    drop(soon("the waiter", waiter).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_is_shared_by_readers_only() {
    let (_server, client) = one_client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        let lock = lock(&client).layout(layout);
        let readers = [lock.read().await.unwrap(), lock.read().await.unwrap()];
        assert_matches!(lock.try_write().await, Err(Error::Busy { .. }));
        let listed = lock.contenders().await.unwrap();
        assert!(listed.iter().all(|(access, _)| *access == Read));
        join_all(readers.map(Guard::release)).await;
        let writer = lock.write().await.unwrap();
        assert_matches!(lock.try_read().await, Err(Error::Busy { .. }));
        assert_matches!(lock.try_write().await, Err(Error::Busy { .. }));
        let listed = lock.contenders().await.unwrap();
        assert_eq!(listed[0].0, Write);
        writer.release().await.unwrap();
        contenders(&client, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_is_fifo() {
    let (_server, client) = one_client().await;
    let reader = lock(&client).read().await.unwrap();
    let writer = spawn_with!(lock = lock(&client), lock.write().await.unwrap());
    contenders(&client, 2).await;
    // The waiting writer blocks a new reader.
    assert_matches!(lock(&client).try_read().await, Err(Error::Busy { .. }));
    let late = spawn_with!(lock = lock(&client), lock.read().await.unwrap());
    contenders(&client, 3).await;
    reader.release().await.unwrap();
    let writer = soon("the writer", writer).await.unwrap();
    assert!(!late.is_finished());
    writer.release().await.unwrap();
    drop(soon("the reader", late).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_keeps_waiting_for_the_holder_when_a_waiting_writer_leaves() {
    last_waits_for_first([Write, Write, Read]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_keeps_waiting_for_the_holder_when_its_predecessor_leaves() {
    for first in [Read, Write] {
        for second in [Read, Write] {
            last_waits_for_first([first, second, Write]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_revocation_spares_waiters() {
    for (queue, holders) in [
        ([Read, Read, Write, Read], 2),
        ([Write, Read, Read, Write], 1),
    ] {
        let (_server, client) = one_client().await;
        let mut tasks = Vec::new();
        for access in queue {
            tasks.push(acquiring(&client, access));
            contenders(&client, tasks.len()).await;
        }
        assert!(lock(&client).revoke().await.unwrap());
        let listed = lock(&client).contenders().await.unwrap();
        for (position, (_, contender)) in listed.iter().enumerate() {
            let is_revoked = contender.data != "me";
            assert_eq!(is_revoked, position < holders, "{position} of {queue:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rwlock_release_wakes_only_eligible_waiters() {
    const WAITERS: usize = 100;
    let (_server, relay, client) = relayed().await;
    let mut writers = Vec::new();
    let first = lock(&client).write().await.unwrap();
    for n in 0..2 {
        writers.push(spawn_with!(
            lock = lock(&client),
            lock.write().await.unwrap()
        ));
        queued(&relay, n + 1).await;
    }
    let readers: Vec<_> = (0..WAITERS)
        .map(|_| spawn_with!(lock = lock(&client), lock.read().await.unwrap()))
        .collect();
    queued(&relay, WAITERS + 2).await;
    let mut writer = first;
    for (n, next) in writers.into_iter().enumerate() {
        writer.release().await.unwrap();
        writer = soon("the next writer", next).await.unwrap();
        // The marker and the deletion. The readers are not woken: they watch only the last writer.
        assert_eq!(relay.traffic().notifications(), 2 * (n + 1));
    }
    writer.release().await.unwrap();
    let readers = soon("the readers", join_all(readers)).await;
    assert_eq!(relay.traffic().notifications(), 2 * 3);
    // One listing per arrival, and two for the first (which finds no path). Concurrent listings may
    // be shared.
    let looks = relay.traffic().requests(OpCode::GetChildren);
    assert!(looks <= 4 + WAITERS, "{looks}");

    // The release of any but the last reader notifies only that reader.
    let last = spawn_with!(lock = lock(&client), lock.write().await.unwrap());
    queued(&relay, WAITERS + 3).await;
    let mut readers: Vec<_> = readers.into_iter().map(Result::unwrap).collect();
    readers.sort_by_key(Guard::fencing_token);
    for reader in readers.drain(..WAITERS - 1) {
        reader.release().await.unwrap();
    }
    assert_eq!(relay.traffic().notifications(), 2 * 3 + WAITERS - 1);
    readers.pop().unwrap().release().await.unwrap();
    drop(soon("the last writer", last).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_downgrade_is_atomic() {
    let (_server, client) = one_client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        let lock = lock(&client).layout(layout);
        let writing = lock.write().await.unwrap();
        let token = writing.fencing_token();
        let waiting = spawn_with!(lock, lock.write().await.unwrap());
        contenders(&client, 2).await;
        let reading = writing.downgrade().await.unwrap();
        assert_eq!(reading.fencing_token(), token);
        let listed = lock.contenders().await.unwrap();
        let accesses: Vec<_> = listed.iter().map(|(access, _)| *access).collect();
        // The reader's znode is newer, but has the writer's sequence number.
        assert_eq!(accesses, [Read, Write]);
        assert!(!waiting.is_finished());
        assert_matches!(lock.try_read().await, Err(Error::Busy { .. }));
        reading.release().await.unwrap();
        let writing = soon("the next writer", waiting).await.unwrap();
        assert!(writing.fencing_token() > token);
        writing.release().await.unwrap();
        nothing_left(&client).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_downgrade_fails_after_a_loss() {
    let (_server, client, operator) = two_clients().await;
    let writing = lock(&client).write().await.unwrap();
    operator.delete(writing.node(), None).await.unwrap();
    let refused = writing.downgrade().await;
    assert_matches!(refused, Err(Error::Lost { .. }));
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_is_cancel_safe() {
    let (_server, client) = one_client().await;
    dropped_at_every_await(&client, async || lock(&client).read().await).await;
    dropped_at_every_await(&client, async || {
        lock(&client).write().await.unwrap().downgrade().await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rwlock_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let writing = lock(&client).write().await.unwrap();
        let reading = writing.downgrade().await.unwrap();
        let other = lock(&client).read().await.unwrap();
        assert_eq!(
            lock(&client).contenders().await.unwrap_or_default().len() % 2,
            0,
            "{fault:?}"
        );
        reading.release().await.unwrap();
        other.release().await.unwrap();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 10, "{happened}");
}

/// Counts the holders while connections break.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rwlock_writer_is_exclusive_despite_connection_loss() {
    const WRITING: i32 = 1000;
    let each = scaled(33, 100);
    let server = server().await;
    let inside = Arc::new(AtomicI32::new(0));
    on_breaking_connections(&server, 8, |_, client| {
        let inside = Arc::clone(&inside);
        async move {
            for n in 0..each {
                let (weight, most, guard) = match n % 3 {
                    0 => (
                        WRITING,
                        0,
                        lock(&client).write().await.map(|held| (Some(held), None)),
                    ),
                    _ => (
                        1,
                        WRITING - 1,
                        lock(&client).read().await.map(|held| (None, Some(held))),
                    ),
                };
                let others = inside.fetch_add(weight, Ordering::SeqCst);
                assert!(others <= most, "{others}");
                sleep(Duration::from_millis(fastrand::u64(..5))).await;
                inside.fetch_sub(weight, Ordering::SeqCst);
                drop(guard.unwrap());
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_timeout_expires_behind_a_writer_and_leaves_the_queue() {
    let (_server, client) = one_client().await;
    let lock = lock(&client);
    let writer = lock.write().await.unwrap();
    let error = soon("the timeout", lock.read_timeout(BRIEF))
        .await
        .unwrap_err();
    assert_matches!(&error, Error::TimedOut { within, .. } if *within == BRIEF);
    contenders(&client, 1).await;
    writer.release().await.unwrap();
    // Readers still share the lock.
    let _first = lock.read_timeout(PATIENCE).await.unwrap();
    let _second = lock.read_timeout(PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn write_timeout_expires_behind_a_reader_and_leaves_the_queue() {
    let (_server, client) = one_client().await;
    let lock = lock(&client);
    let reader = lock.read().await.unwrap();
    let error = soon("the timeout", lock.write_timeout(BRIEF))
        .await
        .unwrap_err();
    assert_matches!(&error, Error::TimedOut { within, .. } if *within == BRIEF);
    contenders(&client, 1).await;
    let writer = spawn_with!(lock, lock.write_timeout(PATIENCE).await.unwrap());
    contenders(&client, 2).await;
    reader.release().await.unwrap();
    let _writer = soon("the writer", writer).await.unwrap();
    assert_matches!(lock.try_read().await, Err(Error::Busy { .. }));
}
