//! What the server sends to the watchers of a value.

use futures::{FutureExt, Stream, StreamExt};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::EventKind;
use quorate_recipes::{Acl, Client, Config, Error, Perms, Versioned};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, until};

use crate::support::{LONG, connect, next, one_client, relayed, set_acl};

const KEY: &str = "/key";
const VALUE_BYTES: usize = 8_000;

trait Values: Stream<Item = Result<Option<Versioned<String>>, Error>> + Unpin {}
impl<S: Stream<Item = Result<Option<Versioned<String>>, Error>> + Unpin> Values for S {}

/// Creates the znode. After that reply, the client knows the server's extensions.
async fn create(client: &Client) {
    client.create(KEY, "", Persistent).await.unwrap();
}

/// Returns a stream that has yielded its first value.
async fn watch(client: &Client) -> impl Values + use<> {
    let mut values = Config::<String>::new(client, KEY).watch();
    next(&mut values).await.unwrap();
    values
}

async fn next_value(values: &mut impl Values) -> String {
    next(values).await.unwrap().unwrap().value
}

/// Polls the stream, as a consumer does that waits for a change.
fn start_waiting(values: &mut impl Values) {
    assert!(values.next().now_or_never().is_none());
}

/// Writes `count` large values, and returns the last one.
async fn write_many(client: &Client, count: usize) -> String {
    let mut value = String::new();
    for number in 0..count {
        value = format!("{number:VALUE_BYTES$}");
        client.set_data(KEY, &value, None).await.unwrap();
    }
    value
}

