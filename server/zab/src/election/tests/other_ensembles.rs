//! Votes from servers whose histories are unrelated to the member's.

use super::*;
use crate::election::vote::NO_DATABASE;
use crate::epoch::Epochs;
use crate::{Identity, Input, Packet, QuorumPeer, Recovered};

const OURS: EnsembleId = EnsembleId {
    restore_epoch: 0,
    number: 7,
};
const RESTORED: EnsembleId = EnsembleId {
    restore_epoch: 500,
    number: 8,
};

/// Starts server 1 of three, with committed client data in the ensemble `ensemble_id`.
fn first_with_data(ensemble_id: EnsembleId) -> Net {
    let mut net = Net::of(&ensemble(3, &[]), [1]);
    let candidacy = Candidacy {
        ensemble_id,
        client_data: ClientData::Committed,
        ..having(0x1_0000_0009, 1)
    };
    net.start(1, candidacy);
    net
}

/// Returns the vote of a server that serves under server 3.
fn serving(state: Role, ensemble_id: EnsembleId, client_data: ClientData) -> Notification {
    Notification {
        is_serving: true,
        ensemble_id,
        client_data,
        ..vote!(state, leader: 3, zxid: 0, round: 1, epoch: 501)
    }
}

fn give_foreign(net: &mut Net, from: i64, vote: &Notification) {
    net.step(1, |member, now, out| {
        member.receive_foreign(now, ServerId(from), vote, out)
    });
}

fn joins(net: &Net) -> bool {
    matches!(net.decided.get(&1), Some(Decision::Joins { .. }))
}

#[test]
fn member_with_data_ignores_the_leader_of_an_unused_ensemble() {
    for (client_data, follows) in [(ClientData::Never, false), (ClientData::Unknown, true)] {
        let mut net = first_with_data(OURS);
        for (from, state) in [(2, Role::Following), (3, Role::Leading)] {
            net.give(1, from, &serving(state, EnsembleId::NONE, client_data));
        }
        assert_eq!(net.leader(1), follows.then_some(3));
    }
}

#[test]
fn unused_leader_keeps_a_history_that_is_behind_the_data() {
    for (epoch, is_behind) in [(1, true), (3, false)] {
        let mut net = Net::of(&ensemble(3, &[]), [2, 3]);
        let unused = Candidacy {
            client_data: ClientData::Never,
            ..having(i64::from(epoch) << 32, epoch)
        };
        net.start(2, unused);
        net.start(3, unused);
        net.pass(5_000);
        assert_eq!(net.leader(3), Some(3));
        let with_data = Notification {
            ensemble_id: OURS,
            client_data: ClientData::Committed,
            ..vote!(Role::Looking, leader: 1, zxid: 0x2_0000_0002, round: 3, epoch: 2)
        };
        net.give(3, 1, &with_data);
        match net.decided.get(&3) {
            Some(Decision::StepsDown) => assert!(is_behind),
            Some(Decision::Outranked) => assert!(!is_behind),
            other => panic!("the leader has decided {other:?}"),
        }
    }
}

#[test]
fn member_with_data_leaves_only_for_a_later_restore_or_from_a_single_server() {
    let other = EnsembleId { number: 9, ..OURS };
    for (own, theirs, client_data, leaves) in [
        (OURS, RESTORED, ClientData::Committed, true),
        (OURS, RESTORED, ClientData::Never, false),
        (OURS, other, ClientData::Committed, false),
        (OURS, other, ClientData::Unknown, false),
        (RESTORED, other, ClientData::Committed, false),
        (
            EnsembleId::SINGLE_SERVER,
            other,
            ClientData::Committed,
            true,
        ),
        (EnsembleId::SINGLE_SERVER, other, ClientData::Never, false),
    ] {
        let mut net = first_with_data(own);
        for (from, state) in [(2, Role::Following), (3, Role::Leading)] {
            give_foreign(&mut net, from, &serving(state, theirs, client_data));
        }
        assert_eq!(joins(&net), leaves, "{own} for {theirs}, {client_data:?}");
    }
}

#[test]
fn member_that_crashed_after_leaving_its_ensemble_joins_again() {
    let mut net = first_with_data(EnsembleId { number: 9, ..OURS });
    net.member(1).view.candidacy.has_left = true;
    for (from, state) in [(2, Role::Following), (3, Role::Leading)] {
        give_foreign(&mut net, from, &serving(state, OURS, ClientData::Committed));
    }
    assert!(joins(&net));
}

#[test]
fn follower_without_an_id_counts_for_its_foreign_leader() {
    let leader = serving(Role::Leading, RESTORED, ClientData::Committed);
    let apache = Notification {
        features: Features::default(),
        ..vote!(Role::Following, leader: 3, zxid: 0, round: 1, epoch: 501)
    };

    let mut net = first_with_data(OURS);
    net.give(1, 2, &apache);
    give_foreign(&mut net, 3, &leader);
    assert!(joins(&net));

    let mut net = first_with_data(OURS);
    give_foreign(&mut net, 3, &leader);
    assert!(!joins(&net));
    net.give(1, 2, &apache);
    assert!(joins(&net));
}

