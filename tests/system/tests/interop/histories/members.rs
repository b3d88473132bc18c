//! A member rejoins its ensemble with a directory of Apache ZooKeeper that an operator has changed.

use quorate_proto::{ErrorCode, Zxid};
use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::raw::{LONG_SESSION, RawClient};

use super::files::{self, File, Snapshot, Znode, create, log, set};
use super::servers::{assert_same, subtree};

/// The server whose directory is changed.
const MEMBER: usize = 3;

/// The epoch of the stored transactions, and that of the last election.
const WRITTEN: u32 = 2;
const ELECTED: u32 = 4;

fn snapshot() -> File {
    let zxid = Zxid::new(WRITTEN, 1);
    let snapshot = Snapshot {
        znodes: vec![Znode::new("/app", zxid)],
        ..Snapshot::default()
    };
    snapshot.named(zxid)
}

fn shared_log() -> File {
    log(Zxid::new(WRITTEN, 2), &[set("/app"), create("/app/key", 1)])
}

/// Returns the files, together with both epoch files.
fn in_epoch(epoch: u32, mut files: Vec<File>) -> Vec<File> {
    let names = ["acceptedEpoch", "currentEpoch"];
    files.extend(names.map(|name| (name.to_owned(), epoch.to_string().into_bytes())));
    files
}

fn states() -> [(&'static str, Vec<File>); 4] {
    let data = vec![snapshot(), shared_log()];
    // A standalone server continues the epoch of its last transaction.
    let standalone = log(Zxid::new(WRITTEN, 4), &[create("/app/standalone", 2)]);
    let diverged = vec![snapshot(), shared_log(), standalone];
    [
        ("epoch files deleted", data.clone()),
        ("epoch files lowered", in_epoch(WRITTEN, data)),
        ("logs deleted", in_epoch(ELECTED, vec![snapshot()])),
        ("standalone and back", in_epoch(ELECTED, diverged)),
    ]
}

/// Starts Quorate on each state, beside the two other voters.
fn rejoins(mut seats: Vec<Seat>) {
    seats.push(Seat::voter(Quorate::from_env()));
    let mut cluster = Cluster::prepare(seats, Cluster::settings());
    let intact = in_epoch(ELECTED, vec![snapshot(), shared_log()]);
    for id in [1, 2] {
        files::store(cluster.home(id), &intact);
        cluster.restart(id);
    }
    let leader = cluster.settle();
    for (name, files) in states() {
        eprintln!("rejoining: {name}");
        cluster.home(MEMBER).replace_disk(MEMBER);
        files::store(cluster.home(MEMBER), &files);
        cluster.start_all();
        let mut client = RawClient::connect(cluster.address(MEMBER), LONG_SESSION);
        assert!(client.exists("/app/key"), "{name}");
        assert!(!client.exists("/app/standalone"), "{name}");
        assert_eq!(client.set("/app", name.as_bytes()), ErrorCode::OK);
        let [expected, found] = [leader, MEMBER].map(|id| subtree(cluster.address(id), "/app"));
        assert_same(name, &expected, &found);
        cluster.kill(MEMBER);
    }
}

#[test]
fn member_with_changed_files_rejoins_an_apache_leader() {
    rejoins(Seat::voters(2, Apache::from_env));
}

#[test]
fn member_with_changed_files_rejoins_a_quorate_leader() {
    rejoins(Seat::voters(2, Quorate::from_env));
}
