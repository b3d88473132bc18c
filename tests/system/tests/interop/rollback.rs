//! Apache ZooKeeper takes over a data directory that our server wrote.

use quorate_proto::{Acl, ErrorCode, OpCode, Perms, SetAclRequest};
use quorate_system_tests::differential::tree;
use quorate_testkit::apache::Apache;
use quorate_testkit::files::{copy, count};
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::raw::{RawClient, set};

const ZNODES: usize = 100;
/// The data below each znode: enough that transactions are applied while a snapshot is written.
const BULK: &[u8] = &[0; 10_000];

/// Sets the data of every znode, and then gives it an ACL that has never existed before.
fn change_every_znode(client: &mut RawClient, round: usize) {
    for n in 0..ZNODES {
        let path = &format!("/{n}");
        let unique = Acl::new(Perms::READ, "digest", format!("{round}:{n}"));
        let request = SetAclRequest {
            path,
            acl: Some(vec![Acl::world(Perms::ALL), unique]),
            version: -1,
        };
        client.post(1, OpCode::SetData, &set(path, b"changed"));
        client.post(1, OpCode::SetAcl, &request);
    }
    for _ in 0..2 * ZNODES {
        assert_eq!(client.message().outcome(), (1, ErrorCode::OK));
    }
}

#[test]
fn apache_opens_a_snapshot_during_which_acls_were_created() {
    let settings = Settings::default().with("forceSync", "no");
    let frequent_snapshots = settings.clone().with("snapCount", 500);
    let mut ours = ServerProcess::start(Quorate::from_env(), frequent_snapshots);
    let mut client = RawClient::connect(ours.address(), 30_000);
    for n in 0..ZNODES {
        assert_eq!(client.create(&format!("/{n}"), b"", 0), ErrorCode::OK);
        assert_eq!(client.create(&format!("/{n}/bulk"), BULK, 0), ErrorCode::OK);
    }
    // The first snapshot is that of the empty tree.
    let files = ours.home().data_dir().join("version-2");
    for round in (0..).take_while(|_| count(&files, "snapshot.") < 2) {
        change_every_znode(&mut client, round);
    }
    let expected = tree::walk(ours.address());
    ours.kill();

    let mut apache = ServerProcess::prepare(Apache::from_env(), settings);
    copy(&ours.home().data_dir(), &apache.home().data_dir());
    apache.restart();
    let found = tree::walk(apache.address());
    let differences = tree::difference((&expected, None), (&found, None));
    assert_eq!(differences, [""; 0]);
}
