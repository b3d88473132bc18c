//! Connection loss, outages and session expiry.

use std::assert_matches;
use std::time::Duration;

use futures::StreamExt;
use quorate_client::CreateMode::Ephemeral;
use quorate_client::{Error, Outcome, SessionId, State};
use quorate_proto::jute::Encode;
use quorate_proto::{ErrorCode, MultiHeader, OpCode, ReplyHeader, SetWatches};
use quorate_testkit::raw::{Nothing, framed};
use quorate_testkit::{becomes, soon};
use tokio::time::{Instant, sleep};

use super::network::{BUFFER_BYTES, client_builder};
use super::server::{
    Hello, LONG, PASSWORD, Peer, SESSION, Server, connect_with, connected, connected_to_one_of_two,
    stat,
};
use super::watches::round_trip;

#[tokio::test(start_paused = true)]
async fn failover_leaves_an_unresponsive_server_and_keeps_the_session() {
    let timeout = Duration::from_secs(3);
    let (client, mut peer, [_first, second]) = connected_to_one_of_two(timeout).await;
    let reply = client.exists("/a");
    let request = peer.request().await;
    peer.reply(&request, 42, ErrorCode::NO_NODE, &Nothing).await;
    assert_eq!(soon("the reply", reply).await.unwrap(), None);

    let silent_since = Instant::now();
    peer.gone().await;
    assert_eq!(silent_since.elapsed(), timeout * 2 / 3);
    let mut peer = second.accept().await;
    assert!(silent_since.elapsed() < timeout);
    assert_eq!(
        peer.hello().await,
        Hello {
            session: SESSION,
            password: PASSWORD.to_vec(),
            last_zxid: 42,
            timeout: 3_000,
            read_only: Some(false),
        }
    );
    peer.welcome(timeout).await;
    becomes(client.watch_state(), State::Connected).await;
}

