//! Ensemble ids, and servers of another ensemble with the same host names.

use quorate_server::zab::QuorumPeer;

use super::*;

/// Deploys three servers, and restores their backup on these hosts of the other site.
fn deploy_with_a_copy(op: &mut Operator, hosts: &[usize]) {
    op.deploy(THREE);
    let backup = op.back_up(3);
    op.write(3);
    op.at_other_site(|op| {
        op.restore(hosts, &backup);
        op.deploy(hosts);
    });
}

fn restart(op: &mut Operator, hosts: &[usize]) {
    op.stop(hosts);
    op.start(hosts);
}

#[test]
fn restored_server_at_the_address_of_a_member_changes_nothing() {
    for deployment in [STATIC, RECONFIG, READ_ONLY] {
        for copy in [THREE, &[1]] {
            play(deployment, |op| {
                deploy_with_a_copy(op, copy);
                op.at_other_site(|op| op.stop(copy));
                op.stop(&[1]);
                op.misroute(1);
                op.at_other_site(|op| op.start(&[1]));
                op.expect_no_outage(&[2, 3]);
                restart(op, &[2, 3]);
                op.expect_service(&[2, 3]);
            });
        }
    }
}

#[test]
fn restored_volume_on_one_host_wins_no_election() {
    play(STATIC, |op| {
        deploy_with_a_copy(op, THREE);
        op.copy_disk_from_other_site(1);
        op.start(&[1]);
        op.expect_no_outage(&[2, 3]);
        restart(op, &[3]);
        op.expect_service(&[2, 3]);
    });
}

#[test]
fn member_does_not_follow_the_leader_of_another_ensemble() {
    play(STATIC, |op| {
        op.at_both_sites(|op| op.deploy(THREE));
        op.at_other_site(|op| op.stop(&[1]));
        op.misroute(3);
        restart(op, &[1]);
        op.expect_no_loss();
    });
}

#[test]
fn member_elects_a_leader_while_another_ensemble_calls_it() {
    play(STATIC, |op| {
        deploy_with_a_copy(op, THREE);
        op.stop(THREE);
        op.at_other_site(|op| op.misroute(1));
        op.start(&[1, 2]);
        op.expect_service_within(10 * SECOND, &[1, 2]);
    });
}

#[test]
fn member_that_missed_a_restore_keeps_a_copy_and_follows() {
    for deployment in [STATIC, RECONFIG] {
        play(deployment, |op| {
            op.deploy(THREE);
            let old = op.back_up(3);
            op.write(3);
            let all = op.back_up(3);
            op.stop(THREE);
            op.restore(&[2, 3], &old);
            op.start(THREE);
            op.expect_service(THREE);
            op.expect_copy(1, &all);
            op.stop(&[3]);
            op.expect_service(&[1, 2]);
        });
    }
}

#[test]
fn snapshot_of_another_ensemble_wins_no_election_after_a_crash() {
    play(STATIC, |op| {
        deploy_with_a_copy(op, THREE);
        let theirs = op.at_other_site(|op| {
            op.write(3);
            op.stop(&[1]);
            op.peer(3, QuorumPeer::last_zxid)
        });
        op.partition(&[1], &[2, 3]);
        op.misroute(2);
        op.misroute(3);
        restart(op, &[1]);
        op.wait_until(|op| op.peer(1, QuorumPeer::last_zxid) == theirs);
        op.stop(THREE);
        op.correct_routes();
        op.heal();
        op.start(THREE);
        op.expect_service(&[2, 3]);
    });
}

#[test]
fn crash_at_any_step_of_the_agreement_leaves_a_quorum() {
    for events in (0..60).step_by(4) {
        play(STATIC, |op| {
            op.deploy(THREE);
            op.remove_ensemble_id(THREE);
            op.start(THREE);
            op.wait_until(|op| THREE.iter().all(|host| op.is_serving(*host)));
            let mut left = 0..events;
            op.wait_until(|_| left.next().is_none());
            for pair in [[1, 2], [1, 3]] {
                op.stop(THREE);
                op.start(&pair);
                op.expect_service(&pair);
            }
        });
    }
}

#[test]
fn stale_id_after_a_rollback_keeps_no_member_from_a_quorum() {
    play(STATIC, |op| {
        op.at_both_sites(|op| op.deploy(THREE));
        op.write(3);
        op.copy_disk_from_other_site(1);
        op.advance_epochs_without_id(THREE, 2);
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
    });
}

/// A server that restarts with transactions of a newer epoch raises its current epoch to theirs.
#[test]
fn id_survives_a_crash_during_synchronization() {
    play(STATIC, |op| {
        op.deploy(THREE);
        let id = op.peer(1, QuorumPeer::ensemble_id);
        for delay in 0..10 {
            op.stop(THREE);
            op.start(&[2, 3]);
            op.expect_service(&[2, 3]);
            let epoch = op.peer(2, QuorumPeer::epoch);
            op.start(&[1]);
            op.wait_until(|op| op.peer(1, |it| it.last_zxid().epoch()) == epoch);
            op.pass(delay * MILLI / 4);
            restart(op, &[1]);
            assert_eq!(op.peer(1, QuorumPeer::ensemble_id), id);
        }
    });
}

#[test]
fn servers_that_were_each_tried_out_alone_form_an_ensemble() {
    play(RECONFIG, |op| {
        for host in [1, 2] {
            op.reset_members(&[host], &voters(&[host]));
            op.start(&[host]);
            op.write_to_rival(host);
            op.stop(&[host]);
        }
        op.deploy(&[3]);
        op.write(3);
        op.deploy(THREE);
    });
}

#[test]
fn empty_member_elects_no_server_of_another_ensemble() {
    play(STATIC, |op| {
        deploy_with_a_copy(op, THREE);
        op.at_both_sites(|op| op.stop(THREE));
        op.replace_disks(&[1]);
        op.misroute(3);
        op.boot(&[1, 2]);
        op.at_other_site(|op| op.start(&[3]));
        op.expect_no_loss();
    });
}

#[test]
fn edited_lines_apply_after_a_full_stop() {
    play(READ_ONLY, |op| {
        op.deploy(&[1]);
        op.edit_lines(THREE, &voters(THREE));
        op.start(THREE);
        op.expect_service(THREE);
    });
}

#[test]
fn lost_member_without_an_id_keeps_a_copy() {
    play(STATIC, |op| {
        op.deploy(THREE);
        let old = op.back_up(3);
        op.write(3);
        let all = op.back_up(3);
        op.restore(&[2, 3], &old);
        op.remove_ensemble_id(THREE);
        op.boot(&[2, 3]);
        op.start(&[1]);
        op.expect_service(THREE);
        op.expect_copy(1, &all);
    });
}

#[test]
fn volume_with_a_higher_epoch_but_no_later_write_joins_without_an_election() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.at_other_site(|op| {
            op.deploy(&[1]);
            op.recover(&[1]);
        });
        op.copy_disk_from_other_site(1);
        op.reset_members(&[1], &voters(THREE));
        op.start(&[1]);
        op.expect_no_outage(&[2, 3]);
        op.expect_service(THREE);
        restart(op, THREE);
        op.expect_service(THREE);
        assert!(op.epochs(1).accepted < 10, "the epoch has jumped");
    });
}

#[test]
fn lost_members_without_an_id_stop() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.remove_ensemble_id(THREE);
        op.recover(&[3]);
        op.start(&[3]);
        op.write(3);
        op.start(&[1, 2]);
        op.expect_no_rival();
        op.expect_service(&[3]);
    });
}