/// Returns how many large values fit in the bytes that the client has received.
fn values_sent(relay: &Relay) -> usize {
    relay.traffic().response_bytes() / VALUE_BYTES
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_watcher_is_sent_one_value_in_advance_and_yields_the_latest() {
    let (_server, relay, client) = relayed().await;
    create(&client).await;
    let mut values = watch(&client).await;
    let last = write_many(&client, 30).await;
    assert!(values_sent(&relay) <= 1);
    assert!(relay.traffic().notifications() <= 2);
    assert_eq!(next_value(&mut values).await, last);
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_that_stays_behind_is_sent_only_what_it_takes() {
    let (server, relay, client) = relayed().await;
    create(&client).await;
    let mut values = watch(&client).await;
    for _ in 0..5 {
        let last = write_many(&client, 3).await;
        assert_eq!(next_value(&mut values).await, last);
    }
    assert!(values_sent(&relay) <= 1 + 5);

    // Once it has caught up, a change arrives in one message again.
    start_waiting(&mut values);
    let before = relay.traffic().requests(OpCode::GetData);
    client.set_data(KEY, "calm", None).await.unwrap();
    assert_eq!(next_value(&mut values).await, "calm");
    let reads = relay.traffic().requests(OpCode::GetData) - before;
    assert_eq!(reads, usize::from(!server.sends_values()));
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_watcher_is_sent_each_value_once_and_needs_no_read() {
    let (server, relay, root) = relayed().await;
    root.create("/app", "", Persistent).await.unwrap();
    let client = connect(&format!("{}/app", relay.address()), LONG).await;
    create(&client).await;
    let mut values = watch(&client).await;
    let before = relay.traffic().requests(OpCode::GetData);
    for _ in 0..5 {
        start_waiting(&mut values);
        let value = write_many(&client, 1).await;
        assert_eq!(next_value(&mut values).await, value);
    }
    let reads = relay.traffic().requests(OpCode::GetData) - before;
    assert_eq!(reads, if server.sends_values() { 0 } else { 5 });
    assert_eq!(values_sent(&relay), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_covers_a_bounded_number_of_small_values() {
    let (server, relay, client) = relayed().await;
    create(&client).await;
    let mut values = watch(&client).await;
    let requests = || [OpCode::GetData, OpCode::Exists].map(|op| relay.traffic().requests(op));
    let [reads, subscriptions] = requests();
    for number in 0..64 {
        start_waiting(&mut values);
        client
            .set_data(KEY, &number.to_string(), None)
            .await
            .unwrap();
        assert_eq!(next_value(&mut values).await, number.to_string());
    }
    if server.sends_values() {
        assert_eq!(requests()[0], reads);
        assert!((3..=8).contains(&(requests()[1] - subscriptions)));
    }

    start_waiting(&mut values);
    let before = relay.traffic().notifications();
    for number in 0..64 {
        client
            .set_data(KEY, &number.to_string(), None)
            .await
            .unwrap();
    }
    assert!(relay.traffic().notifications() - before <= 16 + 1);
    assert_eq!(next_value(&mut values).await, "63");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_of_one_znode_on_one_client_are_independent() {
    let (server, client) = one_client().await;
    create(&client).await;
    let mut fast = watch(&client).await;
    let mut busy = watch(&client).await;
    let mut events = client.watch(KEY).await.unwrap();
    for value in ["a", "b", "c"] {
        let (_, _, oneshot) = client.get_data_watched(KEY).await.unwrap();
        start_waiting(&mut fast);
        client.set_data(KEY, value, None).await.unwrap();
        assert_eq!(next_value(&mut fast).await, value);
        let event = soon("the event", oneshot).await.unwrap();
        assert_eq!(event.kind, EventKind::DataChanged);
        let streamed = next(&mut events).await.unwrap();
        // Before ZooKeeper 3.9, each one-shot watch briefly replaces the persistent one, and any write
        // in that gap causes `Missed` (spec: client behaviour, section 6.5).
        if server.numbers_events() || streamed.kind != EventKind::Missed {
            assert_eq!(streamed, event);
        }
    }
    assert_eq!(next_value(&mut busy).await, "c");
    drop(fast);
    client.delete(KEY, None).await.unwrap();
    assert!(next(&mut busy).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_watcher_leaves_no_watch_on_the_server() {
    let (_server, relay, client) = relayed().await;
    create(&client).await;
    let values = watch(&client).await;
    // This watch keeps the dropped one's subscription alive until the next change.
    let (_, _, oneshot) = client.get_data_watched(KEY).await.unwrap();
    drop(values);
    client.set_data(KEY, "a", None).await.unwrap();
    soon("the event", oneshot).await.unwrap();
    client.set_data(KEY, "b", None).await.unwrap();
    assert_eq!(relay.traffic().notifications(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_ignores_an_acl_change_while_the_value_stays() {
    let (_server, client) = one_client().await;
    create(&client).await;
    let mut values = watch(&client).await;
    // The second round starts with a value that came with its event.
    for value in ["a", "b"] {
        set_acl(&client, KEY, &[Acl::world(Perms::ADMIN)]).await;
        start_waiting(&mut values);
        // Any request of the watcher is rejected before this one completes.
        client.sync("/").await.unwrap();
        start_waiting(&mut values);
        set_acl(&client, KEY, &[Acl::world(Perms::ALL)]).await;
        client.set_data(KEY, value, None).await.unwrap();
        assert_eq!(next_value(&mut values).await, value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn followed_value_from_an_event_is_not_current_after_an_unreadable_change() {
    let (server, client) = one_client().await;
    create(&client).await;
    let config = Config::<String>::new(&client, KEY);
    let value = config.follow(String::new()).await.unwrap();
    client.set_data(KEY, "public", None).await.unwrap();
    until("the value", async || *value.borrow() == "public").await;
    set_acl(&client, KEY, &[Acl::world(Perms::WRITE | Perms::ADMIN)]).await;
    client.set_data(KEY, "hidden", None).await.unwrap();
    // Apache ZooKeeper does not report the withheld event.
    if server.sends_values() {
        until("a stale value", async || !value.is_current()).await;
    }
    assert_eq!(*value.borrow(), "public");
    set_acl(&client, KEY, &[Acl::world(Perms::ALL)]).await;
    until("the new value", async || *value.borrow() == "hidden").await;
    until("a current value", async || value.is_current()).await;
}
