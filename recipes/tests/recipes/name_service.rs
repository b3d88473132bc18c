//! Service discovery.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Instance, NameService, Pick, Resolver};
use quorate_testkit::until;

use crate::support::{
    OPERATIONS, dropped_at_every_await, expire, next, nothing_left, one_client, overtaken_after,
    reconnect, relayed, relayed_and_direct, two_clients, with_every_fault,
};

fn names(client: &Client) -> NameService {
    NameService::new(client, "/services")
}

fn instance(id: &str) -> Instance<String> {
    Instance::new("mail").id(id).address("10.0.0.7").port(25)
}

#[tokio::test(flavor = "multi_thread")]
async fn instances_are_discoverable_while_registered() {
    let (server, client, dying) = two_clients().await;
    assert!(names(&client).services().await.unwrap().is_empty());
    assert!(
        names(&client)
            .resolve::<String>("mail")
            .await
            .unwrap()
            .is_empty()
    );
    let mut found = names(&client).watch::<String>("mail");
    assert!(next(&mut found).await.unwrap().is_empty());
    let one = names(&client)
        .register(&instance("1").payload("eu".into()))
        .await
        .unwrap();
    let two = names(&dying).register(&instance("2")).await.unwrap();
    names(&client).publish(&instance("3")).await.unwrap();
    assert_eq!(names(&client).services().await.unwrap(), ["mail"]);
    let resolved = names(&client).resolve::<String>("mail").await.unwrap();
    assert_eq!(resolved.len(), 3);
    assert_eq!(resolved[0].payload.as_deref(), Some("eu"));
    while next(&mut found).await.unwrap().len() != 3 {}
    expire(&server, dying.detach().await.unwrap()).await;
    while next(&mut found).await.unwrap().len() != 2 {}
    drop(two);
    names(&client).withdraw(&instance("3")).await.unwrap();
    one.close().await.unwrap();
    while !next(&mut found).await.unwrap().is_empty() {}
}

#[tokio::test]
async fn instances_are_resolved_if_one_is_withdrawn_during_the_call() {
    let (_server, client) = one_client().await;
    let names = names(&client);
    let leaving = instance("1");
    let staying = instance("2");
    names.publish(&staying).await.unwrap();
    for polls in 0.. {
        names.publish(&leaving).await.unwrap();
        let resolving = names.resolve::<String>("mail");
        let raced = overtaken_after(polls, resolving, names.withdraw(&leaving));
        let Some((resolved, ())) = Box::pin(raced).await else {
            break;
        };
        assert!(resolved.unwrap().iter().any(|one| one.id == "2"));
    }
}

/// Re-registering on each reconnect would make the instance flap.
#[tokio::test(flavor = "multi_thread")]
async fn registration_is_unchanged_by_a_reconnect() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let node = names(&client).register(&instance("1")).await.unwrap();
    let before = other
        .linearizable()
        .exists(node.path())
        .await
        .unwrap()
        .unwrap();
    for _ in 0..5 {
        reconnect(&relay, &client).await;
        client.retry(|| client.exists("/")).await.unwrap();
    }
    let after = other
        .linearizable()
        .exists(node.path())
        .await
        .unwrap()
        .unwrap();
    assert_eq!((before.czxid, before.mzxid), (after.czxid, after.mzxid));
}

/// An operator edits the znode, as Curator's documentation describes.
#[tokio::test(flavor = "multi_thread")]
async fn instance_can_be_disabled_by_an_operator() {
    let (server, client, operator) = two_clients().await;
    let node = names(&client).register(&instance("1")).await.unwrap();
    let mail = names(&operator)
        .resolver::<String>("mail", Pick::Random)
        .await
        .unwrap();
    until("an instance", async || mail.pick().is_some()).await;
    let found = operator.get_data(node.path()).await.unwrap().0;
    let mut theirs: serde_json::Value = serde_json::from_slice(&found).unwrap();
    theirs["enabled"] = false.into();
    theirs["port"] = 1.into();
    let theirs = theirs.to_string();
    operator.set_data(node.path(), &theirs, None).await.unwrap();
    // All other fields are restored to the application's values.
    let disabled = async || {
        let found = mail.instances();
        found
            .get("1")
            .is_some_and(|one| one.enabled == Some(false) && one.port == Some(25))
    };
    until("an instance that is out of service", disabled).await;
    assert!(mail.pick().is_none());
    let session = client.session().unwrap();
    let old = session.id();
    expire(&server, session).await;
    until("the next session", async || {
        client.session().is_some_and(|next| next.id() != old)
    })
    .await;
    until("an instance that is out of service", async || {
        node.present().await.unwrap();
        disabled().await
    })
    .await;
    // The application can re-enable the instance.
    let enabled = serde_json::to_vec(&instance("1")).unwrap();
    node.set(enabled);
    until("an instance", async || mail.pick().is_some()).await;
}

