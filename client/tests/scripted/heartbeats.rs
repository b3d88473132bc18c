//! Heartbeats, and the deadline of a held session.

use std::assert_matches;
use std::time::Duration;

use quorate_client::{Client, Error};
use quorate_proto::jute::Encode;
use quorate_proto::{
    ErrorCode, EventType, Extensions, GetDataResponse, MultiHeader, OpCode, ReplyHeader, Stat, xid,
};
use quorate_testkit::raw::{Nothing, framed};
use quorate_testkit::soon;
use tokio::time::{Instant, advance, sleep};

use super::network::client_builder;
use super::server::{
    LONG, Peer, Request, SESSION, Server, connect_with, connected, connected_to_one_of_two, stat,
};
use super::watches::round_trip;

#[tokio::test(start_paused = true)]
async fn heartbeats_are_sent_when_idle_and_update_last_heartbeat() {
    let server = Server::start();
    let timeout = Duration::from_millis(900);
    let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
    let start = Instant::now();
    assert_eq!(client.last_heartbeat(), Some(start));
    let query = peer.query().await;
    peer.refuse(&query, ErrorCode::NO_NODE).await;
    for number in 1..=3 {
        let ping = peer.any_request().await.unwrap();
        assert_eq!((ping.xid, ping.op), (xid::PING, OpCode::Ping));
        let sent = Instant::now();
        assert_eq!(sent - start, timeout / 3 * number);
        peer.ok(&ping, &Nothing).await;
        // The clock advances only after the client has handled the reply.
        sleep(Duration::from_millis(1)).await;
        assert_eq!(client.last_heartbeat(), Some(sent));
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_are_not_postponed_by_events() {
    for (timeout, interval) in [(3, 1), (60, 10)] {
        let [timeout, interval] = [timeout, interval].map(Duration::from_secs);
        let server = Server::start();
        let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
        let watch = client.watch("/a");
        peer.answer(OpCode::AddWatch, &Nothing).await;
        let last_request = Instant::now();
        let _watch = soon("the watch", watch).await.unwrap();
        // Only what the client sends keeps its session alive.
        for zxid in 8..11 {
            sleep(interval / 4).await;
            peer.event(EventType::NodeDataChanged, "/a", zxid).await;
        }
        let ping = peer.any_request().await.unwrap();
        assert_eq!((ping.op, last_request.elapsed()), (OpCode::Ping, interval));
    }
}

#[tokio::test(start_paused = true)]
async fn session_deadline_call_counts_as_a_hold() {
    let server = Server::start();
    let timeout = Duration::from_millis(900);
    let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
    let query = peer.query().await;
    peer.refuse(&query, ErrorCode::NO_NODE).await;
    // Without these heartbeats, the session would have expired since the last call.
    for _ in 0..4 {
        let ping = peer.any_request().await.unwrap();
        assert_eq!(ping.op, OpCode::Ping);
        peer.ok(&ping, &Nothing).await;
    }
    let heard = client.last_heartbeat().unwrap();
    let first = client.session_deadline().unwrap();
    assert!(first > heard, "a healthy session");
    // From now on, heartbeats go through the leader.
    for _ in 0..6 {
        peer.answer(OpCode::Sync, &"/").await;
        assert!(client.session_deadline().unwrap() > Instant::now());
    }
    soon("a later deadline", async {
        while client.session_deadline().unwrap() <= first {
            peer.answer(OpCode::Sync, &"/").await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hold_is_confirmed_by_the_leader() {
    let timeout = Duration::from_secs(3);
    let (client, mut peer, [_, server]) = connected_to_one_of_two(timeout).await;
    let granted = client.session_deadline().unwrap();
    let hold = client.hold_session();
    soon("a later deadline", async {
        while client.session_deadline() == Some(granted) {
            peer.answer(OpCode::Sync, &"/").await;
        }
    })
    .await;
    soon("the confirmation", hold.confirmed()).await.unwrap();

    // The client leaves a server that has lost its leader in time.
    peer.expect(OpCode::Sync).await;
    peer.gone().await;
    let left = Instant::now();
    let mut next = server.accept().await;
    let known = client.session_deadline();
    assert_eq!(known, Some(left + timeout / 4));
    assert!(known > Some(left + client.guard_margin()));
    assert_eq!(next.hello().await.session, SESSION);
    next.welcome(timeout).await;

    // The next server may have lost its leader too, so accepting the session proves nothing.
    let sync = next.expect(OpCode::Sync).await;
    assert_eq!(client.session_deadline(), known);
    next.ok(&sync, &"/").await;

    // A deposed leader of Apache ZooKeeper responds to a sync, but cannot commit a transaction.
    let transaction = next.expect(OpCode::Multi).await;
    assert_eq!(client.session_deadline(), known);
    next.ok(&transaction, &MultiHeader::END).await;
    soon("the confirmation", hold.confirmed()).await.unwrap();
    assert!(client.session_deadline() > known);
    next.expect(OpCode::Sync).await;
}

#[tokio::test(start_paused = true)]
async fn resumed_hold_needs_no_transaction_if_the_leader_reports_a_renewal() {
    let (server, client, peer) = connected().await;
    let _hold = client.hold_session();
    drop(peer);
    let mut peer = server.serve(LONG).await;
    for _ in 0..2 {
        let sync = peer.expect(OpCode::Sync).await;
        report_renewal(&mut peer, &sync, true).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_transaction_does_not_confirm_a_resumed_session() {
    let (server, client, peer) = connected().await;
    let _hold = client.hold_session();
    let known = client.session_deadline();
    sleep(Duration::from_secs(1)).await;
    drop(peer);
    let mut peer = server.serve(LONG).await;
    peer.answer(OpCode::Sync, &"/").await;
    peer.deny(OpCode::Multi, ErrorCode::THROTTLED_OP).await;
    peer.expect(OpCode::Multi).await;
    assert_eq!(client.session_deadline(), known);
}

/// Responds to heartbeats until `end`, and returns the least time that was left of the deadline.
async fn least_left_until(end: Instant, client: &Client, peer: &mut Peer) -> Duration {
    let mut least = Duration::MAX;
    while Instant::now() < end {
        let sync = peer.expect(OpCode::Sync).await;
        least = least.min(client.session_deadline().unwrap() - Instant::now());
        peer.ok(&sync, &"/").await;
    }
    least
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn deadline_that_is_confirmed_after_a_stall_does_not_pass() {
    let timeout = Duration::from_secs(10);
    // The client reconnects after two thirds of the timeout, unless a reply is waiting.
    let stalls = (1..66).map(|percent| (percent, false));
    for (percent, has_reply) in stalls.chain((1..90).map(|percent| (percent, true))) {
        let server = Server::start();
        let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
        let hold = client.hold_session();
        least_left_until(Instant::now() + timeout, &client, &mut peer).await;
        if !has_reply {
            // The clock advances only after the client has handled the last reply.
            sleep(Duration::from_millis(1)).await;
        }
        advance(timeout * percent / 100).await;
        tokio::select! {
            biased;
            confirmed = hold.confirmed() => confirmed.unwrap(),
            _ = least_left_until(Instant::now() + timeout, &client, &mut peer) => {
                panic!("not confirmed after a stall of {percent} %");
            },
        }
        let left = least_left_until(Instant::now() + timeout, &client, &mut peer).await;
        let left = left.saturating_sub(client.guard_margin());
        assert!(left > timeout / 50, "{left:?} after a stall of {percent} %");
    }
}

/// The length of the data in a large reply.
const LARGE_BYTES: usize = 10_000;

/// Responds to a read with a large reply in eight pieces, with a `pause` after each.
async fn reply_slowly(peer: &mut Peer, request: &Request, pause: Duration) {
    let data = vec![7; LARGE_BYTES];
    let found = GetDataResponse {
        data: Some(&data),
        stat: Stat::default(),
    };
    let header = ReplyHeader {
        xid: request.xid,
        zxid: 7,
        err: ErrorCode::OK,
    };
    let reply = framed(&[header.to_vec(), found.to_vec()].concat());
    for piece in reply.chunks(reply.len().div_ceil(8)) {
        peer.send_raw(piece).await;
        sleep(pause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn read_timeout_is_not_postponed_by_requests() {
    let timeout = Duration::from_secs(3);
    let requests: [fn(&Client); 4] = [
        |client| drop(client.exists("/a")),
        |client| drop(client.set_data("/a", "", None)),
        |client| drop(client.sync("/a")),
        |client| drop(client.watch("/a")),
    ];
    for (case, send) in requests.into_iter().enumerate() {
        let (client, mut peer, [_, next]) = connected_to_one_of_two(timeout).await;
        round_trip(&client, &mut peer).await;
        let last_reply = Instant::now();
        // Only what the client receives shows that the server is alive.
        for _ in 0..6 {
            sleep(timeout / 10).await;
            send(&client);
        }
        peer.gone().await;
        assert_eq!(last_reply.elapsed(), timeout * 2 / 3, "case {case}");
        assert_eq!(next.accept().await.hello().await.session, SESSION);
    }
}

#[tokio::test(start_paused = true)]
async fn read_timeout_restarts_with_each_piece_of_a_reply() {
    let timeout = Duration::from_secs(3);
    for (max_reply, fits) in [(2 * LARGE_BYTES, true), (LARGE_BYTES / 2, false)] {
        let server = Server::start();
        let builder = client_builder().max_reply(max_reply);
        let (client, mut peer) = connect_with(builder, &server, "", timeout).await;
        let read = client.get_data("/a");
        let request = peer.expect(OpCode::GetData).await;
        reply_slowly(&mut peer, &request, timeout / 2).await;
        let outcome = soon("the reply", read).await;
        if fits {
            assert_eq!(outcome.unwrap().0.len(), LARGE_BYTES);
        } else {
            assert_matches!(outcome, Err(Error::ReplyTooLarge { .. }));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hold_tolerates_a_server_that_is_sending_a_large_reply() {
    let timeout = Duration::from_millis(1200);
    let (client, mut peer, _servers) = connected_to_one_of_two(timeout).await;
    let _hold = client.hold_session();
    let read = client.get_data("/a");
    let mut request = peer.request().await;
    while request.op == OpCode::Sync {
        peer.ok(&request, &"/").await;
        request = peer.request().await;
    }
    // The sync replies wait behind it for longer than the sync timeout.
    reply_slowly(&mut peer, &request, timeout / 12).await;
    let (found, _) = soon("the reply", read).await.unwrap();
    assert_eq!(found.len(), LARGE_BYTES);
}

#[tokio::test(start_paused = true)]
async fn hold_tolerates_a_server_that_is_sending_many_small_replies() {
    const READS: usize = 8;
    let timeout = Duration::from_millis(1200);
    let (client, mut peer, _servers) = connected_to_one_of_two(timeout).await;
    let _hold = client.hold_session();
    let reads = [(); READS].map(|()| client.exists("/a"));
    let mut requests = Vec::new();
    while requests.len() < READS {
        let request = peer.request().await;
        if request.op == OpCode::Sync {
            peer.ok(&request, &"/").await;
        } else {
            requests.push(request);
        }
    }
    // The sync replies wait behind them for longer than the sync timeout.
    for (read, request) in reads.into_iter().zip(&requests) {
        sleep(timeout / 12).await;
        peer.ok(request, &stat()).await;
        soon("the reply", read).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn hold_stays_on_its_server_while_the_leader_pauses() {
    let server = Server::start();
    let timeout = Duration::from_millis(1500);
    let (client, mut peer) = connect_with(client_builder(), &server, "", timeout).await;
    let _hold = client.hold_session();
    let sync = peer.expect(OpCode::Sync).await;
    let write = client.set_data("/a", "", None);
    let request = peer.expect(OpCode::SetData).await;
    sleep(timeout / 3).await;
    peer.ok(&sync, &"/").await;
    peer.ok(&request, &stat()).await;
    soon("the write", write).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn heartbeat_counts_from_its_send_time() {
    let (_server, client, mut peer) = connected().await;
    // Later than the handshake, which also counts as a heartbeat.
    sleep(Duration::from_secs(5)).await;
    let sent = Instant::now();
    let reply = client.exists("/a");
    let request = peer.request().await;
    sleep(Duration::from_millis(50)).await;
    peer.ok(&request, &stat()).await;
    soon("the reply", reply).await.unwrap();
    assert_eq!(client.last_heartbeat(), Some(sent));
}

/// Responds to a heartbeat as a Quorate server does, and lets the client handle the reply.
pub(super) async fn report_renewal(peer: &mut Peer, sync: &Request, is_renewed: bool) {
    assert_eq!(sync.path(), Extensions::PATH);
    let (xid, err) = (sync.xid, ErrorCode::OK);
    let mut reply = ReplyHeader { xid, zxid: 7, err }.to_vec();
    sync.path().encode(&mut reply);
    is_renewed.encode(&mut reply);
    peer.send_raw(&framed(&reply)).await;
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn deadline_counts_from_a_heartbeat_only_if_its_reply_reports_a_renewal() {
    let timeout = Duration::from_secs(6);
    let (client, mut peer, _servers) = connected_to_one_of_two(timeout).await;
    let query = peer.query().await;
    peer.offer(&query, Extensions::CONFIRMS, 7).await;
    let _hold = client.hold_session();
    // The leader changes while the connection stays open.
    for renewal in [Some(true), Some(false), Some(true), None] {
        for _ in 0..12 {
            let sync = peer.expect(OpCode::Sync).await;
            let sent = Instant::now();
            match renewal {
                Some(is_renewed) => report_renewal(&mut peer, &sync, is_renewed).await,
                None => peer.ok(&sync, &sync.path()).await,
            }
            sleep(Duration::from_millis(1)).await;
            let lease = client.session_deadline().unwrap() - sent;
            assert_eq!(lease == timeout, renewal == Some(true), "{lease:?}");
            assert!((timeout / 2..=timeout).contains(&lease), "{lease:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hold_waits_out_a_short_stall_but_leaves_time_for_failover() {
    for (seconds, waited_millis) in [(2, 1_000), (6, 3_000), (10, 5_000), (30, 7_500)] {
        let timeout = Duration::from_secs(seconds);
        let (client, mut peer, _servers) = connected_to_one_of_two(timeout).await;
        let _hold = client.hold_session();
        for _ in 0..3 {
            let sync = peer.expect(OpCode::Sync).await;
            report_renewal(&mut peer, &sync, true).await;
        }
        peer.expect(OpCode::Sync).await;
        let sent = Instant::now();
        peer.gone().await;
        assert_eq!(sent.elapsed(), Duration::from_millis(waited_millis));
    }
}

#[tokio::test(start_paused = true)]
async fn hold_sends_its_first_heartbeat_before_the_next_request() {
    let (_server, client, mut peer) = connected().await;
    let _hold = client.hold_session();
    let _write = client.set_data("/a", "", None);
    peer.expect(OpCode::Sync).await;
    peer.expect(OpCode::SetData).await;
}

#[tokio::test(start_paused = true)]
async fn heartbeats_continue_after_an_error_reply() {
    let (_server, client, mut peer) = connected().await;
    let _hold = client.hold_session();
    let granted = client.session_deadline();
    for _ in 0..8 {
        let rejected = peer.deny(OpCode::Sync, ErrorCode::THROTTLED_OP);
        soon("the next heartbeat", rejected).await;
    }
    let sync = peer.expect(OpCode::Sync).await;
    assert_eq!(client.session_deadline(), granted);
    report_renewal(&mut peer, &sync, true).await;
    assert!(client.session_deadline() > granted);
}

#[tokio::test(start_paused = true)]
async fn hold_leaves_a_server_that_rejects_every_heartbeat() {
    let timeout = Duration::from_secs(6);
    let (client, mut peer, _servers) = connected_to_one_of_two(timeout).await;
    let _hold = client.hold_session();
    while let Some(request) = peer.any_request().await {
        assert!(client.session_deadline() > Some(Instant::now() + timeout / 4));
        peer.refuse(&request, ErrorCode::THROTTLED_OP).await;
    }
}

#[tokio::test(start_paused = true)]
async fn guard_margin_is_a_fifth_of_the_negotiated_timeout_unless_it_is_set() {
    let (server, timeout) = (Server::start(), Duration::from_secs(10));
    for (builder, millis) in [
        (client_builder(), 2_000),
        (client_builder().guard_margin(Duration::from_secs(3)), 3_000),
        (client_builder().guard_margin(Duration::ZERO), 100),
        (client_builder().guard_margin(Duration::MAX), 4_000),
    ] {
        let (client, mut peer) = connect_with(builder, &server, "", timeout).await;
        assert_eq!(client.guard_margin(), Duration::from_millis(millis));
        let (closed, ()) =
            tokio::join!(client.close(), peer.answer(OpCode::CloseSession, &Nothing));
        closed.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn default_margin_is_not_subtracted_from_a_deadline_that_relies_on_reports() {
    let timeout = Duration::from_secs(10);
    let chosen = Duration::from_secs(1);
    for (builder, on_reports, on_renewals) in [
        (client_builder(), timeout / 100, timeout / 5),
        (client_builder().guard_margin(chosen), chosen, chosen),
    ] {
        let server = Server::start();
        let (client, mut peer) = connect_with(builder, &server, "", timeout).await;
        let _hold = client.hold_session();
        least_left_until(Instant::now() + timeout, &client, &mut peer).await;
        assert_eq!(client.guard_margin(), on_reports);
        let sync = peer.expect(OpCode::Sync).await;
        report_renewal(&mut peer, &sync, true).await;
        assert_eq!(client.guard_margin(), on_renewals);
    }
}
