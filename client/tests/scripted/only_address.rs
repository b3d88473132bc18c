//! A client with one address, which leads to a slow server or to a load balancer with a dead one.

use std::time::Duration;

use quorate_client::{Client, SessionHold, State};
use quorate_proto::OpCode;
use quorate_testkit::soon;
use tokio::time::{Instant, sleep, timeout};

use super::heartbeats::report_renewal;
use super::network::{BUFFER_BYTES, client_builder};
use super::server::{Peer, Request, SESSION, Server, connect_with, connected_to_one_of_two, stat};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a holder whose last heartbeat has just been sent, and that heartbeat.
async fn holder(server: &Server) -> (Client, SessionHold, Peer, Request) {
    let (client, mut peer) = connect_with(client_builder(), server, "", TIMEOUT).await;
    let hold = client.hold_session();
    let sync = peer.expect(OpCode::Sync).await;
    report_renewal(&mut peer, &sync, true).await;
    let sync = peer.expect(OpCode::Sync).await;
    (client, hold, peer, sync)
}

/// Returns a response to `srvr`.
fn srvr(mode: &str, outstanding: i32, zxid: u64) -> String {
    format!(
        "Zookeeper version: 3.9.5\nConnections: 2\nOutstanding: {outstanding}\n\
         Zxid: {zxid:#x}\nMode: {mode}\nNode count: 5\n"
    )
}

/// Responds to the next connection, which must send `srvr`.
async fn respond(server: &Server, response: &str) {
    let mut canary = server.accept().await;
    canary.four_letter_word("srvr", response).await;
}

/// Responds to a canary as an idle follower.
async fn serve_canary(server: &Server) {
    respond(server, &srvr("follower", 0, 7)).await;
}

/// Gives every canary the same response for half of the session timeout. Returns their number.
async fn keep_responding(server: &Server, response: &str) -> usize {
    let mut probes = 0;
    let responding = async {
        loop {
            respond(server, response).await;
            probes += 1;
        }
    };
    let _ = timeout(TIMEOUT / 2, responding).await;
    probes
}

/// Plays a load balancer that sends this many connections to a dead server.
async fn lose_connections(server: &Server, count: usize) {
    for _ in 0..count {
        server.accept().await.ignore().await;
    }
}

