//! Closing and detaching, and the requests that are sent first.

use std::assert_matches;
use std::time::Duration;

use quorate_client::{Error, SessionId, State};
use quorate_proto::{ErrorCode, OpCode};
use quorate_testkit::raw::Nothing;
use quorate_testkit::{becomes, soon};
use tokio::time::Instant;

use super::network::client_builder;
use super::server::{LONG, SESSION, Server, connect_with, connected, stat};

#[tokio::test(start_paused = true)]
async fn close_sends_queued_requests_first() {
    let (_server, client, mut peer) = connected().await;
    let last = client.set_data("/a", "x", None);
    let closing = client.close();
    let refused = client.exists("/a").await.unwrap_err();
    assert_matches!(refused, Error::Closed);
    let request = peer.expect(OpCode::SetData).await;
    let close = peer.expect(OpCode::CloseSession).await;
    assert!(close.body.is_empty());
    peer.ok(&request, &stat()).await;
    peer.ok(&close, &Nothing).await;
    soon("the last reply", last).await.unwrap();
    soon("the close", closing).await.unwrap();
    assert_eq!(client.state(), State::Closed);
    peer.gone().await;
    client.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn loop_of_refused_requests_lets_the_close_proceed() {
    let (_server, client, _peer) = connected().await;
    drop(client.close());
    for _ in 0..10_000 {
        assert_matches!(client.exists("/a").await, Err(Error::Closed));
    }
    assert_eq!(client.state(), State::Closed);
}

#[tokio::test(start_paused = true)]
async fn close_completes_after_its_future_is_dropped() {
    let (_server, client, mut peer) = connected().await;
    drop(client.close());
    peer.answer(OpCode::CloseSession, &Nothing).await;
    becomes(client.watch_state(), State::Closed).await;
}

#[tokio::test(start_paused = true)]
async fn close_with_a_lost_reply_is_retried_on_the_next_server() {
    let (server, client, mut peer) = connected().await;
    let closing = client.close();
    peer.expect(OpCode::CloseSession).await;
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    peer.expired().await;
    soon("the close", closing).await.unwrap();
    assert_eq!(client.state(), State::Closed);
}

#[tokio::test(start_paused = true)]
async fn close_while_disconnected_waits_for_a_connection() {
    let (server, client, peer) = connected().await;
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let write = client.set_data("/a", "x", None);
    let closing = client.close();
    let mut peer = server.serve(LONG).await;
    peer.answer(OpCode::SetData, &stat()).await;
    peer.answer(OpCode::CloseSession, &Nothing).await;
    soon("the write", write).await.unwrap();
    soon("the close", closing).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn close_before_the_first_connection_connects_only_for_queued_requests() {
    let server = Server::start();
    let idle = client_builder().connect_lazy(&server.address()).unwrap();
    soon("the close", idle.close()).await.unwrap();

    let server = Server::start();
    let client = client_builder().connect_lazy(&server.address()).unwrap();
    let read = client.exists("/a");
    let closing = client.close();
    let mut peer = server.serve(LONG).await;
    peer.answer(OpCode::Exists, &stat()).await;
    peer.answer(OpCode::CloseSession, &Nothing).await;
    soon("the read", read).await.unwrap();
    soon("the close", closing).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_no_server_is_reachable() {
    let server = Server::start();
    let timeout = Duration::from_millis(900);
    let (client, peer) = connect_with(client_builder(), &server, "", timeout).await;
    drop((server, peer));
    let start = Instant::now();
    let error = soon("the close", client.close()).await.unwrap_err();
    assert_eq!(start.elapsed(), timeout / 3);
    assert_matches!(error, Error::ConnectionLoss { .. });
    assert_eq!(client.state(), State::Closed);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_handle_closes_the_session() {
    let (_server, client, mut peer) = connected().await;
    let other = client.clone();
    drop(client);
    let reply = other.with_chroot("/c").unwrap().exists("/a");
    drop(other);
    let request = peer.expect(OpCode::Exists).await;
    assert_eq!(request.path(), "/c/a");
    let close = peer.expect(OpCode::CloseSession).await;
    peer.ok(&request, &stat()).await;
    assert!(soon("the reply", reply).await.is_ok());
    peer.ok(&close, &Nothing).await;
    peer.gone().await;
}

#[tokio::test(start_paused = true)]
async fn detach_waits_for_all_replies() {
    let (_server, client, mut peer) = connected().await;
    let last = client.set_data("/a", "x", None);
    let detaching = client.detach();
    let request = peer.expect(OpCode::SetData).await;
    peer.reply(&request, 77, ErrorCode::OK, &stat()).await;
    soon("the last reply", last).await.unwrap();
    let session = soon("the session", detaching).await.unwrap();
    assert_eq!(
        (session.id(), session.last_zxid()),
        (SessionId(SESSION), 77)
    );
    assert!(peer.any_request().await.is_none(), "no closeSession");
    assert_matches!(client.detach().await, Err(Error::Closed));
}

#[tokio::test(start_paused = true)]
async fn background_delete_outlives_every_handle_and_a_reconnect() {
    let (server, client, mut peer) = connected().await;
    client.delete_in_background("/lock");
    drop(client);
    peer.expect(OpCode::Delete).await;
    drop(peer);
    let mut peer = server.serve(LONG).await;
    let again = peer.expect(OpCode::Delete).await;
    assert_eq!(again.path(), "/lock");
    peer.refuse(&again, ErrorCode::NO_NODE).await;
    peer.answer(OpCode::CloseSession, &Nothing).await;
    peer.gone().await;
}
