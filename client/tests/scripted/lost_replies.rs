//! The recovery of writes whose replies were lost.

use std::assert_matches;
use std::time::Duration;

use quorate_client::{Client, CreateMode, Error, Outcome, Reply, State};
use quorate_proto::jute::Encode;
use quorate_proto::{
    Create2Response, ErrorCode, Extensions, MultiHeader, MultiResponse, MultiResult, OpCode,
    RecallEndedRequest, RecallRequest, ReplyHeader, Stat, StatResponse, xid,
};
use quorate_testkit::raw::{Nothing, framed};
use quorate_testkit::{becomes, soon};

use super::network::client_builder;
use super::renewal::{expire, welcome_next};
use super::server::{LONG, PASSWORD, Peer, Request, SESSION, Server, connect_with};

/// Connects a client that has seen zxid 7 and knows that its server replays replies.
async fn connected(builder: quorate_client::ClientBuilder) -> (Server, Client, Peer) {
    let server = Server::start();
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let query = peer.query().await;
    peer.offer(&query, Extensions::RECALL, 7).await;
    let heard = client.exists("/");
    peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
    soon("the read", heard).await.unwrap();
    (server, client, peer)
}

fn create(client: &Client) -> Reply<quorate_client::Created> {
    client.create("/n-", "", CreateMode::PersistentSequential)
}

/// Accepts a connection as a server that replays replies. Returns the client's recall request.
async fn reconnected(server: &Server) -> (Peer, RecallRequest) {
    let mut peer = server.serve(LONG).await;
    let query = peer.query().await;
    peer.offer(&query, Extensions::RECALL, 20).await;
    let fence = peer.expect(OpCode::Multi).await;
    assert_eq!(fence.body, MultiHeader::END.to_vec());
    let recall = peer.expect(OpCode::Recall).await;
    assert_eq!(recall.xid, xid::RECALL);
    peer.reply(&fence, 21, ErrorCode::OK, &MultiHeader::END)
        .await;
    (peer, recall.decode())
}

/// Responds to the recall request.
async fn repeat(peer: &mut Peer, err: ErrorCode, replies: &[Vec<u8>]) {
    let (xid, zxid) = (xid::RECALL, 21);
    let header = ReplyHeader { xid, zxid, err }.to_vec();
    let answer = [header, replies.concat()].concat();
    peer.send_raw(&framed(&answer)).await;
}

/// The reply to a write that was executed.
fn reply(xid: i32, body: &impl Encode) -> Vec<u8> {
    let (zxid, err) = (9, ErrorCode::OK);
    let header = ReplyHeader { xid, zxid, err }.to_vec();
    framed(&[header, body.to_vec()].concat())
}

fn created(request: &Request) -> Vec<u8> {
    let path = "/n-0000000003";
    let stat = Stat::default();
    reply(request.xid, &Create2Response { path, stat })
}

async fn outcome<T: std::fmt::Debug + 'static>(reply: Reply<T>) -> Outcome {
    let error = soon("the write", reply).await.unwrap_err();
    assert_matches!(error, Error::ConnectionLoss { .. });
    error.outcome()
}

#[tokio::test(start_paused = true)]
async fn lost_reply_is_replayed_by_the_next_server() {
    let (server, client, mut peer) = connected(client_builder()).await;
    let (write, later) = (create(&client), client.set_data("/a", "", None));
    let first = peer.request().await;
    let second = peer.expect(OpCode::SetData).await;
    drop(peer);
    let (mut peer, query) = reconnected(&server).await;
    let xids = vec![first.xid, second.xid];
    assert_eq!(query, RecallRequest { after: 7, xids });
    let stat = Stat {
        version: 5,
        ..Stat::default()
    };
    let changed = reply(second.xid, &StatResponse { stat });
    repeat(&mut peer, ErrorCode::OK, &[created(&first), changed]).await;
    let found = soon("the create", write).await.unwrap();
    assert_eq!(found.path, "/n-0000000003");
    let stat = soon("the change", later).await.unwrap();
    assert_eq!(stat.version, 5);
}

