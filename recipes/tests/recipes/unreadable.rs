//! Znodes that a client may not read: a single result fails, and a stream continues.

use std::assert_matches;

use quorate_recipes::client::Error::NoAuth;
use quorate_recipes::{Client, Config, ConfigTree, Election, Error, Group, Instance, NameService};
use quorate_testkit::{soon, spawn_with, until};

use crate::support::{PATH, Servers, contenders, creator_only, login, next, one_client};

/// A server, a client without an identity, and one with an identity.
async fn reader_and_owner() -> (Servers, Client, Client) {
    let (server, reader) = one_client().await;
    let owner = login(server.address(), "owner").await;
    (server, reader, owner)
}

#[tokio::test(flavor = "multi_thread")]
async fn group_members_fails_on_an_unreadable_member_but_its_watch_continues() {
    let (_server, reader, owner) = reader_and_owner().await;
    let group = Group::<u32>::new(&reader, PATH);
    let _a = group.join("a", &1).await.unwrap();
    let private = Group::new(&owner, PATH).acl(creator_only());
    let hidden = private.join("hidden", &2).await.unwrap();
    assert_matches!(&group.members().await, Err(Error::Client(NoAuth { path })) if path.ends_with("/hidden"));
    let mut members = group.watch();
    assert!(next(&mut members).await.unwrap().keys().eq(["a"]));
    let _b = group.join("b", &3).await.unwrap();
    assert!(next(&mut members).await.unwrap().keys().eq(["a", "b"]));
    hidden.leave().await.unwrap();
    assert_eq!(group.members().await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn resolve_fails_on_an_unreadable_instance() {
    let (_server, reader, owner) = reader_and_owner().await;
    let names = NameService::new(&reader, "/services");
    names
        .publish(&Instance::named("web").id("a"))
        .await
        .unwrap();
    let private = NameService::new(&owner, "/services").acl(creator_only());
    private
        .publish(&Instance::named("web").id("b"))
        .await
        .unwrap();
    assert_matches!(
        names.resolve::<()>("web").await,
        Err(Error::Client(NoAuth { .. }))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn election_observer_outlasts_an_unreadable_leader() {
    let (_server, reader, owner) = reader_and_owner().await;
    let election = Election::new(&reader, PATH);
    let first = election.campaign().await.unwrap();
    let private = Election::new(&owner, PATH).acl(creator_only());
    let campaign = spawn_with!(private, private.campaign().await.unwrap());
    contenders(&reader, 2).await;
    first.release().await.unwrap();
    let hidden = soon("a leader", campaign).await.unwrap();
    let mut leaders = election.observe();
    assert_matches!(next(&mut leaders).await, Err(Error::Client(NoAuth { .. })));
    hidden.release().await.unwrap();
    assert!(next(&mut leaders).await.unwrap().is_none());
    let _leadership = election.campaign().await.unwrap();
    assert!(next(&mut leaders).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn config_tree_reports_an_unreadable_key() {
    let (_server, reader, owner) = reader_and_owner().await;
    Config::new(&reader, "/config/open").set(&1).await.unwrap();
    let private = Config::new(&owner, "/config/closed/key").acl(creator_only());
    private.set(&2).await.unwrap();
    reader.sync("/").await.unwrap();
    let tree = ConfigTree::<u32>::new(&reader, "/config").await.unwrap();
    assert_eq!(tree.get("open").unwrap(), Some(1));
    assert_eq!(tree.get("missing").unwrap(), None);
    for key in ["closed", "closed/key"] {
        assert_matches!(tree.get(key), Err(Error::Client(NoAuth { .. })));
    }
    reader.add_auth("digest", "owner:secret").await.unwrap();
    until("the key", async || {
        matches!(tree.get("closed/key"), Ok(Some(2)))
    })
    .await;
}
