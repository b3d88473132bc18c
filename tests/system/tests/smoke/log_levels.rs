//! A healthy ensemble logs no warning, and a fault is logged once, with its cause.

use quorate_proto::ErrorCode;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::{Quorate, run};
use quorate_testkit::process::Settings;
use quorate_testkit::raw::RawClient;
use quorate_testkit::{scaled, wait_until};

/// Returns settings under which a busy disk causes no warning.
fn settings() -> Settings {
    Cluster::settings().with("fsync.warningthresholdms", 60_000)
}

fn warnings(cluster: &Cluster, id: usize) -> Vec<String> {
    let log = cluster.log(id);
    let is_warning = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
    log.lines().filter(is_warning).map(str::to_owned).collect()
}

/// Members that start together race to connect to each other, and members that stop together lose
/// each other in any order.
#[test]
fn healthy_ensemble_logs_no_warning_in_repeated_starts() {
    let mut cluster = Cluster::prepare(Seat::voters(5, Quorate::from_env), settings());
    for round in 0..scaled(5, 40) {
        cluster.start_all();
        let mut client = RawClient::connect(cluster.address(round % 5 + 1), 60_000);
        assert_eq!(client.create(&format!("/{round}"), b"", 0), ErrorCode::OK);
        cluster.stop_all();
        for id in cluster.ids() {
            assert_eq!(
                warnings(&cluster, id),
                [""; 0],
                "server {id}, round {round}"
            );
        }
    }
}

#[test]
fn killed_leader_is_named_in_one_warning_by_each_follower() {
    let mut cluster = Cluster::start(Seat::voters(3, Quorate::from_env), settings());
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.settle();
    for id in cluster.active() {
        wait_until("the loss is logged", || !warnings(&cluster, id).is_empty());
        let [warning] = warnings(&cluster, id).try_into().unwrap();
        let cause =
            format!("lost the leader leader={leader} reason=\"connection to the leader closed");
        assert!(warning.contains(&cause), "{warning}");
    }
}

#[test]
fn lost_quorum_is_logged_as_a_warning_without_a_next_leader() {
    let mut cluster = Cluster::start(Seat::voters(3, Quorate::from_env), settings());
    let leader = cluster.leader();
    for id in cluster.followers() {
        cluster.kill(id);
    }
    wait_until("the loss is logged", || {
        let is_loss = |line: &String| line.contains("lost its leadership reason=\"lost quorum");
        warnings(&cluster, leader).iter().any(is_loss)
    });
}

#[test]
fn unreachable_voters_are_named_by_the_log_and_by_status() {
    let mut cluster = Cluster::start(Seat::voters(3, Quorate::from_env), settings());
    wait_until("server 1 is connected to both", || {
        let log = cluster.log(1);
        let is_connected = |id| log.contains(&format!("connection established server={id}"));
        is_connected(2) && is_connected(3)
    });
    for id in [2, 3] {
        cluster.kill(id);
        let connected = format!("connection established server={id}");
        let failed = format!("unreachable on its election port server={id} error=127.");
        wait_until("the address and the error are logged", || {
            let log = cluster.log(1);
            let (_, since) = log.rsplit_once(&connected).unwrap();
            since
                .lines()
                .any(|line| line.contains(&failed) && line.contains("refused"))
        });
    }
    let phrases = [
        "too few voters are reachable for a quorum: server 2 does not respond at 127.",
        "server 3 does not respond",
        "Start them",
    ];
    wait_until("status names the cause", || {
        let said = run(cluster.home(1), "quorate-server status ./zoo.cfg");
        phrases.iter().all(|phrase| said.out.contains(phrase))
    });
}
