//! Recipes whose znodes were restored from a backup, and have zxids above the server's.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::try_join;
use quorate_proto::OpCode;
use quorate_proto::jute::Encode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Counter, DoubleBarrier, Election};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, spawn, until};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::support::{
    LONG, PATH, Servers, children, connect, expire, frame, next, one_client, relayed, two_clients,
};

/// Connects a client that sees a `czxid` far above the server's zxid in the znodes at `paths`.
async fn with_restored(server: &Servers, admin: &Client, paths: &[&str]) -> Client {
    let mut stats = Vec::new();
    for path in paths {
        stats.push(admin.exists(path).await.unwrap().unwrap());
    }
    let relay = Relay::to(server.address());
    let (target, chroot) = relay
        .address()
        .split_once('/')
        .unwrap_or((relay.address(), ""));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("{}/{chroot}", listener.local_addr().unwrap());
    let upstream = TcpStream::connect(target).await.unwrap();
    spawn(async move {
        let _relay = relay;
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        let (mut from_server, mut to_server) = upstream.into_split();
        spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        while let Ok(mut reply) = frame(&mut from_server).await {
            for stat in &stats {
                // The two zxids and the two times identify a stat, which starts with the `czxid`.
                let start = &stat.to_vec()[..32];
                if let Some(at) = reply.windows(32).position(|it| it == start) {
                    reply[at] = 1;
                }
            }
            to_client.write_all(&reply).await?;
        }
        io::Result::Ok(())
    });
    connect(&address, LONG).await
}

/// Checks that the first of two members waits for the second, and that both can leave.
async fn assert_waits_for_both(client: &Client) {
    let barrier = DoubleBarrier::new(client, PATH, 2);
    let mut first = pin!(barrier.enter(0));
    let alone = timeout(Duration::from_millis(500), &mut first).await;
    assert!(alone.is_err(), "a member did not wait: {alone:?}");
    let (first, second) = soon("entry", try_join(first, barrier.enter(0)))
        .await
        .unwrap();
    let leaving = try_join(first.leave(), second.leave());
    let (first, second) = soon("the end", leaving).await.unwrap();
    assert_eq!(first, second);
}

#[tokio::test(flavor = "multi_thread")]
async fn observer_reports_a_restored_leader_and_its_departure() {
    let (server, admin) = one_client().await;
    let leadership = Election::new(&admin, PATH).campaign().await.unwrap();
    let node = format!("{PATH}/{}", children(&admin, PATH).await[0]);
    let client = with_restored(&server, &admin, &[&node]).await;
    let mut leaders = pin!(Election::new(&client, PATH).observe());
    assert!(next(&mut leaders).await.unwrap().is_some());
    drop(leadership);
    assert!(next(&mut leaders).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_is_not_opened_by_a_restored_round() {
    let (server, admin, earlier) = two_clients().await;
    let barrier = DoubleBarrier::new(&earlier, PATH, 1);
    let _inside = barrier.enter(0).await.unwrap();
    expire(&server, earlier.session().unwrap()).await;
    let (round, ready) = (format!("{PATH}-finished/round"), format!("{PATH}/ready"));
    admin.sync("/").await.unwrap();
    assert_waits_for_both(&with_restored(&server, &admin, &[&round, &ready]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_is_not_opened_by_a_restored_ready_znode() {
    let (server, admin) = one_client().await;
    let ready = format!("{PATH}/ready");
    admin
        .create_with_parents(&ready, "", Persistent)
        .await
        .unwrap();
    assert_waits_for_both(&with_restored(&server, &admin, &[&ready]).await).await;
}

/// A restore ends all sessions, and repeats a counter's versions with other values.
#[tokio::test(flavor = "multi_thread")]
async fn counter_reads_its_value_again_in_a_new_session() {
    let (server, relay, client) = relayed().await;
    let counter = Counter::new(&client, PATH);
    for _ in 0..4 {
        counter.add(1).await.unwrap();
    }
    let session = client.session().unwrap();
    expire(&server, session.clone()).await;
    let is_renewed = async || client.session().is_some_and(|it| it.id() != session.id());
    until("a new session", is_renewed).await;
    // Its receipt and its server's features are then known, as they would be for a guess.
    Counter::new(&client, "/other").add(1).await.unwrap();

    let syncs = || relay.traffic().requests(OpCode::Sync);
    let before = syncs();
    assert_eq!(counter.add(1).await.unwrap(), 5);
    assert!(syncs() > before);
}
