//! The outcome that an error reports matches what happened on the server.

use std::assert_matches;
use std::time::Duration;

use quorate_client::CreateMode::{Persistent, PersistentSequential};
use quorate_client::{Client, Error, Outcome, RetryPolicy};
use quorate_testkit::relay::Relay;
use quorate_testkit::{scaled, soon};

use super::{address, start_server};

/// The number of requests in each batch, which is also the in-flight limit.
const HALF: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Done,
    Unknown,
    NotDone,
}

fn fate<T>(result: &Result<T, Error>) -> Fate {
    match result.as_ref().map_err(Error::outcome) {
        Ok(_) | Err(Outcome::Happened) => Fate::Done,
        Err(Outcome::Unknown) => Fate::Unknown,
        Err(Outcome::DidNotHappen) => Fate::NotDone,
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn outcome_of_writes_matches_the_server_across_connection_losses() {
    let seen = write_over_breaking_connections(false).await;
    assert!(seen.iter().all(|n| *n > 0), "{seen:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn outcome_of_writes_is_known_when_replies_are_recovered() {
    let seen = write_over_breaking_connections(true).await;
    assert_eq!(seen[Fate::Unknown as usize], 0, "{seen:?}");
    assert!(seen[Fate::Done as usize] > 0 && seen[Fate::NotDone as usize] > 0);
}

/// Returns the number of writes with each outcome.
async fn write_over_breaking_connections(recover: bool) -> [i32; 3] {
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let builder = Client::builder()
        .max_queued(HALF)
        .recover_lost_replies(recover);
    let client = builder.connect(relay.address()).await.unwrap();
    // After this, the client knows the server's extensions.
    client.sync("/").await.unwrap();
    let direct = Client::connect(&address(&server)).await.unwrap();
    relay.break_after(Some(50..3000));
    relay.interrupt();

    let mut seen = [0; 3];
    for round in 0..scaled(50, 150) {
        let parent = format!("/round-{round}");
        direct.create(&parent, "", Persistent).await.unwrap();
        soon("a connection", client.connected()).await.unwrap();
        let create = |i| client.create(&format!("{parent}/{i}"), "x", Persistent);
        // The first half is sent, and the second half is queued behind it.
        let mut replies: Vec<_> = (0..HALF).map(create).collect();
        tokio::task::yield_now().await;
        replies.extend((HALF..2 * HALF).map(create));
        let mut fates = Vec::new();
        for reply in replies {
            fates.push(fate(&soon("a create", reply).await));
        }
        // The server may still execute requests from the broken connection. That is over once the
        // session has reconnected and a later write has completed.
        let back = client.retry(|| client.sync("/"));
        soon("the session", back).await.unwrap();
        direct.set_data(&parent, "", None).await.unwrap();
        let mut done = Vec::new();
        for (i, fate) in fates.iter().enumerate() {
            seen[*fate as usize] += 1;
            let exists = direct.exists(&format!("{parent}/{i}")).await.unwrap();
            done.push(exists.is_some());
            match fate {
                Fate::Done => assert!(exists.is_some(), "{parent}/{i} {fates:?}"),
                Fate::NotDone => assert!(exists.is_none(), "{parent}/{i} {fates:?}"),
                Fate::Unknown => {}
            }
        }
        // Exactly a prefix of each batch was executed.
        for (fates, done) in fates.chunks(HALF).zip(done.chunks(HALF)) {
            assert!(fates.is_sorted_by_key(|fate| *fate as usize), "{fates:?}");
            assert!(done.is_sorted_by(|a, b| a >= b), "{done:?} {fates:?}");
        }
    }
    seen
}

#[tokio::test]
#[ignore = "slow"]
async fn retry_completes_operations_that_are_safe_to_repeat() {
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let policy = RetryPolicy::default()
        .first_pause(Duration::from_millis(1))
        .give_up_after(None);
    let builder = Client::builder().retry_policy(policy);
    let client = builder.connect(relay.address()).await.unwrap();
    client.create("/a", "", Persistent).await.unwrap();
    relay.break_after(Some(100..800));
    relay.interrupt();
    for i in 0..100 {
        let value = i.to_string();
        let write = client.retry_idempotent(|| client.set_data("/a", &value, None));
        soon("the write", write).await.unwrap();
        let read = client.retry(|| client.get_data("/a"));
        let (data, _) = soon("the read", read).await.unwrap();
        assert_eq!(&data[..], value.as_bytes());
    }
    let connections = relay.traffic().connections();
    assert!(connections > 10, "{connections}");
}

/// A retrying handle hides connection loss from reads, and never executes a write twice.
#[tokio::test]
#[ignore = "slow"]
async fn retrying_handle_repeats_requests_that_had_no_effect() {
    const WRITES: usize = 50;
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let policy = RetryPolicy::default()
        .first_pause(Duration::from_millis(1))
        .give_up_after(None);
    // With recovery enabled, no outcome would be unknown.
    let builder = Client::builder()
        .retry_policy(policy)
        .recover_lost_replies(false);
    let client = builder.connect(relay.address()).await.unwrap().retrying();
    let direct = Client::connect(&address(&server)).await.unwrap();
    direct.create("/a", "", Persistent).await.unwrap();
    relay.break_after(Some(100..800));
    relay.interrupt();
    let (mut done, mut unknown) = (0, 0);
    for number in 0..WRITES {
        let created = client.create("/a/n-", "", PersistentSequential);
        let written = client.transaction().set_data("/a", "", None).commit();
        match fate(&soon("a create", created).await) {
            Fate::Done => done += 1,
            Fate::Unknown => unknown += 1,
            Fate::NotDone => panic!("create {number} was not repeated"),
        }
        assert_ne!(fate(&soon("a transaction", written).await), Fate::NotDone);
        let found = client.linearizable().exists("/a");
        let found = soon("a read", found).await.unwrap().unwrap().num_children;
        assert!(
            (done..=done + unknown).contains(&found),
            "{found} of {done}"
        );
    }
    assert!(unknown > 0 && done > 0, "{done} done, {unknown} unknown");
    // A watch is set by whichever attempt succeeds.
    let (_, _, changed) = soon("a watch", client.get_data_watched("/a"))
        .await
        .unwrap();
    direct.set_data("/a", "new", None).await.unwrap();
    soon("the event", changed).await.unwrap();
    // An error that is unrelated to the connection is returned immediately.
    let absent = soon("an error", client.get_data("/absent")).await;
    assert_matches!(&absent, Err(Error::NoNode { path, .. }) if path == "/absent");
}