#[tokio::test(start_paused = true)]
async fn lost_error_is_replayed_unchanged() {
    let (server, client, mut peer) = connected(client_builder()).await;
    let write = client.delete("/a", None);
    let request = peer.expect(OpCode::Delete).await;
    drop(peer);
    let (mut peer, _) = reconnected(&server).await;
    let header = ReplyHeader {
        xid: request.xid,
        zxid: 9,
        err: ErrorCode::NOT_EMPTY,
    };
    repeat(&mut peer, ErrorCode::OK, &[framed(&header.to_vec())]).await;
    let error = soon("the delete", write).await.unwrap_err();
    assert_matches!(&error, Error::NotEmpty { path } if path == "/a");
}

#[tokio::test(start_paused = true)]
async fn write_missing_from_the_replay_did_not_happen_and_is_retried() {
    let (server, client, mut peer) = connected(client_builder()).await;
    let write = client.retry(|| create(&client));
    let serving = async {
        peer.request().await;
        drop(peer);
        let (mut peer, _) = reconnected(&server).await;
        repeat(&mut peer, ErrorCode::OK, &[]).await;
        let again = peer.request().await;
        let path = "/n-0000000004";
        let stat = Stat::default();
        peer.ok(&again, &Create2Response { path, stat }).await;
        peer
    };
    let (written, _peer) = tokio::join!(write, serving);
    assert_eq!(written.unwrap().path, "/n-0000000004");
}

