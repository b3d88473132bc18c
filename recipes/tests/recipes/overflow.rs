//! Znodes whose version or sequence counter is at the end of its range. Only a snapshot can provide
//! them, so these tests always use one in-process server.

use std::assert_matches;
use std::fs;

use quorate_proto::jute::Encode;
use quorate_recipes::CreateMode::Ephemeral;
use quorate_recipes::{Client, Config, Error, Lock, RwLock};
use quorate_server::Server;
use quorate_testkit::{soon, spawn_with, until};
use tempfile::TempDir;

use crate::support::{LONG, children, connect};

const PATH: &str = "/old";

/// Returns a snapshot in which [`PATH`] has this version and next sequence number.
fn snapshot(version: i32, sequence: i32) -> Vec<u8> {
    let mut out = b"ZKSN".to_vec();
    // The format, the database id, and empty tables of sessions and ACLs.
    2_i32.encode(&mut out);
    [-1_i64, 0].iter().for_each(|n| n.encode(&mut out));
    for (path, version, sequence) in [("", 0, 0), ("/zookeeper", 0, 0), (PATH, version, sequence)] {
        [path, "data"].iter().for_each(|text| text.encode(&mut out));
        // The open ACL, two zxids and two times.
        [-1_i64, 1, 1, 0, 0].iter().for_each(|n| n.encode(&mut out));
        [version, sequence, 0]
            .iter()
            .for_each(|n| n.encode(&mut out));
        // The owner and the pzxid.
        [0_i64, 1].iter().for_each(|n| n.encode(&mut out));
    }
    "/".encode(&mut out);
    let (mut low, mut high) = (1_i64, 0_i64);
    for byte in &out {
        low = (low + i64::from(*byte)) % 65_521;
        high = (high + low) % 65_521;
    }
    let adler32 = (high << 16) | low;
    adler32.encode(&mut out);
    "/".encode(&mut out);
    out
}

async fn start(version: i32, sequence: i32) -> ((Server, TempDir), Client) {
    let home = TempDir::new().unwrap();
    let files = home.path().join("version-2");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("snapshot.1"), snapshot(version, sequence)).unwrap();
    let server = Server::builder().data_dir(home.path().to_owned());
    let server = server.client_port(0).start().await.unwrap();
    let client = connect(&server.client_addr().unwrap().to_string(), LONG).await;
    ((server, home), client)
}

#[tokio::test(flavor = "multi_thread")]
async fn compare_and_set_is_conditional_at_version_minus_one() {
    let (_server, client) = start(-1, 0).await;
    let config = Config::<String>::new(&client, PATH);
    let version = config.get().await.unwrap().unwrap().version;
    assert_eq!(version, -1);
    for (value, is_written) in [("first", true), ("second", false)] {
        let written = config.compare_and_set(version, &value.to_owned()).await;
        assert_eq!(written.unwrap(), is_written);
    }
    assert_eq!(config.get().await.unwrap().unwrap().value, "first");
}

/// Apache ZooKeeper gives the last number to every later contender, and the younger znode of a
/// downgrade would lose the tie.
#[tokio::test(flavor = "multi_thread")]
async fn downgrade_at_the_last_sequence_number_precedes_all_waiters() {
    let (_server, client) = start(0, i32::MAX).await;
    let lock = RwLock::new(&client, PATH);
    let writing = lock.write().await.unwrap();
    assert!(writing.node().ends_with("2147483647"), "{}", writing.node());
    let waiting = spawn_with!(lock, lock.write().await.unwrap());
    until("a waiter", async || {
        children(&client, PATH).await.len() == 2
    })
    .await;
    let reading = writing.downgrade().await.unwrap();
    assert!(reading.node().ends_with("2147483646"), "{}", reading.node());
    reading.release().await.unwrap();
    drop(soon("the next writer", waiting).await.unwrap());
}

/// Apache ZooKeeper can assign an overflowed number, and then the last one again.
#[tokio::test(flavor = "multi_thread")]
async fn lock_yields_to_an_older_contender_with_an_overflowed_number() {
    let (_server, client) = start(0, i32::MAX - 1).await;
    let holder = format!("{PATH}/lock--2147483648");
    client.create(&holder, "", Ephemeral).await.unwrap();
    let lock = Lock::new(&client, PATH);
    assert_matches!(lock.try_acquire().await, Err(Error::Busy { .. }));
    client.delete(&holder, None).await.unwrap();
    drop(lock.try_acquire().await.unwrap());
}
