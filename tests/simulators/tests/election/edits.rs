//! Edited `server` lines, which take effect only with a quorum of the stored voters.

use quorate_server::zab::{QuorumPeer, ServerId};

use super::*;

/// Returns whether a running server has been given a proposal, and has not stored it as committed.
fn is_amid_edit(op: &Operator, host: usize) -> bool {
    has_pending_change(op, host) && !op.is_serving(host)
}

#[test]
fn edit_without_a_stored_quorum_elects_no_leader() {
    play(RECONFIG, |op| {
        op.deploy(FIVE);
        op.stop(&[1, 2]);
        op.write(5);
        op.stop(FIVE);
        op.edit_lines(THREE, &voters(THREE));
        op.start(&[1, 2]);
        op.expect_not_elected(2);
        op.start(&[3]);
        op.expect_service(THREE);
        op.stop(THREE);
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
    });
}

#[test]
fn every_ensemble_needs_its_stored_voters() {
    for deployment in [STATIC, RECONFIG] {
        for has_wildcards in [false, true] {
            let configure = |op: &mut Operator, hosts: &[usize]| {
                op.edit_lines(hosts, &voters(hosts));
                for &host in hosts.iter().filter(|_| has_wildcards) {
                    op.regenerate(&[host], &with_wildcard(host, &voters(hosts)));
                }
            };
            play(deployment, |op| {
                configure(op, FIVE);
                op.start(FIVE);
                op.expect_service(FIVE);
                op.stop(&[1, 2]);
                op.write(5);
                op.stop(FIVE);
                configure(op, THREE);
                op.start(&[1, 2]);
                op.expect_not_elected(2);
                op.start(&[3]);
                op.expect_service(THREE);
                op.stop(THREE);
                op.start(&[1, 2]);
                op.expect_service(&[1, 2]);
            });
        }
    }
}

/// A StatefulSet adds two pods, and then restarts the others from the highest down.
#[test]
fn restarted_server_joins_a_leader_with_the_former_lines() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.edit_lines(&[4, 5], &voters(FIVE));
        op.boot(&[4, 5]);
        for host in [3, 2, 1] {
            op.regenerate(&[host], &voters(FIVE));
            op.pass(3 * SECOND);
            op.start(&[host]);
            op.write(host);
            op.expect_no_rival();
        }
        op.expect_service(FIVE);
    });
}

#[test]
fn rolling_replacement_by_a_new_id_keeps_a_leader() {
    let members = [1, 2, 4];
    for order in [[1, 2], [2, 1]] {
        play(STATIC, |op| {
            op.deploy(THREE);
            op.stop(&[3]);
            op.edit_lines(&[4], &voters(&members));
            op.start(&[4]);
            for host in order {
                op.write(4);
                op.regenerate(&[host], &voters(&members));
                op.pass(3 * SECOND);
                op.start(&[host]);
                op.write(host);
            }
            op.expect_service(&members);
        });
    }
}

#[test]
fn new_voter_leads_if_only_it_has_the_newest_history() {
    let members = [1, 2, 4];
    play(STATIC, |op| {
        op.deploy(THREE);
        op.stop(&[3]);
        op.edit_lines(&[4], &voters(&members));
        op.start(&[4]);
        op.write(4);
        op.start(&[3]);
        op.write(3);
        op.stop(&[1]);
        op.write(4);
        op.stop(&[2, 3]);
        op.remove_data(2);
        op.initialize(2);
        op.regenerate(&[1, 2], &voters(&members));
        op.start(&[1]);
        op.pass(3 * SECOND);
        op.start(&[2]);
        op.expect_service(&members);
    });
}

#[test]
fn emptied_member_waits_for_a_stored_voter_that_it_does_not_list() {
    let members = [1, 2, 4];
    for edited in [&members[..], &[2, 4]] {
        play(STATIC, |op| {
            op.deploy(THREE);
            op.stop(&[1]);
            op.write(3);
            op.stop(THREE);
            op.remove_data(2);
            op.regenerate(edited, &voters(&members));
            op.start(&members);
            op.expect_no_loss();
            op.stop(&members);
            op.regenerate(THREE, &voters(THREE));
            op.start(THREE);
            op.expect_service(THREE);
        });
    }
}

#[test]
fn standalone_writes_outlast_the_former_members() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.stop(THREE);
        op.override_as_standalone(1);
        op.write_to_rival(1);
        op.reset_members(&[1], &voters(THREE));
        for _ in 0..2 {
            op.stop(&[2, 3]);
            op.start(&[2, 3]);
            op.write(2);
        }
        op.start(&[1]);
        op.expect_rival_writes_on(1);
    });
}

