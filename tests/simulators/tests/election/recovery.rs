//! Lost members and survivors after `recover`.

use super::*;

/// Recovers the survivors behind a partition, while the others keep serving.
fn split(op: &mut Operator, lost: &[usize], survivors: &[usize]) {
    op.partition(lost, survivors);
    op.recover(survivors);
    op.start(survivors);
    op.write(survivors[0]);
    op.write_to_rival(lost[0]);
}

/// Stops five servers, of which only 1, 2 and 5 have the last write.
fn stop_with_3_and_4_behind(op: &mut Operator) {
    op.deploy(FIVE);
    op.stop(&[3, 4]);
    op.write(5);
    op.stop(FIVE);
}

/// Recovers servers 1 to 3, of which the last is two epochs ahead, and writes without it.
fn serve_without_the_newest_survivor(op: &mut Operator) {
    op.deploy(FIVE);
    for _ in 0..2 {
        op.stop(FIVE);
        op.boot(&[3, 4, 5]);
    }
    op.stop(FIVE);
    op.recover(THREE);
    op.start(&[1, 2]);
    op.expect_service(&[1, 2]);
}

#[test]
fn late_survivor_does_not_outvote_new_writes() {
    play(STATIC, |op| {
        serve_without_the_newest_survivor(op);
        op.stop(&[1, 2]);
        op.start(THREE);
        op.expect_service(THREE);
    });
}

#[test]
fn late_survivor_with_a_newer_version_joins() {
    play(RECONFIG, |op| {
        serve_without_the_newest_survivor(op);
        op.start(&[3]);
        op.expect_service(THREE);
    });
}

#[test]
fn lost_majority_stops_serving() {
    play(STATIC, |op| {
        op.deploy(THREE);
        split(op, &[1, 2], &[3]);
        op.heal();
        op.expect_service(&[3]);
    });
}

#[test]
fn survivor_is_recognized_by_a_wildcard_address() {
    play(STATIC, |op| {
        op.deploy(THREE);
        split(op, &[1, 2], &[3]);
        op.edit_members(&[3], &edited(&[3], "=m3", "=0.0.0.0"));
        op.start(&[3]);
        op.heal();
        op.write(3);
        op.expect_service(&[3]);
    });
}

#[test]
fn lost_majority_stays_stopped_if_the_survivor_is_wiped() {
    play(STATIC, |op| {
        op.deploy(THREE);
        split(op, &[1, 2], &[3]);
        op.heal();
        op.pass(SECOND);
        op.replace_disks(&[3]);
        op.start(&[3]);
        op.expect_no_rival();
    });
}

#[test]
fn lost_majority_follows_survivors_that_have_moved() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        split(op, THREE, &[4, 5]);
        op.reconfigure(4, &edited(&[4, 5], "m5", "moved"));
        op.heal();
        op.expect_service(FIVE);
    });
}

#[test]
fn lost_member_adopts_a_version_that_is_assigned_later() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        op.stop(FIVE);
        op.recover(&[4, 5]);
        op.reset_members(&[4, 5], &voters(&[4, 5]));
        op.start(&[1, 4]);
        op.pass(SECOND);
        op.start(&[5]);
        op.expect_service(&[1, 4, 5]);
    });
}

#[test]
fn lost_member_relays_the_recovery() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        split(op, FOUR, &[5]);
        op.heal();
        op.partition(&[2, 3, 4], &[5]);
        op.expect_service(&[1, 5]);
    });
}

/// Server 1 has adopted the survivor's configuration, but not yet its epoch, when it receives the
/// votes of the other lost members, which still serve.
#[test]
fn lost_member_keeps_following_a_regenerated_survivor() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        op.partition(FOUR, &[5]);
        op.recover(&[5]);
        op.reset_members(&[5], &voters(&[5]));
        op.start(&[5]);
        op.write(5);
        op.heal();
        op.partition(&[2, 3, 4], &[5]);
        op.wait_until(|op| stored(op, 1) == stored(op, 5));
        op.partition(&[1], &[5]);
        op.pass(100 * MILLI);
        op.stop(&[1]);
        op.start(&[1]);
        op.pass(SECOND);
        op.stop(&[2, 3, 4]);
        op.heal();
        op.expect_service(&[1, 5]);
    });
}

