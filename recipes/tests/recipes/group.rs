//! Groups and persistent nodes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Ephemeral, Persistent};
use quorate_recipes::client::Transaction;
use quorate_recipes::{
    Acl, Client, Config, Error, Group, GroupEvent, Json, Layout, NodeState, Perms, PersistentNode,
    client,
};
use quorate_server::Ensemble;
use quorate_testkit::{soon, spawn_with, until};

use crate::support::{
    LONG, OPERATIONS, PATH, children, connect, dropped_at_every_await, expire, next, nothing_left,
    one_client, overtaken_after, relayed, relayed_and_direct, set_acl, two_clients,
    with_every_fault,
};

fn group(client: &Client) -> Group<String> {
    Group::new(client, PATH)
}

fn text(text: &str) -> String {
    text.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn group_lists_its_members() {
    let (_server, client, other) = two_clients().await;
    assert!(group(&client).members().await.unwrap().is_empty());
    let a = group(&client).join("a", &text("one")).await.unwrap();
    let b = group(&other).join("b", &text("two")).await.unwrap();
    let members = group(&client).members().await.unwrap();
    let expected = [(text("a"), text("one")), (text("b"), text("two"))];
    assert_eq!(members, BTreeMap::from(expected));
    assert_eq!(children(&client, PATH).await.len(), 2);
    a.leave().await.unwrap();
    assert_eq!(group(&client).ids().await.unwrap().len(), 1);
    drop(b);
    nothing_left(&other).await;
}

#[tokio::test]
async fn group_lists_the_other_members_if_one_leaves_during_the_call() {
    let (_server, client) = one_client().await;
    let group = group(&client);
    let _staying = group.join("b", &text("stays")).await.unwrap();
    for polls in 0.. {
        let leaving = group.join("a", &text("leaves")).await.unwrap();
        let raced = overtaken_after(polls, group.members(), leaving.leave());
        let Some((members, ())) = raced.await else {
            break;
        };
        assert_eq!(members.unwrap()["b"], "stays");
    }
}

/// A follower that lags would otherwise omit a member that has joined.
#[tokio::test(flavor = "multi_thread")]
async fn group_syncs_before_it_lists_its_members() {
    let (_server, relay, client) = relayed().await;
    let syncs = || relay.traffic().requests(OpCode::Sync);
    let before = syncs();
    group(&client).ids().await.unwrap();
    assert!(syncs() > before);
    let before = syncs();
    group(&client).members().await.unwrap();
    assert!(syncs() > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn group_member_has_the_configured_acl() {
    let (_server, client) = one_client().await;
    let acl = [Acl::world(Perms::READ | Perms::CREATE | Perms::DELETE)];
    let group = group(&client).acl(acl.clone());
    let member = group.join("a", &text("one")).await.unwrap();
    assert_eq!(client.get_acl(member.node().path()).await.unwrap().0, acl);
}

#[tokio::test(flavor = "multi_thread")]
async fn group_leave_reports_a_rejected_delete() {
    let (_server, client) = one_client().await;
    let member = group(&client).join("a", &text("one")).await.unwrap();
    set_acl(&client, PATH, &[Acl::world(Perms::READ)]).await;
    let left = soon("the rejection", member.leave()).await;
    assert_matches!(left, Err(Error::Client(client::Error::NoAuth { .. })));
    assert_eq!(children(&client, PATH).await, ["a"]);
}

/// Two memberships would overwrite each other's data forever.
#[tokio::test(flavor = "multi_thread")]
async fn group_rejects_a_duplicate_id_in_one_session() {
    let (_server, client, other) = two_clients().await;
    let one = group(&client).join("a", &text("one")).await.unwrap();
    let apart = client.with_chroot("/locks").unwrap();
    for (client, path) in [(&client, PATH), (&apart, "/test")] {
        let twice = Group::new(client, path).join("a", &text("two")).await;
        let named = format!("{path}/a");
        assert_matches!(&twice, Err(Error::KeptTwice { path }) if *path == named);
    }
    let members = group(&other).members().await.unwrap();
    assert_eq!(members, BTreeMap::from([(text("a"), text("one"))]));
    one.leave().await.unwrap();
    let again = group(&client).join("a", &text("three")).await.unwrap();
    drop(again);
    let again = group(&client).join("a", &text("four")).await.unwrap();
    again.leave().await.unwrap();
    nothing_left(&client).await;
}

/// Covers members of other layouts, undecodable payloads and unrelated znodes.
#[tokio::test(flavor = "multi_thread")]
async fn group_skips_foreign_znodes() {
    const PARTY: &str = "de305d5475b4431badb2eb6b9e546014__party__";
    const SHALLOW: &str = "de305d5475b4431badb2eb6b9e546014-me";
    let (_server, client) = one_client().await;
    for name in [PARTY, SHALLOW, "7"] {
        let path = format!("{PATH}/{name}");
        Config::new(&client, path).set(&text("?")).await.unwrap();
    }
    let numbers = Group::<Json<u32>>::new(&client, PATH);
    let party = numbers.clone().layout(Layout::Kazoo);
    let shallow = party.clone().shallow();
    for (group, ids) in [
        (&numbers, vec!["7", "8"]),
        (&party, vec!["de305d5475b4431badb2eb6b9e546014"]),
        (&shallow, vec!["me"]),
    ] {
        let member = match ids.len() {
            2 => Some(group.join("8", &Json(8)).await.unwrap()),
            _ => None,
        };
        let found = group.ids().await.unwrap();
        assert!(found.iter().eq(&ids), "{found:?}");
        let watched = soon("the ids", group.watch_ids().next()).await;
        assert_eq!(watched.unwrap().unwrap(), found);
        let expected = member.iter().map(|_| (text("8"), Json(8))).collect();
        assert_eq!(group.members().await.unwrap(), expected);
        let watched = soon("the members", group.watch().next()).await;
        assert_eq!(watched.unwrap().unwrap(), expected);
        if let Some(member) = member {
            member.leave().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn group_watch_begins_with_the_state_of_an_empty_group() {
    let (_server, client) = one_client().await;
    client.create("/empty", "", Persistent).await.unwrap();
    for path in ["/empty", "/missing"] {
        let group = Group::<String>::new(&client, path);
        assert!(next(&mut group.watch()).await.unwrap().is_empty());
        assert!(next(&mut group.watch_ids()).await.unwrap().is_empty());
    }
}

/// This test has a server of its own, because Apache ZooKeeper before 3.9 may send no event.
#[tokio::test(flavor = "multi_thread")]
async fn group_ids_include_a_member_that_the_watcher_may_not_read() {
    let ensemble = Ensemble::start(1).await.unwrap();
    let client = connect(&ensemble.connect_string(), LONG).await;
    let _open = group(&client).join("open", &text("")).await.unwrap();
    let mut ids = group(&client).watch_ids();
    assert!(next(&mut ids).await.unwrap().iter().eq(["open"]));
    let path = format!("{PATH}/secret");
    let acl = [Acl::world(Perms::WRITE)];
    let options = client::CreateOptions::new(Ephemeral).acl(&acl);
    client.create(&path, "", options).await.unwrap();
    assert!(next(&mut ids).await.unwrap().iter().eq(["open", "secret"]));
    client.delete(&path, None).await.unwrap();
    assert!(next(&mut ids).await.unwrap().iter().eq(["open"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn group_watch_omits_a_member_while_its_payload_is_invalid() {
    let (_server, client) = one_client().await;
    let member = format!("{PATH}/a");
    let created = client.create_with_parents(&member, "1", Ephemeral);
    created.await.unwrap();
    let mut states = Group::<Json<u32>>::new(&client, PATH).watch();
    assert_eq!(next(&mut states).await.unwrap()["a"], Json(1));
    client.set_data(&member, "?", None).await.unwrap();
    assert_eq!(next(&mut states).await.unwrap(), BTreeMap::new());
    client.set_data(&member, "2", None).await.unwrap();
    assert_eq!(next(&mut states).await.unwrap()["a"], Json(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn group_events_continue_after_a_foreign_znode_and_an_invalid_payload() {
    let (_server, client) = one_client().await;
    let mut events = Group::<Json<u32>>::new(&client, PATH).events();
    assert_eq!(next(&mut events).await.unwrap(), GroupEvent::Initialized);
    let mut event_for = async |name: &str, data: &str| {
        let path = format!("{PATH}/{name}");
        let created = client.create_with_parents(&path, data, Ephemeral);
        created.await.unwrap();
        next(&mut events).await
    };
    let foreign = event_for("de305d5475b4431badb2eb6b9e546014__party__", "1").await;
    assert_matches!(foreign, Err(Error::ForeignChild { .. }));
    assert_matches!(event_for("a", "?").await, Err(Error::Payload { .. }));
    assert_matches!(event_for("b", "2").await, Ok(GroupEvent::Joined { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn group_uses_kazoo_party_names() {
    let (_server, client) = one_client().await;
    let party = group(&client).layout(Layout::Kazoo);
    let one = party.join("a", &text("host-1")).await.unwrap();
    assert!(one.node().path().ends_with("__party__"));
    let members = party.members().await.unwrap();
    assert_eq!(members.values().collect::<Vec<_>>(), ["host-1"]);
    one.leave().await.unwrap();
    let shallow = group(&client).layout(Layout::Kazoo).shallow();
    let two = shallow.join("host-2", &String::new()).await.unwrap();
    assert!(two.node().path().ends_with("-host-2"));
    assert_eq!(
        shallow.ids().await.unwrap().into_iter().collect::<Vec<_>>(),
        ["host-2"]
    );
    drop(two);
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_reports_joins_updates_leaves_and_crashes() {
    let (server, relay, watching, client) = relayed_and_direct().await;
    let dying = server.client(LONG).await;
    let mut events = group(&watching).events();
    let mut snapshots = group(&watching).watch();
    let mut ids = group(&watching).watch_ids();
    let mut event = async || next(&mut events).await.unwrap();
    assert_eq!(event().await, GroupEvent::Initialized);
    let a = group(&client).join("a", &text("one")).await.unwrap();
    let joined = |id, payload| GroupEvent::Joined {
        id: text(id),
        payload: text(payload),
    };
    assert_eq!(event().await, joined("a", "one"));
    a.set(&text("uno")).unwrap();
    let updated = GroupEvent::Updated {
        id: text("a"),
        payload: text("uno"),
    };
    assert_eq!(event().await, updated);
    let b = group(&dying).join("b", &text("two")).await.unwrap();
    assert_eq!(event().await, joined("b", "two"));
    while next(&mut snapshots).await.unwrap().len() != 2 {}
    while next(&mut ids).await.unwrap().len() != 2 {}
    // A member's session expires while the observer is disconnected.
    relay.cut();
    expire(&server, dying.detach().await.unwrap()).await;
    until("expiry", async || {
        group(&client).ids().await.unwrap().len() != 2
    })
    .await;
    relay.heal();
    assert_eq!(event().await, GroupEvent::Left { id: text("b") });
    drop(b);
    a.leave().await.unwrap();
    assert_eq!(event().await, GroupEvent::Left { id: text("a") });
    while !next(&mut snapshots).await.unwrap().is_empty() {}
    while !next(&mut ids).await.unwrap().is_empty() {}
}

/// Watches a group in every way. After `disturb`, `writer` re-creates one member and adds another,
/// which each stream must report.
async fn assert_streams_catch_up(client: &Client, writer: &Client, disturb: impl AsyncFnOnce()) {
    let mut ids = group(client).watch_ids();
    let mut states = group(client).watch();
    let mut events = group(client).events();
    let mut reported = BTreeMap::new();
    let mut all_show = async |members: &[(&str, &str)]| {
        let members = members.iter().map(|(id, data)| (text(id), text(data)));
        let members = BTreeMap::from_iter(members);
        while !next(&mut ids).await.unwrap().iter().eq(members.keys()) {}
        while next(&mut states).await.unwrap() != members {}
        while reported != members {
            match next(&mut events).await.unwrap() {
                GroupEvent::Joined { id, payload } | GroupEvent::Updated { id, payload } => {
                    reported.insert(id, payload)
                }
                GroupEvent::Left { id } => reported.remove(&id),
                _ => None,
            };
        }
    };
    let a = format!("{PATH}/a");
    let b = format!("{PATH}/b");
    let created = writer.create_with_parents(&a, "old", Ephemeral);
    created.await.unwrap();
    all_show(&[("a", "old")]).await;
    disturb().await;
    let change = writer.transaction().delete(&a, None);
    let change = change.create(&a, "new", Ephemeral);
    change.create(&b, "new", Ephemeral).commit().await.unwrap();
    all_show(&[("a", "new"), ("b", "new")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_streams_report_a_recreated_member_with_the_same_version() {
    let (_server, client) = one_client().await;
    assert_streams_catch_up(&client, &client, async || {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_streams_continue_after_session_expiry() {
    let (server, client, writer) = two_clients().await;
    let expiry = async || expire(&server, client.session().unwrap()).await;
    assert_streams_catch_up(&client, &writer, expiry).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_streams_catch_up_after_missed_events() {
    let (_server, client) = one_client().await;
    assert_streams_catch_up(&client, &client, async || {
        // These are more events than the client buffers for a stream that is not polled.
        let touch = |burst: Transaction, _| burst.set_data(PATH, "", None);
        let burst = (0..5_000).fold(client.transaction(), touch);
        burst.commit().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_join_causes_one_event_per_observer() {
    const MEMBERS: usize = 100;
    let (_server, relay, watching, client) = relayed_and_direct().await;
    let mut events = group(&watching).events();
    assert_eq!(next(&mut events).await.unwrap(), GroupEvent::Initialized);
    let before = relay.traffic().notifications();
    let joining = (0..MEMBERS).map(|n| {
        let group = group(&client);
        async move { group.join(&n.to_string(), &String::new()).await.unwrap() }
    });
    let members = join_all(joining).await;
    for _ in 0..MEMBERS {
        next(&mut events).await.unwrap();
    }
    // Allow extra events for the creation of the group's path.
    let reported = relay.traffic().notifications() - before;
    assert!(reported <= MEMBERS + 3, "{reported}");
    drop(members);
    nothing_left(&client).await;
}

/// The previous process's znode still exists at startup, and must be re-created when its session
/// expires.
#[tokio::test(flavor = "multi_thread")]
async fn persistent_node_waits_for_the_previous_session() {
    let (server, before, client) = two_clients().await;
    let old = group(&before).join("a", &text("old")).await.unwrap();
    let owner = before.session().unwrap().id();
    let before = before.detach().await.unwrap();
    drop(old);
    let node = PersistentNode::new(&client, format!("{PATH}/a"), "new");
    let mut state = node.watch_state();
    let taken = state.wait_for(|state| matches!(state, NodeState::Taken { .. }));
    let taken = soon("the old one", taken).await.unwrap().clone();
    assert_matches!(&taken, NodeState::Taken { owner: found } if *found == owner);
    expire(&server, before).await;
    soon("the new one", node.present()).await.unwrap();
    let (data, stat) = client.get_data(node.path()).await.unwrap();
    assert_eq!(data, "new");
    assert_eq!(stat.ephemeral_owner, client.session().unwrap().id().0);
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_node_is_restored() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let node = PersistentNode::new(&client, "/a/b/node", "0");
    soon("the znode", node.present()).await.unwrap();
    let is = async |data: &str| {
        soon(data, async {
            while !other
                .get_data("/a/b/node")
                .await
                .is_ok_and(|(found, _)| found == data)
            {}
        })
        .await;
    };
    other.delete("/a/b/node", None).await.unwrap();
    is("0").await;
    other.set_data("/a/b/node", "x", None).await.unwrap();
    is("0").await;
    relay.cut();
    other.delete("/a/b/node", None).await.unwrap();
    node.set("1");
    relay.heal();
    is("1").await;
    node.close().await.unwrap();
    assert!(
        other
            .linearizable()
            .exists("/a/b/node")
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_node_leaves_a_foreign_znode_alone() {
    let (_server, client, other) = two_clients().await;
    other.create("/mine", "mine", Ephemeral).await.unwrap();
    let node = PersistentNode::new(&client, "/mine", "yours");
    let mut state = node.watch_state();
    let taken = state.wait_for(|state| matches!(state, NodeState::Taken { .. }));
    soon("the other", taken).await.unwrap();
    node.set("yours, really");
    node.close().await.unwrap();
    assert_eq!(other.get_data("/mine").await.unwrap().0, "mine");
    // An ephemeral parent is an error that names the path.
    let refused = PersistentNode::new(&client, "/mine/child", "");
    let error = soon("refusal", refused.present()).await.unwrap_err();
    assert!(error.to_string().contains("/mine/child"), "{error}");
    let ended = soon("the end", refused.ended()).await;
    assert_eq!(ended.to_string(), error.to_string());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn group_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let member = group(&client).join("a", &text("one")).await.unwrap();
        assert_eq!(children(&client, PATH).await, ["a"], "{fault:?}");
        member.leave().await.unwrap();
        assert!(children(&client, PATH).await.is_empty(), "{fault:?}");
    })
    .await;
    assert!(happened >= 6, "{happened}");
    dropped_at_every_await(&client, async || {
        group(&client).join("a", &text("one")).await
    })
    .await;
    let end = tokio::time::Instant::now() + Duration::from_secs(1);
    while tokio::time::Instant::now() < end {
        let joining = spawn_with!(
            group = group(&client),
            group.join("a", &text("one")).await.map(drop)
        );
        tokio::time::sleep(Duration::from_millis(fastrand::u64(..20))).await;
        joining.abort();
        relay.interrupt();
    }
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_node_is_absent_before_its_delete_completes() {
    let (_server, relay, client) = relayed().await;
    let node = PersistentNode::new(&client, "/up", "");
    soon("the znode", node.present()).await.unwrap();
    let mut state = node.watch_state();
    relay.freeze();
    drop(node);
    let changed = state.wait_for(|state| !matches!(state, NodeState::Present));
    let changed = soon("a change", changed).await.unwrap().clone();
    assert_matches!(changed, NodeState::Absent);
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_node_reports_a_rejected_create_after_it_has_waited() {
    let (_server, client, other) = two_clients().await;
    other.create("/up", "", Persistent).await.unwrap();
    other.create("/up/a", "", Ephemeral).await.unwrap();
    let acl = [Acl::world(Perms::READ | Perms::DELETE)];
    set_acl(&client, "/up", &acl).await;
    let node = PersistentNode::new(&client, "/up/a", "");
    until("the owner", async || {
        matches!(node.state(), NodeState::Taken { .. })
    })
    .await;
    other.delete("/up/a", None).await.unwrap();
    let present = soon("the rejection", node.present()).await;
    assert_matches!(present, Err(Error::Client(client::Error::NoAuth { .. })));
}
