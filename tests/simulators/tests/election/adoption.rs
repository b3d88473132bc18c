//! Which configurations a member adopts from votes, and when.

use super::*;

/// Deploys four servers, and removes the last.
fn deploy_and_shrink(op: &mut Operator) {
    op.deploy(FOUR);
    op.reconfigure(1, &voters(THREE));
    op.stop(&[4]);
    op.expect_service(THREE);
}

/// The operator rehearses a recovery on a removed server, which can still reach server 1.
#[test]
fn stray_server_captures_no_member_during_an_election() {
    play(RECONFIG, |op| {
        deploy_and_shrink(op);
        op.stop(THREE);
        op.recover_only(&[4], &[1, 4]);
        op.start(&[1, 4]);
        op.pass(SECOND);
        op.start(THREE);
        op.expect_service(THREE);
    });
}

#[test]
fn lagging_member_joins_promptly() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        grow(op, &[4, 5], FIVE);
        op.start(&[1]);
        op.expect_service_within(3 * SECOND, FIVE);
    });
}

#[test]
fn member_joins_regenerated_ones_promptly() {
    play(RECONFIG, |op| {
        deploy_and_shrink(op);
        op.stop(THREE);
        op.reset_members(&[1, 2], &voters(THREE));
        op.boot(&[1, 2]);
        op.start(&[3]);
        op.expect_service_within(3 * SECOND, THREE);
    });
}

#[test]
fn regenerated_members_learn_from_an_added_one() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        op.reset_members(&[1, 2], &voters(THREE));
        op.write(3);
        op.stop(FIVE);
        op.start(&[1, 4]);
        op.pass(SECOND);
        op.start(&[2]);
        op.expect_service(&[1, 2, 4]);
    });
}

#[test]
fn empty_members_learn_from_an_added_one() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.remove_data(1);
        grow(op, &[4, 5], FIVE);
        op.replace_disks(&[2]);
        op.stop(FIVE);
        op.partition(&[2], &[4]);
        op.start(&[1, 4]);
        op.pass(SECOND);
        op.start(&[2]);
        op.expect_no_loss();
    });
}

#[test]
fn slow_follower_keeps_serving_during_a_change() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        op.stall(1, 2 * SECOND);
        op.reconfigure(5, &voters(&[1, 3, 4, 5]));
        op.stop(&[3]);
        op.start(&[3]);
        op.expect_no_outage(&[1]);
    });
}

#[test]
fn regenerated_member_ignores_removed_ones() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        op.stop(&[1, 2]);
        op.reconfigure(5, &voters(&[3, 4, 5]));
        op.reset_members(&[5], &voters(&[3, 4, 5]));
        op.write(4);
        op.stop(FIVE);
        op.start(&[1, 2, 5]);
        op.expect_no_loss();
    });
}

#[test]
fn regenerated_survivor_ignores_lost_members() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        op.stop(FIVE);
        op.recover(&[4, 5]);
        op.reset_members(&[4, 5], &voters(&[4, 5]));
        op.boot(&[1, 5]);
        op.start(&[4]);
        op.expect_service(&[4, 5]);
    });
}

#[test]
fn regenerated_member_leads_one_with_an_older_version() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        grow(op, &[4], FOUR);
        op.reconfigure(3, &voters(THREE));
        op.stop(FOUR);
        op.reset_members(&[3], &voters(THREE));
        op.start(&[1, 3]);
        op.expect_service(&[1, 3]);
    });
}

#[test]
fn member_regenerated_for_a_failed_change_joins() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.propose(3, &voters(&[2, 3]));
        op.partition(&[3], &[1, 2]);
        op.pass(100 * MILLI);
        // Lines that equal the proposal would keep the stored version.
        op.regenerate(&[3], &edited(&[2, 3], "m3:2181", "m3:2182"));
        op.expect_service(&[1, 2]);
        op.heal();
        op.start(&[3]);
        op.expect_service(THREE);
    });
}
