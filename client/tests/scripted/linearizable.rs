//! Linearizable reads succeed only after a barrier on the same connection.

use std::assert_matches;

use quorate_client::{Client, Error, EventKind, State};
use quorate_proto::jute::Encode;
use quorate_proto::{
    ErrorCode, EventType, Extensions, GetDataResponse, MultiHeader, OpCode, PathRecord, Stat,
    StatResponse, WatchRequest,
};
use quorate_testkit::raw::Nothing;
use quorate_testkit::{becomes, soon};

use super::server::{LONG, Peer, Request, Server, connected, connected_to_one_of_two};

fn found() -> StatResponse {
    let stat = Stat {
        version: 3,
        ..Stat::default()
    };
    StatResponse { stat }
}

/// Receives a barrier and its read, before responding to either.
async fn synced(peer: &mut Peer, read: OpCode) -> (Request, Request) {
    (peer.expect(OpCode::Sync).await, peer.expect(read).await)
}

async fn answer(peer: &mut Peer, sync: &Request) {
    peer.ok(sync, &PathRecord { path: "/" }).await;
}

/// Receives the first barrier of a connection, which is sent before the client knows the server's
/// extensions.
async fn first_barrier(peer: &mut Peer, confirms: bool) -> Request {
    let query = peer.query().await;
    let barrier = peer.expect(OpCode::Multi).await;
    assert_eq!(barrier.body, MultiHeader::END.to_vec());
    if confirms {
        peer.offer(&query, Extensions::CONFIRMS, 7).await;
    } else {
        peer.refuse(&query, ErrorCode::NO_NODE).await;
    }
    barrier
}

async fn pass(peer: &mut Peer, barrier: &Request) {
    peer.ok(barrier, &MultiHeader::END).await;
}

/// Connects a client that knows that the leader confirms its leadership on `sync`.
async fn connected_to_quorate() -> (Server, Client, Peer) {
    let (server, client, mut peer) = connected().await;
    let reply = client.linearizable().exists("/");
    let barrier = first_barrier(&mut peer, true).await;
    pass(&mut peer, &barrier).await;
    peer.answer(OpCode::Exists, &found()).await;
    soon("the read", reply).await.unwrap();
    (server, client, peer)
}

