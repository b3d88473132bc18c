//! Sequential znodes (spec: client protocol, section 7.4).

use quorate_proto::jute::Reader;
use quorate_proto::{CreateMode, OpCode};
use quorate_testkit::raw::{RawClient, mortal, znode};

use super::{OK, server_and_client, store_znode};

/// Creates a znode with the prefix `/n`, and returns its path.
fn create(client: &mut RawClient, mode: CreateMode) -> String {
    let flags = mode.number();
    let (header, body) = if mode == CreateMode::PersistentSequentialWithTtl {
        client.call(OpCode::CreateTtl, &mortal("/n", b"", flags, 3_600_000))
    } else {
        client.call(OpCode::Create, &znode("/n", b"", flags))
    };
    assert_eq!(header.err, OK, "{mode:?}");
    let path: &str = Reader::new(&body).read().unwrap();
    path.to_owned()
}

#[test]
fn sequential_modes_share_the_counter_of_the_parent() {
    let (_server, mut client) = server_and_client(|config| config.extended_types_enabled = true);
    for (mode, path) in [
        (CreateMode::PersistentSequential, "/n0000000000"),
        (CreateMode::EphemeralSequential, "/n0000000001"),
        (CreateMode::PersistentSequentialWithTtl, "/n0000000002"),
        (CreateMode::Persistent, "/n"),
        (CreateMode::PersistentSequential, "/n0000000004"),
    ] {
        assert_eq!(create(&mut client, mode), path);
    }
}

#[test]
fn sequence_number_wraps_around() {
    let data = tempfile::tempdir().unwrap();
    store_znode(data.path(), false, i32::MAX - 1);
    let (_server, mut client) = server_and_client(|config| config.data_dir = data.path().into());
    for path in [
        "/n2147483646",
        "/n2147483647",
        "/n-2147483648",
        "/n-2147483647",
    ] {
        assert_eq!(create(&mut client, CreateMode::PersistentSequential), path);
    }
}
