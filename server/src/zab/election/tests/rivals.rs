//! Votes from servers with another configuration.

use super::super::rival::Cause;
use super::data_loss::{LAGGING, NEWEST};
use super::*;

const FIRST: i64 = 0x1_0000_0000;
const RECOVERED: i64 = 100_001;

fn with(config: &Membership, vote: Notification) -> Notification {
    Notification {
        config: Bytes::from(config.to_string()),
        is_serving: vote.state != Role::Looking,
        ..vote
    }
}

fn only(sids: &[i64]) -> Membership {
    let mut config = ensemble(9, &[]);
    config
        .members
        .servers
        .retain(|sid, _| sids.contains(&sid.0));
    config
}

/// Returns members 1 to `leader`, which serve with everything up to `zxid`.
fn serving(config: &Membership, leader: i64, zxid: i64) -> Net {
    let candidacy = Candidacy {
        committed: Zxid(zxid),
        ..having(zxid, Zxid(zxid).epoch())
    };
    let mut net = Net::of(config, 1..=leader);
    for sid in 1..=leader {
        net.start(sid, candidacy);
    }
    net.pass(1_000);
    assert_eq!(net.leaders(), all(1..=leader, leader));
    for sid in 1..=leader {
        net.member(sid).serve(candidacy, &mut Vec::new());
    }
    net
}

fn cause(net: &Net, sid: i64) -> Option<Cause> {
    net.members[&sid].superseded().map(|it| it.cause)
}

#[test]
fn lost_members_stop_until_the_survivor_readmits_them() {
    let config = ensemble(3, &[]);
    let mut net = serving(&config, 2, NEWEST);
    for sid in [1, 2] {
        net.give(
            sid,
            3,
            &with(
                &only(&[3]),
                vote!(Role::Leading, leader: 3, zxid: LAGGING, round: 1, epoch: RECOVERED),
            ),
        );
        assert_eq!(net.decided[&sid], Decision::Superseded);
        net.start(sid, having(NEWEST, 1));
    }
    // Also while the survivor is down.
    net.pass(60_000);
    assert_eq!(net.leaders(), [(1, None), (2, None)]);
    assert_eq!(cause(&net, 1), Some(Cause::Lost));

    net.add(3, &config);
    net.start(3, having(Zxid::new(100_002, 1).0, 100_002));
    net.pass(1_000);
    assert_eq!(net.leaders(), all(1..=3, 3));
}

fn third_of_weight_0() -> Membership {
    let lines: String = (1..=3).map(|sid| format!("server.{sid}=h:1:2\n")).collect();
    membership(&format!("{lines}group.1=1:2:3\nweight.3=0\n"))
}

#[test]
fn empty_members_found_no_ensemble_beside_a_survivor_of_weight_0() {
    for role in [Role::Leading, Role::Looking] {
        let mut net = Net::of(&third_of_weight_0(), [1, 2]);
        let survivor = with(
            &only(&[3]),
            vote!(role, leader: 3, zxid: LAGGING, round: 1, epoch: RECOVERED),
        );
        for sid in [1, 2] {
            net.start(sid, having(0, 0));
            net.give(sid, 3, &survivor);
        }
        net.pass(60_000);
        assert_eq!(net.leaders(), [(1, None), (2, None)], "{role:?}");
        assert_eq!(net.vote_of(1).awaited, [ServerId(3)]);
    }
}

#[test]
fn newer_history_of_weight_0_does_not_block_a_candidate_with_data() {
    let mut net = Net::of(&third_of_weight_0(), [1, 2]);
    net.start(1, having(0, 0));
    net.start(2, having(LAGGING, 1));
    for sid in [1, 2] {
        let ahead = vote!(Role::Looking, leader: 3, zxid: LAGGING + 1, round: 1, epoch: 1);
        net.give(sid, 3, &with(&third_of_weight_0(), ahead));
    }
    net.pass(60_000);
    assert_eq!(net.leaders(), all(1..=2, 2));
}