#[tokio::test(start_paused = true)]
async fn barrier_is_a_transaction_if_the_leader_does_not_confirm_syncs() {
    let (_server, client, mut peer) = connected().await;
    let client = client.linearizable();
    let reply = client.exists("/a");
    let barrier = first_barrier(&mut peer, false).await;
    pass(&mut peer, &barrier).await;
    peer.answer(OpCode::Exists, &found()).await;
    soon("the read", reply).await.unwrap();
    // The extensions are not queried again.
    let reply = client.exists("/a");
    let barrier = peer.expect(OpCode::Multi).await;
    pass(&mut peer, &barrier).await;
    peer.answer(OpCode::Exists, &found()).await;
    soon("the read", reply).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn barrier_and_read_are_pipelined() {
    let (_server, plain, mut peer) = connected_to_quorate().await;
    let client = plain.with_chroot("/app").unwrap().linearizable();
    let reply = client.exists("/a");
    let (sync, read) = synced(&mut peer, OpCode::Exists).await;
    assert_eq!(read.path(), "/app/a");
    answer(&mut peer, &sync).await;
    peer.ok(&read, &found()).await;
    let stat = soon("the read", reply).await.unwrap().unwrap();
    assert_eq!(stat.version, 3);

    // Neither a write nor a read through a plain handle has a barrier.
    let _write = client.delete("/a", None);
    let _read = plain.exists("/a");
    peer.expect(OpCode::Delete).await;
    peer.expect(OpCode::Exists).await;
}

#[tokio::test(start_paused = true)]
async fn barrier_precedes_every_kind_of_read() {
    let (_server, client, mut peer) = connected_to_quorate().await;
    let client = client.linearizable();
    macro_rules! check {
        ($($reply:expr => $op:ident),* $(,)?) => {$(
            let reply = $reply;
            synced(&mut peer, OpCode::$op).await;
            drop(reply);
        )*};
    }
    check!(
        client.get_data("/a") => GetData,
        client.get_data_or_null("/a") => GetData,
        client.get_data_watched("/a") => GetData,
        client.get_config() => GetData,
        client.exists_watched("/a") => Exists,
        client.get_children("/a") => GetChildren,
        client.get_children_and_stat("/a") => GetChildren2,
        client.get_children_watched("/a") => GetChildren2,
        client.get_acl("/a") => GetAcl,
        client.get_all_children_number("/a") => GetAllChildrenNumber,
        client.get_ephemerals("/a") => GetEphemerals,
        client.multi_read().get_data("/a").send() => MultiRead,
    );
}

#[tokio::test(start_paused = true)]
async fn connection_loss_after_the_barrier_fails_the_read_and_a_retry_syncs_again() {
    let (server, client, mut peer) = connected_to_quorate().await;
    let client = client.linearizable();
    let mut states = client.watch_state();
    let reading = client.retry(|| client.get_data("/a"));
    let serving = async {
        let (sync, _read) = synced(&mut peer, OpCode::GetData).await;
        answer(&mut peer, &sync).await;
        drop(peer);
        soon("the loss", states.wait_for(|s| *s == State::Disconnected))
            .await
            .unwrap();
        let mut peer = server.serve(LONG).await;
        let barrier = first_barrier(&mut peer, true).await;
        pass(&mut peer, &barrier).await;
        let read = peer.expect(OpCode::GetData).await;
        let data = Some(&b"new"[..]);
        let stat = Stat::default();
        peer.ok(&read, &GetDataResponse { data, stat }).await;
        peer
    };
    let (read, _peer) = tokio::join!(reading, serving);
    assert_eq!(&read.unwrap().0[..], b"new");
}

#[tokio::test(start_paused = true)]
async fn barrier_precedes_a_read_that_is_resent_to_another_server() {
    let (client, mut peer, [_strict, lenient]) = connected_to_one_of_two(LONG).await;
    let reply = client.linearizable().exists_watched("/a");
    let query = peer.query().await;
    peer.expect(OpCode::Multi).await;
    peer.expect(OpCode::Exists).await;
    let demanded = ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH;
    peer.refuse(&query, demanded).await;
    drop(peer);
    let mut peer = lenient.serve(LONG).await;
    let barrier = first_barrier(&mut peer, true).await;
    pass(&mut peer, &barrier).await;
    peer.answer(OpCode::Exists, &found()).await;
    let (_, watch) = soon("the read", reply).await.unwrap();
    // The read has also kept its watch.
    peer.event(EventType::NodeDeleted, "/a", 9).await;
    let event = soon("the event", watch).await.unwrap();
    assert_eq!(event.kind, EventKind::Deleted);
}

#[tokio::test(start_paused = true)]
async fn rejected_barrier_fails_the_read_and_leaves_no_watch() {
    let (_server, client, mut peer) = connected_to_quorate().await;
    let client = client.linearizable();
    let reply = client.exists_watched("/a");
    let (sync, read) = synced(&mut peer, OpCode::Exists).await;
    peer.refuse(&sync, ErrorCode::NOT_READ_ONLY).await;
    peer.ok(&read, &found()).await;
    let error = soon("the read", reply).await.unwrap_err();
    assert_matches!(&error, Error::ReadOnly { path } if path == "/a");
    let removal = peer.expect(OpCode::RemoveWatches).await;
    assert_eq!(removal.decode::<WatchRequest<'_>>().path, "/a");
    peer.ok(&removal, &Nothing).await;

    // The next read has a sync of its own, which may succeed.
    let reply = client.exists_watched("/a");
    let (sync, read) = synced(&mut peer, OpCode::Exists).await;
    answer(&mut peer, &sync).await;
    peer.ok(&read, &found()).await;
    let (_, watch) = soon("the read", reply).await.unwrap();
    peer.event(EventType::NodeDeleted, "/a", 9).await;
    let event = soon("the event", watch).await.unwrap();
    assert_eq!(event.kind, EventKind::Deleted);
}

#[tokio::test(start_paused = true)]
async fn barrier_is_shared_by_reads_in_one_batch() {
    let (server, client, peer) = connected_to_quorate().await;
    let client = client.linearizable();
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let replies: Vec<_> = (0..3).map(|_| client.exists("/a")).collect();
    let mut peer = server.serve(LONG).await;
    let barrier = first_barrier(&mut peer, true).await;
    pass(&mut peer, &barrier).await;
    for reply in replies {
        peer.answer(OpCode::Exists, &found()).await;
        soon("the read", reply).await.unwrap();
    }
    // A later read needs a new barrier.
    let _late = client.exists("/a");
    synced(&mut peer, OpCode::Exists).await;
}
