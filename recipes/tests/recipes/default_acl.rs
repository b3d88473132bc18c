//! Clients with a default ACL.

use std::assert_matches;
use std::fmt::Display;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::OPEN_ACL;
use quorate_recipes::{Client, Config, Counter, CreateOptions, Lock, Queue, SharedValue};
use quorate_testkit::PATIENCE;
use quorate_testkit::relay::Relay;

use crate::support::{LONG, acl_of, creator_only, server};

/// Connects a client that reserves its znodes for `user`.
async fn application(address: impl Display, user: &str) -> Client {
    let builder = Client::builder()
        .session_timeout(LONG)
        .connect_timeout(PATIENCE)
        .credential("digest", format!("{user}:secret"))
        .default_acl(creator_only());
    builder.connect(&address.to_string()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn default_acl_covers_every_create_and_replaces_the_read() {
    let server = server().await;
    let relay = Relay::to(server.address());
    let app = application(relay.address(), "app").await;
    app.create("/plain", "", Persistent).await.unwrap();
    app.create_with_parents("/parent/child", "", Persistent)
        .await
        .unwrap();
    app.transaction()
        .create("/atomic", "", Persistent)
        .commit()
        .await
        .unwrap();
    SharedValue::new(&app, "/shared", 1).get().await.unwrap();
    let guard = Lock::new(&app, "/lock").acquire().await.unwrap();
    let queue = Queue::new(&app, "/queue");
    queue.put(&1).await.unwrap();
    queue.take().await.unwrap().requeue().await.unwrap();
    let item = queue.take().await.unwrap();
    assert_eq!(relay.traffic().requests(OpCode::GetAcl), 0);

    let private = acl_of(&app, "/plain").await;
    assert_matches!(&private[..], [only] if only.id.id.starts_with("app:"));
    let ephemerals = app.get_ephemerals("/").await.unwrap();
    assert!(ephemerals.iter().any(|path| path.contains("receipts")));
    let named = [
        "/parent",
        "/parent/child",
        "/atomic",
        "/shared",
        "/lock",
        "/quorate-receipts-0",
        guard.node(),
        item.item_node(),
    ];
    for path in ephemerals.iter().map(String::as_str).chain(named) {
        assert_eq!(acl_of(&app, path).await, private, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn explicit_acl_overrides_the_default() {
    let server = server().await;
    let app = application(server.address(), "app").await;
    let open = CreateOptions::new(Persistent).acl(OPEN_ACL);
    app.create("/plain", "", open).await.unwrap();
    Config::new(&app, "/config")
        .acl(OPEN_ACL)
        .set(&1)
        .await
        .unwrap();
    for path in ["/plain", "/config"] {
        assert_eq!(acl_of(&app, path).await, OPEN_ACL);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn default_acl_locks_no_other_application_out_of_the_receipts() {
    let server = server().await;
    let clients = [
        application(server.address(), "first").await,
        application(server.address(), "second").await,
        server.client(LONG).await,
        application(server.address(), "last").await,
    ];
    for (number, client) in clients.iter().enumerate() {
        let counter = Counter::new(client, format!("/counter-{number}"));
        for sum in 1..=2 {
            assert_eq!(counter.add(1).await.unwrap(), sum);
        }
    }
}
