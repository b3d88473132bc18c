//! A client that reaches an ensemble through one address.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use quorate_client::Client;
use quorate_client::CreateMode::Persistent;
use quorate_server::Ensemble;
use quorate_system_tests::setup::tolerate_load;
use quorate_testkit::soon;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// Accepts a connection, and forwards it to `server` until the returned task is aborted.
async fn forward_one(listener: &TcpListener, server: SocketAddr) -> JoinHandle<()> {
    let (mut client, _) = listener.accept().await.unwrap();
    let mut server = TcpStream::connect(server).await.unwrap();
    tokio::spawn(async move { drop(copy_bidirectional(&mut client, &mut server).await) })
}

/// The handshake moves the session, which takes a commit. Meanwhile, the canary reaches an idle server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshake_that_waits_for_a_slow_commit_is_not_repeated() {
    let ensemble = Ensemble::builder().voters(3).configure(tolerate_load);
    let ensemble = ensemble.tick_time(Duration::from_secs(3));
    let ensemble = ensemble.start().await.unwrap();
    ensemble.settled().await.unwrap();
    let ids = ensemble.ids();
    let [first, second, idle] = [0, 1, 2].map(|at| ensemble.client_addr(ids[at]).unwrap());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let connect = Client::builder().session_timeout(Duration::from_secs(60));
    let (client, connection) =
        tokio::join!(connect.connect(&address), forward_one(&listener, first));
    let client = client.unwrap();
    let before = client.create("/before", "", Persistent).await.unwrap();

    let hang_disks = |hangs| ids.iter().for_each(|id| ensemble.hang_disk(*id, hangs));
    hang_disks(true);
    connection.abort();
    forward_one(&listener, second).await;
    for _ in 0..3 {
        soon("a probe", forward_one(&listener, idle)).await;
    }
    hang_disks(false);
    soon("the handshake", client.connected()).await.unwrap();
    let after = client.create("/after", "", Persistent).await.unwrap();
    assert_eq!(
        after.stat.czxid - before.stat.czxid,
        2,
        "each handshake logs a transaction"
    );
}
