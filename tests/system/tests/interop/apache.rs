//! Tests of the harness that runs Apache ZooKeeper as a process.

use quorate_proto::ErrorCode;
use quorate_testkit::apache::Apache;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::raw::RawClient;

#[test]
fn acknowledged_writes_survive_kill_and_stop() {
    let mut server = ServerProcess::start(Apache::from_env(), Settings::default());
    assert!(server.version().starts_with("3."), "{}", server.version());
    let mut client = RawClient::connect(server.address(), 10_000);
    assert_eq!(client.create("/a", b"kept", 0), ErrorCode::OK);
    server.kill();
    server.restart();
    server.stop();
    server.restart();
    let mut client = RawClient::connect(server.address(), 10_000);
    assert_eq!(client.get("/a"), (ErrorCode::OK, b"kept".into()));
}
