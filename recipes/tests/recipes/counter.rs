//! Counters, shared values, ids and leases.

use std::assert_matches;
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Counter, Encoding, Error, IdGenerator, Lease, SharedValue};
use quorate_testkit::relay::Fault;
use quorate_testkit::{soon, until};

use crate::support::{
    LONG, OPERATIONS, expire, next, nothing_left, on_breaking_connections, one_client, relayed,
    server, with_every_fault,
};

const COUNTER: &str = "/counters/visits";

fn counter(client: &Client) -> Counter {
    Counter::new(client, COUNTER)
}

#[tokio::test(flavor = "multi_thread")]
async fn counter_works_in_every_encoding() {
    let (_server, client) = one_client().await;
    for encoding in [Encoding::Long, Encoding::Int, Encoding::Text] {
        let path = format!("/counters/{encoding:?}");
        let counter = Counter::new(&client, &path).encoding(encoding);
        assert_eq!(counter.get().await.unwrap(), 0);
        let mut values = counter.watch();
        assert_eq!(next(&mut values).await.unwrap(), 0);
        assert_eq!(counter.add(5).await.unwrap(), 5);
        assert_eq!(counter.add(-7).await.unwrap(), -2);
        assert!(!counter.compare_and_set(5, 6).await.unwrap());
        assert!(counter.compare_and_set(-2, 6).await.unwrap());
        while next(&mut values).await.unwrap() != 6 {}
        counter.set(i64::from(i32::MAX)).await.unwrap();
        match encoding {
            Encoding::Int => {
                let refused = counter.add(1).await;
                assert_matches!(refused, Err(Error::Overflow { delta: 1, .. }));
            }
            _ => assert_eq!(counter.add(1).await.unwrap(), 1 << 31),
        }
        client.set_data(&path, "what?", None).await.unwrap();
        let refused = counter.add(1).await;
        assert_matches!(refused, Err(Error::Mismatch { .. }));
        assert!(refused.unwrap_err().to_string().contains(&path));
    }
    // kazoo creates an empty znode.
    client
        .create("/counters/empty", "", Persistent)
        .await
        .unwrap();
    assert_eq!(
        Counter::new(&client, "/counters/empty")
            .add(1)
            .await
            .unwrap(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn counter_adds_once_despite_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let mut expected = 0;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let counter = counter(&client);
        for _ in 0..2 {
            expected += 1;
            assert_eq!(counter.add(1).await.unwrap(), expected, "{fault:?}");
            assert_eq!(counter.get().await.unwrap(), expected, "{fault:?}");
        }
        assert!(
            counter
                .compare_and_set(expected, expected + 1)
                .await
                .unwrap(),
            "{fault:?}"
        );
        expected += 1;
        drop(counter);
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 5, "{happened}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn counter_applies_concurrent_adds_exactly_once() {
    const EACH: usize = 30;
    let server = server().await;
    let seen = on_breaking_connections(&server, 8, |_, client| async move {
        let mut seen = Vec::new();
        for _ in 0..EACH {
            seen.push(counter(&client).add(1).await.unwrap());
        }
        seen
    });
    let seen: BTreeSet<i64> = seen.await.into_iter().flatten().collect();
    assert_eq!(seen, (1..=8 * EACH as i64).collect());
}

/// On this runtime, all calls of a `join_all` are made before their batch starts.
#[tokio::test]
async fn concurrent_adds_of_a_client_share_one_write() {
    let (_server, relay, client) = relayed().await;
    counter(&client).set(0).await.unwrap();
    let before = relay.traffic().requests(OpCode::Multi);
    let add = async |_| counter(&client).add(1).await.unwrap();
    assert_eq!(join_all((0..20).map(add)).await, Vec::from_iter(1..=20));
    assert_eq!(relay.traffic().requests(OpCode::Multi), before + 1);
}

#[tokio::test]
async fn shared_write_omits_cancelled_and_overflowing_adds() {
    let (_server, client) = one_client().await;
    let counter = counter(&client);
    assert!(counter.add(1000).now_or_never().is_none());
    let sums = join_all([1, i64::MAX, -3].map(|delta| counter.add(delta))).await;
    assert_matches!(
        sums[..],
        [Ok(1), Err(Error::Overflow { value: 1, .. }), Ok(-2)]
    );
    assert_eq!(counter.get().await.unwrap(), -2);
}

#[tokio::test]
async fn add_that_is_not_polled_blocks_no_other() {
    let (_server, client) = one_client().await;
    let counter = counter(&client);
    let mut neglected = pin!(counter.add(1));
    assert!((&mut neglected).now_or_never().is_none());
    for expected in [2, 3] {
        assert_eq!(soon("a sum", counter.add(1)).await.unwrap(), expected);
    }
    assert_eq!(neglected.await.unwrap(), 1);
}

#[tokio::test]
async fn adds_share_a_write_only_with_equal_settings() {
    let (_server, client) = one_client().await;
    client.create("/app", "", Persistent).await.unwrap();
    let (long, inner) = (counter(&client), client.with_chroot("/app").unwrap());
    let (int, nested) = (counter(&client).encoding(Encoding::Int), counter(&inner));
    long.set(10).await.unwrap();
    let sums = join_all([&long, &int, &nested].map(|counter| counter.add(1))).await;
    assert_matches!(sums[..], [Ok(11), Err(Error::Mismatch { .. }), Ok(1)]);
}

#[tokio::test]
async fn add_on_a_retrying_handle_outlives_its_session() {
    let (server, relay, client) = relayed().await;
    let (retrying, session) = (counter(&client.retrying()), client.session().unwrap());
    relay.cut();
    until("the disconnect", async || !client.state().is_connected()).await;
    let mut adding = pin!(retrying.add(1));
    assert!((&mut adding).now_or_never().is_none());
    expire(&server, session).await;
    relay.heal();
    assert_eq!(soon("the sum", adding).await.unwrap(), 1);
}

#[tokio::test]
async fn add_of_an_expired_session_joins_no_later_write() {
    let (server, client) = one_client().await;
    let (bound, session) = (counter(&client.this_session()), client.session().unwrap());
    expire(&server, session.clone()).await;
    let is_renewed = async || client.session().is_some_and(|it| it.id() != session.id());
    until("the next session", is_renewed).await;
    let renewing = counter(&client);
    let (current, late) = tokio::join!(renewing.add(1), bound.add(10));
    assert!(late.unwrap_err().is_session_over());
    assert_eq!((current.unwrap(), renewing.get().await.unwrap()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn id_generator_never_repeats_an_id() {
    let server = server().await;
    let clients = join_all((0..3).map(|_| server.client(LONG))).await;
    let ids = clients.iter().map(|client| async move {
        let generator = IdGenerator::new(Counter::new(client, "/ids"), 7);
        let mut ids = Vec::new();
        for _ in 0..50 {
            ids.push(generator.next().await.unwrap());
        }
        ids
    });
    let ids: Vec<_> = join_all(ids).await.concat();
    let different: BTreeSet<_> = ids.iter().collect();
    assert_eq!(different.len(), ids.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_value_rejects_a_stale_compare_and_set() {
    let (_server, relay, client) = relayed().await;
    let text = |text: &str| text.to_owned();
    let colour = SharedValue::new(&client, "/values/colour", text("red"));
    let red = colour.get().await.unwrap();
    assert_eq!((&red.value[..], red.version), ("red", 0));
    // A lost reply does not turn a success into a failure.
    relay.inject(Fault::LoseReply(OpCode::Multi));
    assert!(colour.compare_and_set(&red, &text("blue")).await.unwrap());
    assert!(relay.traffic().is_through_with_faults());
    assert!(!colour.compare_and_set(&red, &text("green")).await.unwrap());
    assert_eq!(colour.get().await.unwrap().value, "blue");
    assert_eq!(
        colour
            .config()
            .update(|_| Some(text("black")))
            .await
            .unwrap()
            .unwrap(),
        "black"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_value_detects_recreation() {
    let (_server, client) = one_client().await;
    let text = |text: &str| text.to_owned();
    let colour = SharedValue::new(&client, "/values/colour", text("red"));
    let red = colour.get().await.unwrap();
    colour.config().delete().await.unwrap();
    let again = colour.get().await.unwrap();
    assert_eq!((&again.value, again.version), (&red.value, red.version));
    assert!(!colour.compare_and_set(&red, &text("blue")).await.unwrap());
    assert_eq!(colour.get().await.unwrap(), again);
    assert!(colour.compare_and_set(&again, &text("blue")).await.unwrap());
    // Compare-and-set also fails if the value does not exist.
    colour.config().delete().await.unwrap();
    assert!(
        !colour
            .compare_and_set(&again, &text("green"))
            .await
            .unwrap()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_accepts_any_duration() {
    let (_server, client) = one_client().await;
    let lease = |who| Lease::new(&client, "/leases/long", who);
    lease("one").obtain(Duration::MAX).await.unwrap();
    assert_matches!(
        lease("other").obtain(Duration::MAX).await,
        Err(Error::Busy { .. })
    );
    let term = lease("other").term().await.unwrap().unwrap();
    assert_eq!(term.holder, "one");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lease_is_exclusive_until_it_expires() {
    let (_server, relay, client) = relayed().await;
    let hour = Duration::from_secs(3600);
    let [one, other] = ["one", "other"].map(|name| Lease::new(&client, "/lease", name));
    assert_eq!(one.term().await.unwrap(), None);
    one.obtain(hour).await.unwrap();
    assert_matches!(other.obtain(hour).await, Err(Error::Busy { .. }));
    assert_eq!(other.term().await.unwrap().unwrap().holder, "one");
    assert!(!other.end().await.unwrap());
    assert!(one.end().await.unwrap());
    one.obtain(Duration::from_secs(1)).await.unwrap();
    until("the end", async || other.obtain(hour).await.is_ok()).await;
    assert_matches!(one.obtain(hour).await, Err(Error::Busy { .. }));
    assert!(other.end().await.unwrap());
    one.obtain(hour).await.unwrap();
    let (data, _) = client.get_data("/lease/lease_holder").await.unwrap();
    let text = String::from_utf8(data.to_vec()).unwrap();
    assert!(
        text.starts_with(r#"{"version":1,"holder":"one","end":"20"#),
        "{text}"
    );

    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        assert!(one.obtain(hour).await.is_ok(), "{fault:?}");
        assert!(one.end().await.unwrap(), "{fault:?}");
        client.delete("/lease/lease_holder", None).await.ok();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 5, "{happened}");
    for broken in [
        "?",
        r#"{"version":2,"holder":"x","end":"2026-01-31T00:00:00"}"#,
        r#"{"version":1,"holder":"x","end":"tomorrow"}"#,
    ] {
        client.delete("/lease/lease_holder", None).await.ok();
        client
            .create("/lease/lease_holder", broken, Persistent)
            .await
            .unwrap();
        let error = one.obtain(hour).await.unwrap_err();
        assert!(error.to_string().contains("/lease/lease_holder"), "{error}");
    }
}
