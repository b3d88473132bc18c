//! Members whose history has bypassed a reconfiguration, and members that only seem to have.

use super::*;

/// Has servers 1 and 2 of five lose their disks, and found an ensemble of the first three.
fn found_rival(op: &mut Operator) {
    deploy_and_grow(op);
    op.partition(&[1, 2], &[3, 4, 5]);
    op.replace_disks(&[1, 2]);
    op.boot(&[1, 2]);
}

/// Has servers 1 and 2 of five serve as two of three, with a newer version than that of the five.
fn regenerate_rival(op: &mut Operator) {
    op.partition(&[1, 2], &[3, 4, 5]);
    op.reset_members(&[1, 2], &voters(THREE));
    op.start(&[1, 2]);
    op.write_to_rival(1);
    op.write(3);
}

/// Restarts all five servers, so that the rivals vote before the others have a quorum.
fn restart_with_rivals(op: &mut Operator) {
    op.stop(FIVE);
    op.heal();
    op.boot(THREE);
    op.start(FIVE);
}

#[test]
fn rival_without_writes_rejoins() {
    play(RECONFIG, |op| {
        found_rival(op);
        op.heal();
        op.expect_service(FIVE);
    });
}

#[test]
fn wiped_founder_rejoins_the_ensemble_that_grew_from_it() {
    play(RECONFIG, |op| {
        op.deploy(&[1]);
        grow(op, &[2, 3], THREE);
        op.partition(&[1], &[2, 3]);
        op.replace_disks(&[1]);
        op.boot(&[1]);
        op.write(2);
        op.heal();
        op.expect_service(THREE);
    });
}

#[test]
fn members_with_old_files_rejoin_although_they_serve() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let old = stored(op, 1);
        grow(op, &[4, 5], FIVE);
        op.partition(&[1, 2], &[3, 4, 5]);
        op.reset_members(&[1, 2], &old);
        op.boot(&[1, 2]);
        op.heal();
        op.expect_service(FIVE);
    });
}

/// With a transaction, the rival is another ensemble, and keeps serving (spec: election, section 10.4).
#[test]
fn rival_with_more_writes_wins_no_election() {
    play(RECONFIG, |op| {
        found_rival(op);
        for _ in 0..4 {
            op.write_to_rival(1);
        }
        restart_with_rivals(op);
        op.write(3);
        for host in 3..=5 {
            op.expect_last_copy(host);
        }
    });
}

#[test]
fn rival_with_a_later_epoch_wins_no_election() {
    play(RECONFIG, |op| {
        found_rival(op);
        op.stop(&[1, 2]);
        op.boot(&[1, 2]);
        restart_with_rivals(op);
        op.expect_service(FIVE);
    });
}

#[test]
fn rival_is_not_misled_by_a_vote_for_itself() {
    play(RECONFIG, |op| {
        found_rival(op);
        op.stop(&[1, 2]);
        op.boot(&[1, 2]);
        op.stop(FIVE);
        op.heal();
        op.boot(&[1, 3]);
        op.boot(&[2]);
        op.start(FIVE);
        op.expect_service(&[3, 4, 5]);
    });
}

#[test]
fn rival_with_a_newer_version_stops_serving() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        regenerate_rival(op);
        op.heal();
        op.expect_service(&[3, 4, 5]);
    });
}

#[test]
fn rival_stays_stopped_while_the_ensemble_has_no_leader() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        regenerate_rival(op);
        op.heal();
        op.partition(&[1, 2], &[4, 5]);
        op.pass(SECOND);
        op.stop(&[4, 5]);
        op.expect_no_loss();
    });
}

#[test]
fn rival_does_not_pass_for_recovered_after_a_restore() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        let backup = op.back_up(3);
        op.restore(FIVE, &backup);
        op.boot(FIVE);
        regenerate_rival(op);
        op.heal();
        op.expect_no_outage(&[3, 4, 5]);
    });
}

#[test]
fn member_with_a_replaced_configuration_joins() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        op.stop(FIVE);
        op.edit_members(&[1, 2], &voters(THREE));
        op.boot(&[1, 2]);
        op.start(&[3]);
        op.expect_no_outage(&[1, 2]);
        op.expect_service(THREE);
    });
}

