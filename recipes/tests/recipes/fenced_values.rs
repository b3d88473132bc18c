//! Values that are written through a guard.

use std::assert_matches;

use futures::FutureExt;
use quorate_proto::OpCode;
use quorate_recipes::{
    Config, Counter, CreateMode, Error, Lock, MultiLock, SharedValue, SimpleLock,
};
use quorate_testkit::relay::{Fault, Traffic};
use quorate_testkit::soon;

use crate::support::{
    assert_node_deleted, children, lock, one_client, overtaken_after, relayed_and_direct,
    with_every_fault,
};

#[tokio::test(flavor = "multi_thread")]
async fn servers_reject_the_write_of_a_holder_that_has_not_noticed_its_loss() {
    let (_server, client) = one_client().await;
    let config = Config::new(&client, "/config");
    config.set(&1_u32).await.unwrap();
    for step in 0..3 {
        let guard = lock(&client).acquire().await.unwrap();
        let fenced = config.fenced_by(&guard);
        // The delete is sent first, but its event cannot arrive before the write is checked locally.
        let deleted = client.delete(guard.node(), None);
        let written = match step {
            0 => fenced.set(&2).await,
            1 => fenced.compare_and_set(0, &2).await.map(drop),
            _ => fenced.delete().await,
        };
        deleted.await.unwrap();
        assert_node_deleted(&written);
        assert_eq!(fenced.get().await.unwrap().unwrap().value, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_handles_write_only_while_every_guard_is_held() {
    let (_server, client) = one_client().await;
    let first = lock(&client).acquire().await.unwrap();
    let chrooted = client.with_chroot("/locks").unwrap();
    let second = lock(&chrooted).acquire().await.unwrap();
    let plain = Counter::new(&client, "/new/counter");
    let counter = plain.fenced_by(&first).fenced_by(&second);
    let value = SharedValue::new(&client, "/value", 1_u32).fenced_by(&second);
    assert_eq!(counter.add(2).await.unwrap(), 2);
    let read = value.get().await.unwrap();

    second.release().await.unwrap();
    assert_matches!(
        value.compare_and_set(&read, &2).await,
        Err(Error::Lost { .. })
    );
    // Concurrent additions must not share a write across fences.
    let sums = tokio::join!(plain.add(1), counter.add(10), plain.add(1), counter.add(10));
    assert_matches!(
        sums,
        (
            Ok(_),
            Err(Error::Lost { .. }),
            Ok(_),
            Err(Error::Lost { .. })
        )
    );
    assert_eq!(plain.get().await.unwrap(), 4);
    let absent = Counter::new(&client, "/absent/counter").fenced_by(&first);
    drop(first);
    assert_matches!(absent.set(1).await, Err(Error::Lost { .. }));
    assert!(client.exists("/absent").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_handles_stop_writing_when_an_earlier_guard_is_lost() {
    let (_server, client) = one_client().await;
    let first = lock(&client).acquire().await.unwrap();
    let second = Lock::new(&client, "/second").acquire().await.unwrap();
    let config = Config::new(&client, "/config");
    let config = config.fenced_by(&first).fenced_by(&second);
    let counter = Counter::new(&client, "/counter");
    let counter = counter.fenced_by(&first).fenced_by(&second);
    let value = SharedValue::new(&client, "/value", 1_u32);
    let value = value.fenced_by(&first).fenced_by(&second);
    config.set(&1_u32).await.unwrap();

    first.release().await.unwrap();
    assert_matches!(config.set(&2).await, Err(Error::Lost { .. }));
    assert_matches!(config.delete().await, Err(Error::Lost { .. }));
    assert_matches!(counter.add(1).await, Err(Error::Lost { .. }));
    // This read would create the missing value.
    assert_matches!(value.get().await, Err(Error::Lost { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_addition_is_applied_once_after_a_lost_reply() {
    let (_server, relay, client, direct) = relayed_and_direct().await;
    let guard = lock(&direct).acquire().await.unwrap();
    let counter = Counter::new(&client, "/counter").fenced_by(&guard);
    let mut expected = 0;
    with_every_fault(&relay, &[OpCode::Multi], async |_| {
        expected += 1;
        assert_eq!(counter.add(1).await.unwrap(), expected);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_name_fences_only_the_writes_of_its_own_session() {
    let (_server, _relay, client, other) = relayed_and_direct().await;
    let guard = SimpleLock::new(&client, "/lock").acquire().await.unwrap();
    let [own, foreign] = [&client, &other].map(|it| Config::new(it, "/value").fenced_by(&guard));
    own.set(&1_u32).await.unwrap();
    assert_matches!(foreign.set(&2).await, Err(Error::Mismatch { .. }));
    assert_eq!(foreign.get().await.unwrap().unwrap().value, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_write_is_not_repeated_under_the_name_of_a_successor() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let guard = SimpleLock::new(&client, "/lock").acquire().await.unwrap();
    let value = Config::new(&client, "/value").fenced_by(&guard);
    value.set(&1_u32).await.unwrap();
    relay.inject(Fault::LoseRequest(OpCode::Multi));
    // The write is not polled again, and so not repeated, until the successor has the lock.
    let mut late = Box::pin(value.set(&2));
    assert!(late.as_mut().now_or_never().is_none());
    soon("the fault", relay.until(Traffic::is_through_with_faults)).await;
    guard.release().await.unwrap();
    let _successor = SimpleLock::new(&other, "/lock").acquire().await.unwrap();
    assert_matches!(late.await, Err(Error::Lost { .. }));
    assert_eq!(value.get().await.unwrap().unwrap().value, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_delete_removes_a_pinned_value_but_no_other_child() {
    let (_server, client) = one_client().await;
    let guard = lock(&client).acquire().await.unwrap();
    let config = Config::new(&client, "/value").fenced_by(&guard);
    let child = client.create_with_parents("/value/child", "", CreateMode::Persistent);
    child.await.unwrap();
    config.set(&1_u32).await.unwrap();
    assert_matches!(config.delete().await, Err(Error::Client(_)));
    assert_eq!(children(&client, "/value").await.len(), 2);
    client.delete("/value/child", None).await.unwrap();
    for _ in 0..2 {
        config.delete().await.unwrap();
    }
    assert!(client.exists("/value").await.unwrap().is_none());
}

#[tokio::test]
async fn fenced_delete_succeeds_if_another_client_deletes_the_pinned_value_first() {
    let (_server, client) = one_client().await;
    let guard = lock(&client).acquire().await.unwrap();
    for polls in 0.. {
        let path = format!("/value{polls}");
        let config = Config::new(&client, &path);
        let child = Config::new(&client, format!("{path}/child"));
        child.set(&0_u32).await.unwrap();
        config.set(&1_u32).await.unwrap();
        child.delete().await.unwrap();
        let fenced = config.fenced_by(&guard);
        let raced = overtaken_after(polls, fenced.delete(), config.delete());
        let Some((deleted, ())) = Box::pin(raced).await else {
            break;
        };
        deleted.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn value_is_fenced_by_every_lock_of_a_multi_guard() {
    let (_server, client) = one_client().await;
    let locks = ["/a", "/b"].map(|path| Lock::new(&client, path));
    let guard = MultiLock::new(locks).acquire().await;
    let guard = guard.unwrap();
    let value = Config::<u32>::new(&client, "/value").fenced_by(&guard);
    value.set(&1).await.unwrap();
    client.delete(guard.guards()[1].node(), None).await.unwrap();
    assert_matches!(value.set(&2).await, Err(Error::Lost { .. }));
}
