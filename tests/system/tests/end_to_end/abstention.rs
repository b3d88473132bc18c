//! Members without data, as real processes: when they vote, and how operators learn that they do
//! not.

use quorate_proto::ErrorCode;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::{Quorate, run};
use quorate_testkit::process::word;
use quorate_testkit::raw::{LONG_SESSION, RawClient};
use quorate_testkit::wait_until;

fn create_znode(cluster: &Cluster, id: usize) {
    let mut client = RawClient::connect(cluster.address(id), LONG_SESSION);
    assert_eq!(client.create("/precious", b"", 0), ErrorCode::OK);
}

fn has_znode(cluster: &Cluster, id: usize) -> bool {
    let mut client = RawClient::connect(cluster.address(id), LONG_SESSION);
    client.sync();
    client.exists("/precious")
}

#[test]
fn abstention_is_reported_everywhere_and_ends_with_initialize() {
    let mut cluster = Cluster::start(Seat::voters(3, Quorate::from_env), Cluster::settings());
    create_znode(&cluster, 3);
    cluster.kill(1);
    cluster.kill(2);
    cluster.home(2).wipe();
    cluster.restart(2);

    let phrases = [
        "server 2 has no data",
        "waits for server 1",
        "see \"Abstaining member\" in the manual",
    ];
    for id in [2, 3] {
        let is_logged = || phrases.iter().all(|it| cluster.log(id).contains(it));
        wait_until("the abstention is logged", is_logged);
    }
    let address = cluster.address(3);
    let doctor = format!("quorate-cli --server {address} --timeout 4000 doctor");
    for (id, line) in [
        (2, "quorate-server status ./zoo.cfg"),
        (3, "quorate-server status ./zoo.cfg"),
        (3, "quorate-server check ./zoo.cfg"),
        (3, &doctor),
    ] {
        let output = run(cluster.home(id), line);
        for phrase in phrases {
            output.has(phrase);
        }
    }

    cluster.stop(2);
    cluster.home(2).write("data/initialize", "");
    cluster.restart(2);
    cluster.settle();
    assert!(has_znode(&cluster, 2));
}

#[test]
fn unanimous_bootstrap_keeps_an_empty_majority_from_forming_an_ensemble() {
    let settings = Cluster::settings().with("unanimousBootstrap", true);
    let mut cluster = Cluster::start(Seat::voters(3, Quorate::from_env), settings);
    create_znode(&cluster, 1);
    cluster.stop_all();
    for id in [2, 3] {
        cluster.home(id).wipe();
        cluster.restart(id);
    }
    wait_until("both empty members wait for the third", || {
        let status = word(cluster.address(2), "srvr").unwrap_or_default();
        assert!(!status.contains("Mode:"), "{status}");
        status.contains("waits for server 1:") && status.contains("server 3 has no data")
    });
    cluster.restart(1);
    cluster.settle();
    assert!(has_znode(&cluster, 3));
}

#[test]
fn unanimous_bootstrap_of_a_sole_voter_that_can_grow_needs_initialize() {
    let settings = Cluster::settings()
        .with("unanimousBootstrap", true)
        .with("standaloneEnabled", false)
        .with("reconfigEnabled", true);
    let mut cluster = Cluster::prepare(Seat::voters(1, Quorate::from_env), settings);
    cluster.restart(1);
    wait_until("the voter abstains", || {
        word(cluster.address(1), "srvr").is_ok_and(|status| status.contains("named initialize"))
    });
    cluster.stop(1);
    cluster.home(1).write("data/initialize", "");
    cluster.restart(1);
    cluster.settle();
}

#[test]
fn rolling_growth_from_three_to_five_survives_a_member_that_is_down() {
    let mut cluster = Cluster::prepare(Seat::voters(5, Quorate::from_env), Cluster::settings());
    for id in 1..=3 {
        cluster.write_zoo_cfg(id);
        let five = cluster.home(id).read("zoo.cfg");
        let is_old = |line: &&str| !line.starts_with("server.4") && !line.starts_with("server.5");
        let three: Vec<&str> = five.lines().filter(is_old).collect();
        cluster.home(id).write("zoo.cfg", &three.join("\n"));
        cluster.restart_as_left(id);
    }
    cluster.settle();
    create_znode(&cluster, 3);
    cluster.kill(1);
    cluster.settle();
    for id in [4, 5] {
        cluster.restart(id);
        wait_until("the new server has seen the ensemble", || {
            cluster.log(id).contains("has no data")
        });
    }
    for id in [2, 3] {
        cluster.stop(id);
        cluster.restart(id);
        cluster.settle();
    }
    assert!(has_znode(&cluster, 5));
}
