//! Opens the same files with both servers, and compares what they serve.

use std::net::SocketAddr;

use quorate_proto::ErrorCode;
use quorate_system_tests::differential::generate;
use quorate_system_tests::differential::tree::{self, Tree};
use quorate_testkit::apache::Apache;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{self, Program, ServerProcess, Settings};
use quorate_testkit::raw::{LONG_SESSION, RawClient};
use quorate_testkit::wait_until;

use super::files::{self, File};

/// Returns settings with frequent snapshots, under which [`walk`] reads every znode.
pub(super) fn settings() -> Settings {
    const SUPER_DIGEST: &str = "DigestAuthenticationProvider.superDigest";
    let differential = generate::settings(0);
    Settings::default()
        .with(SUPER_DIGEST, differential.get(SUPER_DIGEST).unwrap())
        .with("maxSessionTimeout", 10 * LONG_SESSION)
        .with("snapCount", 50)
        .with("preAllocSize", 64)
}

/// Returns a stopped server that has these files.
pub(super) fn prepare(
    program: impl Program + 'static,
    settings: &Settings,
    files: &[File],
) -> ServerProcess {
    let server = ServerProcess::prepare(program, settings.clone());
    files::store(server.home(), files);
    server
}

/// Starts Apache ZooKeeper and Quorate, each on its own copy of the files.
pub(super) fn open_with_both(settings: &Settings, files: &[File]) -> [ServerProcess; 2] {
    let mut apache = prepare(Apache::from_env(), settings, files);
    let mut ours = prepare(Quorate::from_env(), settings, files);
    apache.restart();
    ours.restart();
    [apache, ours]
}

/// Opens an anonymous session.
pub(super) fn connect(server: &ServerProcess) -> RawClient {
    RawClient::connect(server.address(), LONG_SESSION)
}

/// Returns the data, stat and ACL of every znode.
pub(super) fn walk(server: &ServerProcess) -> Tree {
    tree::walk(server.address())
}

/// Returns the znodes of a member whose paths start with `root`.
pub(super) fn subtree(member: SocketAddr, root: &str) -> Tree {
    let mut tree = tree::walk(member);
    tree.retain(|path, _| path.starts_with(root));
    tree
}

/// Asserts that two trees are equal.
#[track_caller]
pub(super) fn assert_same(what: &str, expected: &Tree, found: &Tree) {
    let lines = tree::difference((expected, None), (found, None));
    assert!(lines.is_empty(), "{what}:\n{}", lines.join("\n"));
}

/// Asserts that the tree is unchanged after the server has taken a snapshot and was killed.
pub(super) fn assert_survives_a_snapshot(what: &str, server: &mut ServerProcess) {
    let expected = walk(server);
    let before = process::zxid(server.address()).unwrap();
    let mut client = connect(server);
    wait_until("a new snapshot", || {
        // A failed write is logged, and leaves the tree unchanged.
        assert_eq!(client.delete("/missing"), ErrorCode::NO_NODE);
        files::zxids(server.home(), "snapshot.").last() > Some(&before)
    });
    server.kill();
    server.restart();
    let what = format!("{what}, before and after a snapshot");
    assert_same(&what, &expected, &walk(server));
}