#[test]
fn wildcard_lines_count_the_vote_of_a_lagging_member() {
    play(READ_ONLY, |op| {
        op.deploy(THREE);
        op.stop(THREE);
        op.edit_lines(&[1, 2], &with_observer());
        for host in [1, 2] {
            op.regenerate(&[host], &with_wildcard(host, &with_observer()));
        }
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
        op.stop(&[1, 2]);
        op.start(&[1, 3]);
        op.expect_service(&[1, 3]);
    });
}

#[test]
fn reconfig_replaces_wildcard_lines() {
    play(RECONFIG, |op| {
        for &host in THREE {
            op.regenerate(&[host], &with_wildcard(host, &voters(THREE)));
        }
        op.start(THREE);
        op.write(1);
        op.regenerate(&[4], &voters(FOUR));
        op.boot(&[4]);
        op.reconfigure(1, &voters(FOUR));
        op.stop(FOUR);
        op.start(&[1, 2, 4]);
        op.expect_service(&[1, 2, 4]);
    });
}

#[test]
fn data_of_a_member_does_not_start_standalone() {
    for deployment in [STATIC, RECONFIG] {
        play(deployment, |op| {
            op.deploy(THREE);
            // This server follows, but no leader has listed it yet.
            op.regenerate(&[4], &voters(FOUR));
            op.boot(&[4]);
            for host in [1, 4] {
                op.try_standalone(host);
                op.expect_not_elected(host);
            }
        });
    }
}

#[test]
fn abandoned_edit_returns_to_the_stored_membership() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        grow(op, &[4], FOUR);
        op.reconfigure(3, &voters(THREE));
        op.stop(FOUR);
        op.regenerate(&[2], &voters(&[2]));
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
    });
}

#[test]
fn half_done_rolling_edit_completes_at_a_full_restart() {
    play(READ_ONLY, |op| {
        op.deploy(THREE);
        for host in [1, 2] {
            op.regenerate(&[host], &voters(FIVE));
            op.start(&[host]);
            op.expect_service(THREE);
        }
        op.stop(&[3]);
        op.write(2);
        op.edit_lines(FIVE, &voters(FIVE));
        op.initialize(4);
        op.initialize(5);
        op.start(&[3, 4, 5]);
        op.expect_not_elected(3);
        op.start(FIVE);
        op.expect_service(FIVE);
    });
}

#[test]
fn edit_applies_although_a_needed_voter_has_missed_a_reconfig() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        grow(op, &[4, 5], FIVE);
        op.stop(FIVE);
        op.edit_lines(&[1, 4, 5], &voters(&[1, 4, 5]));
        op.start(&[1, 4, 5]);
        op.expect_service(&[1, 4, 5]);
    });
}

/// The new servers are a quorum of the lines, and have the history of the leader that proposed them.
#[test]
fn new_servers_do_not_complete_an_edit_that_the_stored_voters_abandon() {
    play(RECONFIG, |op| {
        let new = [2, 3, 4, 5, 6];
        op.deploy(THREE);
        op.stop(THREE);
        op.regenerate(&new, &voters(&new));
        op.start(&new);
        op.wait_until(|op| op.peer(2, QuorumPeer::epoch) == Some(2) && op.epochs(2).accepted == 2);
        op.wait_until(|op| is_amid_edit(op, 3));
        op.stop(&[2]);
        op.wait_until(|op| (4..=6).all(|host| op.epochs(host).current == 2));
        op.stop(&new);
        op.partition(&[1, 2], &[3, 4, 5, 6]);
        op.start(&[1, 2]);
        op.write(1);
        op.start(&[4, 5, 6]);
        op.expect_no_loss();
    });
}

/// Server 6 wins the election by its id, and the stored voters that it knows are down.
#[test]
fn server_that_missed_the_commit_of_an_edit_leads() {
    for deployment in [STATIC, RECONFIG] {
        play(deployment, |op| {
            let new = [2, 3, 4, 5, 6];
            op.deploy(THREE);
            op.stop(THREE);
            op.edit_lines(&new, &voters(&new));
            op.start(&new);
            op.wait_until(|op| op.epochs(6).current > 1);
            op.stop(&[6]);
            op.wait_until(|op| op.epochs(4).current > 1 && op.epochs(5).current > 1);
            op.wait_until(|op| {
                op.stored_config(4)
                    .is_some_and(|it| it.is_voter(ServerId(6)))
            });
            op.stop(&new);
            op.start(&[4, 5, 6]);
            op.expect_service(&[4, 5, 6]);
        });
    }
}

