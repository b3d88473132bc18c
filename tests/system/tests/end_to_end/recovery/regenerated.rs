//! A regenerated `zoo.cfg` changes the members only if the operator has edited them.

use super::Hosts;
use super::removed::{READ_ONLY, reconfig, running};

/// Like a bind mount, keeps a server from replacing `zoo.cfg`, but not from writing beside it.
const BIND_MOUNT: &str = "mkdir zoo.cfg.tmp";

/// Returns stopped members, of which server 3 has caught up on a reconfiguration.
fn stopped_after_a_missed_reconfig(setup: &str) -> Hosts {
    let hosts = running(setup);
    hosts.stop(&[3]);
    reconfig(&hosts, 1, &format!("-add {}", hosts.line(2)));
    hosts.create(1, "/since");
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/since");
    hosts.stop(&hosts.ids);
    hosts
}

/// Gives server 3 a `zoo.cfg` that lists no other server.
fn list_only_the_third(hosts: &Hosts) {
    let line = hosts.line(3);
    let regenerate = format!(
        "sed -i -E '/^(server\\.|dynamicConfigFile|standaloneEnabled)/d' zoo.cfg
         printf '%s\\n' '{line}' standaloneEnabled=false >> zoo.cfg"
    );
    hosts.on(&[3], &regenerate);
}

/// Checks that server 3 takes such a file for an edit, and obeys it once its stored membership is gone.
fn assert_waits_before_it_serves_alone(hosts: &Hosts) {
    list_only_the_third(hosts);
    hosts.start(&[3]);
    let reason = "(voters 3) cannot take effect, because they lack a quorum of the stored voters";
    hosts.await_output(3, "quorate-server status zoo.cfg", reason);
    hosts.stop(&[3]);
    hosts.on(
        &[3],
        "rm -f /var/lib/quorate/members.dynamic.* zoo.cfg.dynamic.*",
    );
    assert_serves_alone(hosts);
}

fn assert_serves_alone(hosts: &Hosts) {
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/before");
    let said = hosts.run(3, "quorate-cli config");
    said.ends_with(0).has("server.3=");
    assert!(!said.out.contains("server.1="), "{said:?}");
}

#[test]
fn missed_reconfig_does_not_override_new_lines() {
    assert_waits_before_it_serves_alone(&stopped_after_a_missed_reconfig(""));
}

#[test]
fn missed_reconfig_does_not_undo_a_recovery() {
    let hosts = stopped_after_a_missed_reconfig(READ_ONLY);
    // Unlike the server, the operator can replace `zoo.cfg`.
    hosts.on(&[3], "rmdir zoo.cfg*.tmp");
    hosts.on(&[3], "quorate-server recover --survivors 3 zoo.cfg");
    hosts.on(&[3], READ_ONLY);
    list_only_the_third(&hosts);
    assert_serves_alone(&hosts);
}

#[test]
fn former_lines_of_a_bind_mounted_file_do_not_override_new_lines() {
    let hosts = running(BIND_MOUNT);
    hosts.stop(&hosts.ids);
    assert_waits_before_it_serves_alone(&hosts);
}

#[test]
fn old_template_does_not_undo_a_reconfig() {
    let hosts = running("cp zoo.cfg template");
    reconfig(&hosts, 3, "-remove 1");
    for id in [2, 3] {
        hosts.await_output(id, "quorate-server check zoo.cfg", "voters 2, 3 ");
    }
    hosts.stop(&hosts.ids);
    hosts.on(&hosts.ids, "cp template zoo.cfg");
    let said = hosts.run(3, "quorate-server check zoo.cfg");
    said.has("the server lines are ignored")
        .has("members.dynamic.*");
    hosts.start(&hosts.ids);
    hosts.assert_have(&[3], "/before");
    let said = hosts.run(3, "quorate-cli config");
    said.ends_with(0).has("server.3=");
    assert!(!said.out.contains("server.1="), "{said:?}");
}

#[test]
fn old_template_does_not_undo_a_recovery() {
    let hosts = running(&format!("cp zoo.cfg template; {READ_ONLY}"));
    hosts.stop(&hosts.ids);
    hosts.on(&[3], "rmdir zoo.cfg*.tmp");
    hosts.on(&[3], "quorate-server recover --survivors 3 zoo.cfg");
    hosts.on(&[3], &format!("cp template zoo.cfg; {READ_ONLY}"));
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/before");
}

#[test]
fn stored_sole_voter_without_data_does_not_found_an_ensemble() {
    let hosts = running("echo unanimousBootstrap=true >> zoo.cfg; cp zoo.cfg template");
    hosts.stop(&hosts.ids);
    hosts.on(&[3], "quorate-server recover --survivors 3 zoo.cfg");
    hosts.on(
        &[3],
        "cp template zoo.cfg; rm -r /var/lib/quorate/version-2",
    );
    let said = hosts.run(3, "quorate-server check zoo.cfg");
    said.has("counts as data loss");
    hosts.start(&[3]);
    hosts.await_output(3, "quorate-server status zoo.cfg", "initialize");
}
