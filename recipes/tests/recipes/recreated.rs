//! A write that is delayed after its read never applies to a later znode at the same path, and
//! never separates a value from its pin.
//!
//! A typical test suspends a call at every await point in turn. Meanwhile it re-creates the znode, and
//! brings it to the version that the call has read.

use std::assert_matches;
use std::pin::pin;

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Barrier, Client, Config, Error, Json, Queue, SimpleLock};
use quorate_testkit::soon;
use serde_json::{Value, json};

use crate::support::{
    PATH, children, drain, dropped_after, one_client, overtaken_after, two_clients,
};

/// Stores a value in a new znode, through another handle than the one under test.
async fn recreate(client: &Client, value: Value) -> Result<(), Error> {
    let config = Config::new(client, PATH);
    config.delete().await?;
    config.set(&Json(value)).await
}

async fn stored(client: &Client) -> Option<Value> {
    let config = Config::<Json<Value>>::new(client, PATH);
    config.get().await.unwrap().map(|it| it.value.0)
}

#[tokio::test]
async fn update_builds_on_the_later_value() {
    let (server, client) = one_client().await;
    let config = Config::<Json<u32>>::new(&client, PATH);
    for polls in 0.. {
        recreate(&client, json!(1)).await.unwrap();
        let update = config.update(|it| it.map(|Json(number)| Json(number + 1)));
        let raced = overtaken_after(polls, update, recreate(&client, json!(100)));
        let Some((updated, ())) = Box::pin(raced).await else {
            break;
        };
        updated.unwrap();
        let is_overwritten = stored(&client).await == Some(json!(2));
        assert!(!is_overwritten || !server.checks_czxids(), "{polls}");
    }
}

#[tokio::test]
async fn exchange_leaves_the_later_value() {
    let (server, client) = one_client().await;
    let config = Config::<Json<u32>>::new(&client, PATH);
    for polls in 0.. {
        recreate(&client, json!(1)).await.unwrap();
        let read = config.get().await.unwrap().unwrap();
        let exchange = config.exchange(&read, &Json(2));
        let raced = overtaken_after(polls, exchange, recreate(&client, json!(100)));
        let Some((exchanged, ())) = Box::pin(raced).await else {
            break;
        };
        exchanged.unwrap();
        let is_kept = stored(&client).await == Some(json!(100));
        assert!(is_kept || !server.checks_czxids(), "{polls}");
    }
}

#[tokio::test]
async fn write_by_version_keeps_the_unknown_fields_of_the_later_value() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Known {
        limit: u32,
    }
    let (server, client) = one_client().await;
    let config = Config::<Json<Known>>::new(&client, PATH);
    let value = |limit: u32, owner: &str| json!({ "limit": limit, "owner": owner });
    recreate(&client, value(1, "earlier")).await.unwrap();
    let version = config.get().await.unwrap().unwrap().version;
    recreate(&client, value(1, "later")).await.unwrap();
    let new = Json(Known { limit: 2 });
    assert!(config.compare_and_set(version, &new).await.unwrap());
    let is_later = stored(&client).await == Some(value(2, "later"));
    assert_eq!(is_later, server.checks_czxids());
}

#[tokio::test]
async fn delete_leaves_a_later_value_that_has_a_child() {
    let (server, client) = one_client().await;
    // The first poll sends the read that finds the earlier value.
    for polls in 1.. {
        let path = format!("{PATH}/{polls}");
        let config = Config::<Json<u32>>::new(&client, &path);
        config.set(&Json(1)).await.unwrap();
        let recreate = async {
            config.delete().await?;
            config.set(&Json(2)).await?;
            Config::new(&client, format!("{path}/child"))
                .set(&Json(3))
                .await
        };
        let raced = overtaken_after(polls, config.delete(), recreate);
        let Some((deleted, ())) = Box::pin(raced).await else {
            break;
        };
        assert!(deleted.is_ok() || !server.checks_czxids(), "{deleted:?}");
        assert_eq!(config.get().await.unwrap().unwrap().value, Json(2));
    }
}

#[tokio::test]
async fn delete_of_a_pinned_value_leaves_the_pin_of_a_later_one() {
    let (server, client) = one_client().await;
    for polls in 1.. {
        let path = format!("{PATH}/{polls}");
        let config = Config::<Json<u32>>::new(&client, &path);
        let child = Config::new(&client, format!("{path}/child"));
        // A value is pinned if its znode was a parent first.
        let store_pinned = async |value| {
            child.set(&Json(0)).await?;
            config.set(&Json(value)).await?;
            child.delete().await
        };
        store_pinned(1).await.unwrap();
        let recreate = async {
            config.delete().await?;
            store_pinned(2).await
        };
        let raced = overtaken_after(polls, config.delete(), recreate);
        let Some((deleted, ())) = Box::pin(raced).await else {
            break;
        };
        deleted.unwrap();
        let is_pinned = children(&client, &path).await.len() == 1;
        assert!(is_pinned || !server.checks_czxids(), "{polls}");
    }
}