#[test]
fn survivor_that_was_not_recovered_keeps_its_newer_writes() {
    let recovered = versioned(RECOVERED << 32, only(&[4, 5]));
    for (own, expected) in [(NEWEST, Some(Cause::NotRecovered)), (LAGGING, None)] {
        let mut net = Net::of(&versioned(FIRST, ensemble(5, &[])), [5]);
        net.start(5, having(own, 1));
        net.give(
            5,
            4,
            &with(
                &recovered,
                vote!(Role::Looking, leader: 4, zxid: LAGGING, round: 1, epoch: RECOVERED),
            ),
        );
        assert_eq!(cause(&net, 5), expected);
        assert_eq!(net.decided.contains_key(&5), expected.is_none());
    }
}

#[test]
fn ensemble_that_has_forgotten_a_reconfiguration_stops_serving() {
    let grown = versioned(LAGGING, ensemble(5, &[]));
    for (voters, leader) in [(1, 1), (3, 2)] {
        for (version, zxid, expected) in [
            (FIRST, FIRST, Decision::Reconfigured(grown.clone())),
            (FIRST, NEWEST, Decision::Superseded),
            (2 * FIRST, 2 * FIRST, Decision::Superseded),
        ] {
            let mut net = serving(&versioned(version, ensemble(voters, &[])), leader, zxid);
            net.give(
                1,
                4,
                &with(
                    &grown,
                    vote!(Role::Following, leader: 5, zxid: LAGGING, round: 1, epoch: 1),
                ),
            );
            assert_eq!(net.decided[&1], expected, "{voters} voters at {zxid:x}");
        }
    }
}

#[test]
fn diverged_history_does_not_outvote_the_ensemble_after_a_restart() {
    let grown = versioned(LAGGING, ensemble(5, &[]));
    let mut net = Net::of(&grown, 3..=5);
    net.add(1, &versioned(FIRST, ensemble(3, &[])));
    net.start(1, having(NEWEST + 1, 1));
    for sid in 3..=5 {
        net.start(sid, having(NEWEST, 1));
    }
    net.pass(1_000);
    assert_eq!(
        (net.leader(1), cause(&net, 1)),
        (None, Some(Cause::Diverged))
    );
}

#[test]
fn stray_server_stops_no_member() {
    let config = versioned(LAGGING, ensemble(3, &[]));
    let newer = |config| versioned((RECOVERED << 32) + 1, config);
    let foreign = membership("server.1=x:1:2\nserver.2=y:1:2\nserver.3=z:1:2");
    for (from, theirs, state, epoch) in [
        (9, newer(only(&[1, 2, 3, 9])), Role::Looking, RECOVERED),
        (9, newer(only(&[9])), Role::Leading, RECOVERED),
        (3, newer(foreign), Role::Leading, RECOVERED),
        // A backup was restored on this member alone.
        (3, config.clone(), Role::Looking, RECOVERED),
        // This member has lost its disk, and its configuration file lists only itself.
        (3, versioned(2 * FIRST, only(&[3])), Role::Leading, 2),
    ] {
        let mut net = serving(&config, 2, NEWEST);
        for sid in [1, 2] {
            net.give(
                sid,
                from,
                &with(
                    &theirs,
                    vote!(state, leader: from, zxid: NEWEST, round: 1, epoch: epoch),
                ),
            );
        }
        assert_eq!(net.leaders(), all(1..=2, 2), "{theirs}");
    }
}

#[test]
fn configuration_of_an_unknown_server_is_adopted_only_without_a_leader() {
    let newer = versioned(9 * FIRST + 1, only(&[1, 8, 9]));
    for running in [1, 2] {
        let mut net = Net::of(&versioned(FIRST, ensemble(3, &[])), 1..=running);
        for sid in 1..=running {
            net.start(sid, having(NEWEST, 1));
        }
        net.give(
            1,
            9,
            &with(
                &newer,
                vote!(Role::Looking, leader: 9, zxid: newer.version.0, round: 1, epoch: 9),
            ),
        );
        net.pass(DEFERRAL);
        assert_eq!(net.member(1).view.configs.committed == newer, running == 1);
    }
}