const PICKS: [Pick; 3] = [Pick::RoundRobin, Pick::Random, Pick::Sticky];

/// Returns a resolver of the instances 1 to 3, a disabled one, and an undecodable znode.
async fn mail_resolver(client: &Client, pick: Pick) -> Resolver<String> {
    let path = format!("/{pick:?}");
    let names = NameService::new(client, &path);
    let mut disabled = instance("4");
    disabled.enabled = Some(false);
    for instance in [instance("1"), instance("2"), instance("3"), disabled] {
        names.publish(&instance).await.unwrap();
    }
    let empty = format!("{path}/mail/empty");
    client.create(&empty, "", Persistent).await.unwrap();
    names.resolver("mail", pick).await.unwrap()
}

fn picked_ids(resolver: &Resolver<String>) -> Vec<String> {
    (0..60)
        .map(|_| resolver.pick().unwrap().id.clone())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn resolver_picks_healthy_instances() {
    let (_server, client) = one_client().await;
    for pick in [Pick::RoundRobin, Pick::Random] {
        let mail = mail_resolver(&client, pick).await;
        assert_eq!(mail.instances().len(), 4);
        let picked = BTreeSet::from_iter(picked_ids(&mail));
        assert_eq!(Vec::from_iter(picked), ["1", "2", "3"], "{pick:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn round_robin_never_picks_an_instance_twice_in_a_row() {
    let (_server, client) = one_client().await;
    let picked = picked_ids(&mail_resolver(&client, Pick::RoundRobin).await);
    assert!(picked.windows(2).all(|pair| pair[0] != pair[1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn sticky_resolver_returns_one_instance_without_decoding_it_again() {
    let (_server, client) = one_client().await;
    let mail = mail_resolver(&client, Pick::Sticky).await;
    let first = mail.pick().unwrap();
    assert!((0..60).all(|_| Arc::ptr_eq(&mail.pick().unwrap(), &first)));
}

#[tokio::test(flavor = "multi_thread")]
async fn resolver_skips_an_instance_after_its_second_failure() {
    let (_server, client) = one_client().await;
    for pick in PICKS {
        let mail = mail_resolver(&client, pick).await;
        let id = mail.pick().unwrap().id.clone();
        mail.failed(&id);
        assert!(picked_ids(&mail).contains(&id), "{pick:?}");
        mail.failed(&id);
        assert!(!picked_ids(&mail).contains(&id), "{pick:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resolver_of_an_unknown_service_picks_nothing() {
    let (_server, client) = one_client().await;
    let unknown = names(&client)
        .resolver::<String>("unknown", Pick::Random)
        .await
        .unwrap();
    assert!(unknown.pick().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn registration_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let node = names(&client).register(&instance("1")).await.unwrap();
        let found = client
            .retry(|| client.get_children("/services/mail"))
            .await
            .unwrap();
        assert_eq!(found, ["1"], "{fault:?}");
        node.close().await.unwrap();
    })
    .await;
    assert!(happened >= 4, "{happened}");
    dropped_at_every_await(&client, async || {
        names(&client).register(&instance("1")).await
    })
    .await;
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resolver_without_a_payload_type_ignores_payloads() {
    let (_server, client) = one_client().await;
    let names = names(&client);
    names
        .publish(&instance("1").payload("zone a".to_owned()))
        .await
        .unwrap();
    let mail = names.resolver::<()>("mail", Pick::Random).await.unwrap();
    assert_eq!(mail.pick().unwrap().id, "1");
}
