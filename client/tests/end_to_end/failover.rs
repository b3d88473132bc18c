//! Sessions, ephemeral znodes and watches across connection losses and restarts.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use quorate_client::CreateMode::{Ephemeral, Persistent};
use quorate_client::{Client, Error, EventKind, State};
use quorate_server::Server;
use quorate_testkit::ports::free_port;
use quorate_testkit::relay::Relay;
use quorate_testkit::{becomes, soon};

use super::{address, start_server};

#[tokio::test]
async fn session_survives_connection_loss() {
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let client = Client::connect(relay.address()).await.unwrap();
    let id = client.session().unwrap().id();
    client.create("/mine", "", Ephemeral).await.unwrap();
    relay.cut();
    becomes(client.watch_state(), State::Disconnected).await;
    relay.heal();
    becomes(client.watch_state(), State::Connected).await;
    assert_eq!(client.session().unwrap().id(), id);
    let direct = Client::connect(&address(&server)).await.unwrap();
    let owner = direct.exists("/mine").await.unwrap().unwrap();
    assert_eq!(owner.ephemeral_owner, id.0);
}

#[tokio::test]
#[ignore = "slow"]
async fn session_expires_after_its_deadline_without_a_server() {
    let server = start_server().await;
    let direct = Client::connect(&address(&server)).await.unwrap();
    let relay = Relay::to(address(&server));
    let builder = Client::builder()
        .session_timeout(Duration::from_secs(5))
        .renew_session(false);
    let client = builder.connect(relay.address()).await.unwrap();
    let id = client.session().unwrap().id();
    client.create("/mine", "", Ephemeral).await.unwrap();
    let (_, _, gone) = direct.get_data_watched("/mine").await.unwrap();
    let (_, _, mut fires) = client.get_data_watched("/mine").await.unwrap();
    relay.freeze();
    let deadline = client.session_deadline().unwrap();
    let event = soon("the expiry", gone).await.unwrap();
    assert_eq!(event.kind, EventKind::Deleted);
    // The holder's local deadline had passed by the time the session expired.
    assert!(tokio::time::Instant::now() >= deadline);
    assert_eq!(client.session_deadline(), Some(deadline));
    relay.heal();
    becomes(client.watch_state(), State::Expired).await;
    let end = soon("the watch's end", &mut fires).await;
    assert_matches!(&end, Err(Error::SessionExpired { session }) if *session == id);
}

#[tokio::test]
async fn server_restart_keeps_sessions_and_fires_missed_watches() {
    let dir = tempfile::tempdir().unwrap();
    let start = |port| {
        Server::builder()
            .data_dir(dir.path())
            .client_port(port)
            .start()
    };
    let port = free_port();
    let server = start(port).await.unwrap();
    let client = Client::connect(&address(&server)).await.unwrap();
    for path in ["/changed", "/deleted", "/parent"] {
        client.create(path, "", Persistent).await.unwrap();
    }
    client.create("/mine", "", Ephemeral).await.unwrap();
    let (_, _, changed) = client.get_data_watched("/changed").await.unwrap();
    let (_, _, deleted) = client.get_data_watched("/deleted").await.unwrap();
    let (_, _, parent) = client.get_children_watched("/parent").await.unwrap();
    let (_, created) = client.exists_watched("/created").await.unwrap();
    let mut stream = client.watch_recursive("/").await.unwrap();
    server.shutdown().await.unwrap();
    becomes(client.watch_state(), State::Disconnected).await;

    // Another client writes first after the restart, through a port that this client does not know.
    let server = start(0).await.unwrap();
    let other = Client::connect(&address(&server)).await.unwrap();
    other.set_data("/changed", "x", None).await.unwrap();
    other.delete("/deleted", None).await.unwrap();
    for path in ["/parent/x", "/created"] {
        other.create(path, "", Persistent).await.unwrap();
    }
    other.close().await.unwrap();
    server.shutdown().await.unwrap();

    let _server = start(port).await.unwrap();
    becomes(client.watch_state(), State::Connected).await;
    for (watch, kind) in [
        (changed, EventKind::DataChanged),
        (deleted, EventKind::Deleted),
        (parent, EventKind::ChildrenChanged),
        (created, EventKind::Created),
    ] {
        assert_eq!(soon("the event", watch).await.unwrap().kind, kind);
    }
    for expected in [
        (EventKind::DataChanged, "/changed"),
        (EventKind::Deleted, "/deleted"),
        (EventKind::Created, "/parent/x"),
        (EventKind::Created, "/created"),
    ] {
        let event = soon("the event", stream.next()).await.unwrap().unwrap();
        assert_eq!((event.kind, &*event.path), expected);
    }
    assert!(client.exists("/mine").await.unwrap().is_some());
    let session = client.session().unwrap();
    let ephemerals = client.get_ephemerals("/").await.unwrap();
    assert_eq!(ephemerals, ["/mine"]);
    assert!(session.last_zxid() > 0);
}

