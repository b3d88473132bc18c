//! The expiry fence: after the application's ephemeral znodes expire, each handle rejects one
//! write.

use std::assert_matches;

use quorate_client::CreateMode::{Ephemeral, Persistent};
use quorate_client::{Client, Error, SessionId, State};
use quorate_proto::{
    Create2Response, ErrorCode, MultiResponse, MultiResult, OpCode, Stat, StatResponse,
};
use quorate_testkit::{becomes, soon};

use super::renewal::{expire, welcome_next};
use super::server::{LONG, Peer, SESSION, Server, connected};

fn created() -> Create2Response<'static> {
    let (path, stat) = ("/leader", Stat::default());
    Create2Response { path, stat }
}

/// Creates a znode, and scripts the server's reply.
async fn create(client: &Client, peer: &mut Peer) {
    let reply = client.create("/leader", "", Ephemeral);
    peer.answer(OpCode::Create2, &created()).await;
    soon("the create", reply).await.unwrap();
}

/// Expires the session, and accepts the next one.
async fn renew(server: &Server, client: &Client, peer: Peer) -> Peer {
    let mut peer = expire(server, peer).await;
    welcome_next(&mut peer).await;
    becomes(client.watch_state(), State::Connected).await;
    peer
}

/// Returns a client whose previous session expired with an ephemeral znode.
async fn expired_with_ephemeral() -> (Server, Client, Peer) {
    let (server, client, mut peer) = connected().await;
    create(&client, &mut peer).await;
    let peer = renew(&server, &client, peer).await;
    (server, client, peer)
}

async fn is_told(client: &Client) {
    let refused = soon("the refusal", client.set_data("/state", "", None)).await;
    assert_matches!(
        refused,
        Err(Error::SessionExpired {
            session: SessionId(SESSION)
        })
    );
}

async fn writes(client: &Client, peer: &mut Peer) {
    let written = client.set_data("/state", "", None);
    let stat = Stat::default();
    peer.answer(OpCode::SetData, &StatResponse { stat }).await;
    soon("the write", written).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fence_rejects_one_write_on_each_handle() {
    let (server, client, mut peer) = connected().await;
    let other = client.clone();
    create(&client, &mut peer).await;
    let third = client.with_chroot("/a").unwrap();
    let mut peer = renew(&server, &client, peer).await;
    let read = client.exists("/state");
    peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
    soon("a read", read).await.unwrap();
    for handle in [&client, &other, &third] {
        is_told(handle).await;
        writes(handle, &mut peer).await;
    }
    writes(&client.clone(), &mut peer).await;
}

/// Expires the second session, and accepts the third.
async fn renew_again(server: &Server, client: &Client, peer: Peer) -> Peer {
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION + 1);
    peer.expired().await;
    let mut peer = server.accept().await;
    peer.hello().await;
    peer.answer_hello(SESSION + 2, LONG, false).await;
    becomes(client.watch_state(), State::Connected).await;
    peer
}

#[tokio::test(start_paused = true)]
async fn fence_rejects_one_write_after_each_expiry() {
    let (server, client, mut peer) = connected().await;
    let told = client.clone();
    let idle = client.clone();
    create(&client, &mut peer).await;
    let mut peer = renew(&server, &client, peer).await;
    is_told(&told).await;
    let derived = told.with_chroot("/c").unwrap();
    create(&client, &mut peer).await;
    let mut peer = renew_again(&server, &client, peer).await;
    // It does not matter how, or whether, a handle learned of the first expiry.
    for handle in [&told, &derived, &client, &idle] {
        let refused = soon("the refusal", handle.set_data("/state", "", None)).await;
        assert_matches!(&refused, Err(Error::SessionExpired { session }) if session.0 == SESSION + 1);
        writes(handle, &mut peer).await;
    }
}

