//! Dynamic reconfiguration.

use super::*;

/// Apache ZooKeeper ignores the votes of members whose configuration version is newer than its own.
#[test]
fn member_without_reconfig_does_not_adopt_the_initial_version() {
    let mut cluster = Cluster::new(3, 0);
    for sid in 1..=3 {
        cluster.reconfig = sid == 3;
        cluster.start_new([sid]);
    }
    cluster.advance(500);
    assert_eq!(cluster.leader(), 3);
    assert_ne!(cluster.nodes[&3].membership().0.version, Zxid(0));
    assert_eq!(cluster.nodes[&1].membership().0.version, Zxid(0));
}

/// Each member has a wildcard address in its own entry, which other members would resolve to
/// themselves.
#[test]
fn configuration_with_a_wildcard_address_stays_local() {
    let mut cluster = Cluster::new(3, 0);
    cluster.reconfig = true;
    for sid in 1..=3 {
        let own = text("vvv").replace(&format!("=h{sid}:"), "=0.0.0.0:");
        cluster.members = (own + "version=0").parse().unwrap();
        cluster.start_new([sid]);
    }
    cluster.advance(500);
    cluster.propose(2);
    for (sid, node) in &cluster.nodes {
        let (committed, _) = node.membership();
        assert_eq!(committed.version, Zxid(0));
        let hidden: Vec<_> = committed.members.hidden().collect();
        assert_eq!(hidden, [ServerId(*sid)]);
    }
}

#[test]
fn reconfiguration_needs_no_election() {
    let mut cluster = Cluster::reconfigurable();
    let epoch = cluster.nodes[&3].epoch();
    let version = cluster.nodes[&1].membership().0.version;
    assert_eq!(version, Zxid::new(epoch, 0));
    cluster.members = config("vvvvv", Zxid(0));
    cluster.start_new(4..=5);
    cluster.advance(300);
    cluster.propose(2);
    cluster.assert_same();
    let votes = cluster.votes;
    for roles in [
        "vvvvv", "vvvvo", "vvvvv", "--vvv", "ovvvv", "vv-v-", "---v-", "vvvvv",
    ] {
        let version = cluster.reconfigure(roles);
        cluster.propose(3);
        for (sid, node) in &cluster.nodes {
            let (committed, proposed) = node.membership();
            let known = (committed.version, proposed);
            assert_eq!(known, (version, None), "{roles} at {sid}");
        }
        let leader = ServerId(cluster.leader());
        assert!(cluster.nodes[&4].committed.is_voter(leader), "{roles}");
        cluster.assert_same();
    }
    assert_eq!(cluster.votes, votes, "no election was needed");
}

#[test]
fn leader_steps_down_for_a_new_quorum_port_but_not_for_a_new_election_port() {
    for (ports, stays) in [(":2888:3999:", true), (":2999:3888:", false)] {
        let mut cluster = Cluster::reconfigurable();
        let epoch = cluster.nodes[&3].epoch();
        let version = cluster.reconfigure_to(&text("vvv").replace(":2888:3888:", ports));
        cluster.propose(2);
        cluster.assert_same();
        assert_eq!(cluster.nodes[&1].membership().0.version, version);
        assert_eq!(cluster.leader() == 3, stays, "{ports}");
        assert_eq!(cluster.nodes[&3].epoch() == epoch, stays, "{ports}");
    }
}

/// Otherwise it would reject an immediate `reconfig` for the lack of a quorum.
#[test]
fn leader_knows_its_followers_before_it_serves() {
    let cluster = Cluster::without_the_first(1, &entries(1, 1..=3));
    let events = &cluster.nodes[&cluster.leader()].events[..];
    assert!(
        matches!(events, [Output::LearnerJoined { .. }, Output::Lead { .. }]),
        "{events:?}"
    );
}