#[tokio::test(start_paused = true)]
async fn outcome_is_unknown_without_a_replay() {
    let (server, client, mut peer) = connected(client_builder()).await;
    // The server no longer has the history.
    let write = create(&client);
    peer.request().await;
    drop(peer);
    let (mut peer, _) = reconnected(&server).await;
    repeat(&mut peer, ErrorCode::HISTORY_GONE, &[]).await;
    assert_eq!(outcome(write).await, Outcome::Unknown);
    // The response is malformed.
    let write = create(&client);
    peer.request().await;
    drop(peer);
    let (mut peer, _) = reconnected(&server).await;
    repeat(&mut peer, ErrorCode::OK, &[vec![0, 0, 0, 9, 1]]).await;
    assert_eq!(outcome(write).await, Outcome::Unknown);
    // The next server does not replay replies.
    let write = create(&client);
    peer.request().await;
    drop(peer);
    let mut peer = server.serve(LONG).await;
    let query = peer.query().await;
    peer.refuse(&query, ErrorCode::NO_NODE).await;
    assert_eq!(outcome(write).await, Outcome::Unknown);
    // After such a server, writes do not wait for the next one.
    let write = create(&client);
    peer.request().await;
    drop(peer);
    assert_eq!(outcome(write).await, Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn outcome_is_unknown_if_the_fence_fails() {
    let (server, client, mut peer) = connected(client_builder()).await;
    let write = create(&client);
    peer.request().await;
    drop(peer);
    let mut peer = server.serve(LONG).await;
    let query = peer.query().await;
    peer.offer(&query, Extensions::RECALL, 20).await;
    let fence = peer.expect(OpCode::Multi).await;
    peer.refuse(&fence, ErrorCode::THROTTLED_OP).await;
    repeat(&mut peer, ErrorCode::OK, &[]).await;
    assert_eq!(outcome(write).await, Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn reads_and_unsent_writes_fail_with_their_connection() {
    let builder = client_builder().max_queued(2);
    let (_server, client, mut peer) = connected(builder).await;
    let (_write, read) = (create(&client), client.get_data("/a"));
    peer.request().await;
    peer.expect(OpCode::GetData).await;
    let queued = create(&client);
    drop(peer);
    assert_eq!(outcome(read).await, Outcome::DidNotHappen);
    assert_eq!(outcome(queued).await, Outcome::DidNotHappen);
}

#[tokio::test(start_paused = true)]
async fn recall_restarts_from_the_first_connection_loss() {
    let (server, client, mut peer) = connected(client_builder()).await;
    let first = create(&client);
    let lost = peer.request().await;
    drop(peer);
    let (mut peer, _) = reconnected(&server).await;
    let second = create(&client);
    let lost_later = peer.request().await;
    drop(peer);
    let (mut peer, query) = reconnected(&server).await;
    let xids = vec![lost.xid, lost_later.xid];
    assert_eq!(query, RecallRequest { after: 7, xids });
    repeat(&mut peer, ErrorCode::OK, &[created(&lost)]).await;
    soon("the first", first).await.unwrap();
    assert_eq!(outcome(second).await, Outcome::DidNotHappen);
}

#[tokio::test(start_paused = true)]
async fn outcome_is_unknown_after_the_session_ends() {
    let (server, client, mut peer) = connected(client_builder().renew_session(false)).await;
    let write = create(&client);
    peer.request().await;
    drop(peer);
    let mut peer = server.accept().await;
    peer.hello().await;
    peer.expired().await;
    assert_eq!(outcome(write).await, Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_the_outcome_of_lost_writes() {
    let (server, client, mut peer) = connected(client_builder()).await;
    let write = create(&client);
    let lost = peer.request().await;
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let closing = client.close();
    let serving = async {
        let (mut peer, _) = reconnected(&server).await;
        repeat(&mut peer, ErrorCode::OK, &[created(&lost)]).await;
        peer.answer(OpCode::CloseSession, &Nothing).await;
    };
    let (closed, ()) = tokio::join!(closing, serving);
    closed.unwrap();
    soon("the write", write).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn disabled_recovery_fails_writes_immediately() {
    let server = Server::start();
    let builder = client_builder().recover_lost_replies(false);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let write = create(&client);
    let first = peer.any_request().await.unwrap();
    assert_eq!(first.op, OpCode::Create2, "no query is sent first");
    drop(peer);
    assert_eq!(outcome(write).await, Outcome::Unknown);
}

/// Loses the reply to a write and expires the session. Returns the write, the next connection and
/// its extensions query.
async fn expired(server: &Server, mut peer: Peer) -> (Request, Peer, Request) {
    let lost = peer.request().await;
    let mut peer = expire(server, peer).await;
    welcome_next(&mut peer).await;
    let query = peer.query().await;
    (lost, peer, query)
}

/// The same with a server that can recall for expired sessions, up to the recall request.
async fn reconnected_after_expiry(server: &Server, peer: Peer) -> (Request, Peer) {
    let (lost, mut peer, query) = expired(server, peer).await;
    is_asked_for(&lost, &mut peer, &query).await;
    (lost, peer)
}

async fn is_asked_for(lost: &Request, peer: &mut Peer, query: &Request) {
    let features = Extensions::RECALL | Extensions::RECALL_ENDED;
    peer.offer(query, features, 20).await;
    let recall = peer.expect(OpCode::RecallEnded).await;
    assert_eq!(recall.xid, xid::RECALL_ENDED);
    let expected = RecallEndedRequest {
        after: 7,
        xids: vec![lost.xid],
        session_id: SESSION,
        password: Some(&PASSWORD),
    };
    assert_eq!(recall.decode::<RecallEndedRequest<'_>>(), expected);
}

async fn repeat_ended(peer: &mut Peer, err: ErrorCode, replies: &[Vec<u8>]) {
    let (xid, zxid) = (xid::RECALL_ENDED, 21);
    let header = ReplyHeader { xid, zxid, err }.to_vec();
    peer.send_raw(&framed(&[header, replies.concat()].concat()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn next_session_recovers_the_writes_of_the_expired_one() {
    let (server, client, peer) = connected(client_builder()).await;
    let write = create(&client);
    let (lost, mut peer) = reconnected_after_expiry(&server, peer).await;
    repeat_ended(&mut peer, ErrorCode::OK, &[created(&lost)]).await;
    let found = soon("the create", write).await.unwrap();
    assert_eq!(found.path, "/n-0000000003");
    // The next server must not be behind the reply.
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.last_zxid, 21);
}

#[tokio::test(start_paused = true)]
async fn write_not_executed_by_the_expired_session_is_retried_in_the_next() {
    let (server, client, peer) = connected(client_builder()).await;
    let write = client.retry(|| create(&client));
    let serving = async {
        let (_, mut peer) = reconnected_after_expiry(&server, peer).await;
        repeat_ended(&mut peer, ErrorCode::OK, &[]).await;
        let again = peer.request().await;
        peer.send_raw(&created(&again)).await;
        peer
    };
    let (written, _peer) = tokio::join!(soon("the create", write), serving);
    assert_eq!(written.unwrap().path, "/n-0000000003");
}

#[tokio::test(start_paused = true)]
async fn next_session_writes_do_not_overtake_in_doubt_writes() {
    let (server, client, peer) = connected(client_builder()).await;
    let first = create(&client);
    let (lost, mut peer, query) = expired(&server, peer).await;
    let second = create(&client);
    is_asked_for(&lost, &mut peer, &query).await;
    repeat_ended(&mut peer, ErrorCode::OK, &[created(&lost)]).await;
    soon("the first", first).await.unwrap();
    let again = peer.request().await;
    peer.send_raw(&created(&again)).await;
    soon("the second", second).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn recall_continues_across_several_sessions() {
    let (server, client, peer) = connected(client_builder()).await;
    let write = create(&client);
    let (lost, peer) = reconnected_after_expiry(&server, peer).await;
    drop(peer);
    // The second session expires before it receives the outcome.
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION + 1);
    peer.expired().await;
    let mut peer = server.accept().await;
    peer.hello().await;
    peer.answer_hello(SESSION + 2, LONG, false).await;
    let query = peer.query().await;
    is_asked_for(&lost, &mut peer, &query).await;
    repeat_ended(&mut peer, ErrorCode::OK, &[created(&lost)]).await;
    soon("the create", write).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn ephemeral_create_of_an_expired_session_is_not_reported_as_success() {
    let stat = Stat {
        ephemeral_owner: SESSION,
        ..Stat::default()
    };
    let path = "/n-0000000003";
    let created = Create2Response { path, stat };

    let (server, client, peer) = connected(client_builder()).await;
    let write = client.create("/n-", "", CreateMode::EphemeralSequential);
    let (lost, mut peer) = reconnected_after_expiry(&server, peer).await;
    repeat_ended(&mut peer, ErrorCode::OK, &[reply(lost.xid, &created)]).await;
    let error = soon("the create", write).await.unwrap_err();
    assert_matches!(&error, Error::SessionExpired { session } if session.0 == SESSION);

    // Other effects of the transaction may persist.
    let (server, client, peer) = connected(client_builder()).await;
    let write = client.transaction();
    let write = write.create("/n-", "", CreateMode::EphemeralSequential);
    let write = write.delete("/a", None).commit();
    let (lost, mut peer) = reconnected_after_expiry(&server, peer).await;
    let results = vec![MultiResult::Create2(created), MultiResult::Delete];
    let done = reply(lost.xid, &MultiResponse { results });
    repeat_ended(&mut peer, ErrorCode::OK, &[done]).await;
    let error = soon("the transaction", write).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn in_doubt_writes_wait_only_until_the_next_session_starts() {
    // The next server cannot recall for expired sessions.
    let (server, client, peer) = connected(client_builder()).await;
    let write = create(&client);
    let (_, mut peer, query) = expired(&server, peer).await;
    peer.offer(&query, Extensions::RECALL, 20).await;
    assert_eq!(outcome(write).await, Outcome::Unknown);

    // The next server is read-only.
    let builder = client_builder().read_only(true);
    let (server, client, mut peer) = connected(builder).await;
    let write = create(&client);
    peer.request().await;
    let mut peer = expire(&server, peer).await;
    peer.hello().await;
    peer.answer_hello(0, LONG, true).await;
    let query = peer.query().await;
    let features = Extensions::RECALL | Extensions::RECALL_ENDED;
    peer.offer(&query, features, 20).await;
    assert_eq!(outcome(write).await, Outcome::Unknown);

    // The client is closed before the next session starts.
    let (server, client, mut peer) = connected(client_builder()).await;
    let write = create(&client);
    peer.request().await;
    let _peer = expire(&server, peer).await;
    soon("the close", client.close()).await.unwrap();
    assert_eq!(outcome(write).await, Outcome::Unknown);

    // No server accepts the next session.
    let builder = client_builder().session_timeout(Duration::from_millis(200));
    let (server, client, mut peer) = connected(builder).await;
    let write = create(&client);
    peer.request().await;
    let peer = expire(&server, peer).await;
    drop((server, peer));
    assert_eq!(outcome(write).await, Outcome::Unknown);
    assert!(!client.state().is_over());
}
