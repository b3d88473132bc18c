//! Servers that the membership omits, after `recover` or `reconfig -remove`.

use super::Hosts;

const SETTINGS: &str = "reconfigEnabled=true\n\
                        DigestAuthenticationProvider.superDigest=super:lK75jTNcA+U9vtVEw5vB51mj/w4=";
const STATUS: &str = "quorate-server status zoo.cfg";

/// Keeps even root from replacing `zoo.cfg`.
pub(super) const READ_ONLY: &str = "mkdir zoo.cfg.dynamic.next.tmp zoo.cfg.tmp";
/// Moves the client port from the `server` lines to `clientPort`.
const CLIENT_PORT: &str =
    r#"sed -i '/^server/s/;.*//' zoo.cfg; echo "clientPort=${QUORATE_SERVER#*:}" >> zoo.cfg"#;

/// Returns three serving members, on each of which `setup` has run before its first start.
pub(super) fn running(setup: &str) -> Hosts {
    let hosts = Hosts::new(3, SETTINGS);
    hosts.on(&hosts.ids, setup);
    hosts.start(&hosts.ids);
    hosts.create(1, "/before");
    hosts.assert_have(&hosts.ids, "/before");
    hosts
}

pub(super) fn reconfig(hosts: &Hosts, id: u16, arguments: &str) {
    let script =
        format!("quorate-cli <<END\naddauth digest super:secret\nreconfig {arguments}\nEND");
    hosts.await_output(id, &script, "Committed new configuration");
}

/// Restarts server 1, and checks that it follows server 3 without being a member.
fn restart_outside(hosts: &Hosts, path: &str) {
    hosts.stop(&[1]);
    let said = hosts.run(1, "quorate-server check zoo.cfg");
    said.ends_with(0).has("this server is not a member");
    hosts.start(&[1]);
    hosts.await_output(1, STATUS, "Mode: follower");
    hosts.create(1, path);
    hosts.assert_have(&[3], path);
    let said = hosts.run(1, "quorate-cli config");
    said.ends_with(0).has("server.3=");
    assert!(!said.out.contains("server.1="), "{said:?}");
}

/// Server 1 has the smallest id, so the leader must connect to it.
fn assert_readmitted_after_restarts(hosts: &Hosts) {
    hosts.await_output(1, STATUS, "Mode: follower");
    restart_outside(hosts, "/first");
    restart_outside(hosts, "/second");
    hosts.stop(&[1]);
    hosts.home(1).replace_disk(1);
    hosts.start(&[1]);
    hosts.assert_have(&[1], "/second");
    restart_outside(hosts, "/third");

    reconfig(hosts, 3, &format!("-add {}", hosts.line(1)));
    hosts.await_output(1, "quorate-cli config", "server.1=");
    hosts.stop(&[1]);
    hosts.start(&[1]);
    hosts.assert_have(&[1], "/third");
    let said = hosts.run(1, "quorate-server check zoo.cfg");
    assert!(!said.out.contains("is not a member"), "{said:?}");
}

fn assert_readmitted_after_recovery(setup: &str, survivors: &[u16]) {
    let hosts = running(setup);
    hosts.stop(&hosts.ids);
    let list: Vec<String> = survivors.iter().map(u16::to_string).collect();
    let list = list.join(",");
    hosts.on(
        survivors,
        &format!("quorate-server recover --survivors {list} zoo.cfg"),
    );
    hosts.start(survivors);
    hosts.create(3, "/after");
    hosts.start(&[1]);
    assert_readmitted_after_restarts(&hosts);
}

#[test]
fn lost_server_with_a_client_port_setting_does_not_become_standalone() {
    assert_readmitted_after_recovery(CLIENT_PORT, &[3]);
}

#[test]
fn lost_server_restarts_beside_two_survivors() {
    assert_readmitted_after_recovery("", &[2, 3]);
}

#[test]
fn lost_server_with_read_only_settings_is_found() {
    assert_readmitted_after_recovery(READ_ONLY, &[3]);
}

#[test]
fn removed_server_restarts_and_is_added_again() {
    for setup in ["", READ_ONLY] {
        let hosts = running(setup);
        reconfig(&hosts, 3, "-remove 1");
        hosts.await_output(1, "quorate-server check zoo.cfg", "is not a member");
        assert_readmitted_after_restarts(&hosts);
    }
}

#[test]
fn removed_server_can_be_made_standalone() {
    let hosts = running(&format!(
        "{CLIENT_PORT}; echo standaloneEnabled=false >> zoo.cfg"
    ));
    reconfig(&hosts, 3, "-remove 1");
    hosts.await_output(1, "quorate-server check zoo.cfg", "is not a member");
    hosts.stop(&[1]);
    hosts.on(
        &[1],
        "sed -i '/^dynamicConfigFile/d; /^standaloneEnabled/d' zoo.cfg",
    );
    hosts.start(&[1]);
    hosts.await_output(1, STATUS, "Mode: standalone");
    hosts.assert_have(&[1], "/before");
}