#[test]
fn member_that_missed_a_change_joins_after_each_restore() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let backup = op.back_up(3);
        for (joining, all) in [(4, FOUR), (5, FIVE)] {
            op.stop(&[1]);
            grow(op, &[joining], all);
            op.restore(all, &backup);
            op.partition(&[1], &[3]);
            op.boot(&[2, 3]);
            op.boot(&[1]);
            op.heal();
            op.expect_service(THREE);
            op.start(all);
            op.expect_service(all);
        }
    });
}

#[test]
fn member_with_old_configuration_files_joins() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let old = stored(op, 1);
        grow(op, &[4, 5], FIVE);
        op.reset_members(&[1], &old);
        op.start(&[1]);
        op.expect_service(FIVE);
    });
}

#[test]
fn member_that_missed_the_commit_of_a_change_joins() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        op.propose(5, &voters(&[1, 3, 4, 5]));
        op.wait_until(|op| has_pending_change(op, 1));
        op.partition(&[1], &[2, 3, 4, 5]);
        op.pass(15 * SECOND);
        op.heal();
        op.write(1);
    });
}

#[test]
fn versions_stop_no_member_without_reconfig_enabled() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.reset_members(&[1], &edited(THREE, "version=0", "version=100000000"));
        op.edit_members(&[2, 3], &edited(FOUR, "version=0", "version=100000001"));
        op.reset_members(&[4], &voters(FOUR));
        op.initialize(4);
        op.boot(&[2, 3, 4]);
        op.start(&[1]);
        op.expect_service(FOUR);
    });
}

#[test]
fn deposed_leader_with_the_same_members_stops_no_member() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        grow(op, &[4], FOUR);
        op.reconfigure(3, &voters(THREE));
        op.stop(&[4]);
        op.stall(3, 9 * SECOND);
        op.pass(SECOND);
        op.partition(&[1, 2], &[3]);
        op.reset_members(&[1, 2], &voters(THREE));
        op.boot(&[1, 2]);
        op.heal();
        op.expect_no_outage(&[1, 2]);
    });
}

#[test]
fn member_with_files_from_before_an_edit_joins() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let old = stored(op, 1);
        op.edit_members(THREE, &with_observer());
        op.start(THREE);
        op.expect_service(THREE);
        op.reset_members(&[1], &old);
        op.start(&[1]);
        op.expect_service(THREE);
    });
}

#[test]
fn server_that_was_tried_out_alone_joins() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        op.reset_members(&[6], &voters(&[6]));
        op.start(&[6]);
        for _ in 0..4 {
            op.write_to_rival(6);
        }
        op.reset_members(&[6], &voters(&[1, 2, 3, 4, 5, 6]));
        op.start(&[6]);
        op.expect_service(&[1, 2, 3, 4, 5, 6]);
    });
}

#[test]
fn leader_whose_epoch_never_began_joins() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.propose(3, &with_observer());
        op.partition(&[3], &[1, 2]);
        op.wait_until(|op| op.epochs(2).current == 2);
        op.stop(THREE);
        op.heal();
        op.boot(&[1, 3]);
        op.start(&[2]);
        op.write(2);
    });
}

#[test]
fn member_that_missed_a_change_joins_after_a_restore_in_the_next_epoch() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let backup = op.back_up(3);
        op.stop(&[1]);
        grow(op, &[4], FOUR);
        op.restore_in_epoch(FOUR, &backup, 2);
        op.boot(&[2, 3, 4]);
        op.start(&[1]);
        op.expect_service(FOUR);
    });
}

#[test]
fn member_that_starts_with_only_its_own_line_stops() {
    play(READ_ONLY, |op| {
        op.deploy(THREE);
        op.reset_members(&[1], &voters(&[1]));
        op.write(3);
        op.start(&[1]);
        op.expect_no_outage(&[2, 3]);
        op.stop(&[2, 3]);
        op.start(&[2, 3]);
        op.expect_service(&[2, 3]);
    });
}
