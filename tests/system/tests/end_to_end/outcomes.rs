//! Clients learn the outcome of every write, even if the server that received it is killed or
//! paused. The servers are processes, and the clients append to one list throughout.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_client::CreateMode::{Persistent, PersistentSequential};
use quorate_client::{Client, Outcome};
use quorate_system_tests::workload::{Progress, connect_string};
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::{scaled, soon};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Writes in flight per client.
const DEPTH: usize = 4;

/// Appends entries with unique names. Returns the acknowledged names and the number of failed
/// writes, each of which must report that it was not applied.
async fn append(client: Client, id: usize, load: Arc<Progress>) -> (BTreeSet<String>, usize) {
    let (mut acknowledged, mut failed) = (BTreeSet::new(), 0);
    for round in (0..).take_while(|_| !load.is_over()) {
        let create = |n| {
            let path = format!("/log/{id}-{round}-{n}-");
            client.create(&path, "", PersistentSequential)
        };
        for reply in (0..DEPTH).map(create).collect::<Vec<_>>() {
            match soon("the outcome of a write", reply).await {
                Ok(created) => {
                    acknowledged.insert(created.path);
                    load.advance();
                }
                Err(error) => {
                    assert_eq!(error.outcome(), Outcome::DidNotHappen, "{error}");
                    failed += 1;
                }
            }
        }
    }
    (acknowledged, failed)
}

#[test]
fn write_outcomes_are_always_resolved() {
    let seats = Seat::voters(3, Quorate::from_env);
    let mut cluster = Cluster::start(seats, Cluster::short_timeouts());
    let addresses = connect_string(&cluster.addresses());
    let runtime = Runtime::new().unwrap();
    let load = Arc::<Progress>::default();
    let first = runtime.block_on(Client::connect(&addresses)).unwrap();
    runtime
        .block_on(first.create("/log", "", Persistent))
        .unwrap();
    let clients: Vec<_> = (0..scaled(10, 50))
        .map(|id| {
            let client = runtime.block_on(Client::connect(&addresses)).unwrap();
            // After this, the client has detected its server's capabilities.
            runtime.block_on(client.sync("/")).unwrap();
            runtime.spawn(append(client, id, Arc::clone(&load)))
        })
        .collect();
    let has_failed = || clients.iter().any(JoinHandle::is_finished);
    let progress = || load.wait_for(scaled(200, 1_000), has_failed);
    progress();

    let (leader, followers) = (cluster.leader(), cluster.followers());
    cluster.kill(followers[0]);
    progress();
    cluster.start_all();
    cluster.kill(leader);
    progress();
    cluster.start_all();
    let leader = cluster.leader();
    cluster.pause(leader);
    progress();
    assert_ne!(cluster.settle(), leader);
    cluster.resume(leader);
    progress();
    for id in cluster.ids() {
        cluster.kill(id);
    }
    cluster.start_all();
    progress();

    load.end();
    let (mut acknowledged, mut failed) = (BTreeSet::new(), 0);
    for client in clients {
        let end = runtime.block_on(soon("the end of a client", client));
        let (paths, failures) = end.unwrap();
        acknowledged.extend(paths);
        failed += failures;
    }
    let there = runtime.block_on(async {
        first.retry(|| first.sync("/")).await.unwrap();
        first.retry(|| first.get_children("/log")).await.unwrap()
    });
    let there: BTreeSet<String> = there.iter().map(|name| format!("/log/{name}")).collect();
    assert!(there == acknowledged, "{:?}", {
        let differ = there.symmetric_difference(&acknowledged);
        differ.take(10).collect::<Vec<_>>()
    });
    assert!(failed > 0, "no connection was lost with a write");
}
