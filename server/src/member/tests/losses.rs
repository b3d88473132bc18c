//! Members that restart with lost data, or appear to have more data than they do.

use super::*;
use crate::test_entries::TestEntry;

/// Partitions member 1 while 2 and 3 commit five transactions, and returns the earlier log of 2.
fn with_one_behind() -> (Cluster, Vec<Entry>) {
    let mut cluster = Cluster::all(3, 0);
    cluster.propose(3);
    let older = cluster.nodes[&2].log.clone();
    cluster.isolate(1);
    cluster.propose(5);
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[&1].tree.len(), 3);
    assert_eq!(cluster.leader(), 3);
    (cluster, older)
}

#[test]
fn empty_or_restored_member_does_not_help_elect_a_lagging_one() {
    for has_copy in [false, true] {
        for pause in [0, 100, 1_000] {
            let (mut cluster, older) = with_one_behind();
            cluster.deaf.clear();
            let epochs = cluster.kill(2).epochs;
            cluster.advance(pause);
            if has_copy {
                cluster.start(2, (epochs.accepted, epochs.current), older);
            } else {
                cluster.start_new([2]);
            }
            cluster.advance(1_500);
            cluster.assert_same();
            assert_eq!(cluster.nodes[&2].tree.len(), 8, "{has_copy}, {pause} ms");
        }
    }
}

#[test]
fn empty_member_waits_for_the_voter_that_may_have_the_data() {
    let (mut cluster, _) = with_one_behind();
    let newest = cluster.kill(3);
    cluster.kill(2);
    cluster.start_new([2]);
    cluster.deaf.clear();
    cluster.advance(20_000);
    let is_led = cluster.nodes.values().any(Node::is_active_leader);
    assert!(!is_led, "only server 3 has all transactions");
    cluster.revive(3, newest);
    cluster.advance(2_000);
    cluster.assert_same();
    assert_eq!(cluster.nodes[&2].tree.len(), 8);
}

#[test]
fn empty_members_elect_the_last_member_with_data() {
    let mut cluster = Cluster::all(3, 0);
    cluster.propose(3);
    for sid in [1, 2] {
        cluster.kill(sid);
    }
    cluster.start_new([1, 2]);
    cluster.advance(5_000);
    cluster.assert_same();
    assert_eq!(cluster.nodes[&1].tree.len(), 3);
}

#[test]
fn former_standalone_server_and_a_new_one_form_a_quorum() {
    let mut cluster = Cluster::new(3, 0);
    cluster.start(1, (0, 0), entries(0, 1..=5));
    cluster.start_new([2]);
    cluster.advance(500);
    cluster.assert_same();
    assert_eq!(cluster.nodes[&2].tree.len(), 5);
}

/// Some Apache ZooKeeper versions log proposals and acknowledge NEWLEADER concurrently.
#[test]
fn follower_may_acknowledge_proposals_before_newleader() {
    let mut cluster = Cluster::without_the_first(1, &entries(1, 1..=9));
    cluster.plain.insert(1);
    cluster.start_new([1]);
    cluster.hold_disks([1]);
    cluster.run();
    while !cluster.nodes[&1].held.is_empty() {
        let input = cluster.node(1).held.remove(0);
        cluster.give(1, input);
        let asked =
            |(sid, packet): &(i64, Packet)| *sid == 1 && matches!(packet, Packet::NewLeader { .. });
        if cluster.seen.iter().any(asked) {
            break;
        }
    }
    let (_, link) = cluster.links_of(1)[0];
    cluster.propose(2);
    for (epoch, counter) in [(1, 9), (2, 1), (2, 1), (2, 2)] {
        let zxid = Zxid::new(epoch, counter);
        cluster.send(1, link, Packet::Ack { zxid });
    }
    cluster.run();
    assert!(cluster.has_link(1, link), "the follower is not rejected");
    cluster.release(1);
    cluster.advance(100);
    cluster.assert_same();
    // The follower does not repeat its ACKs.
    cluster.kill(2);
    cluster.propose(1);
    cluster.assert_same();
}

