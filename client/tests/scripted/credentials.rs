//! Credentials on new connections, and their rejection.

use std::assert_matches;

use quorate_client::CreateMode::Persistent;
use quorate_client::{Error, Outcome, State};
use quorate_proto::{AuthPacket, ErrorCode, OpCode, xid};
use quorate_testkit::raw::Nothing;
use quorate_testkit::{becomes, soon};

use super::network::client_builder;
use super::server::{LONG, Server, connect_with, connected, connected_to_one_of_two, stat};

#[tokio::test(start_paused = true)]
async fn credentials_are_sent_first_on_every_connection() {
    let server = Server::start();
    let builder = client_builder().credential("digest", "a:1");
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let adding = client.add_auth("digest", "b:2");
    let packet = |data: &'static str| AuthPacket {
        kind: 0,
        scheme: "digest",
        auth: Some(data.as_bytes()),
    };
    let first = peer.expect(OpCode::Auth).await;
    assert_eq!((first.xid, first.decode()), (xid::AUTH, packet("a:1")));
    let second = peer.expect(OpCode::Auth).await;
    assert_eq!(second.decode::<AuthPacket<'_>>(), packet("b:2"));
    peer.ok(&first, &Nothing).await;
    drop(peer);

    // The next server responds to the credential that had no response.
    becomes(client.watch_state(), State::Disconnected).await;
    let read = client.exists("/a");
    let mut peer = server.serve(LONG).await;
    for data in ["a:1", "b:2"] {
        let request = peer.expect(OpCode::Auth).await;
        assert_eq!(request.decode::<AuthPacket<'_>>(), packet(data));
        peer.ok(&request, &Nothing).await;
    }
    soon("the credential", adding).await.unwrap();
    peer.answer(OpCode::Exists, &stat()).await;
    soon("the read", read).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn credential_rejection_ends_the_client() {
    let (_server, client, mut peer) = connected().await;
    let write = client.create("/a", "", Persistent);
    let adding = client.add_auth("nonsense", "x");
    peer.expect(OpCode::Create2).await;
    let auth = peer.expect(OpCode::Auth).await;
    // Overtakes the reply to the write.
    peer.reply(&auth, 0, ErrorCode::AUTH_FAILED, &Nothing).await;
    assert_matches!(soon("the credential", adding).await, Err(Error::AuthFailed));
    let error = soon("the write", write).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(client.state(), State::AuthFailed);
    assert_matches!(client.exists("/").await, Err(Error::AuthFailed));
    peer.gone().await;
}

#[tokio::test(start_paused = true)]
async fn credential_rejected_by_one_server_is_tried_on_the_next() {
    let (client, mut peer, [_, next]) = connected_to_one_of_two(LONG).await;
    let adding = client.add_auth("digest", "a:1");
    peer.deny(OpCode::Auth, ErrorCode::AUTH_FAILED).await;
    peer.gone().await;
    let mut peer = next.serve(LONG).await;
    peer.answer(OpCode::Auth, &Nothing).await;
    soon("the credential", adding).await.unwrap();
    let read = client.exists("/a");
    peer.answer(OpCode::Exists, &stat()).await;
    soon("the read", read).await.unwrap();

    // If every server rejects it, it is invalid.
    let (client, mut peer, [_, next]) = connected_to_one_of_two(LONG).await;
    let adding = client.add_auth("digest", "a:1");
    peer.deny(OpCode::Auth, ErrorCode::AUTH_FAILED).await;
    let mut peer = next.serve(LONG).await;
    peer.deny(OpCode::Auth, ErrorCode::AUTH_FAILED).await;
    assert_matches!(soon("the credential", adding).await, Err(Error::AuthFailed));
    assert_eq!(client.state(), State::AuthFailed);
}
