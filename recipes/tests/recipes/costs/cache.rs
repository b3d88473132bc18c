//! The costs of caches and groups.

use std::slice;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Cache, Client, Group};
use quorate_testkit::soon;

use super::Cost;
use crate::support::{next, relayed};

const ZNODES: usize = 1_000;

async fn create_members(client: &Client) {
    let parent = client.transaction().create("/group", "", Persistent);
    let all = (0..ZNODES).fold(parent, |all, n| {
        all.create(&format!("/group/member-{n}"), &[b'x'; 100][..], Persistent)
    });
    all.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_loads_a_thousand_znodes_in_seventy_requests() {
    let (_server, relay, client) = relayed().await;
    create_members(&client).await;
    let clients = slice::from_ref(&client);
    let start = Cost::so_far(&relay, clients).await;
    let cache = soon("the load", Cache::new(&client, "/group"))
        .await
        .unwrap();
    assert_eq!(cache.children("/group").len(), ZNODES);
    assert_eq!(start.since(&relay, clients).await.requests, 70);
}

#[tokio::test(flavor = "multi_thread")]
async fn group_watch_ids_sends_no_request_for_a_change() {
    let (server, relay, client) = relayed().await;
    create_members(&client).await;
    let other = server.client(crate::support::LONG).await;
    let mut ids = Group::<String>::new(&client, "/group").watch_ids();
    assert_eq!(next(&mut ids).await.unwrap().len(), ZNODES);
    let clients = slice::from_ref(&client);
    for joins in [true, false] {
        let start = Cost::so_far(&relay, clients).await;
        if joins {
            other.create("/group/new", "", Persistent).await.unwrap();
        } else {
            other.delete("/group/new", None).await.unwrap();
        }
        assert_eq!(
            next(&mut ids).await.unwrap().len(),
            ZNODES + usize::from(joins)
        );
        let cost = start.since(&relay, clients).await;
        assert_eq!(cost.requests, 0);
        assert!(cost.events <= 2 && cost.bytes < 200, "{cost:?}");
    }
}

#[tokio::test]
async fn leaving_a_group_reads_only_if_the_server_cannot_check_the_znode() {
    let (_server, relay, client) = relayed().await;
    let group = Group::<u16>::new(&client, "/group");
    let member = group.join("a", &1).await.unwrap();
    let syncs = || relay.traffic().requests(OpCode::Sync);
    let before = syncs();
    member.leave().await.unwrap();
    let is_checked = quorate_client::__private::checks_znodes(&client);
    assert_eq!(syncs() - before, usize::from(!is_checked));
    assert!(group.ids().await.unwrap().is_empty());
}