/// Only server 5 lacks `reconfigEnabled`. It misses the commit, and then wins the election by its id.
#[test]
fn server_that_missed_the_commit_of_a_reconfig_completes_it() {
    for (old, new) in [(FIVE, &[2, 3, 4, 5][..]), (&[1, 2, 5], FIVE)] {
        play(RECONFIG, |op| {
            op.set_reconfig_enabled(&[5], false);
            op.edit_lines(old, &voters(old));
            op.start(&old[..old.len() - 1]);
            op.write(2);
            op.boot(&[5]);
            if new.len() > old.len() {
                op.regenerate(&[3, 4], &voters(new));
                op.boot(&[3, 4]);
            }
            let leader = old[old.len() - 2];
            op.propose(leader, &voters(new));
            op.wait_until(|op| has_pending_change(op, 5));
            op.partition(&[5], FOUR);
            op.wait_until(|op| op.stored_config(3).is_some_and(|it| it.is_change()));
            op.stop(FOUR);
            op.wait_until(|op| !op.is_serving(5));
            op.heal();
            op.start(&[2, 3, 4]);
            expect_service_with_any_lines(op, &[2, 3, 4, 5]);
            let stored = op.stored_config(5).unwrap();
            assert!(stored.has_same_quorums(&voters(new)), "{stored}");
        });
    }
}

#[test]
fn edited_dynamic_file_is_not_adopted_under_its_version() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let mut edited = stored(op, 1);
        edited.members = voters(&[1, 4]).members;
        op.regenerate(&[1], &edited);
        op.regenerate(&[4], &voters(&[1, 4]));
        op.boot(&[1, 4]);
        assert_eq!(stored(op, 4), voters(&[1, 4]));
    });
}

#[test]
fn empty_servers_start_no_ensemble_beside_a_voter_with_other_lines() {
    play(UNANIMOUS, |op| {
        let members = [1, 2, 3, 6, 7];
        op.deploy(&members);
        op.stop(&members);
        op.boot(&[3, 7]);
        op.regenerate(&[4, 5], &voters(&[3, 4, 5]));
        op.start(&[4, 5]);
        op.expect_not_elected(5);
    });
}

#[test]
fn outdated_lines_without_reconfig_enabled_need_the_stored_voters() {
    play(READ_ONLY, |op| {
        deploy_and_grow(op);
        op.stop(&[1, 2]);
        op.write(3);
        op.stop(FIVE);
        op.set_reconfig_enabled(FIVE, false);
        op.start(&[1, 2]);
        op.expect_not_elected(2);
        op.edit_lines(THREE, &voters(THREE));
        op.start(THREE);
        op.expect_service(THREE);
        // The three are now the stored voters, also once the setting is back.
        for is_enabled in [false, true] {
            op.stop(THREE);
            op.set_reconfig_enabled(THREE, is_enabled);
            op.start(&[1, 2]);
            op.expect_service(&[1, 2]);
        }
    });
}

#[test]
fn replaced_server_stores_the_membership_without_reconfig_enabled() {
    play(RECONFIG, |op| {
        op.deploy(THREE);
        let mut file = stored(op, 1);
        op.set_reconfig_enabled(THREE, false);
        op.replace_disks(&[1]);
        op.regenerate(&[1], &file);
        op.start(&[1]);
        op.expect_service(THREE);
        file.members = voters(&[1]).members;
        op.regenerate(&[1], &file);
        op.start(&[1]);
        op.expect_not_elected(1);
    });
}

/// That server has stored nothing, as after a migration from Apache ZooKeeper.
#[test]
fn server_with_an_outdated_dynamic_file_does_not_lead_without_reconfig_enabled() {
    play(STATIC, |op| {
        op.edit_members(FIVE, &edited(FIVE, "version=0", "version=100000005"));
        op.start(FIVE);
        op.expect_service(FIVE);
        op.stop(FIVE);
        op.reset_members(&[5], &edited(&[3, 4, 5], "version=0", "version=100000000"));
        op.boot(&[3, 4, 5]);
        assert!(!op.is_serving(5));
    });
}

#[test]
fn rolling_edits_without_reconfig_enabled_replace_every_stored_voter() {
    play(READ_ONLY, |op| {
        op.deploy(THREE);
        op.set_reconfig_enabled(&[1, 2, 3, 4, 5, 6], false);
        let mut members = THREE.to_vec();
        for joining in 4..=6 {
            members.push(joining);
            restart_each_with(op, &members);
            op.stop(&[members.remove(0)]);
            restart_each_with(op, &members);
        }
        op.stop(&members);
        op.start(&[5, 6]);
        op.expect_service(&[5, 6]);
    });
}

