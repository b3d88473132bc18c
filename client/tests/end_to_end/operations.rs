//! The operations against a real server.

use std::assert_matches;
use std::time::Duration;

use futures::StreamExt;
use futures::future::try_join_all;
use quorate_client::CreateMode::{
    Container, Ephemeral, EphemeralSequential, Persistent, PersistentSequential,
};
use quorate_client::{
    Acl, Client, CreateOptions, Data, Error, EventKind, Perms, ReadResult, TransactionResult,
};
use quorate_testkit::relay::Relay;
use quorate_testkit::soon;

use super::{address, start_server};

/// Connects a client that is chrooted to a new, empty subtree.
async fn chrooted(server: &str) -> Client {
    let client = Client::connect(server).await.unwrap();
    let root = client
        .create("/root-", "", PersistentSequential)
        .await
        .unwrap();
    client.with_chroot(&root.path).unwrap()
}

#[tokio::test]
async fn znode_is_created_read_updated_and_deleted() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let created = client.create("/a", Data::NULL, Persistent).await.unwrap();
    assert_eq!((created.path.as_str(), created.stat.version), ("/a", 0));
    assert_eq!(client.get_data_or_null("/a").await.unwrap().0, None);
    let stat = client.set_data("/a", "", 0).await.unwrap();
    assert_eq!(stat.version, 1);
    let (data, _) = client.get_data_or_null("/a").await.unwrap();
    assert_eq!(data.as_deref(), Some(&b""[..]));
    let again = client.create("/a", "", Persistent).await;
    assert_matches!(&again, Err(Error::NodeExists { path }) if path == "/a");
    let stale = client.set_data("/a", "x", 0).await;
    assert_matches!(stale, Err(Error::BadVersion { .. }));
    let child = client
        .create("/a/n-", "", EphemeralSequential)
        .await
        .unwrap();
    assert_eq!(child.path, "/a/n-0000000000");
    assert_eq!(
        client.get_ephemerals("/").await.unwrap(),
        std::slice::from_ref(&child.path)
    );
    assert_eq!(client.get_children("/").await.unwrap(), ["a"]);
    let (names, stat) = client.get_children_and_stat("/a").await.unwrap();
    assert_eq!((names.len(), stat.num_children), (1, 1));
    assert_eq!(client.get_all_children_number("/").await.unwrap(), 2);
    let full = client.delete("/a", None).await;
    assert_matches!(full, Err(Error::NotEmpty { .. }));
    let below = client
        .create(&format!("{}/x", child.path), "", Persistent)
        .await;
    assert_matches!(below, Err(Error::NoChildrenForEphemerals { .. }));
    client.delete(&child.path, 0).await.unwrap();
    client.delete("/a", stat.version).await.unwrap();
    assert_eq!(client.exists("/a").await.unwrap(), None);
    client.sync("/").await.unwrap();
}

#[tokio::test]
async fn acls_and_identities() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    client.add_auth("digest", "alice:secret").await.unwrap();
    let identities = client.who_am_i().await.unwrap();
    let is_alice = |id: &quorate_client::Identity| id.scheme == "digest" && id.user == "alice";
    assert!(identities.iter().any(is_alice));
    let acl = [Acl::new(Perms::ALL, "auth", "")];
    let options = CreateOptions::new(Persistent).acl(&acl);
    client.create("/private", "", options).await.unwrap();
    let (found, _) = client.get_acl("/private").await.unwrap();
    assert_eq!(found[0].id.scheme, "digest");

    let stranger = Client::connect(&address(&server)).await.unwrap();
    let stranger = stranger.with_chroot(client.chroot()).unwrap();
    let refused = stranger.get_data("/private").await;
    assert_matches!(refused, Err(Error::NoAuth { .. }));
    let open = [Acl::world(Perms::READ)];
    let stat = client.set_acl("/private", &open, 0).await.unwrap();
    assert_eq!(stat.aversion, 1);
    stranger.get_data("/private").await.unwrap();
    let invalid = client.set_acl("/private", &[], None).await;
    assert!(invalid.is_err());
}