#[tokio::test(start_paused = true)]
async fn fence_is_unchanged_by_an_expiry_without_ephemeral_znodes() {
    let (server, client, mut peer) = connected().await;
    let idle = client.clone();
    create(&client, &mut peer).await;
    let peer = renew(&server, &client, peer).await;
    is_told(&client).await;
    let mut peer = renew_again(&server, &client, peer).await;
    writes(&client, &mut peer).await;
    is_told(&idle).await;
    writes(&idle, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn fence_stops_retries() {
    let (_server, client, mut peer) = expired_with_ephemeral().await;
    let write = || client.set_data("/state", "", None);
    let refused = soon("a write", client.retry_idempotent(write)).await;
    assert_matches!(refused, Err(Error::SessionExpired { .. }));
    writes(&client, &mut peer).await;

    let (_server, client, mut peer) = expired_with_ephemeral().await;
    let refused = soon("a write", client.retrying().set_data("/state", "", None)).await;
    assert_matches!(refused, Err(Error::SessionExpired { .. }));
    writes(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn fence_stops_a_queued_write_from_moving_to_the_next_session() {
    let (server, client, mut peer) = connected().await;
    create(&client, &mut peer).await;
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let write = client.retry(|| client.set_data("/state", "", None));
    let serving = async {
        let mut peer = server.accept().await;
        peer.hello().await;
        peer.expired().await;
        let mut peer = server.accept().await;
        welcome_next(&mut peer).await;
        peer
    };
    let (refused, mut peer) = tokio::join!(soon("a write", write), serving);
    assert_matches!(refused, Err(Error::SessionExpired { .. }));
    writes(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn fence_of_a_handle_is_cleared_through_its_clones() {
    let (_server, client, mut peer) = expired_with_ephemeral().await;
    is_told(&client.clone()).await;
    writes(&client.clone(), &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn fence_is_cleared_by_creating_an_ephemeral_znode() {
    let (_server, client, mut peer) = expired_with_ephemeral().await;
    let taken = client.create("/leader", "", Ephemeral);
    peer.deny(OpCode::Create2, ErrorCode::NODE_EXISTS).await;
    assert_matches!(
        soon("the create", taken).await,
        Err(Error::NodeExists { .. })
    );
    is_told(&client).await;

    let (_server, client, mut peer) = expired_with_ephemeral().await;
    create(&client, &mut peer).await;
    writes(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn fence_counts_only_successful_transactions_that_create() {
    let (server, client, mut peer) = connected().await;
    for (result, loses) in [
        (MultiResult::Error(ErrorCode::NODE_EXISTS), false),
        (MultiResult::Create2(created()), true),
    ] {
        let results = vec![result];
        let campaign = client.transaction().create("/leader", "", Ephemeral);
        let campaign = client.transaction().and(campaign).commit();
        peer.answer(OpCode::Multi, &MultiResponse { results }).await;
        assert_eq!(soon("the transaction", campaign).await.is_ok(), loses);
    }
    let _peer = renew(&server, &client, peer).await;
    let refused = client.transaction().delete("/state", None).commit();
    let refused = soon("a transaction", refused).await;
    assert_matches!(refused, Err(Error::SessionExpired { .. }));
}

#[tokio::test(start_paused = true)]
async fn fence_counts_a_partly_executed_transaction() {
    let (server, client, mut peer) = connected().await;
    let campaign = client.transaction().create("/leader", "", Ephemeral);
    let campaign = campaign.delete("/state", None).commit();
    let results = vec![MultiResult::Create2(created())];
    peer.answer(OpCode::Multi, &MultiResponse { results }).await;
    let error = soon("the transaction", campaign).await.unwrap_err();
    assert_matches!(error, Error::PartlyExecuted { .. });
    let _peer = renew(&server, &client, peer).await;
    is_told(&client).await;
}

#[tokio::test(start_paused = true)]
async fn fence_ignores_znodes_of_session_bound_handles() {
    let (server, client, mut peer) = connected().await;
    create(&client.this_session(), &mut peer).await;
    let reply = client.create("/state", "", Persistent);
    peer.answer(OpCode::Create2, &created()).await;
    soon("the create", reply).await.unwrap();
    let taken = client.create("/leader", "", Ephemeral);
    peer.deny(OpCode::Create2, ErrorCode::NODE_EXISTS).await;
    soon("the create", taken).await.unwrap_err();
    let mut peer = renew(&server, &client, peer).await;
    writes(&client, &mut peer).await;
}
