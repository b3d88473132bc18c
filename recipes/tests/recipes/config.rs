//! Configuration.

use std::assert_matches;
use std::error::Error as StdError;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::{self, Transaction};
use quorate_recipes::{
    Acl, Client, Config, ConfigTree, Counter, Encoding, Error, Json, Payload, Perms,
};
use quorate_testkit::relay::{Fault, Relay};
use quorate_testkit::{soon, spawn, spawn_with, until};

use crate::support::{
    OPERATIONS, disconnect, expire, losing_a_delete, next, nothing_left, on_breaking_connections,
    one_client, overtaken_after, reconnect, relayed, relayed_and_direct, set_acl, two_clients,
    with_every_fault,
};

const KEY: &str = "/config/limit";

fn config(client: &Client) -> Config<Json<u64>> {
    Config::new(client, KEY)
}

fn increment(now: Option<Json<u64>>) -> Option<Json<u64>> {
    Some(Json(now.map_or(0, |now| now.0) + 1))
}

#[tokio::test(flavor = "multi_thread")]
async fn config_is_set_read_updated_and_watched() {
    let (_server, client) = one_client().await;
    let config = config(&client);
    assert_eq!(config.get().await.unwrap(), None);
    let mut versions = config.watch();
    assert_eq!(next(&mut versions).await.unwrap(), None);
    config.set(&Json(7)).await.unwrap();
    let first = next(&mut versions).await.unwrap().unwrap();
    assert_eq!((first.value, first.version), (Json(7), 0));
    assert_eq!(config.update(increment).await.unwrap(), Some(Json(8)));
    let second = next(&mut versions).await.unwrap().unwrap();
    assert_eq!(second.value, Json(8));
    assert!(second.zxid > first.zxid);
    assert_eq!(config.update(|_| None).await.unwrap(), Some(Json(8)));
    // Undecodable data yields an error, and the stream continues.
    client.set_data(KEY, "eight", None).await.unwrap();
    let error = next(&mut versions).await.unwrap_err();
    assert_matches!(&error, Error::Payload { path, .. } if path == KEY);
    assert_matches!(config.update(increment).await, Err(Error::Payload { .. }));
    config.delete().await.unwrap();
    config.delete().await.unwrap();
    assert_eq!(next(&mut versions).await.unwrap(), None);
    assert_eq!(config.update(increment).await.unwrap(), Some(Json(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn config_is_created_by_only_one_of_several_concurrent_writers() {
    let (_server, client) = one_client().await;
    let child = client.create_with_parents("/parent/child", "", Persistent);
    child.await.unwrap();
    // An empty parent has no value either.
    for path in ["/missing", "/parent"] {
        let config = || Config::<usize>::new(&client, path);
        let create = async |writer| config().compare_and_set(None, &writer).await;
        let created = try_join_all((0..8).map(create)).await.unwrap();
        let winners = Vec::from_iter((0..8).filter(|writer| created[*writer]));
        let stored = config().get().await.unwrap().unwrap().value;
        assert_eq!(winners, [stored], "{path}");
    }
}

#[tokio::test]
async fn config_is_set_although_another_writer_creates_it_during_the_call() {
    let (_server, client) = one_client().await;
    for polls in 0.. {
        let config = Config::<usize>::new(&client, format!("/key-{polls}"));
        let create = config.compare_and_set(None, &1);
        let Some((outcome, _)) = overtaken_after(polls, config.set(&2), create).await else {
            break;
        };
        outcome.unwrap();
        // The other writer either came first or was rejected.
        assert_eq!(config.get().await.unwrap().unwrap().value, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn config_is_exchanged_by_only_one_of_several_concurrent_writers() {
    let (_server, client) = one_client().await;
    config(&client).set(&Json(100)).await.unwrap();
    let read = config(&client).get().await.unwrap().unwrap();
    let exchange = async |writer| config(&client).exchange(&read, &Json(writer)).await;
    let exchanged = try_join_all((0..8).map(exchange)).await.unwrap();
    let winners = (0..)
        .zip(exchanged)
        .filter_map(|(writer, won)| won.then_some(writer));
    let stored = config(&client).get().await.unwrap().unwrap().value;
    assert_eq!(Vec::from_iter(winners), [stored.0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn config_exchange_rejects_a_deleted_or_recreated_value() {
    let (_server, client) = one_client().await;
    let config = config(&client);
    client
        .create_with_parents(KEY, "1", Persistent)
        .await
        .unwrap();
    let read = config.get().await.unwrap().unwrap();
    config.delete().await.unwrap();
    assert!(!config.exchange(&read, &Json(2)).await.unwrap());
    client
        .create_with_parents(KEY, "1", Persistent)
        .await
        .unwrap();
    assert!(!config.exchange(&read, &Json(2)).await.unwrap());
}

/// A follower that lags would otherwise return a value that has been overwritten.
#[tokio::test(flavor = "multi_thread")]
async fn config_and_counter_sync_before_they_read() {
    let (_server, relay, client) = relayed().await;
    let syncs = || relay.traffic().requests(OpCode::Sync);
    let before = syncs();
    config(&client).get().await.unwrap();
    assert!(syncs() > before);
    let before = syncs();
    Counter::new(&client, KEY).get().await.unwrap();
    assert!(syncs() > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn config_and_counter_znodes_have_the_configured_acl() {
    let (_server, client) = one_client().await;
    let acl = [Acl::world(Perms::READ | Perms::WRITE | Perms::ADMIN)];
    let config = Config::new(&client, "/config").acl(acl.clone());
    config.set(&1_u32).await.unwrap();
    let counter = Counter::new(&client, "/counter").acl(acl.clone());
    counter.add(1).await.unwrap();
    for path in ["/config", "/counter"] {
        assert_eq!(client.get_acl(path).await.unwrap().0, acl, "{path}");
    }
}

/// Watches an existing value in every way, and checks that each watcher sees `change` set it to 2.
async fn assert_watchers_see(client: &Client, change: impl AsyncFnOnce()) {
    config(client).set(&Json(1)).await.unwrap();
    let watched = config(client).watch();
    let watched = watched.map_ok(|found| found.map(|it| it.value.0));
    let counted = Counter::new(client, KEY).encoding(Encoding::Text).watch();
    let counted = counted.map_ok(|count| u64::try_from(count).ok());
    let tree = ConfigTree::<Json<u64>>::new(client, "/config").await;
    let tree = tree.unwrap().changes();
    let tree = tree.map_ok(|(_, value)| value.map(|it| it.0));
    let mut streams = [watched.boxed(), counted.boxed(), tree.boxed()];
    let followed = config(client).follow(Json(0)).await.unwrap();
    for values in &mut streams {
        assert_eq!(next(values).await.unwrap(), Some(1));
    }
    change().await;
    for values in &mut streams {
        while next(values).await.unwrap() != Some(2) {}
    }
    until("the followed value", async || *followed.borrow() == Json(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_see_a_recreated_value_with_the_same_version() {
    let (_server, client) = one_client().await;
    assert_watchers_see(&client, async || {
        let deleted = client.transaction().delete(KEY, None);
        deleted.create(KEY, "2", Persistent).commit().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_of_an_existing_value_continue_after_session_expiry() {
    let (server, client, writer) = two_clients().await;
    assert_watchers_see(&client, async || {
        expire(&server, client.session().unwrap()).await;
        writer.set_data(KEY, "2", None).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_see_the_last_of_more_changes_than_the_client_buffers() {
    let (_server, client) = one_client().await;
    assert_watchers_see(&client, async || {
        let touch = |burst: Transaction, _| burst.set_data(KEY, "1", None);
        let burst = (0..5_000).fold(client.transaction(), touch);
        burst.set_data(KEY, "2", None).commit().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_reads_only_if_the_event_has_no_value() {
    let (server, relay, relayed, writer) = relayed_and_direct().await;
    let usual_reads = usize::from(!server.sends_values());
    writer.create("/key", "first", Persistent).await.unwrap();
    relayed.sync("/").await.unwrap();
    let mut values = Config::<String>::new(&relayed, "/key").watch();
    next(&mut values).await.unwrap();
    let mut reads_after = async |data: &[&str]| {
        let before = relay.traffic().requests(OpCode::GetData);
        let set = |write: Transaction, data: &&str| write.set_data("/key", *data, None);
        data.iter()
            .fold(writer.transaction(), set)
            .commit()
            .await
            .unwrap();
        let value = next(&mut values).await.unwrap().unwrap();
        let (stored, stat) = writer.get_data("/key").await.unwrap();
        assert_eq!(
            (value.value.as_bytes(), value.version, value.zxid),
            (&stored[..], stat.version, stat.mzxid)
        );
        relay.traffic().requests(OpCode::GetData) - before
    };
    assert_eq!(reads_after(&["small"]).await, usual_reads);
    assert_eq!(reads_after(&[&"large".repeat(10_000)]).await, 1);
    // A server without persistent watches would reject their restoration.
    reconnect(&relay, &relayed).await;
    relayed.sync("/").await.unwrap();
    assert_eq!(relay.traffic().requests(OpCode::SetWatches2), 0);
    assert_eq!(reads_after(&["unsubscribed"]).await, 1);
    assert_eq!(reads_after(&["subscribed"]).await, usual_reads);
    assert_ne!(reads_after(&["never committed", "committed"]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_gets_no_value_after_it_has_lost_read_access() {
    let (_server, client) = one_client().await;
    client.create("/key", "public", Persistent).await.unwrap();
    let mut values = Config::<String>::new(&client, "/key").watch();
    next(&mut values).await.unwrap();
    set_acl(
        &client,
        "/key",
        &[Acl::new(Perms::WRITE, "world", "anyone")],
    )
    .await;
    client.set_data("/key", "secret", None).await.unwrap();
    assert_matches!(
        next(&mut values).await,
        Err(Error::Client(client::Error::NoAuth { .. }))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_notices_the_creation_of_an_unreadable_znode() {
    let (_server, client) = one_client().await;
    client.sync("/").await.unwrap();
    let mut values = Config::<String>::new(&client, "/key").watch();
    assert!(next(&mut values).await.unwrap().is_none());
    let acl = [Acl::new(Perms::WRITE, "world", "anyone")];
    let options = client::CreateOptions::new(Persistent).acl(&acl);
    client.create("/key", "secret", options).await.unwrap();
    assert_matches!(
        next(&mut values).await,
        Err(Error::Client(client::Error::NoAuth { .. }))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn config_follow_tracks_the_latest_value() {
    let (server, client, writer) = two_clients().await;
    let (config, writing) = (config(&client), config(&writer));
    let mut limit = config.follow(Json(100)).await.unwrap();
    assert_eq!(*limit.borrow(), Json(100));
    let mut becomes = async |value| {
        let changed = limit.wait_for(|now| *now == Json(value));
        drop(soon("the value", changed).await.unwrap());
    };
    writing.set(&Json(7)).await.unwrap();
    becomes(7).await;
    // Undecodable data is ignored.
    writer.set_data(KEY, "eight", None).await.unwrap();
    // Use the writer's client: other servers may lag.
    assert_matches!(writing.follow(Json(1)).await, Err(Error::Payload { .. }));
    writing.set(&Json(9)).await.unwrap();
    becomes(9).await;
    expire(&server, client.session().unwrap()).await;
    writing.set(&Json(10)).await.unwrap();
    becomes(10).await;
    writing.delete().await.unwrap();
    becomes(100).await;
    client.close().await.unwrap();
    soon("the end", async { while limit.changed().await.is_ok() {} }).await;
    assert_eq!(*limit.borrow(), Json(100));
}

#[tokio::test(flavor = "multi_thread")]
async fn config_follow_reports_a_stale_value() {
    let (_server, relay, client, writer) = relayed_and_direct().await;
    let (config, writing) = (config(&client), config(&writer));
    let limit = config.follow(Json(100)).await.unwrap();
    for value in 1..20 {
        until("a current value", async || limit.is_current()).await;
        relay.cut();
        until("an old value", async || !limit.is_current()).await;
        writing.set(&Json(value)).await.unwrap();
        assert!(!limit.is_current());
        relay.heal();
        until("a current value", async || limit.is_current()).await;
        assert_eq!(*limit.borrow(), Json(value));
    }
    // Undecodable data keeps the last value, which is then stale.
    writer.set_data(KEY, "many", None).await.unwrap();
    until("an old value", async || !limit.is_current()).await;
    assert_eq!(*limit.borrow(), Json(19));
    writing.set(&Json(20)).await.unwrap();
    until("a current value", async || limit.is_current()).await;
    assert_eq!(*limit.borrow(), Json(20));
    client.close().await.unwrap();
    assert!(!limit.is_current());
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_values_are_current_again_after_a_reconnect_or_an_expiry() {
    let (server, relay, client) = relayed().await;
    config(&client).set(&Json(7)).await.unwrap();
    let present = config(&client).follow(Json(0)).await.unwrap();
    let missing = Config::new(&client, "/missing");
    let missing = missing.follow(Json(0_u64)).await.unwrap();
    let tree = ConfigTree::<Json<u64>>::new(&client, "/config")
        .await
        .unwrap();
    let are_current = || {
        [
            present.is_current(),
            missing.is_current(),
            tree.is_current(),
        ]
    };
    until("current values", async || are_current() == [true; 3]).await;
    for expires in [false, true] {
        let session = client.session().unwrap();
        disconnect(&relay, &client).await;
        assert_eq!(are_current(), [false; 3]);
        if expires {
            expire(&server, session).await;
        }
        relay.heal();
        until("current values", async || are_current() == [true; 3]).await;
        assert_eq!(*present.borrow(), Json(7));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn config_watch_is_monotonic_and_delivers_the_latest_value() {
    let (_server, relay, client, writer) = relayed_and_direct().await;
    let mut versions = config(&client).watch();
    let follower = spawn(async move {
        let mut newest = (0, 0);
        while let Some(version) = versions.next().await {
            if let Some(version) = version.unwrap() {
                assert!(version.zxid > newest.0 && version.value.0 > newest.1);
                newest = (version.zxid, version.value.0);
                if newest.1 == 500 {
                    return;
                }
            }
        }
    });
    for n in 1..=500 {
        config(&writer).set(&Json(n)).await.unwrap();
        if n % 50 == 0 {
            relay.interrupt();
        }
        if n % 90 == 0 {
            config(&writer).delete().await.unwrap();
        }
    }
    soon("the last value", follower).await.unwrap();
    relay.until(|traffic| traffic.connections() > 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn config_retry_does_not_undo_later_writes() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let (ours, theirs) = (config(&client), config(&operator));
    let mut versions = theirs.watch();
    let mut until = async |value: Option<u64>| {
        while next(&mut versions)
            .await
            .unwrap()
            .map(|version| version.value.0)
            != value
        {}
    };
    theirs.set(&Json(0)).await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::Multi));
    let setting = spawn_with!(ours, ours.set(&Json(1)).await);
    until(Some(1)).await;
    theirs.set(&Json(2)).await.unwrap();
    soon("the end", setting).await.unwrap().unwrap();
    assert!(relay.traffic().is_through_with_faults());
    assert_eq!(theirs.get().await.unwrap().unwrap().value, Json(2));

    relay.inject(Fault::LoseReply(OpCode::Delete));
    let deleting = spawn(async move { ours.delete().await });
    until(None).await;
    theirs.set(&Json(5)).await.unwrap();
    soon("the end", deleting).await.unwrap().unwrap();
    assert!(relay.traffic().is_through_with_faults());
    assert_eq!(theirs.get().await.unwrap().unwrap().value, Json(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn config_delete_is_not_repeated_without_reply_recovery() {
    let (server, operator) = one_client().await;
    let theirs = config(&operator);
    theirs.set(&Json(1)).await.unwrap();
    let relay = Relay::to(server.address());
    let client = losing_a_delete(&relay).await;
    let deleting = spawn(async move { config(&client).delete().await });
    relay
        .until(|traffic| traffic.answers(OpCode::Delete) == 1)
        .await;
    theirs.set(&Json(2)).await.unwrap();
    relay.withdraw_faults();
    soon("the end", deleting).await.unwrap().unwrap();
    assert_eq!(theirs.get().await.unwrap().unwrap().value, Json(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn config_applies_concurrent_updates_exactly_once() {
    const EACH: usize = 25;
    let (server, client) = one_client().await;
    on_breaking_connections(&server, 4, |_, client| async move {
        for _ in 0..EACH {
            config(&client).update(increment).await.unwrap();
        }
    })
    .await;
    let total = config(&client).get().await.unwrap().unwrap().value;
    assert_eq!(total, Json(4 * EACH as u64));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn config_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let config = config(&client);
        config.delete().await.unwrap();
        assert_eq!(
            config.update(increment).await.unwrap(),
            Some(Json(1)),
            "{fault:?}"
        );
        assert_eq!(
            config.update(increment).await.unwrap(),
            Some(Json(2)),
            "{fault:?}"
        );
        assert_eq!(
            config.get().await.unwrap().unwrap().value,
            Json(2),
            "{fault:?}"
        );
        config.set(&Json(9)).await.unwrap();
        drop(config);
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 8, "{happened}");
}

#[tokio::test(flavor = "multi_thread")]
async fn config_tree_tracks_changes() {
    let (_server, client) = one_client().await;
    let set = async |key: &str, value: &str| {
        let config: Config<String> = Config::new(&client, format!("/config/{key}"));
        config.set(&value.to_owned()).await.unwrap();
    };
    set("database/url", "db://a").await;
    set("name", "test").await;
    let tree: ConfigTree<String> = ConfigTree::new(&client, "/config").await.unwrap();
    assert_eq!(tree.get("database/url").unwrap().unwrap(), "db://a");
    assert_eq!(tree.get("database").unwrap(), None);
    assert_eq!(tree.values().len(), 2);
    let mut changes = tree.changes();
    set("name", "production").await;
    let value = soon("the change", async {
        loop {
            let (key, value) = next(&mut changes).await.unwrap();
            if key == "name" && value.as_deref() != Some("test") {
                return value;
            }
        }
    })
    .await;
    assert_eq!(value.unwrap(), "production");
    client.delete("/config/name", None).await.unwrap();
    let gone = next(&mut changes).await.unwrap();
    assert_eq!(gone, ("name".to_owned(), None));
    client
        .create("/config/odd", &[0xff_u8][..], Persistent)
        .await
        .unwrap();
    assert_matches!(next(&mut changes).await, Err(Error::Payload { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn config_tree_keeps_the_last_good_value() {
    let (_server, client) = one_client().await;
    client
        .create("/config", "not a key", Persistent)
        .await
        .unwrap();
    client
        .create("/config/limit", "1", Persistent)
        .await
        .unwrap();
    let tree: ConfigTree<Json<u32>> = ConfigTree::new(&client, "/config").await.unwrap();
    let mut changes = tree.changes();
    next(&mut changes).await.unwrap();
    assert!(tree.is_current());
    for (data, kept) in [("2", 2), ("3o", 2), ("3oo", 2), ("300", 300)] {
        client.set_data("/config/limit", data, None).await.unwrap();
        let is_good = data == kept.to_string();
        assert_eq!(next(&mut changes).await.is_ok(), is_good);
        assert_eq!(tree.is_current(), is_good);
        assert_eq!(tree.get("limit").unwrap(), Some(Json(kept)));
        assert_eq!(tree.values()["limit"], Json(kept));
    }
    client.create("/config/new", "?", Persistent).await.unwrap();
    assert!(next(&mut changes).await.is_err());
    assert_matches!(tree.get("new"), Err(Error::Payload { .. }));
    client.delete("/config/new", None).await.unwrap();
    next(&mut changes).await.unwrap();
    assert!(tree.is_current());
}

/// A payload whose decoder panics on any data.
#[derive(Clone)]
struct Panicking;

impl Payload for Panicking {
    fn encode(&self) -> Result<Vec<u8>, Box<dyn StdError + Send + Sync>> {
        Ok(vec![1])
    }

    fn decode(_: &Bytes) -> Result<Self, Box<dyn StdError + Send + Sync>> {
        panic!("a bug in the application");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_not_current_after_their_decoder_panics() {
    let (_server, client) = one_client().await;
    let config = Config::new(&client, KEY);
    let followed = config.follow(Panicking).await.unwrap();
    let tree = soon("the load", ConfigTree::<Panicking>::new(&client, "/config"))
        .await
        .unwrap();
    config.set(&Panicking).await.unwrap();
    until("a stale value", async || !followed.is_current()).await;
    until("a stopped tree", async || !tree.is_current()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn config_update_keeps_unknown_fields_or_fails() {
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    struct Old {
        #[serde(alias = "max")]
        limit: u32,
        hosts: Vec<Host>,
    }
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    struct Host {
        name: String,
    }

    let (_server, client) = one_client().await;
    let newer = r#"{"max":1,"hosts":[{"name":"a","zone":2}],"tls":true}"#;
    client
        .create_with_parents(KEY, newer, Persistent)
        .await
        .unwrap();
    let config = Config::<Json<Old>>::new(&client, KEY);
    let raise = config.update(|old| old.map(|Json(old)| Json(Old { limit: 2, ..old })));
    raise.await.unwrap();
    let edit = config.update(|old| {
        let mut old = old?;
        "b".clone_into(&mut old.hosts[0].name);
        Some(old)
    });
    assert_matches!(edit.await, Err(Error::Payload { .. }));
    let expected = r#"{"limit":2,"hosts":[{"name":"a","zone":2}],"tls":true}"#;
    assert_eq!(client.get_data(KEY).await.unwrap().0, expected);
}

#[tokio::test]
async fn json_that_its_own_type_cannot_decode_is_not_stored() {
    let (_server, client) = one_client().await;
    let rate = Config::<Json<f64>>::new(&client, KEY);
    rate.set(&Json(1.5)).await.unwrap();
    let infinite = Json(f64::INFINITY);
    assert_matches!(rate.set(&infinite).await, Err(Error::Payload { .. }));
    let update = rate.update(|_| Some(infinite));
    assert_matches!(update.await, Err(Error::Payload { .. }));
    assert_eq!(&client.get_data(KEY).await.unwrap().0[..], b"1.5");
    let queue = quorate_recipes::Queue::<Json<f64>>::new(&client, "/queue");
    assert_matches!(queue.put(&infinite).await, Err(Error::Payload { .. }));
}