#[tokio::test]
async fn transaction_is_atomic() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let hour = Duration::from_secs(3600);
    let results = client
        .transaction()
        .create("/c", "", Container)
        .create("/n-", "1", PersistentSequential)
        .set_data("/c", "2", 0)
        .check("/c", 1)
        .delete("/c", None)
        .commit()
        .await
        .unwrap();
    assert_eq!(results.len(), 5);
    let TransactionResult::Created { path, .. } = &results[1] else {
        panic!("{results:?}");
    };
    assert_eq!(path, "/n-0000000001");
    assert_eq!(results[3], TransactionResult::Checked);

    let failed = client
        .transaction()
        .create("/x", "", CreateOptions::new(Persistent).ttl(hour))
        .delete("/nowhere", None)
        .create("/y", "", Persistent)
        .commit()
        .await
        .unwrap_err();
    assert_matches!(failed, Error::Transaction { .. });
    assert_eq!(client.exists("/x").await.unwrap(), None);

    let reads = client.multi_read().get_data("/n-0000000001");
    let reads = reads.get_data("/x").get_children("/").send().await.unwrap();
    assert_matches!(&reads[0], Ok(ReadResult::Data { data, .. }) if data.as_deref() == Some(b"1"));
    assert_matches!(reads[1], Err(Error::NoNode { .. }));
    assert_matches!(&reads[2], Ok(ReadResult::Children(names)) if names.len() == 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn large_data_and_many_concurrent_requests() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let large: Vec<u8> = (0..1_000_000u32).map(|i| i as u8).collect();
    client.create("/large", &large, Persistent).await.unwrap();
    let replies: Vec<_> = (0..200).map(|_| client.get_data("/large")).collect();
    for reply in replies {
        let (data, _) = soon("the data", reply).await.unwrap();
        assert!(data == large);
    }
    let replies: Vec<_> = (0..10_000).map(|_| client.exists("/large")).collect();
    for reply in replies {
        assert!(soon("the stat", reply).await.unwrap().is_some());
    }
}

#[tokio::test]
async fn watches_report_writes_of_other_sessions() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let other = Client::connect(&address(&server)).await.unwrap();
    let other = other.with_chroot(client.chroot()).unwrap();
    let (_, created) = client.exists_watched("/a").await.unwrap();
    let mut tree = client.watch_recursive("/").await.unwrap();
    let mut one = client.watch("/a").await.unwrap();
    other.create("/a", "", Persistent).await.unwrap();
    let event = soon("the event", created).await.unwrap();
    assert_eq!(
        (event.kind, event.path.as_str()),
        (EventKind::Created, "/a")
    );
    assert!(event.zxid.is_some());
    other.create("/a/b", "", Persistent).await.unwrap();
    other.delete("/a/b", None).await.unwrap();
    let mut seen = Vec::new();
    for _ in 0..3 {
        let event = soon("the event", tree.next()).await.unwrap().unwrap();
        seen.push((event.kind, event.path));
    }
    let expected = [
        (EventKind::Created, "/a".to_owned()),
        (EventKind::Created, "/a/b".to_owned()),
        (EventKind::Deleted, "/a/b".to_owned()),
    ];
    assert_eq!(seen, expected);
    for kind in [
        EventKind::Created,
        EventKind::ChildrenChanged,
        EventKind::ChildrenChanged,
    ] {
        let event = soon("the event", one.next()).await.unwrap().unwrap();
        assert_eq!((event.kind, event.path.as_str()), (kind, "/a"));
    }
}

#[tokio::test]
async fn detached_session_is_resumed_by_another_client() {
    let server = start_server().await;
    let client = Client::connect(&address(&server)).await.unwrap();
    client.create("/mine", "", Ephemeral).await.unwrap();
    let session = client.detach().await.unwrap();
    let again = Client::builder().session(session.clone());
    let again = again.connect(&address(&server)).await.unwrap();
    assert_eq!(again.session().unwrap().id(), session.id());
    assert_eq!(again.get_ephemerals("/").await.unwrap(), ["/mine"]);
    again.close().await.unwrap();
    let gone = Client::builder().session(session);
    let gone = gone.connect(&address(&server)).await;
    assert_matches!(gone, Err(Error::SessionExpired { .. }));
    let other = Client::connect(&address(&server)).await.unwrap();
    assert_eq!(other.exists("/mine").await.unwrap(), None);
}