#[test]
fn edit_with_wildcard_addresses_needs_the_stored_voters_only_once() {
    play(READ_ONLY, |op| {
        op.deploy(FIVE);
        op.stop(&[1, 2]);
        op.write(5);
        op.stop(FIVE);
        for &host in THREE {
            op.edit_lines(&[host], &edited(THREE, &format!("=m{host}"), "=0.0.0.0"));
        }
        op.start(&[1, 2]);
        op.expect_not_elected(2);
        op.start(&[3]);
        op.expect_service(THREE);
        for pair in [[1, 2], [2, 3]] {
            op.stop(THREE);
            op.start(&pair);
            expect_service_with_any_lines(op, &pair);
        }
    });
}

#[test]
fn followers_with_real_addresses_outlive_a_leader_with_a_wildcard() {
    play(READ_ONLY, |op| {
        op.deploy(FIVE);
        op.stop(&[1, 2]);
        op.write(5);
        op.stop(FIVE);
        op.edit_lines(THREE, &voters(THREE));
        op.edit_lines(&[3], &edited(THREE, "=m3", "=0.0.0.0"));
        op.start(THREE);
        op.expect_service(THREE);
        op.stop(THREE);
        op.start(&[1, 2]);
        expect_service_with_any_lines(op, &[1, 2]);
    });
}

/// Without `reconfigEnabled`, `recover` removes the stored membership of the survivors.
#[test]
fn readmitted_server_gives_up_a_membership_that_its_leader_does_not_store() {
    play(READ_ONLY, |op| {
        let members = [1, 2, 5];
        op.deploy(FIVE);
        op.stop(FIVE);
        op.set_reconfig_enabled(FIVE, false);
        op.recover(&[1, 2]);
        op.edit_lines(&members, &voters(&members));
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
        op.start(&[5]);
        op.expect_service(&members);
        op.stop(&[2]);
        op.expect_service(&[1, 5]);
    });
}

#[test]
fn emptied_member_waits_for_a_last_copy_whose_lines_make_it_an_observer() {
    play(STATIC, |op| {
        op.deploy(THREE);
        op.stop(&[1]);
        op.expect_service(&[2, 3]);
        op.stop(THREE);
        op.remove_data(2);
        op.regenerate(&[3], &edited(THREE, "participant;m3", "observer;m3"));
        op.start(THREE);
        op.expect_no_loss();
        op.regenerate(&[3], &voters(THREE));
        op.start(&[3]);
        op.expect_service(THREE);
    });
}

#[test]
fn wrong_lines_keep_the_stored_membership_beside_a_leader_that_stores_none() {
    play(READ_ONLY, |op| {
        op.deploy(THREE);
        op.stop(THREE);
        op.set_reconfig_enabled(THREE, false);
        op.reset_members(&[1, 2], &voters(THREE));
        op.regenerate(&[3], &edited(THREE, "participant;m3", "observer;m3"));
        op.start(&[1, 2]);
        op.expect_service(&[1, 2]);
        op.start(&[3]);
        op.expect_service(THREE);
        op.edit_lines(&[3], &voters(&[3]));
        op.start(&[3]);
        op.expect_not_elected(3);
    });
}

#[test]
fn edit_that_lacks_only_its_new_voters_is_reported() {
    play(READ_ONLY, |op| {
        op.deploy(THREE);
        op.stop(THREE);
        op.edit_lines(THREE, &voters(FIVE));
        op.boot(&[1, 2]);
        op.wait_until(|op| op.peer(1, |it| it.hears_from(ServerId(2))) == Some(true));
        assert_eq!(op.peer(1, |it| it.waiting_edit().is_some()), Some(true));
    });
}

/// Expects service from hosts whose lines may differ, as wildcard addresses do.
fn expect_service_with_any_lines(op: &mut Operator, hosts: &[usize]) {
    op.wait_until(|op| hosts.iter().all(|host| op.is_serving(*host)));
    op.expect_no_loss();
}

/// Restarts these hosts one at a time with the lines of all of them, starting with the last.
fn restart_each_with(op: &mut Operator, hosts: &[usize]) {
    for &host in hosts.iter().rev() {
        op.edit_lines(&[host], &voters(hosts));
        op.boot(&[host]);
    }
    op.expect_service(hosts);
}