#[test]
fn reconfiguration_needs_a_quorum_of_both_configurations() {
    let mut cluster = Cluster::reconfigurable();
    let before = cluster.nodes[&3].peer().applied();
    // Only one of the new voters is running.
    let change = cluster.reconfigure("--vvv");
    cluster.propose(2);
    assert_eq!(cluster.nodes[&3].peer().applied(), before);
    assert!(cluster.nodes[&1].proposed.is_some());
    // The members that have logged it commit it once enough new voters are running.
    let node = cluster.kill(3);
    cluster.advance(1000);
    cluster.revive(3, node);
    cluster.members = config("vvvvv", Zxid(0));
    cluster.start_new([4]);
    cluster.advance(3000);
    assert!(
        !cluster.nodes[&3].is_serving(),
        "server 4 may have lost its data"
    );
    cluster.start(5, (1, 1), Vec::new());
    cluster.advance(3000);
    let (committed, proposed) = cluster.nodes[&3].membership();
    assert_eq!((committed.version, proposed), (change, None));
    assert!(cluster.leader() >= 3);
    cluster.propose(2);
    cluster.assert_same();
}

#[test]
fn reconfiguration_that_reached_no_follower_is_discarded() {
    let mut cluster = Cluster::reconfigurable();
    cluster.propose(2);
    let others = [1, 2].map(|sid| (sid, cluster.kill(sid)));
    cluster.queue.retain(|(sid, _)| *sid != 3);
    cluster.reconfigure("--vvv");
    let node = cluster.kill(3);
    assert!(node.proposed.is_some());
    cluster.run();
    for (sid, node) in others {
        cluster.revive(sid, node);
    }
    cluster.advance(1000);
    cluster.propose(2);
    cluster.revive(3, node);
    cluster.advance(1000);
    cluster.assert_same();
    assert!(cluster.nodes[&3].membership().1.is_none());
}

/// The leader alone committed a reconfiguration, then lost power before it sent the commit and
/// before its next proposals were durable locally.
#[test]
fn joiner_leads_if_the_joiners_are_ahead_of_all_old_members() {
    let change = change(Zxid::new(1, 1), &text("vvvvv"));
    let newer = [vec![change.clone()], entries(1, 2..=4)].concat();
    for (committed, behind) in [("v", vec![1]), ("vooov", vec![1, 5]), ("vv", vec![1, 2])] {
        let mut cluster = Cluster::new(1, 0);
        cluster.reconfig = true;
        for sid in 1..=5 {
            let log = if behind.contains(&sid) {
                vec![change.clone()]
            } else {
                newer.clone()
            };
            let old = config(committed, Zxid::new(1, 0));
            let members = (old, Some(config("vvvvv", change.zxid)));
            cluster.start_with(sid, (1, 1), (Vec::new(), log), members);
        }
        cluster.advance(1000);
        assert!(!behind.contains(&cluster.leader()), "{committed}");
        let version = cluster.nodes[&1].committed.version;
        assert_eq!(version, change.zxid, "{committed}");
        cluster.propose(2);
        cluster.assert_same();
        assert_eq!(cluster.nodes[&1].tree.len(), 6);
    }
}

/// Any three voters elect server 3, which needs both 2 and 4. Each of those times out on it while
/// the other is absent.
#[test]
fn leader_avoidance_does_not_livelock() {
    let change = change(Zxid::new(1, 1), &text("ovov"));
    for late in (0..4_000).step_by(250) {
        let mut cluster = Cluster::new(4, 0);
        cluster.reconfig = true;
        let old = || config("vvvv", Zxid::new(1, 0));
        let members = (old(), Some(config("ovov", change.zxid)));
        cluster.start_with(3, (1, 1), (Vec::new(), vec![change.clone()]), members);
        for (sid, pause) in [(1, 0), (2, late), (4, 30_000)] {
            cluster.start_with(sid, (1, 1), Default::default(), (old(), None));
            cluster.advance(pause);
        }
        assert!(cluster.nodes.values().all(Node::is_serving), "{late}");
    }
}

/// This happens when the data is lost but the configuration files survive.
#[test]
fn proposed_configuration_of_a_future_epoch_is_committed() {
    let mut cluster = Cluster::new(2, 0);
    cluster.reconfig = true;
    let next = config("vvv", Zxid::new(2, 0));
    for sid in 1..=2 {
        let members = (config("vv", Zxid::new(1, 0)), Some(next.clone()));
        cluster.start_with(sid, (0, 0), Default::default(), members);
    }
    cluster.advance(1000);
    cluster.start_with(3, (0, 0), Default::default(), (next.clone(), None));
    cluster.advance(1000);
    for node in cluster.nodes.values() {
        assert_eq!(node.membership(), (next.clone(), None));
    }
    cluster.propose(2);
    cluster.assert_same();
}