#[test]
fn lost_member_does_not_stop_an_empty_survivor() {
    play(RECONFIG, |op| {
        deploy_and_grow(op);
        split(op, THREE, &[4, 5]);
        op.remove_data(4);
        op.stop(&[5]);
        op.heal();
        op.partition(&[5], THREE);
        op.partition(&[4], &[2, 3]);
        op.boot(&[4]);
        op.stop(THREE);
        op.start(&[5]);
        op.expect_service(&[4, 5]);
    });
}

#[test]
fn wiped_survivor_does_not_erase_the_lost_members() {
    // With ids, the rule `keep-data` protects server 1 too.
    for without_id in [&[], THREE] {
        play(RECONFIG, |op| {
            op.deploy(THREE);
            op.stop(THREE);
            op.remove_ensemble_id(without_id);
            op.recover(&[3]);
            op.remove_data(3);
            op.boot(&[1]);
            op.start(&[3]);
            op.expect_last_copy(1);
        });
    }
}

#[test]
fn forgotten_survivor_keeps_its_newer_write() {
    play(RECONFIG, |op| {
        stop_with_3_and_4_behind(op);
        op.recover_only(&[4], &[4, 5]);
        op.start(&[4, 5]);
        op.expect_no_loss();
        op.recover(&[4, 5]);
        op.start(&[4, 5]);
        op.expect_service(&[4, 5]);
    });
}

#[test]
fn forgotten_survivor_outlasts_later_elections() {
    play(RECONFIG, |op| {
        stop_with_3_and_4_behind(op);
        op.recover_only(&[3, 4], &[3, 4, 5]);
        op.start(&[3, 4, 5]);
        op.write_to_rival(4);
        op.stop(&[3, 4]);
        op.start(&[3, 4]);
        op.expect_last_copy(5);
    });
}

#[test]
fn forgotten_survivor_without_newer_writes_joins() {
    play(RECONFIG, |op| {
        stop_with_3_and_4_behind(op);
        op.recover_only(&[5], &[4, 5]);
        op.start(&[4, 5]);
        op.write(4);
        op.expect_no_loss();
    });
}

#[test]
fn empty_survivor_waits_for_a_forgotten_one() {
    play(RECONFIG, |op| {
        stop_with_3_and_4_behind(op);
        op.recover_only(&[3, 4], &[3, 4, 5]);
        op.remove_data(3);
        op.boot(&[4, 5]);
        op.start(&[3]);
        op.expect_no_loss();
    });
}

#[test]
fn lost_member_with_newer_writes_is_readmitted_by_reconfig() {
    play(RECONFIG, |op| {
        stop_with_3_and_4_behind(op);
        op.recover(&[3, 4]);
        op.start(&[3, 4]);
        op.reconfigure(4, &voters(&[3, 4, 5]));
        op.start(&[5]);
        op.expect_service(&[3, 4, 5]);
    });
}

#[test]
fn lost_member_with_newer_writes_is_readmitted_by_server_lines() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        op.write(3);
        op.stop(THREE);
        op.recover(&[1]);
        op.edit_members(&[1], &with_observer());
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
    });
}

#[test]
fn new_server_follows_a_recovered_ensemble() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.stop(THREE);
        op.recover(&[2, 3]);
        op.boot(&[2, 3]);
        op.reset_members(&[4], &voters(&[2, 3, 4]));
        op.start(&[4]);
        op.expect_service(&[2, 3, 4]);
    });
}

#[test]
fn observer_follows_the_survivors() {
    play(STATIC, |op| {
        op.edit_members(FOUR, &with_observer());
        op.start(FOUR);
        op.expect_service(FOUR);
        op.stop(FOUR);
        op.recover(&[2, 3]);
        op.start(&[2, 3, 4]);
        op.expect_service(&[2, 3, 4]);
    });
}

/// A file copy of server 1 has taken over its address, and lists itself by another name.
#[test]
fn recovered_file_copy_stops_no_member() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.recover(&[1]);
        op.reset_members(&[1], &edited(&[1], "m1", "other"));
        op.start(&[1]);
        op.expect_no_outage(&[2, 3]);
    });
}