/// Responds only to pings until the client leaves, and checks how long it waited for other replies.
pub(super) async fn stall_until_moved(mut peer: Peer, heartbeat: Duration) {
    let start = Instant::now();
    let stalling = async {
        while let Some(request) = peer.any_request().await {
            if request.op == OpCode::Ping {
                let xid = request.xid;
                let zxid = 7;
                let err = ErrorCode::OK;
                let pong = framed(&ReplyHeader { xid, zxid, err }.to_vec());
                // The client may leave right after it has sent a ping.
                let _ = peer.try_send(&pong).await;
            }
        }
    };
    soon("the move", stalling).await;
    // The client may not notice that the wait is over until its next heartbeat.
    let waited = start.elapsed();
    assert!((heartbeat..=heartbeat * 2).contains(&waited), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn update_servers_waits_a_limited_time_for_a_reply_in_flight() {
    for (timeout, heartbeat) in [(6, 2), (90, 10)] {
        let [timeout, heartbeat] = [timeout, heartbeat].map(Duration::from_secs);
        let removed = Server::start();
        let added = Server::start();
        let (client, mut peer) = connect_with(client_builder(), &removed, "", timeout).await;
        round_trip(&client, &mut peer).await;
        let unanswered = client.exists("/a");
        peer.expect(OpCode::Exists).await;
        client.update_servers(&added.address()).await.unwrap();
        stall_until_moved(peer, heartbeat).await;
        let lost = soon("the read", unanswered).await;
        assert_matches!(lost, Err(Error::ConnectionLoss { sent: true, .. }));
        let mut peer = added.accept().await;
        assert_eq!(peer.hello().await.session, SESSION);
        peer.welcome(timeout).await;
        round_trip(&client, &mut peer).await;
    }
}

#[tokio::test(start_paused = true)]
async fn connection_loss_fails_sent_and_queued_requests_but_not_later_ones() {
    let (server, client, mut peer) = connected().await;
    let write = client.set_data("/a", "x", None);
    let read = client.get_data("/a");
    peer.expect(OpCode::SetData).await;
    let last = peer.expect(OpCode::GetData).await;
    drop(peer);
    let lost = soon("the write", write).await.unwrap_err();
    assert_matches!(lost, Error::ConnectionLoss { sent: true, .. });
    assert_eq!(lost.outcome(), Outcome::Unknown);
    let lost = soon("the read", read).await.unwrap_err();
    assert_eq!(lost.outcome(), Outcome::DidNotHappen);
    assert_ne!(client.state(), State::Connected);

    let later = client.exists("/b");
    let mut peer = server.serve(LONG).await;
    let request = peer.expect(OpCode::Exists).await;
    // The lost requests may still be executed, so their xids must not be reused.
    assert!(request.xid > last.xid, "{request:?}");
    assert_eq!(request.path(), "/b");
    peer.refuse(&request, ErrorCode::NO_NODE).await;
    assert_eq!(soon("the reply", later).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn partly_sent_request_did_not_happen() {
    let server = Server::start();
    let builder = client_builder().max_frame(64 << 20);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    // More than the connection buffers while the server does not read.
    let large = vec![0u8; 4 * BUFFER_BYTES];
    let first = client.set_data("/a", "small", None);
    let second = client.set_data("/b", &large, None);
    let third = client.set_data("/c", "queued behind", None);
    peer.expect(OpCode::SetData).await;
    drop(peer);
    let outcome = |error: Error| (error.outcome(), error.is_transient());
    let first = soon("the first", first).await.unwrap_err();
    assert_eq!(outcome(first), (Outcome::Unknown, true));
    for reply in [second, third] {
        let error = soon("the others", reply).await.unwrap_err();
        assert_eq!(outcome(error), (Outcome::DidNotHappen, true));
    }
}

#[tokio::test(start_paused = true)]
async fn session_expires_when_the_server_reports_it() {
    let server = Server::start();
    let builder = client_builder().renew_session(false);
    let (client, peer) = connect_with(builder, &server, "", LONG).await;
    let mut states = client.states();
    assert_eq!(states.next().await, Some(State::Connected));
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let waiting = client.create("/a", "", Ephemeral);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    peer.expired().await;
    let error = soon("the reply", waiting).await.unwrap_err();
    assert_matches!(
        error,
        Error::SessionExpired {
            session: SessionId(SESSION)
        }
    );
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
    assert_eq!(client.state(), State::Expired);
    let rest: Vec<_> = soon("the end", states.collect()).await;
    assert_eq!(rest.last(), Some(&State::Expired));
    assert_matches!(client.exists("/a").await, Err(Error::SessionExpired { .. }));
    assert!(client.connected().await.unwrap_err().is_session_over());
    client.close().await.unwrap();
}

/// Plays servers that are running but not serving, until `waiting` completes.
async fn none_serves<T>(server: &Server, waiting: impl Future<Output = T>) -> T {
    let none = async {
        loop {
            drop(server.accept().await);
        }
    };
    tokio::select! {
        outcome = soon("the wait to time out", waiting) => outcome,
        () = none => unreachable!("it never ends"),
    }
}

#[tokio::test(start_paused = true)]
async fn session_survives_an_outage_of_any_length() {
    let server = Server::start();
    let timeout = Duration::from_millis(300);
    let (client, peer) = connect_with(client_builder(), &server, "", timeout).await;
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let start = Instant::now();
    for timeouts in [2, 4] {
        let (write, read) = (client.set_data("/a", "", None), client.exists("/a"));
        for error in [
            none_serves(&server, write).await.unwrap_err(),
            none_serves(&server, read).await.unwrap_err(),
        ] {
            assert_matches!(error, Error::ConnectionLoss { sent: false, .. });
            assert!(error.is_transient());
        }
        assert_eq!(start.elapsed(), timeout * timeouts);
    }
    assert_eq!(client.state(), State::Disconnected);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    peer.welcome(timeout).await;
    becomes(client.watch_state(), State::Connected).await;
}

#[tokio::test(start_paused = true)]
async fn requests_wait_two_timeouts_after_each_connection_loss() {
    let server = Server::start();
    let timeout = Duration::from_secs(3);
    let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
    for _ in 0..3 {
        round_trip(&client, &mut peer).await;
        // The time with a connection must not count towards the next wait.
        sleep(timeout / 4).await;
        drop(peer);
        let lost = Instant::now();
        becomes(client.watch_state(), State::Disconnected).await;
        let outcome = none_serves(&server, client.exists("/a")).await;
        assert_matches!(outcome, Err(Error::ConnectionLoss { sent: false, .. }));
        assert_eq!(lost.elapsed(), timeout * 2);
        peer = server.serve(timeout).await;
    }
}

/// Closes every connection for the length of an `outage`, and returns the longest time between two.
async fn longest_backoff(server: &Server, outage: Duration) -> Duration {
    let end = Instant::now() + outage;
    let mut longest = Duration::ZERO;
    while Instant::now() < end {
        let previous = Instant::now();
        drop(server.accept().await);
        longest = longest.max(previous.elapsed());
    }
    longest
}

#[tokio::test(start_paused = true)]
async fn backoff_grows_to_a_second_or_with_a_hold_to_a_fiftieth_of_the_timeout() {
    let timeout = Duration::from_secs(10);
    // The upper bounds allow for the time to connect and for the resolution of the timer.
    for (is_held, millis) in [(false, 500..=1_002), (true, 100..=202)] {
        let server = Server::start();
        let (client, peer) = connect_with(client_builder(), &server, "", timeout).await;
        let _hold = is_held.then(|| client.hold_session());
        drop(peer);
        let longest = longest_backoff(&server, timeout * 4 / 5).await;
        assert!(millis.contains(&longest.as_millis()), "{longest:?}");
    }
}

/// Plays a server that has lost its data, and so rejects every handshake that has a zxid.
pub(super) async fn accept_without_zxid(server: &Server) -> Peer {
    soon("a handshake without a zxid", async {
        loop {
            let mut peer = server.accept().await;
            if peer.hello().await.last_zxid == 0 {
                return peer;
            }
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn data_loss_on_the_servers_is_eventually_accepted_and_fires_watches() {
    let server = Server::start();
    let timeout = Duration::from_millis(300);
    let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
    let found = client.exists_watched("/a");
    let request = peer.expect(OpCode::Exists).await;
    peer.reply(&request, 42, ErrorCode::OK, &stat()).await;
    let (_, watch) = soon("the watch", found).await.unwrap();
    drop(peer);
    let start = Instant::now();
    let mut peer = accept_without_zxid(&server).await;
    assert!(start.elapsed() > timeout * 8 / 3);
    peer.welcome(timeout).await;
    // The server is behind the client's last zxid, so the changes cannot be determined.
    let query = peer.query().await;
    peer.reply(&query, 5, ErrorCode::NO_NODE, &Nothing).await;
    let mut peer = server.serve(timeout).await;
    let watches = peer.expect(OpCode::SetWatches).await;
    let watches: SetWatches<'_> = watches.decode();
    assert_eq!((watches.relative_zxid, watches.data), (0, vec!["/a"]));
    drop(watch);
}

#[tokio::test(start_paused = true)]
async fn resumed_session_keeps_the_shortest_timeout_that_it_was_granted() {
    let server = Server::start();
    let seconds = Duration::from_secs;
    let (mut client, mut peer) = connect_with(client_builder(), &server, "", seconds(6)).await;
    // Each server has other limits, and the last is reached after a detach.
    for (detaches, requested, granted, kept) in [
        (false, 6_000, 20, 6),
        (false, 6_000, 4, 4),
        (false, 4_000, 6, 4),
        (true, 4_000, 30, 4),
    ] {
        if detaches {
            let builder = client_builder().session(client.detach().await.unwrap());
            client = builder.connect_lazy(&server.address()).unwrap();
        }
        drop(peer);
        peer = server.accept().await;
        assert_eq!(peer.hello().await.timeout, requested);
        peer.welcome(seconds(granted)).await;
        let hold = client.hold_session();
        peer.answer(OpCode::Sync, &"/").await;
        peer.answer(OpCode::Multi, &MultiHeader::END).await;
        soon("the confirmation", hold.confirmed()).await.unwrap();
        assert_eq!(client.session().unwrap().timeout(), seconds(kept));
        assert!(client.session_deadline().unwrap() <= Instant::now() + seconds(kept));
    }
}