/// This happens during a rolling restart that turns on `reconfigEnabled`.
#[test]
fn leader_without_reconfig_is_followed() {
    let mut cluster = Cluster::reconfigurable();
    let [follower, ..] = [1, 2, 3].map(|sid| cluster.kill(sid));
    assert_ne!(follower.committed.version, Zxid(0));
    cluster.queue.clear();
    cluster.reconfig = false;
    cluster.revive(1, follower);
    cluster.start(3, (1, 1), Vec::new());
    cluster.advance(1000);
    assert_eq!(cluster.leader(), 3);
    cluster.propose(2);
    cluster.assert_same();
}

#[test]
fn removed_observer_follows_without_a_vote() {
    let mut cluster = Cluster::new(3, 1);
    cluster.reconfig = true;
    cluster.start_new([1, 2, 4]);
    cluster.advance(300);
    let role = |cluster: &Cluster| cluster.nodes[&4].role();
    assert_eq!(role(&cluster), Role::Observing);
    cluster.reconfigure("vvv-");
    cluster.advance(300);
    assert_eq!(role(&cluster), Role::Following);
    cluster.reconfigure("vvvv");
    cluster.propose(2);
    cluster.assert_same();
}

#[test]
fn non_member_does_not_force_a_new_epoch() {
    let mut cluster = Cluster::reconfigurable();
    let epoch = cluster.nodes[&cluster.leader()].epoch();
    cluster.start(4, (9, 0), Vec::new());
    cluster.advance(10_000);
    assert_eq!(cluster.nodes[&cluster.leader()].epoch(), epoch);
    assert!(!cluster.nodes[&4].serves);
    cluster.reconfigure("vvvo");
    cluster.advance(10_000);
    cluster.propose(2);
    cluster.assert_same();
    assert!(cluster.nodes[&4].epoch() > 9);
}

/// Member 2 has logged a reconfiguration, has not received its commit, and is sent a snapshot.
#[test]
fn snapshot_installs_its_configuration() {
    let mut cluster = Cluster::reconfigurable();
    let old = cluster.nodes[&2].committed.clone();
    cluster.members = config("vvvvv", Zxid(0));
    cluster.start_new(4..=5);
    cluster.advance(300);
    let stale = cluster.kill(1);
    cluster.reconfigure("--vvv");
    let mut node = cluster.kill(2);
    node.proposed = Some(std::mem::replace(&mut node.committed, old.clone()));
    for _ in 0..6 {
        cluster.propose(100);
    }
    // The leader has only a snapshot and no log.
    let leader = cluster.leader();
    let log = std::mem::take(&mut cluster.node(leader).log);
    cluster.node(leader).base.extend(log);
    let epochs = (node.epochs.accepted, node.epochs.current);
    let members = (node.committed, node.proposed);
    cluster.start_with(2, epochs, (node.base, node.log), members);
    cluster.queue.clear();
    cluster.step(2, Input::Wake);
    // Member 2 reconnects to its known leader without receiving any votes.
    cluster.node(2).turn_to(leader, "a snapshot is needed");
    cluster.queue.push_back((2, Input::Wake));
    let mut over = false;
    while !over {
        let (sid, input) = cluster.queue.pop_front().expect("a snapshot is sent");
        over = sid == 2 && matches!(input, Input::Installed { .. });
        // Like Apache ZooKeeper, the leader sends its configuration only in the snapshot.
        if !matches!(
            &input,
            Input::Received {
                packet: Packet::Members { .. },
                ..
            }
        ) {
            cluster.step(sid, input);
        }
    }
    let node = cluster.kill(2);
    assert_eq!(node.committed, old, "NEWLEADER was not reached");
    assert_eq!(node.all(), cluster.nodes[&leader].all());
    for sid in 3..=5 {
        cluster.kill(sid);
    }
    cluster.queue.clear();
    cluster.revive(1, stale);
    cluster.revive(2, node);
    cluster.advance(30_000);
    let is_led = cluster.nodes.values().any(Node::is_active_leader);
    assert!(!is_led, "the new configuration may be active elsewhere");
}
