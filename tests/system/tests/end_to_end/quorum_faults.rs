//! Faults in a multi-process ensemble on a real network: kills, pauses, partitions and full disks.
//! Clients run throughout, and their history must be consistent. At the end, all servers must have
//! the same tree.
//!
//! `QUORATE_ROUNDS` sets how often each fault is injected (default 1).

use std::fs;
use std::time::Duration;

use quorate_client::Client;
use quorate_system_tests::differential::tree::compare;
use quorate_system_tests::setup::others;
use quorate_system_tests::workload::Load;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::env_number;
use quorate_testkit::network::Network;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Role, Settings};
use quorate_testkit::small_disk::SmallDisk;
use quorate_testkit::{or_skip, scaled, wait_until};

/// The number of concurrent sessions.
const SESSIONS: usize = 6;

/// Waits for the writes that have to be acknowledged between two faults.
fn progress(load: &Load) {
    load.progress(scaled(100, 500));
}

fn three(settings: Settings) -> Cluster {
    Cluster::start(Seat::voters(3, Quorate::from_env), settings)
}

/// Injects `trouble` repeatedly under load, and then checks that the ensemble has recovered and
/// converged.
fn under_load(cluster: &mut Cluster, mut trouble: impl FnMut(&mut Cluster, &Load)) {
    let pause = scaled(Duration::from_millis(50), Duration::ZERO);
    let load = Load::start_paced(&cluster.addresses(), SESSIONS, pause);
    for _ in 0..env_number("QUORATE_ROUNDS").unwrap_or(1) {
        trouble(cluster, &load);
        cluster.start_all();
        progress(&load);
    }
    load.finish();
    compare(cluster);
}

#[test]
fn ensemble_survives_servers_stopping_in_turn() {
    under_load(&mut three(Cluster::settings()), |cluster, load| {
        for id in cluster.ids() {
            let status = cluster.stop(id);
            assert!(status.success(), "{status}");
            progress(load);
            cluster.start_all();
        }
    });
}

#[test]
fn unresponsive_leader_is_replaced() {
    under_load(&mut three(Cluster::short_timeouts()), |cluster, load| {
        let leader = cluster.leader();
        cluster.pause(leader);
        assert_ne!(cluster.settle(), leader);
        progress(load);
        // The resumed server still acts as the leader until it learns of the new one.
        cluster.resume(leader);
        cluster.settle();
        assert_eq!(cluster.role(leader), Some(Role::Follower));
    });
}

/// Clients that only read from a follower are unaffected by the loss of the leader: their
/// connections and sessions survive.
#[test]
fn readers_stay_connected() {
    // A server disconnects its clients after a tick without a leader.
    let settings = Cluster::settings().with("tickTime", 10_000);
    let mut cluster = three(settings.with("initLimit", 2).with("syncLimit", 2));
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let clients: Vec<Client> = followers
        .iter()
        .cycle()
        .take(20)
        .map(|id| {
            let address = cluster.address(*id).to_string();
            runtime.block_on(Client::connect(&address)).unwrap()
        })
        .collect();
    let states: Vec<_> = clients.iter().map(Client::watch_state).collect();
    let load = Load::start(&cluster.addresses(), SESSIONS);
    cluster.kill(leader);
    cluster.settle();
    progress(&load);
    for (client, state) in clients.iter().zip(&states) {
        runtime.block_on(client.get_children("/")).unwrap();
        assert!(!state.has_changed().unwrap(), "{:?}", client.state());
    }
    cluster.start_all();
    load.finish();
}

/// Starts an ensemble in network namespaces, or reports the test as skipped.
fn apart(servers: usize) -> Option<Cluster> {
    let seats = Seat::voters(servers, Quorate::from_env);
    let cluster = Cluster::prepare_apart(seats, Cluster::short_timeouts());
    let mut cluster = or_skip("netns", cluster)?;
    cluster.start_all();
    Some(cluster)
}

#[test]
fn partitioned_leader_is_replaced() {
    followers_go_on(|network, leader, follower| network.part(&[leader], &[follower]));
}

