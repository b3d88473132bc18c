//! The rolling migration and the rollback of an ensemble that was restored by storing a backup as
//! `snapshot.0`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, CreateMode, ErrorCode, Outcome};
use quorate_proto::Zxid;
use quorate_system_tests::differential::tree::compare_among;
use quorate_system_tests::workload::{Load, Progress, connect_string};
use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::process;
use tokio::runtime::Runtime;

use super::files::{self, File, Snapshot, Znode};
use super::servers::{assert_same, subtree};
use crate::mixed::{Operator, commands};

/// The epoch of the backup, which the elections of this test do not reach by themselves.
const EPOCH: u32 = 1000;

/// The restored znodes that are written to, and their number.
const WRITTEN: &str = "/written";
const PARENTS: i32 = 20;

/// The restored subtree that is never written to.
const UNTOUCHED: &str = "/untouched";

/// Every server takes a snapshot within this number of transactions.
const SNAP_COUNT: usize = 400;

/// Longer than any pause in this test.
const SESSION: Duration = Duration::from_secs(60);

#[test]
fn migration_and_rollback_lose_nothing_of_a_restored_ensemble() {
    let settings = Cluster::settings()
        .with("snapCount", SNAP_COUNT)
        .with("preAllocSize", 1024);
    let mut cluster = Cluster::prepare(Seat::voters(3, Apache::from_env), settings);
    let all = cluster.ids();
    for id in &all {
        files::store(cluster.home(*id), &[backup()]);
    }
    cluster.start_all();
    let servers = cluster.addresses();
    let restored = subtree(servers[0], UNTOUCHED);
    assert_eq!(restored.len(), 2);
    assert!(process::zxid(servers[0]).unwrap().epoch() < EPOCH);

    let mut operator = Operator { cluster };
    let runtime = Runtime::new().unwrap();
    let mut rounds = 0;
    for commands in commands() {
        let load = Load::start_on_any(&servers, 3);
        let progress = Arc::<Progress>::default();
        let writer = runtime.spawn(write(servers.clone(), rounds, Arc::clone(&progress)));
        operator.carry_out_everywhere(&commands, || {
            load.progress(SNAP_COUNT);
            progress.wait_for(PARENTS as usize, || writer.is_finished());
        });
        progress.end();
        rounds = runtime.block_on(writer).unwrap();
        load.finish();

        compare_among(&operator.cluster, &all);
        assert_same(
            "the untouched znodes",
            &restored,
            &subtree(servers[0], UNTOUCHED),
        );
        runtime.block_on(assert_written(&servers, rounds));
        assert!(process::zxid(servers[0]).unwrap().epoch() > EPOCH);
    }
}

/// Returns `snapshot.0` with the znodes of a later epoch.
fn backup() -> File {
    let mut paths = vec![
        UNTOUCHED.to_owned(),
        format!("{UNTOUCHED}/child"),
        WRITTEN.to_owned(),
    ];
    for number in 0..PARENTS {
        paths.push(format!("{WRITTEN}/{number}"));
        paths.push(format!("{WRITTEN}/{number}/0"));
    }
    let znode = |(counter, path): (u32, &String)| Znode::new(path, Zxid::new(EPOCH, counter));
    let znodes: Vec<Znode> = (1..).zip(&paths).map(znode).collect();
    let snapshot = Snapshot {
        last_zxid: znodes.last().map(|znode| znode.stat.czxid),
        znodes,
        ..Snapshot::default()
    };
    snapshot.named(Zxid(0))
}

async fn connect(servers: &[SocketAddr]) -> Client {
    let client = Client::builder().session_timeout(SESSION);
    client.connect(&connect_string(servers)).await.unwrap()
}

/// Returns the restored znode that a round writes to, and its version before that round. The znode's
/// only child is named after that version.
fn target(round: i32) -> (String, i32) {
    (format!("{WRITTEN}/{}", round % PARENTS), round / PARENTS)
}

/// Writes to the restored znodes in turn, starting with `round`. Returns the next round.
async fn write(servers: Vec<SocketAddr>, mut round: i32, progress: Arc<Progress>) -> i32 {
    let client = connect(&servers).await;
    while !progress.is_over() {
        let (parent, version) = target(round);
        advance(&client, &parent, version).await;
        round += 1;
        progress.advance();
    }
    round
}

/// Raises a znode's version and replaces its child, exactly once. Fails if an earlier write is lost.
async fn advance(client: &Client, parent: &str, version: i32) {
    let [old, new] = [version, version + 1].map(|name| format!("{parent}/{name}"));
    let mut may_have_happened = false;
    loop {
        let transaction = client
            .transaction()
            .set_data(parent, new.as_str(), version)
            .delete(&old, None)
            .create(&new, "", CreateMode::Persistent);
        match transaction.commit().await {
            Ok(_) => return,
            Err(error) if error.is_transient() => {
                may_have_happened |= error.outcome() != Outcome::DidNotHappen;
            }
            Err(error) => {
                let is_repeated = may_have_happened && error.code() == Some(ErrorCode::BAD_VERSION);
                return assert!(is_repeated, "{parent} at version {version}: {error}");
            }
        }
    }
}

/// Asserts that the restored znodes reflect exactly this number of rounds.
async fn assert_written(servers: &[SocketAddr], rounds: i32) {
    let client = connect(servers).await;
    for (parent, version) in (rounds..rounds + PARENTS).map(target) {
        let (data, stat) = client.get_data(&parent).await.unwrap();
        assert_eq!(data, format!("{parent}/{version}"));
        assert_eq!((stat.version, Zxid(stat.czxid).epoch()), (version, EPOCH));
        let children = client.get_children(&parent).await.unwrap();
        assert_eq!(children, [version.to_string()], "{parent}");
    }
}
