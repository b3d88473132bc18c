//! Recipes on chrooted clients interoperate with other clients, and report paths relative to each
//! chroot.

use std::assert_matches;

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Config, Election, Error, Lock};
use quorate_testkit::{soon, spawn_with, until};

use crate::support::{children, next, nothing_left, one_client, two_clients};

/// Returns a client chrooted to `/apps/billing`, after creating that path.
async fn billing(client: &Client) -> Client {
    for path in ["/apps", "/apps/billing"] {
        let create = || client.create(path, "", Persistent);
        client.retry_idempotent(create).await.unwrap();
    }
    client
        .with_chroot("/apps")
        .unwrap()
        .with_chroot("/billing")
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_shared_across_chroots() {
    let (_server, client, other) = two_clients().await;
    let inner = billing(&client).await;
    let whole = Lock::new(&other, "/apps/billing/lock").data("all");
    let part = Lock::new(&inner, "/lock").data("part");

    let held = part.acquire().await.unwrap();
    assert_eq!(held.path(), "/lock");
    assert!(held.node().starts_with("/lock/"), "{}", held.node());
    other.sync("/apps/billing/lock").await.unwrap();
    assert_matches!(whole.try_acquire().await, Err(Error::Busy { .. }));
    let waiting = spawn_with!(whole, whole.acquire().await);
    // Each client sees both contenders, relative to its own chroot.
    until("two contenders", async || {
        part.contenders().await.unwrap().len() >= 2
    })
    .await;
    for (lock, prefix) in [(&part, "/lock/"), (&whole, "/apps/billing/lock/")] {
        let contenders = lock.contenders().await.unwrap();
        assert!(contenders.iter().all(|one| one.node.starts_with(prefix)));
        let data: Vec<_> = contenders.iter().map(|one| &one.data[..]).collect();
        assert_eq!(data, [&b"part"[..], b"all"]);
    }
    // The guard's transactions are relative to its chroot.
    let written = held.transaction().create("/n", "", Persistent);
    written.commit().await.unwrap();
    assert!(
        children(&client, "/apps/billing")
            .await
            .contains(&"n".to_owned())
    );
    assert!(whole.revoke().await.unwrap());
    soon("the request to let go", held.revoked()).await;
    let token = held.fencing_token();
    held.release().await.unwrap();
    let next = soon("the next grant", waiting).await.unwrap().unwrap();
    assert!(next.fencing_token() > token);
    // Errors name the path relative to the chroot.
    inner.create("/lock/notes", "", Persistent).await.unwrap();
    let error = part.acquire().await.unwrap_err();
    assert_matches!(&error, Error::ForeignChild { path } if path == "/lock/notes");
    next.release().await.unwrap();
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_is_shared_across_chroots() {
    let (_server, client, other) = two_clients().await;
    let inner = billing(&client).await;
    let whole = Election::new(&other, "/apps/billing/election").data("all");
    let part = Election::new(&inner, "/election").data("part");

    let leading = part.campaign().await.unwrap();
    let mut candidacy = whole.stand();
    let mut leaders = part.observe();
    let first = next(&mut leaders).await.unwrap();
    assert_eq!(first.unwrap().node, leading.node());
    leading.proclaim(&"part, still".to_owned()).await.unwrap();
    let again = next(&mut leaders).await.unwrap();
    assert_eq!(&again.unwrap().data[..], b"part, still");
    assert!(!candidacy.is_leader());

    let token = leading.fencing_token();
    leading.release().await.unwrap();
    let leadership = soon("the next", candidacy.leading()).await.unwrap();
    assert!(leadership.fencing_token() > token);
    assert!(leadership.node().starts_with("/apps/billing/election/"));
    let next = loop {
        let next = next(&mut leaders).await;
        if let Some(next) = next.unwrap().filter(|next| next.token > token) {
            break next;
        }
    };
    assert!(next.node.starts_with("/election/"), "{}", next.node);
    assert_eq!(&next.data[..], b"all");
    drop((leadership, candidacy));
    nothing_left(&other).await;
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_chroot_is_named_in_the_error() {
    let (_server, client) = one_client().await;
    let nowhere = client.with_chroot("/my/app").unwrap();
    let locked = Lock::new(&nowhere, "/locks/x").acquire().await.map(drop);
    let set = Config::new(&nowhere, "/x").set(&String::new()).await;
    for refused in [locked, set] {
        let error = refused.unwrap_err().to_string();
        // On shared servers, the path is prefixed with the test's own subtree.
        assert!(error.contains("/my/app\" does not exist"), "{error}");
    }
}
