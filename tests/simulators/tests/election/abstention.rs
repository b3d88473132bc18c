//! Members that have lost their disks, or are new.

use super::*;

/// Leaves the last write on server 3 only: server 2 has missed it, and server 1 has a new disk.
fn leave_one_copy(op: &mut Operator) {
    op.deploy(THREE);
    op.stop(&[2]);
    op.write(3);
    op.replace_disks(&[1]);
    op.stop(&[3]);
}

#[test]
fn empty_member_waits_for_the_last_copy() {
    play(STATIC, |op| {
        leave_one_copy(op);
        op.start(&[1, 2]);
        op.expect_no_loss();
        op.partition(&[2], &[3]);
        op.start(&[3]);
        op.expect_service(&[1, 3]);
    });
}

#[test]
fn abstention_is_not_counted() {
    play(STATIC, |op| {
        leave_one_copy(op);
        op.start(&[1, 2]);
        op.expect_not_elected(2);
    });
}

#[test]
fn abstention_cancels_an_earlier_vote() {
    play(UNANIMOUS, |op| {
        op.deploy(FIVE);
        op.stop(FIVE);
        op.boot(&[1, 5]);
        op.replace_disks(&[1]);
        op.boot(&[1]);
        op.start(&[2]);
        op.expect_not_elected(5);
    });
}

#[test]
fn empty_member_remembers_the_last_copy_in_a_later_round() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.partition(&[2], &[1, 3]);
        op.write(3);
        op.replace_disks(&[1]);
        op.stop(&[3]);
        op.pass(15 * SECOND);
        op.boot(&[1, 3]);
        op.stop(&[3]);
        op.heal();
        op.expect_no_loss();
    });
}

#[test]
fn vote_of_a_leader_is_no_report() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.stop(&[2]);
        op.write(3);
        op.stall(3, SECOND);
        op.replace_disks(&[1]);
        op.start(&[1]);
        op.pass(100 * MILLI);
        op.stop(&[3]);
        op.start(&[2]);
        op.expect_no_loss();
    });
}

/// Servers 2 and 3 are no quorum of the four, but were one of the three. Server 2 sees exactly what
/// a new fourth member sees beside a dead one, so that member has to wait as well.
#[test]
fn empty_member_of_four_waits_for_one_silent_voter() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.reset_members(&[4], &voters(FOUR));
        op.boot(&[4]);
        op.stop(&[1, 4]);
        op.write(3);
        op.edit_members(FOUR, &voters(FOUR));
        op.replace_disks(&[2]);
        op.start(&[1, 2, 4]);
        op.expect_no_loss();
        op.start(&[3]);
        op.expect_service(FOUR);
    });
}

#[test]
fn initialize_admits_a_new_member_beside_a_dead_one() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.edit_members(FOUR, &voters(FOUR));
        op.initialize(4);
        op.start(&[1, 2, 4]);
        op.expect_service(&[1, 2, 4]);
    });
}

#[test]
fn empty_member_votes_after_its_leader_dies_during_snap() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.replace_disks(&[1]);
        op.start(&[1]);
        op.wait_until(|op| op.is_receiving_snapshot(1));
        op.stop(&[3]);
        op.expect_service(&[1, 2]);
    });
}

#[test]
fn new_members_vote_during_a_rolling_restart() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.edit_members(&[1, 4, 5], &voters(FIVE));
        op.boot(&[4, 5]);
        op.reset_members(&[2, 3], &voters(FIVE));
        op.start(&[2, 3]);
        op.expect_service(&[2, 3, 4, 5]);
    });
}

#[test]
fn one_outdated_file_does_not_make_a_member_new() {
    play(STATIC, |op| {
        op.deploy(FIVE);
        op.stop(&[1, 2]);
        op.write(5);
        op.stop(FIVE);
        op.replace_disks(&[4]);
        op.reset_members(&[1], &voters(THREE));
        op.boot(&[1, 4]);
        op.reset_members(&[1], &voters(FIVE));
        op.start(&[1, 2]);
        op.expect_no_loss();
    });
}

#[test]
fn member_is_not_new_after_a_later_epoch() {
    play(STATIC, |op| {
        let seven = voters(&[1, 2, 3, 4, 5, 6, 7]);
        op.deploy(THREE);
        op.stop(THREE);
        op.edit_members(&[3, 4, 5, 6, 7], &seven);
        for host in 4..=7 {
            op.initialize(host);
        }
        op.boot(&[3, 4, 5, 6, 7]);
        op.stop(&[7]);
        op.write(3);
        op.stop(&[3, 5, 6]);
        op.replace_disks(&[4]);
        op.boot(&[4, 7]);
        for host in [1, 2] {
            op.boot(&[host]);
            op.reset_members(&[host], &seven);
        }
        op.start(&[1, 2]);
        op.expect_no_loss();
    });
}

#[test]
fn empty_member_does_not_complete_a_pending_change() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        op.propose(3, &voters(&[3]));
        op.wait_until(|op| has_pending_change(op, 2));
        op.stall(2, SECOND);
        op.pass(100 * MILLI);
        op.stop(&[2]);
        grow(op, &[4, 5], &[3, 4, 5]);
        op.write(3);
        op.stop(&[4, 5]);
        op.replace_disks(&[3]);
        op.start(THREE);
        op.expect_no_loss();
    });
}

#[test]
fn empty_member_does_not_lead_as_a_former_sole_voter() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.reconfigure(3, &voters(&[3]));
        op.stop(&[1, 2]);
        grow(op, &[4, 5], &[3, 4, 5]);
        op.stop(&[4, 5]);
        op.replace_disks(&[3]);
        op.start(THREE);
        op.expect_no_loss();
    });
}

#[test]
fn empty_members_found_nothing_beside_a_history_of_weight_0() {
    play(STATIC, |op| {
        op.edit_members(
            THREE,
            &edited(THREE, "version", "group.1=1:2:3\nweight.3=0\nversion"),
        );
        op.start(THREE);
        op.expect_service(THREE);
        op.stop(THREE);
        op.replace_disks(&[1, 2]);
        op.boot(&[1, 3]);
        op.start(&[2]);
        op.expect_no_loss();
    });
}

#[test]
fn empty_majority_founds_nothing_with_unanimous_bootstrap() {
    play(UNANIMOUS, |op| {
        op.deploy(THREE);
        op.stop(THREE);
        op.replace_disks(&[1, 2]);
        op.start(&[1, 2]);
        op.expect_no_loss();
        op.start(&[3]);
        op.expect_service(THREE);
    });
}

#[test]
fn restored_standalone_server_grows_with_a_quorum() {
    play(STATIC, |op| {
        op.deploy(&[7]);
        op.stop(&[7]);
        let backup = op.back_up(7);
        op.restore_standalone(1, &backup);
        op.edit_members(THREE, &voters(THREE));
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
    });
}

#[test]
fn older_versions_do_not_make_a_member_new() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let old = stored(op, 1);
        grow(op, &[4, 5], FIVE);
        op.reset_members(&[1, 2], &old);
        op.write(3);
        op.stop(FIVE);
        op.remove_data(4);
        op.partition(&[1], &[2]);
        op.start(&[1, 2, 4]);
        op.expect_no_loss();
        op.heal();
        op.expect_no_loss();
    });
}
