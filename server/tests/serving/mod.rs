//! Tests of an embedded server over real sockets.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "the helpers of a test fail it like the test itself"
)]

mod acls;
#[cfg(feature = "http")]
mod admin;
mod advisories;
mod debug;
mod embedding;
mod event_replay;
mod file_limit;
mod limits;
mod listings;
mod members;
mod metrics;
mod monitoring;
mod multis;
mod order;
mod plain_settings;
mod read_only;
mod reaping;
mod reply_replay;
mod sequences;
mod sessions;
mod shutdown;
mod values;
mod watches;
mod weights;

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CreateMode, CreateRequest, CreateTxn, ErrorCode, EventType, OpCode, Perms, ReplyHeader,
    SessionId, Txn, TxnHeader, VersionRequest, Zxid,
};
use quorate_server::config::{Config, FourLetterWords};
use quorate_server::storage::snapshot::StillTree;
use quorate_server::storage::{Storage, StorageOptions};
use quorate_server::{Ensemble, EnsembleBuilder, Server};
use quorate_testkit::process::word;
use quorate_testkit::raw::{LONG_SESSION, Message, RawClient, Session, znode};
use quorate_testkit::{PATIENCE, wait_until};
use tokio::runtime::Runtime;

const OK: ErrorCode = ErrorCode::OK;

/// The runtime for the servers, because the tests block.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Starts a server that allows all four-letter words, after `change` has adjusted its settings.
fn server(change: impl FnOnce(&mut Config)) -> (Server, SocketAddr) {
    let mut config = Config::temporary().unwrap();
    config.tick_time = Duration::from_millis(500);
    config.max_session_timeout = Some(PATIENCE);
    config.four_letter_words = FourLetterWords::from_list("*");
    change(&mut config);
    start(&config)
}

/// Like [`server`], and connects a client.
fn server_and_client(change: impl FnOnce(&mut Config)) -> (Server, RawClient) {
    let (server, address) = server(change);
    (server, connect(address))
}

fn start(config: &Config) -> (Server, SocketAddr) {
    let server = RUNTIME.block_on(Server::start(config.clone())).unwrap();
    let address = server.client_addr().unwrap();
    (server, address)
}

/// Writes a snapshot with the znode `/stored` and no sessions, for states that requests cannot
/// produce.
fn store_znode(data_dir: &Path, ephemeral: bool, parent_cversion: i32) {
    let txn = Txn::Create(CreateTxn {
        path: "/stored",
        data: None,
        acl: Some(vec![Acl::world(Perms::ALL)]),
        ephemeral,
        parent_cversion,
    });
    store_snapshot(data_dir, &[txn]);
}

/// Writes a snapshot with the result of these transactions, all dated 1970, and no log.
fn store_snapshot(data_dir: &Path, txns: &[Txn<'_>]) {
    let storage = Storage::new(StorageOptions::new(data_dir));
    let mut tree = storage.recover().unwrap().tree;
    for (zxid, txn) in (1..).zip(txns) {
        let header = TxnHeader {
            session_id: SessionId(7),
            cxid: 1,
            zxid: Zxid(zxid),
            time: 0,
            op: txn.op().number(),
        };
        tree.apply(&header, txn, &mut ());
    }
    storage.write_snapshot(&mut StillTree::new(&tree)).unwrap();
}

/// Keeps a busy machine from counting as a fault in an in-process ensemble.
fn tolerate_load(config: &mut Config) {
    config.leader_silence_limit = Duration::ZERO;
    (config.init_limit, config.sync_limit) = (40, 40);
}

/// Returns the settings of three voters, with [`tolerate_load`].
fn tolerant() -> EnsembleBuilder {
    Ensemble::builder().configure(tolerate_load)
}

/// Starts an ensemble, and returns it with its client addresses.
fn ensemble(servers: EnsembleBuilder) -> (Ensemble, Vec<SocketAddr>) {
    let ensemble = RUNTIME.block_on(servers.start()).unwrap();
    RUNTIME.block_on(ensemble.settled()).unwrap();
    let ids = ensemble.ids().into_iter();
    let addresses = ids.filter_map(|id| ensemble.client_addr(id)).collect();
    (ensemble, addresses)
}

/// Opens a connection with a long session timeout.
fn connect(address: SocketAddr) -> RawClient {
    RawClient::connect(address, LONG_SESSION)
}

/// Returns whether the server closes the connection of a new client that has seen this zxid.
fn rejects_handshake(address: SocketAddr, seen: i64) -> bool {
    let mut client = RawClient::open(address).unwrap();
    client.handshake(&Session::new(5000), seen).is_none()
}

/// Sends text, and returns the whole response.
fn answer_to(stream: &mut (impl Read + Write), text: &str) -> io::Result<String> {
    stream.write_all(text.as_bytes())?;
    io::read_to_string(stream)
}

#[track_caller]
fn create_ephemeral(client: &mut RawClient, path: &str) {
    assert_eq!(client.create(path, b"", CreateMode::Ephemeral.number()), OK);
}

/// Creates a znode, and a quota with these limits for it.
fn create_with_quota(client: &mut RawClient, path: &str, limits: &str) {
    let quota = format!("/zookeeper/quota{path}");
    for (path, data) in [
        (path, ""),
        (&quota, ""),
        (&format!("{quota}/zookeeper_limits"), limits),
        (&format!("{quota}/zookeeper_stats"), ""),
    ] {
        assert_eq!(client.create(path, data.as_bytes(), 0), OK);
    }
}

/// Sends a request with a reserved xid, and returns the reply.
fn ask_as(
    client: &mut RawClient,
    xid: i32,
    op: OpCode,
    question: &impl Encode,
) -> (ReplyHeader, Vec<u8>) {
    client.post(xid, op, question);
    match client.message() {
        Message::Reply(header, body) if header.xid == xid => (header, body),
        other => panic!("expected a reply to {xid}, got {other:?}"),
    }
}

/// Returns a request for any version of a znode.
fn any(path: &str) -> VersionRequest<'_> {
    VersionRequest { path, version: -1 }
}

/// Returns a request to create a znode with a creator-only ACL.
fn mine(path: &str) -> CreateRequest<'_> {
    CreateRequest {
        acl: Some(vec![Acl::new(Perms::ALL, "auth", "")]),
        ..znode(path, b"", 0)
    }
}

/// Returns the deletion event of a znode.
fn deleted(path: &str) -> (EventType, String) {
    (EventType::NodeDeleted, path.to_owned())
}

/// Returns the value of `key` in `mntr`.
fn metric(address: SocketAddr, key: &str) -> i64 {
    let text = word(address, "mntr").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    line.and_then(|value| value.trim().parse().ok())
        .unwrap_or_else(|| panic!("no {key} in {text:?}"))
}

/// Waits until `key` has `value` in `mntr`. The querying connection is included in the counts.
fn await_metric(address: SocketAddr, key: &str, value: i64) {
    wait_until(&format!("{key} is {value}"), || {
        metric(address, key) == value
    });
}