#[test]
fn leader_that_cannot_send_is_replaced() {
    followers_go_on(Network::cut);
}

#[test]
fn leader_that_cannot_receive_is_replaced() {
    followers_go_on(|network, leader, follower| network.cut(follower, leader));
}

/// Each server's configuration has the wildcard address `0.0.0.0` in its own line. Even with
/// reconfig enabled, that must not become the address that the others connect to.
#[test]
fn servers_with_wildcard_addresses_rejoin() {
    let seats = Seat::voters(3, Quorate::from_env);
    let settings = Cluster::settings().with("reconfigEnabled", true);
    let Some(mut cluster) = or_skip("netns", Cluster::prepare_apart(seats, settings)) else {
        return;
    };
    for id in cluster.ids() {
        cluster.set(id, &format!("server.{id}"), "0.0.0.0:2888:3888");
    }
    cluster.start_all();
    for _ in 0..2 {
        for id in cluster.ids() {
            assert!(cluster.stop(id).success());
            cluster.restart_as_left(id);
            cluster.settle();
        }
    }
}

/// Partitions the leader from each follower, while the followers stay connected to each other.
fn followers_go_on(cut: impl Fn(&Network, usize, usize)) {
    let Some(mut cluster) = apart(3) else {
        return;
    };
    under_load(&mut cluster, |cluster, load| {
        let leader = cluster.leader();
        let rest = others(cluster, &[leader]);
        for follower in &rest {
            cut(cluster.network(), leader, *follower);
        }
        cluster.settle_among(&rest);
        progress(load);
        cluster.network().heal();
    });
}

/// Two sides that are connected only through one server, a follower or the leader. The ensemble
/// must stay available.
#[test]
fn ensemble_survives_a_bridge_partition() {
    let Some(mut cluster) = apart(5) else {
        return;
    };
    under_load(&mut cluster, |cluster, load| {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        for middle in [leader, follower] {
            let rest = others(cluster, &[middle]);
            let is_leader_partitioned = middle != cluster.leader();
            cluster.network().part(&rest[..2], &rest[2..]);
            if is_leader_partitioned {
                // The writes could otherwise complete before any server detects the partition.
                wait_until("a follower that has lost its leader", || {
                    rest.iter().any(|id| cluster.role(*id).is_none())
                });
            }
            progress(load);
            cluster.network().heal();
            cluster.settle();
        }
    });
}

#[test]
fn ensemble_survives_packet_loss_and_latency() {
    let Some(mut cluster) = apart(3) else {
        return;
    };
    under_load(&mut cluster, |cluster, load| {
        let (ids, network) = (cluster.ids(), cluster.network());
        ids.iter().for_each(|id| network.lose(*id, 3));
        // Without netem, the test still runs with packet loss.
        or_skip(
            "netem",
            ids.iter().try_for_each(|id| network.delay(*id, 20)),
        );
        load.progress(50);
        cluster.network().heal();
    });
}

/// A server with a full disk exits, and the others continue without it, even if it was the leader.
#[test]
fn ensemble_survives_a_full_disk() {
    let mut cluster = Cluster::prepare(
        Seat::voters(3, Quorate::from_env),
        Cluster::settings().with("preAllocSize", 64),
    );
    let mut disks = Vec::new();
    for id in cluster.ids() {
        let log_dir = cluster.home(id).path("log");
        fs::create_dir(&log_dir).unwrap();
        cluster.set(id, "dataLogDir", log_dir.display());
        let Some(disk) = SmallDisk::mount(log_dir, "64m") else {
            return;
        };
        disks.push(disk);
    }
    cluster.start_all();
    under_load(&mut cluster, |cluster, load| {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        for id in [follower, leader] {
            disks[id - 1].fill();
            let status = cluster.wait(id);
            assert!(!status.success(), "{status}");
            let log = cluster.log(id);
            assert!(log.contains("No space left on device"), "{log}");
            progress(load);
            disks[id - 1].free();
            cluster.start_all();
            progress(load);
        }
    });
}