/// An Apache ZooKeeper server that once received a SNAP has a gap in its log, and passes it on.
#[test]
fn gap_in_a_diff_is_repaired_by_a_snapshot() {
    let mut cluster = Cluster::without_the_first(1, &entries(1, 1..=9));
    cluster.start(1, (1, 1), entries(1, 1..=3));
    let mut gaps = 0;
    while let Some((sid, input)) = cluster.queue.pop_front() {
        if let Input::Received { packet, .. } = &input
            && let Packet::Proposal(entry) = packet
            && sid == 1
            && entry.zxid == Zxid::new(1, 5)
        {
            gaps += 1;
            continue;
        }
        cluster.step(sid, input);
    }
    assert_eq!(gaps, 1, "the retry uses a snapshot");
    cluster.assert_same();
}

#[test]
fn server_that_lacks_committed_transactions_is_not_elected() {
    let (mut cluster, older) = with_one_behind();
    // Server 1 has persisted a leader's epoch, but not its history.
    cluster.kill(1);
    cluster.kill(3);
    cluster.deaf.clear();
    cluster.start(1, (9, 9), older);
    cluster.advance(10_000);
    assert_eq!(cluster.nodes[&2].role(), Role::Looking);
    assert_eq!(cluster.nodes[&2].all().len(), 8);
}

#[test]
fn leader_partitioned_at_any_step_is_replaced_within_two_seconds() {
    assert_new_leader_is_replaced_within(2_000, |node| node.peer().assume_served());
}

/// Members that have not served since their start also wait for the leader's history.
#[test]
fn first_leader_partitioned_at_any_step_is_replaced_after_the_restart_wait() {
    assert_new_leader_is_replaced_within(2_000 + 12_000, |_| {});
}

fn assert_new_leader_is_replaced_within(limit: Millis, prepare: impl Fn(&Node)) {
    for steps in 0..150 {
        let mut cluster = Cluster::new(3, 0);
        for sid in 1..=3 {
            cluster.start(sid, (1, 1), entries(1, 1..=9));
            prepare(cluster.node(sid));
        }
        while cluster.nodes[&3].role() != Role::Leading {
            let (sid, input) = cluster.queue.pop_front().expect("3 is elected");
            cluster.step(sid, input);
        }
        cluster.take_steps(steps);
        cluster.unplugged.insert(3);
        cluster.advance(limit);
        let serve = (1..=2).all(|sid| cluster.nodes[&sid].is_serving());
        assert!(serve, "partitioned after {steps} steps");
    }
}

/// Returns the DIVERGED, DIFF, TRUNC and SNAP packets that member 1 has received.
fn sync_packets(cluster: &Cluster) -> Vec<Packet> {
    let received = cluster.seen.iter().filter(|(to, _)| *to == 1);
    let packets = received.map(|(_, packet)| packet.clone());
    let begins_sync = |packet: &Packet| {
        use Packet::{Diff, Diverged, Snapshot, Truncate};
        matches!(
            packet,
            Diverged { .. } | Diff { .. } | Truncate { .. } | Snapshot { .. }
        )
    };
    packets.filter(begins_sync).collect()
}

/// The learner's last transaction is the leader's last, is still in its memory, or only on its
/// disk.
#[test]
fn learner_with_another_digest_at_the_same_zxid_gets_a_snapshot() {
    let history = |digest| {
        let last = Entry::opening(1, Zxid::new(1, 3), Some(digest));
        [entries(1, 1..=2), vec![last]].concat()
    };
    for (last, digest) in [3, 9, 900]
        .into_iter()
        .flat_map(|last| [(last, 7), (last, 8)])
    {
        let mut cluster =
            Cluster::without_the_first(1, &[history(7), entries(1, 4..=last)].concat());
        cluster.start(1, (1, 1), history(digest));
        cluster.advance(300);
        let zxid = Zxid::new(1, last);
        let expected = match digest {
            7 => vec![Packet::Diff { zxid }],
            _ => vec![
                Packet::Diverged { after: Zxid(-1) },
                Packet::Snapshot { zxid },
            ],
        };
        assert_eq!(sync_packets(&cluster), expected);
        let is_report = |event: &Output| matches!(event, Output::Differs { sid, .. } if sid.0 == 1);
        assert_eq!(cluster.nodes[&3].events.iter().any(is_report), digest != 7);
        assert!(cluster.nodes[&1].is_serving());
    }
}

