//! Edited `server` lines take effect only with a quorum of the stored voters.

use quorate_testkit::wait_until;

use super::removed::READ_ONLY;
use super::{Hosts, Procedure};

const CHECK: &str = "quorate-server check zoo.cfg";
const STATUS: &str = "quorate-server status zoo.cfg";

/// Returns five stopped members, of which servers 1 and 2 have missed `/since`. Each has the lines of
/// the first three in `zoo.cfg.new`.
fn stopped_with_two_lagging(setup: &str) -> Hosts {
    let hosts = Hosts::new(5, "reconfigEnabled=true");
    hosts.on(&hosts.ids, "sed '/^server.[45]/d' zoo.cfg > zoo.cfg.new");
    hosts.on(&hosts.ids, setup);
    hosts.start(&hosts.ids);
    hosts.create(1, "/before");
    hosts.assert_have(&hosts.ids, "/before");
    hosts.stop(&[1, 2]);
    hosts.create(3, "/since");
    hosts.stop(&[3, 4, 5]);
    hosts
}

fn assert_lagging_servers_wait_for_the_third(hosts: &Hosts, start: &str) {
    let reason =
        "(voters 1, 2, 3) take effect only with a quorum of the stored voters 1, 2, 3, 4, 5";
    hosts.on(&[1, 2], start);
    for id in [1, 2] {
        hosts.run(id, CHECK).has(reason);
        hosts.await_output(id, STATUS, reason);
        hosts.await_output(id, STATUS, "start server 3 with the same lines");
    }
    hosts.on(&[3], start);
    hosts.assert_have(&[1, 2, 3], "/since");
}

pub(super) fn editing_a_stopped_ensemble(procedure: &mut Procedure) {
    let hosts = stopped_with_two_lagging("");
    hosts.start(&[5]);
    hosts.on(&[5], procedure.block(0));
    assert_lagging_servers_wait_for_the_third(&hosts, procedure.block(1));
    hosts.confirm(&[1, 2, 3], procedure.block(2), "Mode: ");
    hosts.stop(&[3]);
    hosts.create(1, "/after");
}

/// Returns a serving ensemble of the first three among `count` hosts. Each has all lines in `zoo.cfg.all`.
fn three_of(count: u16) -> Hosts {
    let hosts = Hosts::new(count, "reconfigEnabled=false");
    hosts.on(&hosts.ids, "sed -i.all '/^server.[45]/d' zoo.cfg");
    hosts.start(&[1, 2, 3]);
    hosts.create(1, "/before");
    hosts.assert_have(&[1, 2, 3], "/before");
    hosts
}

pub(super) fn replacing_a_server(procedure: &mut Procedure) {
    let hosts = three_of(4);
    hosts.stop(&[3]);
    hosts.on(&[1, 2, 4], "sed /^server.3/d zoo.cfg.all > zoo.cfg");
    hosts.on(&[4], procedure.block(0));
    // Unlike systemd, `quorate-server restart` refuses to interrupt the service.
    procedure.substitute("restart quorate", "stop quorate; systemctl start quorate");
    hosts.on(&[2, 1], procedure.block(1));
    hosts.stop(&[1]);
    hosts.assert_have(&[2, 4], "/before");
}

pub(super) fn adding_an_observer(procedure: &mut Procedure) {
    let hosts = three_of(4);
    hosts.on(
        &hosts.ids,
        "sed '/^server.4/s/;/:observer;/' zoo.cfg.all > zoo.cfg",
    );
    hosts.on(&[4], procedure.block(0));
    hosts.confirm(&[4], STATUS, "Mode: observer");
    hosts.assert_have(&[4], "/before");
}

#[test]
fn lines_of_one_host_cause_a_warning_on_the_others() {
    let hosts = three_of(5);
    hosts.stop(&[1, 2, 3]);
    hosts.on(&[3], "cp zoo.cfg.all zoo.cfg");
    // Server 3 wins a tie, but may have missed the last transaction.
    wait_until("server 3 leads", || {
        hosts.start(&[3, 1, 2]);
        hosts.assert_have(&[1, 2, 3], "/before");
        let leads = hosts.run(3, STATUS).out.contains("Mode: leader");
        if !leads {
            hosts.stop(&[3, 1, 2]);
        }
        leads
    });
    let warning = "(voters 1, 2, 3) differ from the stored membership (voters 1, 2, 3, 4, 5). This \
                   server needs a quorum of both, so it tolerates no failure";
    hosts.await_output(1, STATUS, warning);
    hosts.await_output(1, "quorate-cli doctor", warning);

    hosts.stop(&[3]);
    hosts.await_output(1, STATUS, "remove their dataDir/members.dynamic.*");
    hosts.stop(&[1, 2]);
    hosts.on(&[1, 2], "rm /var/lib/quorate/members.dynamic.*");
    hosts.start(&[1, 2]);
    hosts.assert_have(&[1, 2], "/before");
    assert!(!hosts.run(1, STATUS).out.contains("Warning"));
}

#[test]
fn lines_without_reconfig_enabled_wait_for_the_stored_voters() {
    let hosts = stopped_with_two_lagging(READ_ONLY);
    let start = "sed /^reconfigEnabled/d zoo.cfg.new > zoo.cfg; systemctl start quorate";
    assert_lagging_servers_wait_for_the_third(&hosts, start);
}

#[test]
fn server_that_waits_for_a_proposed_edit_says_so() {
    let hosts = Hosts::new(5, "reconfigEnabled=true");
    let proposal = "{ grep ^server zoo.cfg; echo version=900000000; } > proposal";
    hosts.on(&[1], proposal);
    hosts.on(&[1, 2], "sed -i '/^server.[345]/d' zoo.cfg");
    hosts.start(&[1, 2]);
    hosts.create(1, "/before");
    hosts.stop(&[1, 2]);
    hosts.on(&[1], "mv proposal /var/lib/quorate/members.dynamic.next");
    hosts.start(&[1]);
    let reason = "the next leader needs a quorum of its voters 1, 2, 3, 4, 5";
    hosts.run(1, CHECK).has(reason);
    hosts.await_output(1, STATUS, reason);
    hosts.await_output(
        1,
        STATUS,
        "start servers 2, 3, 4, 5 with the lines of that edit",
    );
}

#[test]
fn remedy_for_an_impossible_edit_works_without_reconfig_enabled() {
    let hosts = stopped_with_two_lagging(READ_ONLY);
    hosts.on(&hosts.ids, "sed -i /^reconfigEnabled/d zoo.cfg");
    hosts.on(&[1, 2], "sed -i.former '/^server.[345]/d' zoo.cfg");
    hosts.start(&[1, 2]);
    hosts.await_output(
        1,
        STATUS,
        "list the stored voters in the lines, restart the servers, and start servers 3, 4, 5 too",
    );
    hosts.run(1, STATUS).has("in smaller steps");
    hosts.stop(&[1, 2]);
    hosts.on(&[1, 2], "mv zoo.cfg.former zoo.cfg");
    hosts.start(&hosts.ids);
    hosts.assert_have(&hosts.ids, "/since");
}

#[test]
fn recover_without_reconfig_enabled_removes_the_stored_membership() {
    let hosts = stopped_with_two_lagging(READ_ONLY);
    hosts.on(&[3], "sed /^reconfigEnabled/d zoo.cfg.new > zoo.cfg");
    hosts.on(&[3], "quorate-server recover --survivors 3 zoo.cfg");
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/since");
}
