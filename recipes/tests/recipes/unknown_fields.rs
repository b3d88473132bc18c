//! Conditional writes keep the JSON fields that a program's type does not know.

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Config, Json, SharedValue};

use crate::support::one_client;

const PATH: &str = "/value";
const NEWER: &str = r#"{"limit":1,"tls":true}"#;

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
struct Old {
    limit: u32,
}

fn old(limit: u32) -> Json<Old> {
    Json(Old { limit })
}

async fn assert_stored(client: &Client, expected: &str) {
    assert_eq!(client.get_data(PATH).await.unwrap().0, expected);
}

#[tokio::test]
async fn exchange_keeps_unknown_fields() {
    let (_server, client) = one_client().await;
    client.create(PATH, NEWER, Persistent).await.unwrap();
    let value = SharedValue::new(&client, PATH, old(0));
    let read = value.get().await.unwrap();
    assert!(value.config().exchange(&read, &old(2)).await.unwrap());
    assert_stored(&client, r#"{"limit":2,"tls":true}"#).await;

    let read = value.get().await.unwrap();
    assert!(value.compare_and_set(&read, &old(3)).await.unwrap());
    assert_stored(&client, r#"{"limit":3,"tls":true}"#).await;

    value.config().set(&old(4)).await.unwrap();
    assert_stored(&client, r#"{"limit":4}"#).await;
}

#[tokio::test]
async fn compare_and_set_keeps_the_unknown_fields_of_its_version() {
    let (_server, client) = one_client().await;
    client.create(PATH, NEWER, Persistent).await.unwrap();
    let config = Config::new(&client, PATH);
    let read = config.get().await.unwrap().unwrap();
    assert!(config.compare_and_set(read.version, &old(2)).await.unwrap());
    assert_stored(&client, r#"{"limit":2,"tls":true}"#).await;

    // The handle has read only an earlier version.
    config.get().await.unwrap();
    let newest = r#"{"limit":2,"zone":7}"#;
    client.set_data(PATH, newest, None).await.unwrap();
    assert!(config.compare_and_set(2, &old(3)).await.unwrap());
    assert!(!config.compare_and_set(2, &old(4)).await.unwrap());
    assert_stored(&client, r#"{"limit":3,"zone":7}"#).await;
}

#[tokio::test]
async fn compare_and_set_replaces_undecodable_data() {
    let (_server, client) = one_client().await;
    client.create(PATH, "{typo", Persistent).await.unwrap();
    let config = Config::new(&client, PATH);
    assert!(config.get().await.is_err());
    assert!(config.compare_and_set(0, &old(1)).await.unwrap());
    assert_stored(&client, r#"{"limit":1}"#).await;
}

#[tokio::test]
async fn compare_and_set_restores_no_field_of_a_value_that_the_handle_has_deleted() {
    let (_server, client) = one_client().await;
    client.create(PATH, NEWER, Persistent).await.unwrap();
    let config = Config::new(&client, PATH);
    config.get().await.unwrap();
    config.delete().await.unwrap();
    config.set(&old(2)).await.unwrap();
    assert!(config.compare_and_set(0, &old(3)).await.unwrap());
    assert_stored(&client, r#"{"limit":3}"#).await;
}

#[tokio::test]
async fn escaped_strings_do_not_use_up_the_probes() {
    let (_server, client) = one_client().await;
    let users = (0..2_000).map(|n| format!(r#""user{n}":["Jos\u00e9"]"#));
    let stored = format!(r#"{{"db":{{{}}}}}"#, Vec::from_iter(users).join(","));
    client.create(PATH, &stored, Persistent).await.unwrap();
    let config = Config::<Json<serde_json::Value>>::new(&client, PATH);
    let updated = config.update(|mut value| {
        value.as_mut().unwrap().0["db"]["pool"] = 4.into();
        value
    });
    assert_eq!(updated.await.unwrap().unwrap().0["db"]["user7"][0], "José");
}
