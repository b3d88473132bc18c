//! Read-only servers, and the search for a read-write one.

use std::assert_matches;
use std::time::Duration;

use quorate_client::{Error, Outcome, State};
use quorate_proto::{ErrorCode, OpCode};
use quorate_testkit::{becomes, soon};

use super::failover::stall_until_moved;
use super::network::client_builder;
use super::server::{LONG, SESSION, Server, connect_with, stat};

#[tokio::test(start_paused = true)]
async fn read_only_replies_do_not_count_as_heartbeats() {
    let server = Server::start();
    let builder = client_builder().read_only(true);
    let address = server.address();
    let serving = async {
        let mut peer = server.accept().await;
        peer.hello().await;
        peer.answer_hello(0x77, LONG, true).await;
        peer
    };
    let (client, mut peer) = tokio::join!(builder.connect(&address), serving);
    let client = client.unwrap();
    let pending = client.sync("/");
    peer.deny(OpCode::Sync, ErrorCode::NO_NODE).await;
    pending.await.unwrap_err();
    assert_eq!(client.last_heartbeat(), None);
    assert_eq!(client.session_deadline(), None);
}

#[tokio::test(start_paused = true)]
async fn read_only_server_is_left_for_a_read_write_one() {
    let (first, second) = (Server::start(), Server::start());
    let servers = format!("{},{}", first.address(), second.address());
    let builder = client_builder().shuffle(false).read_only(true);
    let serving = async {
        let mut peer = first.accept().await;
        assert_eq!(peer.hello().await.read_only, Some(true));
        peer.answer_hello(0x77, LONG, true).await;
        peer
    };
    let (client, peer) = tokio::join!(builder.connect(&servers), serving);
    let client = client.unwrap();
    assert_eq!(client.state(), State::ConnectedReadOnly);

    // Both are probed in turn; eventually the second one reports `rw`.
    for answer in ["ro", "ro", "rw"] {
        let mut probed = tokio::select! {
            peer = second.accept() => peer,
            peer = first.accept() => peer,
        };
        probed.four_letter_word("isro", answer).await;
    }
    peer.gone().await;
    let mut peer = tokio::select! {
        peer = second.accept() => peer,
        _ = first.accept() => panic!("the read-write server is tried first"),
    };
    // The ensemble never knew the session of the read-only server.
    assert_eq!(peer.hello().await.session, 0);
    peer.welcome(LONG).await;
    becomes(client.watch_state(), State::Connected).await;
}

#[tokio::test(start_paused = true)]
async fn read_only_server_is_left_despite_an_unanswered_read() {
    let server = Server::start();
    let builder = client_builder().read_only(true);
    let client = builder.connect_lazy(&server.address()).unwrap();
    let mut peer = server.accept().await;
    peer.hello().await;
    peer.answer_hello(0x77, LONG, true).await;
    let _unanswered = client.exists("/a");
    peer.expect(OpCode::Exists).await;
    server.accept().await.four_letter_word("isro", "rw").await;
    stall_until_moved(peer, Duration::from_secs(10)).await;
    let _peer = server.serve(LONG).await;
    becomes(client.watch_state(), State::Connected).await;
}

#[tokio::test(start_paused = true)]
async fn search_for_a_read_write_server_follows_the_server_list() {
    let [current, removed, added] = [(); 3].map(|()| Server::start());
    let servers = format!("{},{}", current.address(), removed.address());
    let builder = client_builder().shuffle(false).read_only(true);
    let client = builder.connect_lazy(&servers).unwrap();
    let mut peer = current.accept().await;
    peer.hello().await;
    peer.answer_hello(0x77, LONG, true).await;
    becomes(client.watch_state(), State::ConnectedReadOnly).await;

    // The list does not grow and still has the client's server, so the client does not rebalance.
    let servers = format!("{},{}", current.address(), added.address());
    client.update_servers(&servers).await.unwrap();
    let mut probed = tokio::select! {
        peer = added.accept() => peer,
        _ = removed.accept() => panic!("the removed server is still probed"),
    };
    probed.four_letter_word("isro", "rw").await;
    let _peer = added.serve(LONG).await;
    becomes(client.watch_state(), State::Connected).await;
}

#[tokio::test(start_paused = true)]
async fn read_only_server_keeps_the_id_of_a_regular_session() {
    let server = Server::start();
    let builder = client_builder().read_only(true);
    let (client, peer) = connect_with(builder, &server, "", LONG).await;
    let heartbeat = client.last_heartbeat();
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    peer.answer_hello(SESSION, LONG, true).await;
    becomes(client.watch_state(), State::ConnectedReadOnly).await;
    // The write is rejected locally, so the next request that the server sees is a read.
    let error = soon("the refusal", client.delete("/a", None)).await;
    let error = error.unwrap_err();
    assert_matches!(&error, Error::ReadOnly { path } if path == "/a");
    assert_eq!(error.code(), Some(ErrorCode::NOT_READ_ONLY));
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
    let both = client.transaction().delete("/a", None).delete("/b", None);
    let error = soon("the refusal", both.commit()).await.unwrap_err();
    assert_matches!(error, Error::ReadOnly { .. });
    assert_eq!(client.last_heartbeat(), heartbeat);

    // A read in flight completes before the client moves to a read-write server.
    let read = client.exists("/a");
    let request = peer.expect(OpCode::Exists).await;
    server.accept().await.four_letter_word("isro", "rw").await;
    peer.ok(&request, &stat()).await;
    soon("the read", read).await.unwrap();
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    peer.welcome(LONG).await;
    becomes(client.watch_state(), State::Connected).await;
}