#[tokio::test(start_paused = true)]
async fn holder_waits_for_a_paused_server() {
    for percent in [30, 45, 60, 68] {
        let server = Server::start();
        let (client, _hold, mut peer, sync) = holder(&server).await;
        let read = client.exists("/a");
        let request = peer.expect(OpCode::Exists).await;
        sleep(TIMEOUT * percent / 100).await;
        assert_eq!(client.state(), State::Connected, "{percent} %");
        report_renewal(&mut peer, &sync, true).await;
        peer.ok(&request, &stat()).await;
        soon("the read", read).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn holder_stays_if_a_waking_server_responds_to_the_canary_first() {
    let server = Server::start();
    let (client, _hold, mut peer, sync) = holder(&server).await;
    let sent = Instant::now();
    while sent.elapsed() < TIMEOUT / 3 {
        lose_connections(&server, 1).await;
    }
    serve_canary(&server).await;
    sleep(TIMEOUT / 100).await;
    report_renewal(&mut peer, &sync, true).await;

    // The canary's response is no evidence about the next pause either.
    peer.expect(OpCode::Sync).await;
    sleep(TIMEOUT / 2).await;
    assert_eq!(client.state(), State::Connected);
}

#[tokio::test(start_paused = true)]
async fn holder_stays_if_the_canary_finds_no_server_that_accepts_writes() {
    let leaderless = "This ZooKeeper instance is not currently serving requests\n";
    for response in ["", leaderless, &srvr("read-only", 0, 7)] {
        let server = Server::start();
        let (client, _hold, _peer, _) = holder(&server).await;
        keep_responding(&server, response).await;
        assert_eq!(client.state(), State::Connected, "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_waits_for_a_stalled_disk_with_few_probes() {
    for mode in ["standalone", "leader", "follower"] {
        let server = Server::start();
        let (client, _hold, _peer, _) = holder(&server).await;
        let probes = keep_responding(&server, &srvr(mode, 1, 7)).await;
        assert_eq!(client.state(), State::Connected, "{mode}");
        assert_eq!(probes, 7, "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_waits_for_the_second_commit_of_a_slow_disk() {
    let server = Server::start();
    let (client, _hold, _peer, _) = holder(&server).await;
    // One of the servers lags.
    for zxid in [0x1a, 0x2b, 0x1a] {
        respond(&server, &srvr("follower", 1, zxid)).await;
    }
    keep_responding(&server, &srvr("follower", 1, 0x2b)).await;
    assert_eq!(client.state(), State::Connected);
}

#[tokio::test(start_paused = true)]
async fn holder_stays_with_a_stalled_standalone_server_that_misses_a_probe() {
    let server = Server::start();
    let (client, _hold, _peer, _) = holder(&server).await;
    lose_connections(&server, 1).await;
    keep_responding(&server, &srvr("standalone", 1, 7)).await;
    assert_eq!(client.state(), State::Connected);
}

#[tokio::test(start_paused = true)]
async fn holder_leaves_a_broken_connection_to_a_working_server() {
    let idle = [srvr("standalone", 0, 7)];
    let busy = [0x1a, 0x1b, 0x1c].map(|zxid| srvr("standalone", 9, zxid));
    for responses in [&idle[..], &busy] {
        let server = Server::start();
        let (_client, _hold, peer, _) = holder(&server).await;
        let sent = Instant::now();
        for response in responses {
            respond(&server, response).await;
        }
        peer.gone().await;
        assert_eq!(sent.elapsed(), TIMEOUT / 4);
    }
}

#[tokio::test(start_paused = true)]
async fn holder_leaves_a_dead_server_for_a_busy_one() {
    let server = Server::start();
    let (_client, _hold, peer, _) = holder(&server).await;
    let sent = Instant::now();
    lose_connections(&server, 1).await;
    respond(&server, &srvr("follower", 9, 7)).await;
    peer.gone().await;
    assert_eq!(sent.elapsed(), TIMEOUT / 4);
}

#[tokio::test(start_paused = true)]
async fn holder_backs_off_once_no_guard_can_be_saved() {
    let session = Duration::from_secs(5);
    let server = Server::start();
    let (client, mut peer) = connect_with(client_builder(), &server, "", session).await;
    let _hold = client.hold_session();
    peer.expect(OpCode::Sync).await;
    drop(peer);
    let lost = Instant::now();
    while lost.elapsed() < session * 2 {
        server.accept().await;
    }
    let rejected = Instant::now();
    server.accept().await;
    assert!(rejected.elapsed() > Duration::from_millis(400));
}

#[tokio::test(start_paused = true)]
async fn holder_stays_while_its_heartbeat_waits_behind_a_slow_upload() {
    let (client, mut peer, _servers) = connected_to_one_of_two(TIMEOUT).await;
    let data = vec![0; BUFFER_BYTES / 2];
    let _writes = Vec::from_iter((0..3).map(|_| client.set_data("/a", &data[..], None)));
    sleep(Duration::from_millis(1)).await;
    let _hold = client.hold_session();
    for _ in 0..10 {
        sleep(TIMEOUT / 20).await;
        peer.discard(data.len() / 20).await;
    }
    assert_eq!(client.state(), State::Connected);
}

#[tokio::test(start_paused = true)]
async fn holder_leaves_a_dead_server_as_early_as_with_two_addresses() {
    let server = Server::start();
    let (client, _hold, peer, _) = holder(&server).await;
    let sent = Instant::now();
    let lost = client.session_deadline().unwrap() - client.guard_margin();
    lose_connections(&server, 2).await;
    serve_canary(&server).await;
    peer.gone().await;
    assert_eq!(sent.elapsed(), TIMEOUT / 4);

    // The attempts are short now, and need no further canary.
    lose_connections(&server, 6).await;
    assert_eq!(server.accept().await.hello().await.session, SESSION);
    assert!(Instant::now() < lost);
}

#[tokio::test(start_paused = true)]
async fn slow_handshake_opens_and_resumes_a_session() {
    let slow = TIMEOUT / 3;
    let server = Server::start();
    let client = client_builder().connect_lazy(&server.address()).unwrap();
    let mut peer = server.accept().await;
    peer.hello().await;
    sleep(slow).await;
    peer.welcome(TIMEOUT).await;
    soon("the session", client.connected()).await.unwrap();

    let server = Server::start();
    let (client, peer) = connect_with(client_builder(), &server, "", TIMEOUT).await;
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    sleep(slow).await;
    peer.welcome(TIMEOUT).await;
    soon("the session", client.connected()).await.unwrap();
    // A second handshake for the same session would have closed the first connection.
    assert_eq!(server.accept().await.ignore().await, b"srvr");
}

#[tokio::test(start_paused = true)]
async fn connect_uses_the_session_of_the_canary_if_the_first_server_is_dead() {
    let server = Server::start();
    let balancer = async {
        let first = server.accept().await;
        lose_connections(&server, 5).await;
        let peer = server.serve(TIMEOUT).await;
        first.gone().await;
        peer
    };
    let address = server.address();
    let (client, _peer) = tokio::join!(client_builder().connect(&address), balancer);
    assert_eq!(client.unwrap().state(), State::Connected);
}

#[tokio::test(start_paused = true)]
async fn handshake_with_a_dead_server_is_repeated_once_the_canary_gets_a_response() {
    let server = Server::start();
    let (_client, peer) = connect_with(client_builder(), &server, "", TIMEOUT).await;
    drop(peer);
    let dead = server.accept().await;
    let sent = Instant::now();
    serve_canary(&server).await;
    dead.gone().await;
    assert_eq!(server.accept().await.hello().await.session, SESSION);
    assert!(sent.elapsed() < TIMEOUT / 25, "{:?}", sent.elapsed());
}