#[test]
fn diverged_is_sent_only_to_quorate_learners() {
    for is_apache in [false, true] {
        let mut cluster =
            Cluster::without_the_first(3, &[entries(1, 1..=3), entries(3, 1..=2)].concat());
        cluster.plain.extend(is_apache.then_some(1));
        cluster.start(1, (2, 2), [entries(1, 1..=3), entries(2, 1..=5)].concat());
        cluster.advance(300);
        let (after, zxid) = (Zxid::new(1, 3), Zxid::new(3, 2));
        let packets = [Packet::Diverged { after }, Packet::Snapshot { zxid }];
        assert_eq!(sync_packets(&cluster), packets[usize::from(is_apache)..]);
    }
}

/// The leader of epoch 2 has logged its first transaction, which no other member received.
#[test]
fn only_transaction_of_a_shared_epoch_is_truncated() {
    let shared = Zxid::new(1, 3);
    // The leader finds the shared transaction in memory, or in its log on disk.
    for later in [0, 900] {
        for is_apache in [false, true] {
            let mut cluster = Cluster::without_the_first(2, &entries(1, 1..=3));
            (0..later).for_each(|_| cluster.propose(1));
            cluster.plain.extend(is_apache.then_some(1));
            cluster.start(1, (2, 2), [entries(1, 1..=3), entries(2, 1..=1)].concat());
            cluster.advance(300);
            cluster.assert_same();
            match sync_packets(&cluster)[..] {
                [Packet::Truncate { zxid }] => assert!(zxid == shared && !is_apache),
                [Packet::Snapshot { .. }] => assert!(is_apache),
                ref packets => panic!("{packets:?}"),
            }
        }
    }
}

/// Members that have lost their disks reuse the first epoch.
#[test]
fn empty_history_truncates_no_learner() {
    let mut cluster = Cluster::without_the_first(1, &[]);
    cluster.start(1, (1, 1), entries(1, 1..=3));
    cluster.advance(300);
    let first = sync_packets(&cluster).into_iter().next();
    assert_eq!(first, Some(Packet::Diverged { after: Zxid(0) }));
}

#[test]
fn members_left_out_of_a_recovery_do_not_overtake_its_epoch() {
    const RECOVERED: u32 = 100_002;
    let mut cluster = Cluster::without_the_first(1, &entries(1, 1..=3));
    let survivor = [entries(1, 1..=3), entries(RECOVERED, 1..=2)].concat();
    cluster.start(1, (RECOVERED, RECOVERED), survivor.clone());
    cluster.advance(300);
    // The others have received the survivor's vote, and elect without it.
    cluster.unplugged.insert(1);
    for _ in 0..3 {
        let (leader, epoch) = (cluster.leader(), cluster.nodes[&2].epoch());
        cluster.step(leader, Input::HandOver { to: None });
        cluster.advance(1_000);
        assert!((epoch + 1..100).contains(&cluster.nodes[&2].epoch()));
    }
    cluster.unplugged.clear();
    cluster.advance(30_000);
    assert_eq!(zxids(&cluster.nodes[&1].log), zxids(&survivor));
}

#[test]
fn empty_member_votes_after_the_leader_dies_during_its_snapshot() {
    let mut cluster = Cluster::all(3, 0);
    cluster.propose(5);
    cluster.kill(1);
    cluster.start_new([1]);
    loop {
        let (sid, input) = cluster.queue.pop_front().expect("a snapshot is sent");
        if matches!(input, Input::Installed { .. }) {
            break;
        }
        cluster.step(sid, input);
    }
    // The rest of the snapshot never arrives.
    let empty = cluster.node(1);
    (empty.base, empty.tree) = (Vec::new(), Vec::new());
    cluster.queue.clear();
    cluster.kill(3);
    cluster.advance(1_000);
    cluster.assert_same();
    assert_eq!(cluster.nodes[&1].tree.len(), 5);
}
