//! Recipes that load in the background.

use std::assert_matches;
use std::future::pending;
use std::sync::Arc;

use quorate_recipes::client::{Acl, Error as ClientError, OPEN_ACL, Perms};
use quorate_recipes::{Client, Config, Error, Followed, Group, Lazy};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, until};

use crate::support::{expire, one_client, set_acl, two_clients};

fn fee(client: &Client) -> Lazy<Followed<u32>> {
    Lazy::new(client, async |client| {
        Config::new(&client, "/fee").follow(3).await
    })
}

async fn fails_with<T: Send + Sync + 'static>(lazy: &Lazy<T>, expected: impl Fn(&Error) -> bool) {
    until("the cause", async || {
        matches!(lazy.get(), Err(Error::NotLoaded { cause: Some(cause) }) if expected(&cause))
    })
    .await;
}

#[tokio::test]
async fn value_loads_after_an_outage_a_rejection_and_a_typo() {
    let (server, operator) = one_client().await;
    let text = Config::<String>::new(&operator, "/fee");
    text.set(&"seven".to_owned()).await.unwrap();
    let unreadable = Acl::world(Perms::WRITE | Perms::ADMIN);
    set_acl(&operator, "/fee", &[unreadable]).await;
    let relay = Relay::to(server.address());
    relay.cut();
    let client = Client::builder().connect_lazy(relay.address()).unwrap();

    let fee = fee(&client);
    fails_with(&fee, |it| {
        matches!(it, Error::Client(ClientError::Connect { .. }))
    })
    .await;
    relay.heal();
    fails_with(&fee, |it| {
        matches!(it, Error::Client(ClientError::NoAuth { .. }))
    })
    .await;
    set_acl(&operator, "/fee", OPEN_ACL).await;
    fails_with(&fee, |it| matches!(it, Error::Payload { .. })).await;
    assert!(fee.get().unwrap_err().to_string().contains("/fee"));

    operator.set_data("/fee", "7", None).await.unwrap();
    assert_eq!(*soon("the fee", fee.loaded()).await.unwrap().borrow(), 7);
    relay.cut();
    assert_eq!(*fee.clone().get().unwrap().borrow(), 7);
}

#[tokio::test]
async fn fatal_error_ends_the_load() {
    let (_server, client) = one_client().await;
    let invalid = Lazy::new(&client, async |client| {
        Config::new(&client, "fee").follow(3_u32).await
    });
    let error = soon("the end", invalid.loaded()).await.unwrap_err();
    assert_matches!(error, Error::Client(ClientError::InvalidPath(_)));
    assert_eq!(invalid.get().unwrap_err().to_string(), error.to_string());

    client.close().await.unwrap();
    let closed = fee(&client);
    let error = soon("the end", closed.loaded()).await.unwrap_err();
    assert_matches!(error, Error::Client(ClientError::Closed));
}

#[tokio::test]
async fn last_clone_cancels_the_load_or_drops_the_value() {
    let (_server, client, observer) = two_clients().await;
    let members = async || Group::<u16>::new(&observer, "/group").ids().await.unwrap();
    for completes in [true, false] {
        let member = Lazy::new(&client, async move |client| {
            let member = Group::new(&client, "/group").join("a", &1_u16).await?;
            if completes {
                Ok(member)
            } else {
                pending().await
            }
        });
        until("the member", async || members().await.len() == 1).await;
        let clone = member.clone();
        drop(member);
        if completes {
            soon("the value", clone.loaded()).await.unwrap();
        }
        assert_eq!(members().await.len(), 1);
        drop(clone);
        until("no member", async || members().await.is_empty()).await;
    }
}

#[tokio::test]
async fn load_on_an_expired_session_does_not_block_the_runtime() {
    let (server, client) = one_client().await;
    let (bound, session) = (client.this_session(), client.session().unwrap());
    expire(&server, session).await;
    until("the expiry", async || bound.state().is_over()).await;
    let attempts = Arc::new(tokio::sync::watch::Sender::new(0));
    let mut counted = attempts.subscribe();
    let _lazy = Lazy::new(&client, async move |_| {
        attempts.send_modify(|count| *count += 1);
        Ok(bound.exists("/").await?)
    });
    let repeated = soon("three attempts", counted.wait_for(|count| *count >= 3)).await;
    assert!(*repeated.unwrap() < 100);
}

#[tokio::test]
#[should_panic(expected = "the load panicked: no fee")]
async fn panic_of_the_load_reaches_the_caller() {
    let (_server, client) = one_client().await;
    let lazy = Lazy::<u32>::new(&client, async |_| panic!("no fee"));
    drop(soon("the panic", lazy.loaded()).await);
}
