//! Failure detection: when a leader steps down or is replaced.

use super::*;

#[test]
fn leader_with_a_stalled_disk_commits_until_the_sync_limit() {
    let (mut cluster, leader) = Cluster::of_three();
    cluster.hold_disks([leader]);
    cluster.propose(3);
    let votes = cluster.votes;
    cluster.advance(9_000);
    cluster.propose(1);
    assert_eq!(cluster.leader(), leader);
    assert_eq!(cluster.nodes[&leader].tree.len(), 4);
    cluster.advance(1100);
    assert_eq!(cluster.nodes[&leader].role(), Role::Looking);
    assert_ne!(cluster.leader(), leader);
    assert_eq!(cluster.votes, votes, "no election was needed");
    cluster.release(leader);
    cluster.advance(300);
    cluster.assert_same();
}

#[test]
fn leader_with_a_stalled_disk_hands_over_before_its_memory_is_full() {
    let (mut cluster, leader) = Cluster::of_three();
    cluster.hold_disks([leader]);
    cluster.propose(10_000);
    cluster.advance(1100);
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn replaced_leader_joins_the_newer_epoch_immediately() {
    let (mut cluster, old) = Cluster::of_three();
    cluster.deaf.insert(old);
    for end in cluster.links_of(old) {
        cluster.cut(end);
    }
    cluster.advance(400);
    assert!(cluster.nodes[&old].is_active_leader(), "it has not noticed");
    cluster.deaf.clear();
    for voter in others(old) {
        // The voter responds with its current vote.
        let (sid, reachable) = (ServerId(old), true);
        cluster.give(voter, Input::Reachable { sid, reachable });
    }
    assert_eq!(cluster.nodes[&old].role(), Role::Following);
    assert!(cluster.nodes[&old].is_serving());
}

#[test]
fn leader_stays_if_all_disks_are_slow() {
    let (mut cluster, leader) = Cluster::of_three();
    cluster.hold_disks(1..=3);
    cluster.propose(3);
    cluster.advance(3000);
    assert_eq!(cluster.leader(), leader);
    for sid in 1..=3 {
        cluster.release(sid);
    }
    cluster.assert_same();
    assert_eq!(cluster.nodes[&1].tree.len(), 3);
}

#[test]
fn unresponsive_leader_is_replaced_within_a_second() {
    let mut cluster = Cluster::all(3, 1);
    let old = cluster.leader();
    cluster.deaf.insert(old);
    cluster.mute.insert(old);
    cluster.advance(1000);
    let others: Vec<_> = cluster.nodes.keys().filter(|sid| **sid != old).collect();
    let new = cluster.nodes[others[0]].leader().unwrap();
    assert_ne!(new, old);
    assert!(others.iter().all(|sid| cluster.nodes[sid].is_serving()));
    assert!(!cluster.nodes[&old].is_active_leader());
}

#[test]
fn follower_that_receives_nothing_does_not_disrupt_the_ensemble() {
    let (mut cluster, leader) = Cluster::of_three();
    let epoch = cluster.nodes[&leader].epoch();
    let follower = others(leader)[0];
    cluster.deaf.insert(follower);
    cluster.advance(5000);
    assert!(!cluster.nodes[&follower].is_serving());
    cluster.deaf.clear();
    cluster.advance(4000);
    assert!(cluster.nodes[&follower].is_serving());
    assert_eq!(cluster.leader(), leader);
    assert_eq!(cluster.nodes[&leader].epoch(), epoch);
}

#[test]
fn leader_without_a_quorum_steps_down() {
    let (mut cluster, leader) = Cluster::of_three();
    for sid in others(leader) {
        cluster.kill(sid);
    }
    cluster.advance(5000);
    assert_eq!(cluster.nodes[&leader].role(), Role::Looking);
}

#[test]
fn leader_that_receives_nothing_is_not_reelected() {
    let (mut cluster, leader) = Cluster::of_three();
    cluster.deaf.insert(leader);
    while cluster.nodes[&leader].role() == Role::Leading {
        cluster.advance(100);
    }
    cluster.advance(500);
    assert_ne!(cluster.leader(), leader);
    cluster.deaf.clear();
    cluster.advance(1000);
    cluster.assert_same();
}

#[test]
fn leader_steps_down_promptly_if_its_voters_elect_another() {
    let mut cluster = Cluster::new(3, 0);
    cluster.scripted.insert(1);
    cluster.start_new([2]);
    cluster.run();
    let vote_in = |round, from, leader| Input::Notified {
        from: ServerId(from),
        notification: vote!(Role::Looking, leader: leader, zxid: 0, round: round, epoch: 0),
    };
    let vote = |from, leader| vote_in(1, from, leader);
    let role = |cluster: &Cluster| cluster.nodes[&2].role();
    for votes in [[(1, 2), (3, 3)], [(1, 3), (1, 2)]] {
        for (from, leader) in votes {
            cluster.step(2, vote(from, leader));
        }
        cluster.advance(300);
        assert_eq!(role(&cluster), Role::Leading, "server 1 may still connect");
    }
    for doubtful in [vote(1, 3), vote_in(2, 1, 1)] {
        cluster.step(2, vote(1, 2));
        cluster.step(2, doubtful);
        assert_eq!(
            role(&cluster),
            Role::Leading,
            "server 1 may connect despite its vote"
        );
        cluster.advance(199);
        assert_eq!(role(&cluster), Role::Leading);
        cluster.advance(1);
        assert_eq!(role(&cluster), Role::Looking);
        cluster.kill(2);
        cluster.start_new([2]);
        cluster.run();
    }
}

#[test]
fn leader_waits_longer_each_time_its_voters_do_not_connect() {
    let mut cluster = Cluster::second_alone();
    let vote_in = |round, leader| Input::Notified {
        from: ServerId(1),
        notification: vote!(Role::Looking, leader: leader, zxid: 0, round: round, epoch: 0),
    };
    let role = |cluster: &Cluster| cluster.nodes[&2].role();
    for (round, timeout) in (1..).zip([200, 400, 800, 1_600, 3_200, 6_400, 6_400]) {
        cluster.step(2, vote_in(round, 2));
        cluster.advance(300);
        cluster.step(2, vote_in(round, 3));
        cluster.step(2, vote_in(round + 1, 1));
        cluster.advance(timeout - 1);
        assert_eq!(role(&cluster), Role::Leading, "round {round}");
        cluster.advance(1);
        assert_eq!(role(&cluster), Role::Looking, "round {round}");
    }
}

/// For five seconds, gives `deaf` members only [`Input::Busy`] instead of packets. No member may
/// time out.
fn assert_no_timeout_while_busy(deaf: impl Fn(i64, i64) -> bool) {
    let (mut cluster, leader) = Cluster::of_three();
    let epoch = cluster.nodes[&leader].epoch();
    cluster.deaf = (1..=3).filter(|sid| deaf(*sid, leader)).collect();
    for _ in 0..50 {
        for sid in cluster.deaf.clone() {
            let links = cluster.links_of(sid).into_iter();
            let busy = links.map(|(sid, link)| (sid, Input::Busy { link }));
            cluster.queue.extend(busy);
        }
        cluster.advance(BUSY_INTERVAL);
    }
    assert_eq!(cluster.leader(), leader);
    assert_eq!(cluster.nodes[&leader].epoch(), epoch);
    assert!(cluster.nodes.values().all(Node::is_serving));
}

#[test]
fn followers_receiving_a_large_packet_keep_their_leader() {
    assert_no_timeout_while_busy(|sid, leader| sid != leader);
}

#[test]
fn leader_receiving_large_packets_stays() {
    assert_no_timeout_while_busy(|sid, leader| sid == leader);
}

#[test]
fn paused_follower_reads_pending_packets_before_timing_out() {
    let (mut cluster, leader) = Cluster::of_three();
    let follower = others(leader)[0];
    cluster.deaf.insert(follower);
    let deadline = cluster.nodes[&follower].deadline().unwrap();
    cluster.advance(deadline - cluster.now);
    cluster.deaf.clear();
    let (_, link) = cluster.links_of(follower)[0];
    let (zxid, sessions) = (Zxid(0), Bytes::from_static(NEXT_PING_SOON));
    let packet = Packet::Ping { zxid, sessions };
    cluster.step(follower, Input::Received { link, packet });
    cluster.advance(300);
    assert!(cluster.nodes[&follower].is_serving());
}

#[test]
fn leader_extends_its_timeout_after_followers_were_only_slow() {
    let (mut cluster, old) = Cluster::of_three();
    cluster.mute.extend(others(old));
    while cluster.nodes[&old].role() == Role::Leading {
        cluster.advance(10);
    }
    cluster.mute.clear();
    cluster.advance(1_000);
    assert_ne!(cluster.leader(), old);
    cluster.deaf.insert(old);
    cluster.advance(1_200);
    assert!(cluster.nodes[&old].is_serving(), "700 ms were too short");
}

/// An MTU black hole drops large packets but passes small ones: votes, and the packets before a
/// transaction.
#[test]
fn leader_whose_large_packets_are_lost_is_replaced() {
    let mut cluster = Cluster::all(3, 0);
    cluster.propose(5);
    let old = cluster.leader();
    cluster.narrow.insert(old);
    // Only the leader has these transactions, so its history is the newest.
    cluster.propose(5);
    // The others notice at different times.
    cluster.advance(600);
    let follower = others(old)[0];
    let end = cluster.links_of(follower)[0];
    cluster.cut(end);
    cluster.advance(6_000);
    let leads = |sid: &i64| cluster.nodes[sid].is_active_leader();
    assert_eq!(others(old).into_iter().filter(leads).count(), 1);
    cluster.narrow.clear();
    cluster.stuck.clear();
    cluster.advance(2_000);
    cluster.assert_same();
}

#[test]
fn silence_causes_no_election_while_no_other_quorum_can_exist() {
    for silent in [2, 3] {
        let mut cluster = Cluster::all(3, 0);
        let epoch = cluster.nodes[&3].epoch();
        cluster.kill(1);
        for sid in [2, 3] {
            let down = Input::Reachable {
                sid: ServerId(1),
                reachable: false,
            };
            cluster.give(sid, down);
        }
        cluster.unplugged.insert(silent);
        cluster.advance(4_000);
        cluster.unplugged.clear();
        cluster.advance(500);
        cluster.assert_same();
        assert_eq!(
            cluster.nodes[&3].epoch(),
            epoch,
            "server {silent} was silent"
        );
    }
}

#[test]
fn follower_that_stays_busy_without_acknowledging_is_dropped() {
    let (mut cluster, leader) = Cluster::of_three();
    let slow = others(leader)[0];
    let (_, link) = cluster.links_of(slow)[0];
    cluster.hold_disks([slow]);
    cluster.propose(1);
    let sync_limit = settings(slow).sync_limit;
    for (limits, learners) in [(2, 2), (5, 1)] {
        for _ in 0..limits * sync_limit / 10 {
            cluster.give(slow, Input::Busy { link });
            cluster.advance(10);
        }
        assert_eq!(cluster.nodes[&leader].peer().learners().len(), learners);
    }
}
