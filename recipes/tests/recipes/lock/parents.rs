//! The creation of a missing path.

use std::assert_matches;

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::{self, Perms};
use quorate_recipes::{Acl, Error, Layout, Lock, Semaphore};

use crate::support::{children, one_client, set_acl};

#[tokio::test(flavor = "multi_thread")]
async fn existing_ancestors_need_no_permission_to_create_them() {
    let (_server, client) = one_client().await;
    for path in ["/apps", "/apps/own"] {
        client.create(path, "", Persistent).await.unwrap();
    }
    set_acl(&client, "/apps", &[Acl::world(Perms::READ)]).await;
    drop(
        Lock::new(&client, "/apps/own/a/b/c")
            .acquire()
            .await
            .unwrap(),
    );
    for (path, layout) in [
        ("/apps/own/python", Layout::Kazoo),
        ("/apps/own", Layout::Curator),
    ] {
        let semaphore = Semaphore::new(&client, path, 1).layout(layout);
        drop(semaphore.acquire().await.unwrap());
    }
    assert_matches!(
        &Lock::new(&client, "/apps/other/a/b").acquire().await,
        Err(Error::Client(client::Error::NoAuth { path, .. })) if path == "/apps/other"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_creates_no_path_among_the_permits_of_another_layout() {
    let (_server, client) = one_client().await;
    let java = Semaphore::new(&client, "/semaphore", 2);
    let _permit = java.clone().layout(Layout::Kazoo).acquire().await.unwrap();
    assert_matches!(java.acquire().await, Err(Error::ForeignChild { .. }));
    assert_eq!(children(&client, "/semaphore").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_at_the_path_of_a_value_does_not_advise_deleting_it() {
    let (_server, client) = one_client().await;
    let lock = Lock::new(&client, "/report");
    let runs = quorate_recipes::Config::<u64>::new(&client, "/report");
    lock.run(async |_| runs.set(&1).await)
        .await
        .unwrap()
        .unwrap();
    let error = lock.acquire().await.unwrap_err().to_string();
    assert!(error.contains("holds a value"), "{error}");
    assert!(!error.contains("delete"), "{error}");
}