/// Returns whether a test has done enough `writes`, and its client has lost enough connections.
fn is_enough(writes: usize, relay: &Relay) -> bool {
    writes >= 1000 && relay.traffic().connections() > 5
}

/// Mirrors a subtree from its events, and re-reads it after `Missed`.
async fn mirror(client: &Client, root: &str, until: impl Fn(&BTreeMap<String, Vec<u8>>) -> bool) {
    let mut watch = client
        .retry_idempotent(|| client.watch_recursive(root))
        .await
        .unwrap();
    let mut copy = read_all(client, root).await;
    while !until(&copy) {
        let event = watch.next().await.unwrap().unwrap();
        match event.kind {
            EventKind::Missed => copy = read_all(client, root).await,
            EventKind::Deleted => {
                copy.remove(&event.path);
            }
            _ => match client.retry(|| client.get_data(&event.path)).await {
                Ok((data, _)) => {
                    copy.insert(event.path, data.to_vec());
                }
                Err(Error::NoNode { .. }) => {}
                Err(error) => panic!("{error}"),
            },
        }
    }
}

async fn read_all(client: &Client, root: &str) -> BTreeMap<String, Vec<u8>> {
    let mut copy = BTreeMap::new();
    let names = client.retry(|| client.get_children(root)).await.unwrap();
    for name in names {
        let path = format!("{root}/{name}");
        match client.retry(|| client.get_data(&path)).await {
            Ok((data, _)) => {
                copy.insert(path, data.to_vec());
            }
            Err(Error::NoNode { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
    copy
}

#[tokio::test]
#[ignore = "slow"]
async fn recursive_watch_keeps_an_exact_mirror_across_connection_losses() {
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let client = Client::connect(relay.address()).await.unwrap();
    let direct = Client::connect(&address(&server)).await.unwrap();
    direct.create("/r", "", Persistent).await.unwrap();
    relay.break_after(Some(100..4000));
    relay.interrupt();

    let mut expected = BTreeMap::new();
    let writing = async {
        for i in (0..).take_while(|i| !is_enough(*i, &relay)) {
            let path = format!("/r/{}", fastrand::u8(..20));
            let value = i.to_string();
            if expected.contains_key(&path) {
                if fastrand::bool() {
                    direct.delete(&path, None).await.unwrap();
                    expected.remove(&path);
                    continue;
                }
                direct.set_data(&path, &value, None).await.unwrap();
            } else {
                direct.create(&path, &value, Persistent).await.unwrap();
            }
            expected.insert(path, value.into_bytes());
        }
        direct.create("/r/end", "", Persistent).await.unwrap();
        expected.insert("/r/end".into(), Vec::new());
        relay.break_after(None);
        expected
    };
    let at_end = tokio::sync::watch::Sender::new(None);
    let watching = mirror(&client, "/r", |copy| at_end.borrow().as_ref() == Some(copy));
    let writing = async {
        at_end.send_replace(Some(writing.await));
        // Wake the watcher, in case it is already waiting.
        relay.interrupt();
    };
    soon("the copy", async { tokio::join!(watching, writing) }).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn one_shot_watch_loop_sees_the_last_value() {
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let client = Client::connect(relay.address()).await.unwrap();
    let direct = Client::connect(&address(&server)).await.unwrap();
    direct.create("/v", "0", Persistent).await.unwrap();
    relay.break_after(Some(100..2000));
    relay.interrupt();
    let writing = async {
        for i in (1..).take_while(|i| !is_enough(*i, &relay)) {
            direct.set_data("/v", &i.to_string(), None).await.unwrap();
        }
        direct.set_data("/v", "last", None).await.unwrap();
    };
    let reading = async {
        loop {
            let read = client.retry(|| client.get_data_watched("/v"));
            let (data, _, watch) = read.await.unwrap();
            if &data[..] == b"last" {
                break;
            }
            watch.await.unwrap();
        }
    };
    soon("the last value", async { tokio::join!(writing, reading) }).await;
}
