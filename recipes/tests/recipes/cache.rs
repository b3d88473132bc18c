//! The subtree cache.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{Stream, StreamExt};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::{OPEN_ACL, Transaction};
use quorate_recipes::{
    Acl, Cache, CacheEvent, Client, Config, CreateOptions, Error, Group, Perms, State, client,
};
use quorate_testkit::relay::Relay;
use quorate_testkit::{becomes, soon, spawn, spawn_with, until};
use tokio::sync::watch;
use tokio::time::{Instant, advance};

use crate::clock::with_stopped_clock;
use crate::support::{
    LONG, connect, next, one_client, relayed, relayed_and_direct, two_clients, with_every_fault,
};

/// Returns the kind and path of the next event.
async fn event(
    events: &mut (impl Stream<Item = Result<CacheEvent, Error>> + Unpin),
) -> (&'static str, String) {
    match next(events).await.unwrap() {
        CacheEvent::Added { path, .. } => ("added", path),
        CacheEvent::Changed { path, .. } => ("changed", path),
        CacheEvent::Removed { path } => ("removed", path),
        CacheEvent::Initialized => ("initialized", String::new()),
        CacheEvent::Resynced => ("resynced", String::new()),
        other => panic!("{other:?}"),
    }
}

async fn make(client: &Client, paths: &[&str]) {
    for path in paths {
        client.create(path, "0", Persistent).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_tracks_the_subtree() {
    let (_server, client) = one_client().await;
    make(&client, &["/a", "/a/b", "/a/b/c", "/ab"]).await;
    let cache = Cache::new(&client, "/a").await.unwrap();
    let mut events = cache.events();
    for path in ["/a", "/a/b", "/a/b/c"] {
        assert_eq!(event(&mut events).await, ("added", path.into()));
    }
    assert_eq!(event(&mut events).await.0, "initialized");
    assert_eq!(cache.children("/a"), ["b"]);

    client.set_data("/a/b", "1", None).await.unwrap();
    assert_eq!(event(&mut events).await, ("changed", "/a/b".into()));
    assert_eq!(cache.get("/a/b").unwrap().data, "1");
    client.set_data("/ab", "1", None).await.unwrap();
    make(&client, &["/a/d"]).await;
    assert_eq!(event(&mut events).await, ("added", "/a/d".into()));
    client.delete("/a/b/c", None).await.unwrap();
    assert_eq!(event(&mut events).await, ("removed", "/a/b/c".into()));
    // A stream that starts later begins with the current state.
    let mut late = cache.events();
    for path in ["/a", "/a/b", "/a/d"] {
        assert_eq!(event(&mut late).await, ("added", path.into()));
    }
    assert_eq!(event(&mut late).await.0, "initialized");
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_handles_a_missing_root_and_a_depth_limit() {
    let (_server, client) = one_client().await;
    let cache = Cache::with_depth(&client, "/late", 1).await.unwrap();
    let mut events = cache.events();
    assert_eq!(event(&mut events).await.0, "initialized");
    make(&client, &["/late", "/late/a", "/late/a/deep", "/late/b"]).await;
    for path in ["/late", "/late/a", "/late/b"] {
        assert_eq!(event(&mut events).await, ("added", path.into()));
    }
    client.delete("/late/a/deep", None).await.unwrap();
    client.delete("/late/a", None).await.unwrap();
    assert_eq!(event(&mut events).await, ("removed", "/late/a".into()));
    assert!(cache.get("/late/a/deep").is_none());
}

/// The re-created znode has the same version as the old one.
#[tokio::test(flavor = "multi_thread")]
async fn cache_catches_up_after_a_reconnect() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    make(&other, &["/a", "/a/same", "/a/set", "/a/gone", "/a/back"]).await;
    client.sync("/").await.unwrap();
    let cache = Cache::new(&client, "/a").await.unwrap();
    let mut events = cache.events();
    while event(&mut events).await.0 != "initialized" {}
    relay.cut();
    other.delete("/a/gone", None).await.unwrap();
    other.delete("/a/back", None).await.unwrap();
    make(&other, &["/a/back", "/a/new"]).await;
    other.set_data("/a/set", "1", None).await.unwrap();
    relay.heal();
    let mut reported = Vec::new();
    loop {
        let event = event(&mut events).await;
        if event.0 == "resynced" {
            break;
        }
        reported.push(event);
    }
    reported.sort_by_key(|(_, path)| path.clone());
    let expected = [
        ("removed", "/a/back"),
        ("added", "/a/back"),
        ("removed", "/a/gone"),
        ("added", "/a/new"),
        ("changed", "/a/set"),
    ];
    assert_eq!(
        reported,
        expected.map(|(what, path)| (what, path.to_owned()))
    );
}

/// Jitter keeps the caches from all reloading together.
#[tokio::test(flavor = "multi_thread")]
async fn cache_reloads_are_jittered() {
    let (server, other) = one_client().await;
    make(&other, &["/a", "/a/b", "/a/b/c"]).await;
    let relay = Relay::to(server.address());
    with_stopped_clock(async || {
        fastrand::seed(0);
        let client = connect(relay.address(), LONG).await;
        let caches = try_join_all((0..20).map(|_| Cache::new(&client, "/a")));
        let caches = caches.await.unwrap();
        let mut streams: Vec<_> = caches.iter().map(Cache::events).collect();
        for events in &mut streams {
            while event(events).await.0 != "initialized" {}
        }
        relay.cut();
        becomes(client.watch_state(), State::Disconnected).await;
        // Force a reload: the server cannot check the ACL for a znode whose parent is also gone.
        other.delete("/a/b/c", None).await.unwrap();
        other.delete("/a/b", None).await.unwrap();
        relay.heal();
        // The delay before the client reconnects.
        advance(Duration::from_secs(1)).await;
        let resynced = join_all(streams.iter_mut().map(async |events| {
            while event(events).await.0 != "resynced" {}
            Instant::now()
        }));
        let times = tokio::select! {
            times = resynced => times,
            () = advance_with_round_trips(&client) => unreachable!("it never ends"),
        };
        let spread = *times.iter().max().unwrap() - *times.iter().min().unwrap();
        assert!(spread > Duration::from_millis(100), "all within {spread:?}");
    });
}

/// Advances a stopped clock as if each round trip of `client` took two milliseconds.
async fn advance_with_round_trips(client: &Client) {
    loop {
        client.exists("/").await.unwrap();
        advance(Duration::from_millis(2)).await;
    }
}

/// After many changes and connection losses, the cache and its events match the servers.
#[tokio::test(flavor = "multi_thread")]
async fn cache_converges_despite_connection_loss() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    make(&other, &["/a"]).await;
    client.sync("/").await.unwrap();
    let cache = Cache::new(&client, "/a").await.unwrap();
    let mut events = cache.events();
    let (sender, mut reported) = watch::channel(BTreeMap::new());
    spawn(async move {
        while let Some(event) = events.next().await {
            let event = event.unwrap();
            sender.send_modify(|reported| follow(reported, event));
        }
    });
    let end = Instant::now() + Duration::from_secs(3);
    while Instant::now() < end || relay.traffic().connections() < 3 {
        for _ in 0..50 {
            let path = format!("/a/{}", fastrand::u8(..20));
            let done = match fastrand::u8(..3) {
                0 => other.create(&path, "", Persistent).await.map(drop),
                1 => other.set_data(&path, "x", None).await.map(drop),
                _ => other.delete(&path, None).await,
            };
            match done {
                Ok(()) | Err(client::Error::NoNode { .. } | client::Error::NodeExists { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        if fastrand::bool() {
            relay.interrupt();
        }
    }
    let mut there = BTreeMap::new();
    let children = other.get_children("/a").await.unwrap();
    for path in children
        .iter()
        .map(|name| format!("/a/{name}"))
        .chain(["/a".into()])
    {
        let stat = other.exists(&path).await.unwrap().unwrap();
        there.insert(path, stat.mzxid);
    }
    let right = reported.wait_for(|reported| *reported == there);
    soon("what is there", right).await.unwrap();
    for (path, mzxid) in there {
        assert_eq!(cache.get(&path).unwrap().stat.mzxid, mzxid);
    }
}

/// Applies an event to a map of each znode's last `mzxid`.
fn follow(reported: &mut BTreeMap<String, i64>, event: CacheEvent) {
    match event {
        CacheEvent::Added { path, node } => {
            assert!(reported.insert(path, node.stat.mzxid).is_none());
        }
        CacheEvent::Changed { path, node } => {
            assert!(reported.insert(path, node.stat.mzxid).unwrap() < node.stat.mzxid);
        }
        CacheEvent::Removed { path } => assert!(reported.remove(&path).is_some()),
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_update_costs_one_event_and_one_read() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    make(&other, &["/a", "/a/b"]).await;
    client.sync("/").await.unwrap();
    let cache = Cache::new(&client, "/a").await.unwrap();
    let mut events = cache.events();
    while event(&mut events).await.0 != "initialized" {}
    let reads = relay.traffic().requests(OpCode::GetData);
    for n in 1..=10 {
        other.set_data("/a/b", "x", None).await.unwrap();
        assert_eq!(event(&mut events).await.0, "changed");
        assert_eq!(relay.traffic().notifications(), n);
        assert_eq!(relay.traffic().requests(OpCode::GetData), reads + n);
    }
}

/// More events than the client buffers arrive during the initial load.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn cache_loads_a_busy_subtree_once() {
    const NODES: usize = 2_000;
    const ROUNDS: usize = 6;
    let (_server, relay, client, other) = relayed_and_direct().await;
    make(&other, &["/a"]).await;
    let paths: Vec<_> = (0..NODES).map(|n| format!("/a/{n}")).collect();
    let write = async |write: &dyn Fn(Transaction, &str) -> Transaction| {
        for paths in paths.chunks(500) {
            let writes = paths
                .iter()
                .fold(other.transaction(), |all, path| write(all, path));
            writes.commit().await.unwrap();
        }
    };
    write(&|all, path| all.create(path, "0", Persistent)).await;
    client.sync("/").await.unwrap();
    let loading = spawn_with!(client, Cache::new(&client, "/a").await);
    // The reads are in flight, so all events arrive before their replies.
    relay
        .until(|traffic| traffic.requests(OpCode::GetChildren) >= 1)
        .await;
    relay.freeze();
    for _ in 0..ROUNDS {
        write(&|all, path| all.set_data(path, "1", None)).await;
    }
    relay.heal();
    let cache = soon("the copy", loading).await.unwrap().unwrap();
    let mut events = cache.events();
    soon("the last change", async {
        while cache
            .snapshot()
            .values()
            .filter(|node| node.stat.version == 6)
            .count()
            < NODES
        {
            next(&mut events).await.unwrap();
        }
    })
    .await;
    let lists = relay.traffic().requests(OpCode::GetChildren);
    assert_eq!(lists, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_stops_when_the_client_closes() {
    let (server, client) = one_client().await;
    let cache = Cache::new(&client, "/a").await.unwrap();
    let mut events = cache.events();
    assert_eq!(event(&mut events).await.0, "initialized");
    client.close().await.unwrap();
    let error = next(&mut events).await.unwrap_err();
    assert!(error.is_session_over(), "{error}");
    assert!(soon("nothing more", events.next()).await.is_none());
    assert!(!cache.is_current());
    assert!(Cache::new(&client, "/a").await.is_err());
    let broken = Cache::new(&server.client(LONG).await, "not/a/path").await;
    assert_matches!(broken, Err(Error::Client(client::Error::InvalidPath(_))));
}

/// One unreadable znode does not stop the cache.
#[tokio::test(flavor = "multi_thread")]
async fn cache_omits_unreadable_znodes() {
    let (_server, client, other) = two_clients().await;
    other.add_auth("digest", "other:secret").await.unwrap();
    let theirs = [Acl::new(Perms::ALL, "auth", "")];
    let closed = CreateOptions::new(Persistent).acl(&theirs);
    for (path, options) in [
        ("/a", Persistent.into()),
        ("/a/open", Persistent.into()),
        ("/a/open/below", Persistent.into()),
        ("/a/secret", closed),
        ("/a/secret/below", closed),
    ] {
        other.create(path, "", options).await.unwrap();
    }
    client.sync("/").await.unwrap();
    let cache = soon("the copy", Cache::new(&client, "/a")).await.unwrap();
    let mut events = cache.events();
    other.set_data("/a/secret", "x", None).await.unwrap();
    other.set_data("/a/open", "x", None).await.unwrap();
    soon("a change", async {
        while cache.get("/a/open").unwrap().data != "x" {
            next(&mut events).await.unwrap();
        }
    })
    .await;
    let found: Vec<_> = cache.snapshot().into_keys().collect();
    assert_eq!(found, ["/a", "/a/open", "/a/open/below"]);
}

/// Apache servers before 3.9 keep one watch per path and client.
#[tokio::test(flavor = "multi_thread")]
async fn cache_coexists_with_other_watches_on_its_path() {
    let (_server, client, other) = two_clients().await;
    make(&other, &["/a"]).await;
    client.sync("/").await.unwrap();
    let cache = Cache::new(&client, "/a").await.unwrap();
    let mut values = Config::<String>::new(&client, "/a").watch();
    let mut members = Group::<String>::new(&client, "/a").watch_ids();
    next(&mut values).await.unwrap();
    next(&mut members).await.unwrap();
    for n in 0..5 {
        let (child, value) = (format!("/a/{n}"), n.to_string());
        make(&other, &[&child]).await;
        assert_eq!(next(&mut members).await.unwrap().len(), n + 1);
        other.set_data("/a", &value, None).await.unwrap();
        assert_eq!(next(&mut values).await.unwrap().unwrap().value, value);
        other.set_data(&child, &value, None).await.unwrap();
        until("the copy", async || {
            let is_there = |path: &str| cache.get(path).is_some_and(|node| node.data == value);
            cache.is_current() && is_there("/a") && is_there(&child)
        })
        .await;
    }
}

/// A writer updates `url` and then `revision`, whose path sorts first.
#[tokio::test(flavor = "multi_thread")]
async fn cache_reports_changes_in_commit_order() {
    let (_server, client, writer) = two_clients().await;
    make(&writer, &["/a", "/a/url", "/a/revision", "/a/old"]).await;
    client.sync("/").await.unwrap();
    let cache = Cache::new(&client, "/a").await.unwrap();
    let (mut events, mut slow) = (cache.events(), cache.events());
    for events in [&mut events, &mut slow] {
        for path in ["/a", "/a/url", "/a/revision", "/a/old"] {
            assert_eq!(event(events).await, ("added", path.into()));
        }
        assert_eq!(event(events).await.0, "initialized");
    }
    let mut reported = Vec::new();
    for n in 1..=20 {
        let value = n.to_string();
        let writes = writer.transaction().set_data("/a/url", &value, None);
        let writes = writes
            .delete("/a/old", None)
            .create("/a/old", "", Persistent);
        let writes = writes.set_data("/a/revision", &value, None);
        writes.commit().await.unwrap();
        for (what, path) in [
            ("changed", "/a/url"),
            ("removed", "/a/old"),
            ("added", "/a/old"),
            ("changed", "/a/revision"),
        ] {
            assert_eq!(event(&mut events).await, (what, path.into()));
            // The whole transaction is visible from its first event on.
            assert_eq!(cache.get("/a/revision").unwrap().data, value);
            reported.push((what, path.to_owned()));
        }
    }
    for expected in reported {
        assert_eq!(event(&mut slow).await, expected);
    }
}

/// The writer does not wait for the cache, whose reads therefore see later changes.
#[tokio::test(flavor = "multi_thread")]
async fn cache_shows_only_states_that_the_servers_had() {
    const LAST: i32 = 200;
    let (_server, client, writer) = two_clients().await;
    make(&writer, &["/a", "/a/url", "/a/revision"]).await;
    client.sync("/").await.unwrap();
    let cache = soon("the load", Cache::new(&client, "/a")).await.unwrap();
    let mut events = cache.events();
    let write = async {
        for _ in 0..LAST {
            let url = writer.set_data("/a/url", "", None);
            writer.set_data("/a/revision", "", None).await.unwrap();
            url.await.unwrap();
        }
    };
    let read = async {
        loop {
            next(&mut events).await.unwrap();
            let nodes = cache.snapshot();
            let [url, revision] = ["/a/url", "/a/revision"].map(|path| nodes[path].stat.version);
            assert!(url == revision || url == revision + 1, "{url} {revision}");
            if revision == LAST {
                return;
            }
        }
    };
    tokio::join!(write, read);
}

fn without_read() -> [Acl<'static>; 1] {
    let perms = Perms::WRITE | Perms::CREATE | Perms::DELETE | Perms::ADMIN;
    [Acl::world(perms)]
}

/// Returns the paths and data of a cache.
fn contents(cache: &Cache) -> Vec<String> {
    let nodes = cache.snapshot().into_iter();
    let shown = nodes.map(|(path, node)| format!("{path}={}", String::from_utf8_lossy(&node.data)));
    shown.collect()
}

/// No server sends events for the changes. The permissions change either while the cache is
/// connected, or while it is not.
#[tokio::test(flavor = "multi_thread")]
async fn cache_recovers_changes_that_it_was_not_permitted_to_see() {
    for is_connected in [true, false] {
        let (server, relay, client, other) = relayed_and_direct().await;
        make(&other, &["/a", "/a/changed", "/a/deleted"]).await;
        client.sync("/").await.unwrap();
        let cache = soon("the load", Cache::new(&client, "/a")).await.unwrap();
        if !is_connected {
            relay.cut();
        }
        for path in ["/a/changed", "/a/deleted"] {
            other.set_acl(path, &without_read(), None).await.unwrap();
        }
        if is_connected && !server.replays_replies() {
            // Apache ZooKeeper does not report the change of access.
            relay.interrupt();
        }
        relay.heal();
        until("the omission", async || contents(&cache) == ["/a=0"]).await;
        assert!(!cache.is_current());
        other.set_data("/a/changed", "1", None).await.unwrap();
        other.delete("/a/deleted", None).await.unwrap();
        other.set_acl("/a/changed", OPEN_ACL, None).await.unwrap();
        until("the recovery", async || cache.is_current()).await;
        assert_eq!(contents(&cache), ["/a=0", "/a/changed=1"]);
    }
}

/// A new credential changes no znode, so no server sends any event.
#[tokio::test(flavor = "multi_thread")]
async fn cache_retries_unreadable_znodes_with_their_subtrees() {
    let (_server, client, other) = two_clients().await;
    other.add_auth("digest", "other:secret").await.unwrap();
    make(&other, &["/a", "/a/closed", "/a/closed/below"]).await;
    let theirs = [Acl::new(Perms::ALL, "auth", "")];
    other.set_acl("/a/closed", &theirs, None).await.unwrap();
    client.sync("/").await.unwrap();
    let cache = soon("the load", Cache::new(&client, "/a")).await.unwrap();
    assert_eq!(contents(&cache), ["/a=0"]);
    client.add_auth("digest", "other:secret").await.unwrap();
    let all = ["/a=0", "/a/closed=0", "/a/closed/below=0"];
    until("the subtree", async || contents(&cache) == all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_loads_znodes_that_do_not_fit_into_one_reply() {
    let (server, other) = one_client().await;
    make(&other, &["/a"]).await;
    for n in 0..40 {
        let path = format!("/a/{n}");
        other
            .create(&path, &[7; 3_000][..], Persistent)
            .await
            .unwrap();
    }
    let builder = Client::builder().session_timeout(LONG).max_reply(4_096);
    let client = builder
        .connect(&server.address().to_string())
        .await
        .unwrap();
    client.sync("/").await.unwrap();
    let cache = soon("the load", Cache::new(&client, "/a")).await.unwrap();
    assert_eq!(cache.children("/a").len(), 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_load_survives_a_lost_request_or_reply() {
    let (_server, relay, client) = relayed().await;
    make(&client, &["/a", "/a/b", "/a/c", "/a/d"]).await;
    let happened = with_every_fault(&relay, &[OpCode::MultiRead], async |_| {
        let cache = Cache::new(&client, "/a").await.unwrap();
        assert_eq!(cache.children("/a"), ["b", "c", "d"]);
    });
    assert_eq!(happened.await, 2);
}