#[tokio::test]
async fn rejected_delete_leaves_the_pin() {
    let (_server, client) = one_client().await;
    let mut rejected = 0;
    for polls in 0.. {
        let path = format!("{PATH}/{polls}");
        let config = Config::<Json<u32>>::new(&client, &path);
        let child = Config::new(&client, format!("{path}/child"));
        child.set(&Json(0)).await.unwrap();
        config.set(&Json(1)).await.unwrap();
        child.delete().await.unwrap();
        let raced = overtaken_after(polls, config.delete(), child.set(&Json(0)));
        let Some((deleted, ())) = Box::pin(raced).await else {
            break;
        };
        if deleted.is_err() {
            rejected += 1;
            let children = children(&client, &path).await;
            assert_eq!(children.len(), 2, "{polls}: {children:?}");
        }
    }
    assert!(rejected > 0);
}

#[tokio::test]
async fn delete_of_a_pinned_value_ends_beside_a_regular_writer() {
    let (_server, client) = one_client().await;
    let config = Config::<Json<u32>>::new(&client, PATH);
    let child = Config::new(&client, format!("{PATH}/child"));
    child.set(&Json(0)).await.unwrap();
    config.set(&Json(1)).await.unwrap();
    child.delete().await.unwrap();
    let mut delete = pin!(async { config.delete().await.unwrap() });
    let beside_writes = async {
        // With a fixed period, the writes could fall between every read and its delete.
        let mut periods = [3, 3, 2].into_iter().cycle();
        while dropped_after(periods.next().unwrap(), &mut delete).await {
            // The last write may find the value deleted.
            let _ = client.set_data(PATH, "2", None).await;
        }
    };
    soon("the delete", beside_writes).await;
    assert_eq!(stored(&client).await, None);
}

#[tokio::test]
async fn root_of_a_chroot_is_not_mistaken_for_a_later_znode() {
    let (_server, client) = one_client().await;
    recreate(&client, json!(1)).await.unwrap();
    let inside = client.with_chroot(PATH).unwrap();
    let config = Config::<Json<u32>>::new(&inside, "/");
    assert_matches!(config.delete().await, Err(Error::Client(_)));
    let barrier = Barrier::new(&inside, "/");
    assert_matches!(barrier.open().await, Err(Error::Client(_)));
    assert_eq!(stored(&client).await, Some(json!(1)));
}

#[tokio::test]
async fn opening_leaves_a_barrier_that_a_guard_has_closed_since() {
    // A client without a receipt reads the barrier before it deletes it.
    let (server, client, opener) = two_clients().await;
    let (barrier, opener) = (Barrier::new(&client, PATH), Barrier::new(&opener, PATH));
    for polls in 0.. {
        barrier.close().await.unwrap();
        let hold = async {
            barrier.open().await?;
            barrier.close_while_held().await
        };
        let raced = overtaken_after(polls, opener.open(), hold);
        let Some((_, guard)) = Box::pin(raced).await else {
            break;
        };
        let is_closed = barrier.is_closed().await.unwrap();
        assert!(is_closed || !server.checks_czxids(), "{polls}");
        drop(guard.release().await);
    }
}

#[tokio::test]
async fn completion_leaves_the_item_of_a_later_queue() {
    let (server, client) = one_client().await;
    for polls in 0.. {
        let path = format!("{PATH}/{polls}");
        let queue = || Queue::<String>::new(&client, &path);
        queue().put(&"earlier".to_owned()).await.unwrap();
        let mut done = pin!(queue().take().await.unwrap().done());
        if !dropped_after(polls, &mut done).await {
            break;
        }
        client.delete_recursive(&path).await.unwrap();
        queue().put(&"later".to_owned()).await.unwrap();
        soon("the completion", done).await.unwrap();
        let is_kept = drain(&queue()).await == ["later"];
        assert!(is_kept || !server.checks_czxids(), "{polls}");
    }
}

#[tokio::test]
async fn transaction_of_a_deleted_simple_lock_fails_under_the_next_holder() {
    let (server, client) = one_client().await;
    let guard = SimpleLock::new(&client, PATH).acquire().await.unwrap();
    // All three are queued before the guard can notice its loss.
    let deleted = client.delete(PATH, None);
    let taken = client.create(PATH, "", Persistent);
    let written = guard.transaction().create("/written", "", Persistent);
    let written = written.commit().await;
    deleted.await.unwrap();
    taken.await.unwrap();
    let is_fenced = matches!(written, Err(Error::Lost { .. }));
    assert_eq!(is_fenced, server.checks_czxids(), "{written:?}");
}
