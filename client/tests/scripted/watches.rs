//! Setting, firing, restoring and removing watches.

use std::assert_matches;

use futures::{FutureExt, StreamExt};
use quorate_client::__private::{ValueChange, ValueWatch};
use quorate_client::{Client, Error, EventKind, OneshotWatch, PersistentWatch, WatchedEvent};
use quorate_proto::jute::Encode;
use quorate_proto::{
    AddWatchMode, ErrorCode, ErrorResponse, EventType, Extensions, GetChildren2Response,
    GetDataResponse, OpCode, SetWatches, SetWatches2, Stat, StatResponse, WatchRequest,
    WatchedRequest, WatcherType, xid,
};
use quorate_testkit::raw::{Nothing, framed};
use quorate_testkit::soon;

use super::network::client_builder;
use super::server::{LONG, Peer, Server, connect_with, connected, connected_to_app, notification};

pub(super) async fn watch_data(client: &Client, peer: &mut Peer, path: &str) -> OneshotWatch {
    let reply = client.get_data_watched(path);
    let request = peer.expect(OpCode::GetData).await;
    assert!(request.decode::<WatchedRequest<'_>>().watch);
    let stat = Stat::default();
    peer.ok(&request, &GetDataResponse { data: None, stat })
        .await;
    soon("the data", reply).await.unwrap().2
}

pub(super) async fn watch_absent(client: &Client, peer: &mut Peer, path: &str) -> OneshotWatch {
    let reply = client.exists_watched(path);
    let request = peer.expect(OpCode::Exists).await;
    assert!(request.decode::<WatchedRequest<'_>>().watch);
    peer.refuse(&request, ErrorCode::NO_NODE).await;
    let (stat, watch) = soon("the stat", reply).await.unwrap();
    assert_eq!(stat, None);
    watch
}

pub(super) async fn watch_children(client: &Client, peer: &mut Peer, path: &str) -> OneshotWatch {
    let reply = client.get_children_watched(path);
    let request = peer.expect(OpCode::GetChildren2).await;
    assert!(request.decode::<WatchedRequest<'_>>().watch);
    let body = GetChildren2Response {
        children: Vec::new(),
        stat: Stat::default(),
    };
    peer.ok(&request, &body).await;
    soon("the children", reply).await.unwrap().2
}

async fn watch_all(
    client: &Client,
    peer: &mut Peer,
    path: &str,
    mode: AddWatchMode,
) -> PersistentWatch {
    let reply = match mode {
        AddWatchMode::Persistent => client.watch(path),
        AddWatchMode::PersistentRecursive => client.watch_recursive(path),
    };
    let request = peer.expect(OpCode::AddWatch).await;
    assert_eq!(request.decode::<WatchRequest<'_>>().kind, mode.number());
    let err = ErrorCode::OK;
    peer.ok(&request, &ErrorResponse { err }).await;
    soon("the watch", reply).await.unwrap()
}

/// Completes one request, which proves that the client has processed all earlier events.
pub(super) async fn round_trip(client: &Client, peer: &mut Peer) {
    let reply = client.exists("/round-trip");
    peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
    soon("a round trip", reply).await.unwrap();
}

async fn removal(peer: &mut Peer, path: &str, kind: WatcherType) {
    let request = peer.expect(OpCode::RemoveWatches).await;
    let sent: WatchRequest<'_> = request.decode();
    assert_eq!((sent.path, sent.kind), (path, kind.number()));
    peer.ok(&request, &Nothing).await;
}

async fn next(watch: &mut PersistentWatch) -> (EventKind, String) {
    let event = soon("an event", watch.next()).await.unwrap().unwrap();
    (event.kind, event.path)
}

async fn fired(watch: OneshotWatch) -> (EventKind, String) {
    let event = soon("the event", watch).await.unwrap();
    (event.kind, event.path)
}

fn event(kind: EventKind, path: &str) -> (EventKind, String) {
    (kind, path.into())
}

#[tokio::test(start_paused = true)]
async fn one_shot_watch_gets_one_event_with_its_path_and_zxid() {
    let (_server, client, mut peer) = connected_to_app().await;
    let watch = watch_data(&client, &mut peer, "/a").await;
    assert_eq!(watch.path(), "/a");
    peer.event(EventType::NodeDataChanged, "/app/a", 9).await;
    let WatchedEvent {
        kind, path, zxid, ..
    } = soon("the event", watch).await.unwrap();
    assert_eq!((kind, path.as_str()), (EventKind::DataChanged, "/a"));
    assert_eq!(zxid, Some(9));

    let root = watch_children(&client, &mut peer, "/").await;
    peer.event(EventType::NodeChildrenChanged, "/app", -1).await;
    let event = soon("the event", root).await.unwrap();
    assert_eq!((event.path.as_str(), event.zxid), ("/", None));
    // Neither leaves anything to remove.
    round_trip(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn events_reach_exactly_the_matching_watches() {
    for (sent, kind, data, children, persistent, recursive) in [
        (
            EventType::NodeCreated,
            EventKind::Created,
            true,
            false,
            true,
            true,
        ),
        (
            EventType::NodeDataChanged,
            EventKind::DataChanged,
            true,
            false,
            true,
            true,
        ),
        (
            EventType::NodeChildrenChanged,
            EventKind::ChildrenChanged,
            false,
            true,
            true,
            false,
        ),
        (
            EventType::NodeDeleted,
            EventKind::Deleted,
            true,
            true,
            true,
            true,
        ),
    ] {
        // Each case has its own server, because the previous client reconnects to close its
        // session.
        let (_server, client, mut peer) = connected().await;
        let mut on_data = watch_data(&client, &mut peer, "/a/b").await;
        let mut on_absence = watch_absent(&client, &mut peer, "/a/b").await;
        let mut on_children = watch_children(&client, &mut peer, "/a/b").await;
        let mut on_other = watch_data(&client, &mut peer, "/a").await;
        let mode = AddWatchMode::Persistent;
        let mut persistent_here = watch_all(&client, &mut peer, "/a/b", mode).await;
        let mut persistent_above = watch_all(&client, &mut peer, "/a", mode).await;
        let mode = AddWatchMode::PersistentRecursive;
        let mut recursive_here = watch_all(&client, &mut peer, "/a/b", mode).await;
        let mut recursive_above = watch_all(&client, &mut peer, "/", mode).await;
        let mut recursive_beside = watch_all(&client, &mut peer, "/a/bb", mode).await;

        peer.event(sent, "/a/b", 1).await;
        round_trip(&client, &mut peer).await;
        let got = |event: Option<Result<WatchedEvent, Error>>| {
            event.is_some_and(|event| event.unwrap().kind == kind)
        };
        assert_eq!(got((&mut on_data).now_or_never()), data, "{kind:?}");
        assert_eq!(got((&mut on_absence).now_or_never()), data, "{kind:?}");
        assert_eq!(got((&mut on_children).now_or_never()), children, "{kind:?}");
        assert!(!got((&mut on_other).now_or_never()), "{kind:?}");
        for (watch, wanted) in [
            (&mut persistent_here, persistent),
            (&mut persistent_above, false),
            (&mut recursive_here, recursive),
            (&mut recursive_above, recursive),
            (&mut recursive_beside, false),
        ] {
            let event = watch.next().now_or_never().map(Option::unwrap);
            assert_eq!(got(event), wanted, "{kind:?} {watch:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn event_with_a_value_also_reaches_the_other_matching_watches() {
    let (_server, client, mut peer) = connected().await;
    let query = peer.query().await;
    peer.offer(&query, Extensions::NEXT_VALUE, 7).await;
    let on_data = watch_data(&client, &mut peer, "/a").await;
    let mut on_children = watch_children(&client, &mut peer, "/a").await;
    let mode = AddWatchMode::Persistent;
    let persistent = watch_all(&client, &mut peer, "/a", mode).await;
    let mode = AddWatchMode::PersistentRecursive;
    let recursive_here = watch_all(&client, &mut peer, "/a", mode).await;
    let recursive_above = watch_all(&client, &mut peer, "/", mode).await;
    let read = ValueWatch::read(&client, "/a", true);
    let found = |data| GetDataResponse {
        data: Some(data),
        stat: Stat::default(),
    };
    peer.answer(OpCode::GetData, &found(b"old")).await;
    let (_, _, mut on_value) = soon("the data", read).await.unwrap();

    let mut change = notification(EventType::NodeDataChanged, "/a", 9);
    found(b"new").encode(&mut change);
    peer.send_raw(&framed(&change)).await;
    let value = soon("the value", on_value.changed()).await.unwrap();
    assert_matches!(&value, ValueChange::Value(data, _) if data == "new");
    let changed = event(EventKind::DataChanged, "/a");
    assert_eq!(fired(on_data).await, changed);
    assert!((&mut on_children).now_or_never().is_none());
    for mut stream in [persistent, recursive_here, recursive_above] {
        assert_eq!(next(&mut stream).await, changed);
        assert!(stream.next().now_or_never().is_none(), "{stream:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn event_is_delivered_before_the_following_reply() {
    let (_server, client, mut peer) = connected().await;
    let mut watch = watch_data(&client, &mut peer, "/a").await;
    let write = client.set_data("/a", "x", None);
    let request = peer.expect(OpCode::SetData).await;
    peer.event(EventType::NodeDataChanged, "/a", 3).await;
    let stat = Stat::default();
    peer.ok(&request, &StatResponse { stat }).await;
    soon("the write", write).await.unwrap();
    assert!(
        (&mut watch).now_or_never().is_some(),
        "the event came first"
    );
}

#[tokio::test(start_paused = true)]
async fn failed_read_leaves_no_watch() {
    let (server, client, mut peer) = connected().await;
    let reply = client.get_data_watched("/a");
    peer.deny(OpCode::GetData, ErrorCode::NO_NODE).await;
    assert_matches!(reply.await, Err(Error::NoNode { .. }));
    let reply = client.exists_watched("/a");
    peer.deny(OpCode::Exists, ErrorCode::NO_AUTH).await;
    assert_matches!(reply.await, Err(Error::NoAuth { .. }));
    // No watch is removed or restored.
    drop(peer);
    let mut peer = server.serve(LONG).await;
    round_trip(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_watch_of_a_kind_removes_it() {
    let (_server, client, mut peer) = connected_to_app().await;
    let first = watch_data(&client, &mut peer, "/a").await;
    let second = watch_absent(&client, &mut peer, "/a").await;
    let children = watch_children(&client, &mut peer, "/a").await;
    drop(first);
    round_trip(&client, &mut peer).await;
    drop(second);
    removal(&mut peer, "/app/a", WatcherType::Data).await;
    drop(children);
    removal(&mut peer, "/app/a", WatcherType::Children).await;

    let mode = AddWatchMode::Persistent;
    let first = watch_all(&client, &mut peer, "/p", mode).await;
    let second = watch_all(&client, &mut peer, "/p", mode).await;
    let mode = AddWatchMode::PersistentRecursive;
    let third = watch_all(&client, &mut peer, "/p", mode).await;
    drop(first);
    round_trip(&client, &mut peer).await;
    drop(second);
    removal(&mut peer, "/app/p", WatcherType::Persistent).await;
    drop(third);
    removal(&mut peer, "/app/p", WatcherType::PersistentRecursive).await;
    round_trip(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn dropping_the_reply_removes_its_watch() {
    let (_server, client, mut peer) = connected().await;
    let reply = client.get_data_watched("/a");
    let request = peer.expect(OpCode::GetData).await;
    drop(reply);
    let stat = Stat::default();
    peer.ok(&request, &GetDataResponse { data: None, stat })
        .await;
    removal(&mut peer, "/a", WatcherType::Data).await;
    round_trip(&client, &mut peer).await;
}

#[tokio::test(start_paused = true)]
async fn pending_watch_prevents_the_removal_of_a_dropped_one() {
    let (_server, client, mut peer) = connected().await;
    let old = watch_data(&client, &mut peer, "/a").await;
    let new = client.get_data_watched("/a");
    let request = peer.expect(OpCode::GetData).await;
    drop(old);
    // A removal now would also remove the watch that the request has just set.
    round_trip_behind(&client, &mut peer, async |peer: &mut Peer| {
        let stat = Stat::default();
        peer.ok(&request, &GetDataResponse { data: None, stat })
            .await;
    })
    .await;
    let new = soon("the new watch", new).await.unwrap().2;
    peer.event(EventType::NodeDeleted, "/a", 3).await;
    assert_eq!(fired(new).await, event(EventKind::Deleted, "/a"));
    round_trip(&client, &mut peer).await;
}

/// Completes a request that must be the next one sent, and runs `between` before responding.
async fn round_trip_behind(client: &Client, peer: &mut Peer, between: impl AsyncFnOnce(&mut Peer)) {
    let reply = client.exists("/round-trip");
    let request = peer.expect(OpCode::Exists).await;
    between(peer).await;
    peer.refuse(&request, ErrorCode::NO_NODE).await;
    soon("a round trip", reply).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failed_read_removes_the_deferred_watch() {
    let (_server, client, mut peer) = connected().await;
    let old = watch_absent(&client, &mut peer, "/a").await;
    let new = client.get_data_watched("/a");
    let request = peer.expect(OpCode::GetData).await;
    drop(old);
    round_trip_behind(&client, &mut peer, async |peer: &mut Peer| {
        peer.refuse(&request, ErrorCode::NO_NODE).await;
    })
    .await;
    assert!(new.await.is_err());
    removal(&mut peer, "/a", WatcherType::Data).await;
}

#[tokio::test(start_paused = true)]
async fn removal_falls_back_to_all_kinds_on_older_servers() {
    let (_server, client, mut peer) = connected().await;
    let mode = AddWatchMode::Persistent;
    let watch = watch_all(&client, &mut peer, "/a", mode).await;
    let also_kept = watch_data(&client, &mut peer, "/b").await;
    let kept = watch_all(&client, &mut peer, "/b", mode).await;
    drop(watch);
    peer.deny(OpCode::RemoveWatches, ErrorCode::MARSHALLING_ERROR)
        .await;
    removal(&mut peer, "/a", WatcherType::Any).await;
    // But not if another watch of the path is needed.
    drop(kept);
    peer.deny(OpCode::RemoveWatches, ErrorCode::MARSHALLING_ERROR)
        .await;
    round_trip(&client, &mut peer).await;
    drop(also_kept);
    removal(&mut peer, "/b", WatcherType::Data).await;
}

#[tokio::test(start_paused = true)]
async fn one_shot_watches_are_restored_and_fire_for_missed_changes() {
    let (server, client, mut peer) = connected_to_app().await;
    let data = watch_data(&client, &mut peer, "/d").await;
    let absent = watch_absent(&client, &mut peer, "/e").await;
    let children = watch_children(&client, &mut peer, "/c").await;
    let dropped = watch_children(&client, &mut peer, "/dropped").await;
    drop(peer);
    drop(dropped);
    let mut peer = server.serve(LONG).await;
    let request = peer.expect(OpCode::SetWatches).await;
    assert_eq!(request.xid, xid::SET_WATCHES);
    assert_eq!(
        request.decode::<SetWatches<'_>>(),
        SetWatches {
            relative_zxid: 7,
            data: vec!["/app/d"],
            exist: vec!["/app/e"],
            child: vec!["/app/c"],
        }
    );
    peer.event(EventType::NodeDataChanged, "/app/d", -1).await;
    peer.event(EventType::NodeCreated, "/app/e", -1).await;
    peer.ok(&request, &Nothing).await;
    assert_eq!(fired(data).await, event(EventKind::DataChanged, "/d"));
    assert_eq!(fired(absent).await, event(EventKind::Created, "/e"));
    peer.event(EventType::NodeChildrenChanged, "/app/c", 9)
        .await;
    assert_eq!(
        fired(children).await,
        event(EventKind::ChildrenChanged, "/c")
    );
}

/// The next server must not be behind the event, but may have more events of the same transaction.
#[tokio::test(start_paused = true)]
async fn event_advances_the_last_zxid_but_not_the_relative_zxid() {
    let (server, client, mut peer) = connected().await;
    let deleted = watch_data(&client, &mut peer, "/p/c").await;
    let _children = watch_children(&client, &mut peer, "/p").await;
    peer.event(EventType::NodeDeleted, "/p/c", 9).await;
    assert_eq!(fired(deleted).await, event(EventKind::Deleted, "/p/c"));
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.last_zxid, 9);
    peer.welcome(LONG).await;
    let request = peer.expect(OpCode::SetWatches).await;
    assert_eq!(request.decode::<SetWatches<'_>>().relative_zxid, 7);
}

#[tokio::test(start_paused = true)]
async fn relative_zxid_advances_only_after_all_watches_are_restored() {
    let (server, client, mut peer) = connected().await;
    // Too long for one request.
    let [first, second] = ["/a", "/b"].map(|path| path.repeat(40_000));
    let _first = watch_children(&client, &mut peer, &first).await;
    let _second = watch_children(&client, &mut peer, &second).await;
    let _stream = watch_all(&client, &mut peer, "/p", AddWatchMode::Persistent).await;
    drop(peer);
    // Each connection is lost after one more reply; all replies have zxid 20.
    for (answered, expected) in [(0, 7), (1, 7), (2, 7), (0, 20)] {
        let mut peer = server.serve(LONG).await;
        let query = peer.query().await;
        let mut requests = Vec::new();
        for _ in 0..2 {
            let request = peer.any_request().await.unwrap();
            assert_eq!(request.decode::<i64>(), expected, "the relative zxid");
            requests.push(request);
        }
        peer.offer(&query, 0, 20).await;
        for request in &requests[..answered] {
            peer.reply(request, 20, ErrorCode::OK, &Nothing).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn persistent_watches_are_restored_and_yield_missed() {
    let (server, client, mut peer) = connected().await;
    let mode = AddWatchMode::Persistent;
    let mut persistent = watch_all(&client, &mut peer, "/p", mode).await;
    let mode = AddWatchMode::PersistentRecursive;
    let mut recursive = watch_all(&client, &mut peer, "/r", mode).await;
    let data = watch_data(&client, &mut peer, "/d").await;
    peer.event(EventType::NodeCreated, "/p", 3).await;
    round_trip(&client, &mut peer).await;
    drop(peer);

    let mut peer = server.serve(LONG).await;
    let request = peer.expect(OpCode::SetWatches2).await;
    assert_eq!(
        request.decode::<SetWatches2<'_>>(),
        SetWatches2 {
            relative_zxid: 7,
            data: vec!["/d"],
            exist: vec![],
            child: vec![],
            persistent: vec!["/p"],
            persistent_recursive: vec!["/r"],
        }
    );
    peer.ok(&request, &Nothing).await;
    assert_eq!(next(&mut persistent).await, event(EventKind::Created, "/p"));
    assert_eq!(next(&mut persistent).await, event(EventKind::Missed, "/p"));
    assert_eq!(next(&mut recursive).await, event(EventKind::Missed, "/r"));
    peer.event(EventType::NodeCreated, "/r/x", 9).await;
    assert_eq!(
        next(&mut recursive).await,
        event(EventKind::Created, "/r/x")
    );
    drop(data);
    removal(&mut peer, "/d", WatcherType::Data).await;
}

#[tokio::test(start_paused = true)]
async fn rejected_set_watches_ends_the_connection() {
    let (server, client, mut peer) = connected().await;
    let watch = watch_data(&client, &mut peer, "/a").await;
    drop(peer);
    let mut peer = server.serve(LONG).await;
    peer.deny(OpCode::SetWatches, ErrorCode::THROTTLED_OP).await;
    peer.gone().await;
    let mut peer = server.serve(LONG).await;
    let request = peer.expect(OpCode::SetWatches).await;
    peer.event(EventType::NodeDeleted, "/a", -1).await;
    peer.ok(&request, &Nothing).await;
    assert_eq!(fired(watch).await, event(EventKind::Deleted, "/a"));
}

#[tokio::test(start_paused = true)]
async fn slow_consumer_is_notified_of_missed_events() {
    let (_server, client, mut peer) = connected().await;
    let mode = AddWatchMode::Persistent;
    let mut watch = watch_all(&client, &mut peer, "/a", mode).await;
    for zxid in 0..5000 {
        peer.event(EventType::NodeDataChanged, "/a", zxid + 1).await;
    }
    round_trip(&client, &mut peer).await;
    let mut kept = 0;
    while next(&mut watch).await.0 == EventKind::DataChanged {
        kept += 1;
    }
    assert_eq!(kept, 4096);
    peer.event(EventType::NodeDeleted, "/a", 9).await;
    assert_eq!(next(&mut watch).await, event(EventKind::Deleted, "/a"));
}

#[tokio::test(start_paused = true)]
async fn session_end_ends_every_watch() {
    let server = Server::start();
    let builder = client_builder().renew_session(false);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let data = watch_data(&client, &mut peer, "/a").await;
    let mode = AddWatchMode::PersistentRecursive;
    let mut stream = watch_all(&client, &mut peer, "/", mode).await;
    drop(peer);
    let mut peer = server.accept().await;
    peer.hello().await;
    peer.expired().await;
    let error = soon("the end", data).await.unwrap_err();
    assert_matches!(error, Error::SessionExpired { .. });
    let last = soon("the end", stream.next()).await.unwrap();
    assert_matches!(last, Err(Error::SessionExpired { .. }));
    assert!(soon("the end", stream.next()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn watch_outlives_its_handle_only_until_the_session_is_closed() {
    let (_server, client, mut peer) = connected().await;
    let watch = watch_data(&client, &mut peer, "/a").await;
    drop(client);
    peer.answer(OpCode::CloseSession, &Nothing).await;
    assert_matches!(soon("the end", watch).await, Err(Error::Closed));
}

#[tokio::test(start_paused = true)]
async fn persistent_watch_can_be_set_on_a_missing_znode() {
    let (_server, client, mut peer) = connected().await;
    let reply = client.watch("/a");
    peer.deny(OpCode::AddWatch, ErrorCode::NO_NODE).await;
    let mut watch = soon("the watch", reply).await.unwrap();
    peer.event(EventType::NodeCreated, "/a", 3).await;
    assert_eq!(next(&mut watch).await, event(EventKind::Created, "/a"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn consumer_on_the_same_thread_keeps_up_with_a_burst_of_events() {
    const EVENTS: usize = 200_000;
    // Tokio schedules spawned tasks differently from the `block_on` future.
    for is_task in [true, false] {
        let (_server, client, mut peer) = connected().await;
        let mut stream = watch_all(&client, &mut peer, "/a", AddWatchMode::Persistent).await;
        let reader = async move {
            for _ in 0..EVENTS {
                assert_eq!(next(&mut stream).await, event(EventKind::Created, "/a"));
            }
        };
        let sender = tokio::spawn(async move {
            let one = framed(&notification(EventType::NodeCreated, "/a", -1));
            peer.send_raw(&one.repeat(EVENTS)).await;
            peer
        });
        if is_task {
            tokio::spawn(reader).await.unwrap();
        } else {
            reader.await;
        }
        drop(sender.await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn persistent_watch_is_restored_on_servers_with_one_watch_per_path() {
    let (_server, client, mut peer) = connected().await;
    let mode = AddWatchMode::PersistentRecursive;
    let mut stream = watch_all(&client, &mut peer, "/a", mode).await;
    let renewed = async |peer: &mut Peer, zxid| {
        let request = peer.expect(OpCode::AddWatch).await;
        let sent: WatchRequest<'_> = request.decode();
        assert_eq!((sent.path, sent.kind), ("/a", mode.number()));
        let err = ErrorCode::OK;
        peer.reply(&request, zxid, err, &ErrorResponse { err })
            .await;
    };
    // Replies have zxid 7.
    let children = watch_children(&client, &mut peer, "/a").await;
    renewed(&mut peer, 7).await;
    // The recursive watch has replaced the child watch.
    peer.event(EventType::NodeCreated, "/a/b", -1).await;
    assert_eq!(
        fired(children).await,
        event(EventKind::ChildrenChanged, "/a")
    );
    assert_eq!(next(&mut stream).await, event(EventKind::Created, "/a/b"));
    // A transaction committed before the persistent watch was restored.
    let data = watch_data(&client, &mut peer, "/a").await;
    renewed(&mut peer, 8).await;
    assert_eq!(next(&mut stream).await, event(EventKind::Missed, "/a"));
    // The server would remove the persistent watch.
    drop(data);
    round_trip(&client, &mut peer).await;
    // Servers that include the zxid in events keep all kinds of watches.
    peer.event(EventType::NodeDataChanged, "/a/b", 9).await;
    round_trip(&client, &mut peer).await;
    let data = watch_data(&client, &mut peer, "/a").await;
    round_trip(&client, &mut peer).await;
    drop(data);
    removal(&mut peer, "/a", WatcherType::Data).await;
}

#[tokio::test(start_paused = true)]
async fn persistent_watch_is_set_again_after_failover_to_a_server_with_one_watch_per_path() {
    // The first server shows that it keeps all watches by its extensions, or by an event's zxid.
    for has_extensions in [true, false] {
        let (server, client, mut peer) = connected().await;
        if has_extensions {
            let query = peer.query().await;
            peer.offer(&query, Extensions::CONFIRMS, 7).await;
        }
        let _stream = watch_all(&client, &mut peer, "/a", AddWatchMode::Persistent).await;
        if !has_extensions {
            peer.event(EventType::NodeDataChanged, "/a", 7).await;
            round_trip(&client, &mut peer).await;
        }
        drop(watch_data(&client, &mut peer, "/a").await);
        removal(&mut peer, "/a", WatcherType::Data).await;
        drop(peer);

        let mut peer = server.serve(LONG).await;
        peer.answer(OpCode::SetWatches2, &Nothing).await;
        let _data = watch_data(&client, &mut peer, "/a").await;
        let request = peer.expect(OpCode::AddWatch).await;
        assert_eq!(request.path(), "/a");
    }
}
