//! Commits and `sync`s of a follower that is a quorum with its leader.

use super::*;

/// Proposes a transaction whose ACKs never arrive, and returns the members that have committed it.
fn commit_without_acks(cluster: &mut Cluster) -> Vec<i64> {
    let leader = cluster.leader();
    cluster.deaf.insert(leader);
    cluster.propose(1);
    cluster.deaf.remove(&leader);
    let last = cluster.nodes[&leader].peer().last_zxid();
    let nodes = cluster.nodes.iter();
    let committed = nodes.filter(|(_, node)| node.peer().applied() == last);
    committed.map(|(sid, _)| *sid).collect()
}

fn pings(cluster: &Cluster) -> usize {
    let is_ping = |(_, packet): &&(i64, Packet)| matches!(packet, Packet::Ping { .. });
    cluster.seen.iter().filter(is_ping).count()
}

#[test]
fn follower_commits_once_both_disks_have_the_transaction() {
    let (mut cluster, leader) = Cluster::of_three();
    let (fast, slow) = (others(leader)[0], others(leader)[1]);
    cluster.hold_disks([leader, slow]);
    assert_eq!(commit_without_acks(&mut cluster), [0; 0]);
    let applied =
        |cluster: &Cluster| [fast, slow, leader].map(|sid| cluster.nodes[&sid].tree.len());
    let before = applied(&cluster)[0];
    cluster.release(leader);
    assert_eq!(applied(&cluster), [before + 1, before, before]);
}

#[test]
fn follower_waits_for_commit_unless_the_two_are_a_quorum_that_has_negotiated_it() {
    assert_eq!(commit_without_acks(&mut Cluster::all(5, 0)), [0; 0]);

    let mut with_observer = Cluster::all(3, 1);
    assert_eq!(
        commit_without_acks(&mut with_observer),
        others(with_observer.leader())
    );

    let mut mixed = Cluster::new(3, 0);
    mixed.plain.insert(1);
    mixed.start_new(1..=3);
    mixed.advance(1_000);
    assert_eq!(commit_without_acks(&mut mixed), [5 - mixed.leader()]);

    let mut changing = Cluster::reconfigurable();
    let leader = changing.leader();
    changing.deaf.insert(leader);
    changing.reconfigure("vvv");
    assert_eq!(commit_without_acks(&mut changing), [0; 0]);
}

#[test]
fn follower_keeps_its_commit_when_it_rejoins_a_leader_that_missed_the_ack() {
    let (mut cluster, leader) = Cluster::of_three();
    let (follower, epoch) = (others(leader)[0], cluster.nodes[&leader].epoch());
    cluster.hold_disks([others(leader)[1]]);
    assert_eq!(commit_without_acks(&mut cluster), [follower]);
    cluster.seen.clear();
    cluster.cut(cluster.links_of(follower)[0]);
    cluster.advance(1_000);
    assert!(cluster.nodes[&follower].serves && cluster.nodes[&leader].epoch() == epoch);
    let discards = |it: &Packet| matches!(it, Packet::Truncate { .. } | Packet::Snapshot { .. });
    assert!(!cluster.seen.iter().any(|(_, packet)| discards(packet)));
    cluster.assert_same();
}

#[test]
fn snapshot_waits_for_what_its_receiver_may_have_committed_on_a_lost_disk() {
    let (mut cluster, leader) = Cluster::of_three();
    let (wiped, slow) = (others(leader)[0], others(leader)[1]);
    cluster.hold_disks([slow]);
    assert_eq!(commit_without_acks(&mut cluster), [wiped]);
    cluster.kill(wiped);
    cluster.start_new([wiped]);
    cluster.advance(1_000);
    assert!(!cluster.links_of(wiped).is_empty() && !cluster.nodes[&wiped].serves);
    cluster.release(slow);
    cluster.assert_same();
}

#[test]
fn sync_of_a_follower_needs_no_pings_but_waits_for_all_proposals() {
    let (mut cluster, leader) = Cluster::of_three();
    let link = cluster.links_of(leader)[0].1;
    let responses = |cluster: &Cluster| {
        cluster
            .seen
            .iter()
            .filter(|it| it.1 == Packet::Sync)
            .count()
    };
    cluster.seen.clear();
    cluster.request_sync(leader, Some(link));
    cluster.run();
    assert_eq!((responses(&cluster), pings(&cluster)), (1, 0));

    assert_eq!(commit_without_acks(&mut cluster), others(leader));
    cluster.request_sync(leader, Some(link));
    cluster.run();
    assert_eq!(responses(&cluster), 1);
    cluster.propose(1);
    assert_eq!((responses(&cluster), pings(&cluster)), (2, 0));
}