/// Returns the candidacy of a member that starts from a backup in `snapshot.0`.
fn copy() -> Candidacy {
    Candidacy {
        ensemble_id: EnsembleId::copied_from(1),
        client_data: ClientData::Committed,
        has_served: false,
        ..having(0, 0)
    }
}

/// Starts servers 1 and 2 of three from one backup, and applies `events` to each. Returns whether they
/// then elect a leader.
fn copies_elect_after(events: impl Fn(&mut Net, i64)) -> bool {
    let mut net = Net::of(&ensemble(3, &[]), [1, 2]);
    for sid in [1, 2] {
        net.start(sid, copy());
        events(&mut net, sid);
    }
    net.pass(600_000);
    net.leader(1).or(net.leader(2)).is_some()
}

/// Gives a member one vote of a server of another ensemble, which has reached `epoch`.
fn hear_survivor(net: &mut Net, to: i64, from: i64, epoch: i64, config: &Membership) {
    let vote = Notification {
        ensemble_id: OURS,
        config: Bytes::from(config.to_string()),
        ..vote!(Role::Looking, leader: from, zxid: epoch << 32, round: 1, epoch: epoch)
    };
    net.step(to, |member, now, out| {
        member.receive_foreign(now, ServerId(from), &vote, out)
    });
}

/// Returns the membership after a reconfiguration that has replaced server 3 by server 4.
fn third_replaced() -> Membership {
    let mut config = versioned(0x1_0000_0005, ensemble(4, &[]));
    config.members.servers.remove(&ServerId(3));
    config
}

#[test]
fn one_vote_with_a_foreign_history_makes_the_copies_of_a_backup_wait() {
    for (sender, config) in [
        (3, ensemble(3, &[])),
        (3, versioned(0x1_0000_0005, ensemble(3, &[]))),
        (4, third_replaced()),
    ] {
        for (epoch, restarts_election) in [(0, false), (0, true), (1, false), (1, true)] {
            let elects = copies_elect_after(|net, sid| {
                hear_survivor(net, sid, sender, epoch, &config);
                if restarts_election {
                    net.start(sid, copy());
                }
            });
            assert_eq!(elects, epoch == 0, "{restarts_election}, {config}");
        }
    }
}

#[test]
fn copies_of_a_backup_act_on_the_newest_vote_of_a_survivor() {
    let empty = vote!(Role::Looking, leader: 3, zxid: NO_DATABASE.0, round: 1, epoch: 0);
    let config = ensemble(3, &[]);
    assert!(copies_elect_after(|net, sid| {
        hear_survivor(net, sid, 3, 1, &config);
        net.give(sid, 3, &empty);
    }));
    assert!(!copies_elect_after(|net, sid| {
        net.give(sid, 3, &empty);
        hear_survivor(net, sid, 3, 1, &config);
    }));
}

#[test]
fn copies_of_a_backup_do_not_wait_for_a_former_voter() {
    assert!(copies_elect_after(|net, sid| {
        hear_survivor(net, sid, 3, 1, &ensemble(3, &[]));
        // A failed delivery to a former voter would end its record.
        net.queue.clear();
        hear_survivor(net, sid, 4, 0, &third_replaced());
    }));
}

/// Returns server 1 of three, with committed client data.
fn peer_with_data() -> QuorumPeer {
    let recovered = Recovered {
        epochs: Epochs {
            accepted: 1,
            current: 1,
        },
        identity: Identity {
            id: OURS,
            epoch: 1,
            ..Identity::default()
        },
        last_zxid: Zxid::new(1, 9),
        recent: Vec::new(),
        committed: ensemble(3, &[]),
        proposed: None,
        stored: None,
        declared_new: false,
        was_standalone: false,
        was_member: false,
        logged_config: Zxid(0),
        has_client_data: true,
    };
    QuorumPeer::new(settings(1), recovered, 0, 0)
}

#[test]
fn member_with_data_refuses_an_unused_leader() {
    for (is_unused, role) in [(true, Role::Looking), (false, Role::Following)] {
        let mut peer = peer_with_data();
        let mut out = Vec::new();
        peer.turn_to(ServerId(3), "other servers have relayed its vote");
        peer.step(0, Input::Wake, &mut out);
        let Some(Output::Connect { link, .. }) = out.pop() else {
            panic!("no connection to the leader");
        };
        peer.step(0, Input::Connected { link }, &mut out);
        let packet = Packet::LeaderInfo {
            epoch: 5,
            features: Features::ALL,
            ensemble_id: EnsembleId::NONE,
            is_unused,
        };
        peer.step(0, Input::Received { link, packet }, &mut out);
        assert_eq!(peer.role(), role);
    }
}
