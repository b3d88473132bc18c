//! One-shot watches whose events a server withholds.

use std::time::Duration;

use futures::FutureExt;
use quorate_client::__private::Listing;
use quorate_client::{Client, EventKind, OneshotWatch};
use quorate_proto::abridgement::Abridgement;
use quorate_proto::{
    ErrorCode, EventType, Extensions, GetChildren2Response, GetChildrenResponse, GetDataResponse,
    OpCode, Stat, WatchedRequest,
};
use quorate_testkit::soon;

use super::server::{Peer, connected};
use super::watches::{round_trip, watch_absent, watch_children, watch_data};

/// Skips the interval between two checks.
async fn skip_interval() {
    tokio::time::sleep(Duration::from_secs(11)).await;
}

async fn has_missed(client: &Client, peer: &mut Peer, watch: &mut OneshotWatch) -> bool {
    round_trip(client, peer).await;
    let kind = watch.now_or_never().map(|event| event.unwrap().kind);
    assert!(matches!(kind, None | Some(EventKind::Missed)), "{kind:?}");
    kind.is_some()
}

/// The watches are set on a stat whose zxids are 0.
#[tokio::test(start_paused = true)]
async fn check_fires_only_the_watches_that_have_missed_a_change() {
    for (kind, code, mzxid, pzxid, is_missed) in [
        ("data", ErrorCode::OK, 0, 7, false),
        ("data", ErrorCode::OK, 7, 0, true),
        ("data", ErrorCode::NO_NODE, 0, 0, true),
        ("data", ErrorCode::NO_AUTH, 0, 0, false),
        ("data", ErrorCode::BAD_ARGUMENTS, 0, 0, false),
        ("absent", ErrorCode::NO_NODE, 0, 0, false),
        ("absent", ErrorCode::OK, 7, 7, true),
        ("children", ErrorCode::OK, 7, 0, false),
        ("children", ErrorCode::OK, 0, 7, true),
        ("children", ErrorCode::NO_NODE, 0, 0, true),
        ("children", ErrorCode::NO_AUTH, 0, 0, false),
    ] {
        let (_server, client, mut peer) = connected().await;
        let mut watch = match kind {
            "data" => watch_data(&client, &mut peer, "/a").await,
            "absent" => watch_absent(&client, &mut peer, "/a").await,
            _ => watch_children(&client, &mut peer, "/a").await,
        };
        skip_interval().await;
        let check = peer.expect(OpCode::Exists).await;
        let WatchedRequest { path, watch: sets } = check.decode();
        assert_eq!((path, sets), ("/a", false));
        let stat = Stat {
            mzxid,
            pzxid,
            ..Stat::default()
        };
        peer.reply(&check, 7, code, &stat).await;
        let missed = has_missed(&client, &mut peer, &mut watch).await;
        assert_eq!(missed, is_missed, "{kind} {code:?} {mzxid} {pzxid}");
    }
}

/// Sets a watch at zxid 7, with a request of type `op`, on a znode that has one child.
async fn watch_with(client: &Client, peer: &mut Peer, op: OpCode, stat: Stat) -> OneshotWatch {
    let children = vec!["child"];
    match op {
        OpCode::Exists => {
            let reply = client.exists_watched("/a");
            peer.answer(op, &stat).await;
            soon("the stat", reply).await.unwrap().1
        }
        OpCode::GetData => {
            let reply = client.get_data_watched("/a");
            peer.answer(op, &GetDataResponse { data: None, stat }).await;
            soon("the data", reply).await.unwrap().2
        }
        OpCode::GetChildren2 => {
            let reply = client.get_children_watched("/a");
            peer.answer(op, &GetChildren2Response { children, stat })
                .await;
            soon("the children", reply).await.unwrap().2
        }
        _ => {
            let wanted = Abridgement {
                kinds: Vec::new(),
                stems: Vec::new(),
                count: 1,
            };
            let reply = Listing::read_watched(client, "/a", &wanted);
            peer.answer(op, &GetChildrenResponse { children }).await;
            soon("the listing", reply).await.unwrap().1
        }
    }
}

#[tokio::test(start_paused = true)]
async fn check_of_a_restored_znode_fires_only_after_a_change() {
    const AHEAD: i64 = 5 << 32;
    let restored = Stat {
        czxid: AHEAD,
        mzxid: AHEAD,
        pzxid: AHEAD,
        num_children: 1,
        ..Stat::default()
    };
    let written = Stat {
        mzxid: 8,
        ..restored
    };
    let child_replaced = Stat {
        pzxid: 9,
        ..restored
    };
    let child_deleted = Stat {
        num_children: 0,
        ..restored
    };
    for (op, unchanged, changed) in [
        (OpCode::Exists, child_deleted, written),
        (OpCode::GetData, child_replaced, written),
        (OpCode::GetChildren2, written, child_replaced),
        (OpCode::GetChildren2, written, child_deleted),
        (OpCode::GetChildren, written, child_replaced),
        (OpCode::GetChildren, written, child_deleted),
    ] {
        let (_server, client, mut peer) = connected().await;
        let mut watch = watch_with(&client, &mut peer, op, restored).await;
        for (stat, is_missed) in [(unchanged, false), (changed, true)] {
            skip_interval().await;
            let check = peer.expect(OpCode::Exists).await;
            peer.reply(&check, 9, ErrorCode::OK, &stat).await;
            let missed = has_missed(&client, &mut peer, &mut watch).await;
            assert_eq!(missed, is_missed, "{op:?} {stat:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn checks_stop_after_one_round_on_a_server_that_reports_withheld_events() {
    let (server, client, mut peer) = connected().await;
    let mut watch = watch_absent(&client, &mut peer, "/a").await;
    drop(peer);
    let mut peer = server.serve(Duration::from_secs(600)).await;
    let query = peer.query().await;
    peer.offer(&query, Extensions::WITHHELD, 7).await;
    peer.deny(OpCode::SetWatches, ErrorCode::OK).await;
    round_trip(&client, &mut peer).await;
    for code in [ErrorCode::NO_AUTH, ErrorCode::NO_NODE] {
        skip_interval().await;
        peer.deny(OpCode::Exists, code).await;
        round_trip(&client, &mut peer).await;
    }
    skip_interval().await;
    round_trip(&client, &mut peer).await;
    // A change of access has a zxid, and leaves the watch in place.
    peer.event(EventType::None, "/a", 7).await;
    assert!(!has_missed(&client, &mut peer, &mut watch).await);
    peer.event(EventType::None, "/a", -1).await;
    let event = soon("the event", watch).await.unwrap();
    assert_eq!(event.kind, EventKind::Missed);
}