#[test]
fn follower_that_lags_behind_its_own_leader_keeps_serving() {
    let grown = versioned(NEWEST, ensemble(5, &[]));
    for state in [Role::Looking, Role::Following] {
        let mut net = serving(&versioned(FIRST, ensemble(3, &[])), 2, LAGGING);
        net.give(
            1,
            3,
            &with(
                &grown,
                vote!(state, leader: 2, zxid: LAGGING, round: 1, epoch: 1),
            ),
        );
        assert_eq!(net.leader(1), Some(2));
    }
}

#[test]
fn member_whose_files_are_older_than_its_history_adopts_the_configuration() {
    let grown = versioned(LAGGING, ensemble(5, &[]));
    let mut net = Net::of(&versioned(FIRST, ensemble(3, &[])), [1]);
    net.start(
        1,
        Candidacy {
            logged_config: grown.version,
            ..having(3 * FIRST, 3)
        },
    );
    net.give(
        1,
        3,
        &with(
            &grown,
            vote!(Role::Looking, leader: 3, zxid: NEWEST, round: 1, epoch: 1),
        ),
    );
    assert_eq!(net.decided[&1], Decision::Reconfigured(grown));
}

#[test]
fn survivor_that_loses_its_disk_does_not_release_the_lost_members() {
    let mut net = serving(&ensemble(3, &[]), 2, NEWEST);
    for epoch in [RECOVERED, 1] {
        net.give(
            1,
            3,
            &with(
                &only(&[3]),
                vote!(Role::Leading, leader: 3, zxid: 0, round: 1, epoch: epoch),
            ),
        );
        assert_eq!(cause(&net, 1), Some(Cause::Lost));
    }
}

#[test]
fn member_with_a_regenerated_file_adopts_no_earlier_membership() {
    let earlier = versioned(LAGGING, ensemble(5, &[]));
    let shrunk = Candidacy {
        logged_config: Zxid(NEWEST),
        ..having(NEWEST, 1)
    };
    for candidacy in [shrunk, having(NEWEST, 100_003)] {
        let mut net = Net::of(&only(&[4, 5]), [5]);
        net.start(5, candidacy);
        net.give(
            5,
            1,
            &with(
                &earlier,
                vote!(Role::Looking, leader: 1, zxid: LAGGING, round: 1, epoch: 1),
            ),
        );
        net.pass(2 * DEFERRAL);
        assert_eq!(net.decided.get(&5), None);
    }
}

#[test]
fn member_whose_last_epoch_never_began_merely_lags() {
    let grown = versioned(NEWEST, ensemble(5, &[]));
    let mut net = Net::of(&versioned(FIRST, ensemble(3, &[])), [1]);
    net.start(1, having(LAGGING, 5));
    net.give(
        1,
        3,
        &with(
            &grown,
            vote!(Role::Leading, leader: 3, zxid: NEWEST, round: 1, epoch: 6),
        ),
    );
    assert_eq!(net.decided[&1], Decision::Reconfigured(grown));
}

#[test]
fn empty_member_that_learns_that_it_was_the_only_voter_does_not_lead() {
    let mut net = Net::started(&ensemble(3, &[]), [3]);
    let removed = vote!(Role::Looking, leader: i64::MIN, zxid: NEWEST, round: 1, epoch: 1);
    net.give(3, 2, &with(&versioned(LAGGING, only(&[3])), removed));
    net.pass(60_000);
    assert_eq!(
        (net.leader(3), net.member(3).abstentions().len()),
        (None, 1)
    );
}
