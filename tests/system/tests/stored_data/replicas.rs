//! Three replicas continue from the directories that they left when they were killed. Each had
//! added one to a counter, and held a lock.

use std::fs;
use std::path::Path;

use futures::future::join_all;
use quorate_recipes::{Counter, Lock, Replica, Security};
use quorate_testkit::{files, soon};
use tempfile::tempdir;

use super::data_0_5::ensemble_id;
use super::hosts::network;

const REPLICAS: [&str; 3] = [
    "127.0.0.1:2881:3881;2181",
    "127.0.0.1:2882:3882;2182",
    "127.0.0.1:2883:3883;2183",
];
const PASSWORD: &str = "the password of the fixture";

#[tokio::test]
async fn replicas_of_0_6_continue_with_their_ids_and_data() {
    assert_continue("0.6.0").await;
}

#[tokio::test]
async fn replicas_of_0_11_continue_with_their_ids_and_data() {
    assert_continue("0.11.0").await;
}

#[tokio::test]
async fn replicas_of_0_12_continue_with_their_ids_and_data() {
    assert_continue("0.12.0").await;
}

async fn assert_continue(release: &str) {
    let Some(_network) = network() else { return };
    let fixture = format!("../../server/tests/fixtures/quorate/{release}/replicas");
    let fixture = Path::new(&fixture);
    let copy = tempdir().unwrap();
    files::copy(fixture, copy.path());
    let starts = (1..=3).map(|number| start_replica(copy.path(), number));
    let replicas = soon("the replicas", join_all(starts)).await;

    let client = replicas[0].client();
    assert_eq!(Counter::new(client, "/starts").add(1).await.unwrap(), 4);
    let lock = Lock::new(client, "/lock-1");
    drop(soon("the lock", lock.acquire()).await.unwrap());
    for result in join_all(replicas.iter().map(Replica::shutdown)).await {
        result.unwrap();
    }
    for name in ["1", "2", "3"] {
        let before = fixture.join(name);
        let after = copy.path().join(name);
        assert_eq!(ensemble_id(&after), ensemble_id(&before));
        assert_eq!(server_id(&after), server_id(&before));
    }
}

async fn start_replica(parent: &Path, number: usize) -> Replica {
    let data_dir = parent.join(number.to_string());
    let builder = Replica::builder(REPLICAS, data_dir, Security::password(PASSWORD));
    builder.address(REPLICAS[number - 1]).start().await.unwrap()
}

fn server_id(data_dir: &Path) -> String {
    fs::read_to_string(data_dir.join("myid")).unwrap()
}