/// This ordering lets a lock release wake only the next waiter.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dropped_watch_is_removed_before_later_requests() {
    let server = start_server().await;
    let relay = Relay::to(address(&server));
    let client = Client::connect(relay.address()).await.unwrap();
    let paths: Vec<_> = (0..5000).map(|n| format!("/{n}")).collect();
    let watched = paths.iter().map(|path| client.exists_watched(path));
    let watches = try_join_all(watched).await.unwrap();
    // Meanwhile, the session task takes requests on another thread.
    let created = paths.iter().zip(watches).map(|(path, watch)| {
        drop(watch);
        client.create(path, "", Ephemeral)
    });
    try_join_all(created).await.unwrap();
    assert_eq!(relay.traffic().notifications(), 0);
}

#[tokio::test]
async fn missing_parents_are_created_below_the_chroot_with_the_same_acl() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let acl = [Acl::world(Perms::READ | Perms::CREATE)];
    let options = CreateOptions::new(EphemeralSequential).acl(&acl);
    let created = client.create_with_parents("/a/b/c/", "x", options).await;
    assert_eq!(created.unwrap().path, "/a/b/c/0000000000");
    let (found, stat) = client.get_acl("/a").await.unwrap();
    assert_eq!((&found[..], stat.ephemeral_owner), (&acl[..], 0));
    let again = client.create_with_parents("/a/b", "", Persistent).await;
    assert_matches!(again, Err(Error::NodeExists { .. }));
    let outside = client.with_chroot("/missing").unwrap();
    for path in ["/a", "/a/b/c"] {
        let created = outside.create_with_parents(path, "", Persistent).await;
        assert_matches!(created, Err(Error::NoNode { .. }));
    }
}

#[tokio::test]
async fn missing_parents_are_not_created_with_an_acl_that_forbids_children() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let acl = [Acl::world(Perms::READ)];
    let options = CreateOptions::new(Persistent).acl(&acl);
    for path in ["/a/b", "/a/b/c"] {
        let created = client.create_with_parents(path, "", options).await;
        assert_matches!(created, Err(Error::InvalidArgument { .. }));
        assert!(client.exists("/a").await.unwrap().is_none());
    }
    client.create("/a", "", Persistent).await.unwrap();
    client
        .create_with_parents("/a/b", "", options)
        .await
        .unwrap();
}

#[tokio::test]
async fn missing_parents_get_any_acl_on_a_server_that_skips_acls() {
    let ensemble = quorate_server::Ensemble::builder().voters(1);
    let ensemble = ensemble.configure(|config| config.skip_acl = true);
    let ensemble = ensemble.start().await.unwrap();
    let client = Client::connect(&ensemble.connect_string()).await.unwrap();
    let acl = [Acl::world(Perms::READ)];
    let options = CreateOptions::new(Persistent).acl(&acl);
    client
        .create_with_parents("/a/b/c", "", options)
        .await
        .unwrap();
    assert_eq!(client.get_children("/a").await.unwrap(), ["b"]);
}

#[tokio::test]
async fn recursive_delete_removes_one_subtree_or_reports_why_not() {
    let server = start_server().await;
    let client = chrooted(&address(&server)).await;
    let wide = (0..600).map(|n| format!("/a/{n}/leaf"));
    let paths = Vec::from_iter(wide.chain(["/ab/secret/x".to_owned()]));
    let creates = paths
        .iter()
        .map(|path| client.create_with_parents(path, "", Persistent));
    try_join_all(creates).await.unwrap();
    for _ in 0..2 {
        client.delete_recursive("/a").await.unwrap();
    }
    assert_matches!(
        client.delete_recursive("/").await,
        Err(Error::InvalidArgument { .. })
    );
    assert_matches!(
        client.delete_recursive("ab").await,
        Err(Error::InvalidPath(_))
    );
    assert_eq!(client.get_children("/").await.unwrap(), ["ab"]);
    let unreadable = [Acl::world(Perms::DELETE)];
    client
        .set_acl("/ab/secret", &unreadable, None)
        .await
        .unwrap();
    assert_matches!(
        client.delete_recursive("/ab").await,
        Err(Error::NoAuth { .. })
    );
}
