//! Restarts Quorate and Apache ZooKeeper leaders in an ensemble with an older member. Meanwhile,
//! clients issue the writes that versions could interpret differently: creates in a multi,
//! containers, TTL znodes, ephemerals and reconfigs.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::{Client, CreateMode, CreateOptions, Error, Membership, Outcome, Transaction};
use quorate_system_tests::differential::tree::{compare, walk};
use quorate_system_tests::workload::{Progress, connect_string};
use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Longer than any pause in this test, including the final comparison.
const SESSION: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// The number of leader restarts per implementation, and the limit on all restarts.
const RESTARTS: usize = 2;
const MOST_RESTARTS: usize = 12;

/// Rounds of writes that have to succeed between two restarts.
const PROGRESS: usize = 30;

/// Rounds whose znodes a client keeps.
const KEPT: usize = 50;

/// The znodes whose creation was acknowledged to a client.
struct Written {
    /// Keeps the session, and thus its ephemerals, alive.
    client: Client,
    /// The paths created in each round.
    there: VecDeque<Vec<String>>,
    not_there: Vec<String>,
}

impl Written {
    fn note<T>(&mut self, paths: Vec<String>, outcome: Result<T, Error>) {
        let Err(error) = outcome else {
            return self.there.back_mut().expect("a round").extend(paths);
        };
        assert!(error.is_transient(), "{paths:?}: {error}");
        if error.outcome() == Outcome::DidNotHappen {
            self.not_there.extend(paths);
        }
    }

    /// Deletes the oldest znodes, all of which must exist.
    async fn tidy(&mut self) {
        if self.there.len() <= KEPT {
            return;
        }
        let old = self.there.pop_front().expect("a round");
        let delete = |transaction: Transaction, path: &String| transaction.delete(path, None);
        let deleted = old.iter().fold(self.client.transaction(), delete);
        if let Err(error) = deleted.commit().await {
            assert!(error.is_transient(), "{old:?}: {error}");
            if error.outcome() == Outcome::DidNotHappen {
                self.there.push_front(old);
            }
        }
    }
}

async fn connect(servers: &[SocketAddr]) -> Client {
    let client = Client::builder().session_timeout(SESSION).shuffle(false);
    client.connect(&connect_string(servers)).await.unwrap()
}

/// Writes until the test ends, starting on server `first`.
async fn write(mut servers: Vec<SocketAddr>, first: usize, rounds: Arc<Progress>) -> Written {
    servers.rotate_left(first);
    let home = format!("/writer-{first}");
    let client = connect(&servers).await;
    let create = || client.create(&home, "", CreateMode::Persistent);
    client.retry_idempotent(create).await.unwrap();
    let mut written = Written {
        client: client.clone(),
        there: VecDeque::new(),
        not_there: Vec::new(),
    };
    for number in (0..).take_while(|_| !rounds.is_over()) {
        written.there.push_back(Vec::new());
        let path = |kind: &str| format!("{home}/{kind}-{number}");
        let parts = ["part", "container-part", "child"].map(path);
        let transaction = client
            .transaction()
            .set_data(&home, "begun", None)
            .create(&parts[0], "data", CreateMode::Persistent)
            .create(&parts[1], "", CreateMode::Container)
            .create(&parts[2], "data", CreateMode::Ephemeral)
            .set_data(&home, "done", None);
        written.note(parts.into(), transaction.commit().await);
        for (kind, options) in [
            ("plain", CreateMode::Persistent.into()),
            ("ephemeral", CreateMode::Ephemeral.into()),
            ("container", CreateMode::Container.into()),
            ("ttl", CreateOptions::new(CreateMode::Persistent).ttl(HOUR)),
        ] {
            let path = path(kind);
            let created = client.create(&path, "data", options).await;
            written.note(vec![path], created);
        }
        written.tidy().await;
        rounds.advance();
    }
    written
}

/// Adds or removes an observer that never runs. With a much larger id, Apache ZooKeeper would
/// serialize the members in a different order after a restart.
async fn change_members(operator: &Client, add: bool) {
    let joining = add.then_some("server.4=127.0.0.1:1:2:observer;3");
    let leaving = (!add).then_some("4");
    let change = || operator.reconfig(Membership::Change { joining, leaving }, None);
    operator.retry_idempotent(change).await.unwrap();
}

#[test]
fn leader_restarts_lose_no_writes_with_an_older_member() {
    let seats = vec![
        Seat::voter(Quorate::from_env()),
        Seat::voter(Quorate::from_env()),
        Seat::voter(Apache::debian()),
    ];
    let settings = Cluster::settings()
        .with("extendedTypesEnabled", true)
        .with("reconfigEnabled", true)
        .with("skipACL", "yes");
    let mut cluster = Cluster::start(seats, settings);
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let rounds = Arc::<Progress>::default();
    let writer = |first| tokio::spawn(write(cluster.addresses(), first, Arc::clone(&rounds)));
    let writers = [0, 1, 2].map(writer);
    let progress = || rounds.wait_for(PROGRESS, || writers.iter().any(JoinHandle::is_finished));
    let operator = runtime.block_on(connect(&cluster.addresses()));
    let mut restarts = BTreeMap::from([(true, 0), (false, 0)]);
    for number in 0..MOST_RESTARTS {
        if restarts.values().all(|count| *count >= RESTARTS) {
            break;
        }
        progress();
        runtime.block_on(change_members(&operator, number % 2 == 0));
        let leader = cluster.leader();
        *restarts.get_mut(&(leader == 3)).unwrap() += 1;
        cluster.stop(leader);
        progress();
        cluster.restart(leader);
        cluster.settle();
    }
    eprintln!("restarts of Apache's leaders, and of ours: {restarts:?}");
    assert!(restarts.values().all(|count| *count >= RESTARTS));
    rounds.end();
    let written = runtime.block_on(try_join_all(writers)).unwrap();
    compare(&cluster);
    let tree = walk(cluster.address(1));
    for written in written {
        let mut acknowledged = written.there.iter().flatten();
        let missing = acknowledged.find(|path| !tree.contains_key(*path));
        assert_eq!(missing, None, "acknowledged, and not there");
        let mut refused = written.not_there.iter();
        let there = refused.find(|path| tree.contains_key(*path));
        assert_eq!(there, None, "surely not executed, and there");
    }
}
