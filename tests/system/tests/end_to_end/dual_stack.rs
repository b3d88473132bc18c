//! Servers whose names have an IPv4 and an IPv6 address, of which a firewall may drop either.

use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::network::Family;
use quorate_testkit::ours::{self, Quorate};
use quorate_testkit::process::{Home, Host, Settings, word};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::wait_until;

/// Prepares three servers, on the hosts `zk1` to `zk3`.
fn three(settings: Settings) -> Option<Cluster> {
    Cluster::prepare_dual_stack(Seat::voters(3, Quorate::from_env), settings)
}

/// Runs a command line on the host of server `id`.
fn run(cluster: &Cluster, id: usize, line: &str) -> CommandOutput {
    let shell = cluster.home(id).shell(&ours::programs(), line);
    CommandOutput::by(&mut cluster.on_host(id, shell))
}

/// Waits until server 1 listens on these addresses. `check` would take a port that is still free.
fn await_listeners(cluster: &Cluster, addresses: [&str; 2]) {
    wait_until("the ports are open", || {
        let listeners = run(cluster, 1, "ss --listening --tcp --numeric").out;
        addresses.iter().all(|it| listeners.contains(it))
    });
}

fn forms_and_fails_over_without(family: Family) {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    cluster.network().drop_family(family);
    cluster.start_all();
    let leader = cluster.leader();
    for id in cluster.ids() {
        let said = run(&cluster, id, "quorate-server check zoo.cfg");
        said.ends_with(0);
        assert!(!said.out.contains("cannot reach"), "{}", said.out);
    }
    cluster.kill(leader);
    assert_ne!(cluster.settle(), leader);
}

#[test]
fn ensemble_works_if_a_firewall_drops_ipv6() {
    forms_and_fails_over_without(Family::Ipv6);
}

#[test]
fn ensemble_works_if_a_firewall_drops_ipv4() {
    forms_and_fails_over_without(Family::Ipv4);
}

#[test]
fn log_and_check_name_each_address_of_an_unreachable_server() {
    let Some(mut cluster) = three(Cluster::settings().with("cnxTimeout", 1000)) else {
        return;
    };
    cluster.network().drop_family(Family::Ipv6);
    cluster.restart(1);
    let causes = "[2001:db8::2]:3888: timed out; 10.0.0.2:3888: Connection refused";
    wait_until(causes, || cluster.log(1).contains(causes));
    run(&cluster, 1, "quorate-server check zoo.cfg").has(causes);
}

#[test]
fn commands_of_the_shell_work_if_a_firewall_drops_ipv6() {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    cluster.network().drop_family(Family::Ipv6);
    for id in cluster.ids() {
        cluster.set(id, "clientPortAddress", "0.0.0.0");
    }
    cluster.start_all();
    let shell = |command| {
        let line = format!("quorate-cli --server zk1:2181,zk2:2181,zk3:2181 {command}");
        run(&cluster, 1, &line)
    };
    shell("bench --warmup 0 --duration 1 --nodes 10")
        .ends_with(0)
        .has("10.0.0.2:2181");
    shell("doctor").ends_with(0).has("0 errors");
    let top = shell("top -once");
    top.ends_with(0).has("leader");
    assert!(!top.out.contains("unreachable"), "{}", top.out);
}

#[test]
fn line_may_list_the_ipv4_address_beside_the_name() {
    let Some(mut cluster) = three(Cluster::settings().with("multiAddress.enabled", true)) else {
        return;
    };
    for id in cluster.ids() {
        cluster.set(id, "server.1", "zk1:2888:3888|10.0.0.1:2888:3888");
    }
    cluster.start_all();
    assert!(!cluster.log(1).contains("retrying"), "{}", cluster.log(1));
    run(&cluster, 1, "quorate-server check zoo.cfg").ends_with(0);
}

#[test]
fn server_starts_and_warns_if_its_ipv4_address_is_unusable() {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    cluster.set(1, "clientPortAddress", "127.0.0.1");
    run(&cluster, 1, "ip address delete 10.0.0.1/24 dev eth0").ends_with(0);
    for id in cluster.ids() {
        cluster.restart(id);
    }
    let status = || run(&cluster, 1, "quorate-server status zoo.cfg");
    wait_until("server 1 serves", || status().code == Some(0));
    let log = cluster.log(1);
    assert!(log.contains("cannot listen on the IPv4 address"), "{log}");
    run(&cluster, 1, "quorate-server check zoo.cfg")
        .ends_with(0)
        .has("cannot also listen on 10.0.0.1:3888");
}

#[test]
fn check_of_a_running_server_warns_of_another_program_on_its_ipv4_address() {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    let mut other = Host::new(Home::temporary(), Quorate::from_env());
    let settings = Settings::default()
        .with("clientPortAddress", "10.0.0.1")
        .with("clientPort", 2888)
        .with("admin.enableServer", false);
    other.configure(settings);
    other.spawn(&cluster.on_host(1, other.command()));
    let taken = "10.0.0.1:2888".parse().unwrap();
    other.await_ready(|_| word(taken, "srvr").is_ok());

    cluster.start_all();
    let said = run(&cluster, 1, "quorate-server check zoo.cfg");
    said.ends_with(0).has("cannot also listen on 10.0.0.1:2888");
    assert!(!said.out.contains("on 10.0.0.1:3888"), "{}", said.out);
}

#[test]
fn named_client_address_stays_on_ipv6_and_causes_a_warning() {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    cluster.set(1, "clientPortAddress", "zk1");
    cluster.restart(1);
    let advice = "write 10.0.0.1 instead";
    let status = || run(&cluster, 1, "quorate-server status zoo.cfg");
    wait_until("the port is open", || status().out.contains("not serving"));
    assert!(cluster.log(1).contains(advice), "{}", cluster.log(1));
    run(&cluster, 1, "quorate-server check zoo.cfg")
        .ends_with(0)
        .has(advice);
    assert!(std::net::TcpStream::connect(cluster.address(1)).is_err());
}

#[test]
fn server_does_not_bind_the_link_local_address_that_its_name_lists_first() {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    // Unlike `nss-myhostname`, this file gives an address no zone. The system therefore lists it
    // first only beside another address without a route, which the host must be allowed to bind.
    let hosts = "fe80::1 zk1\n192.0.2.1 zk1\n";
    cluster.network().write_hosts(hosts);
    let allow = "echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind";
    run(&cluster, 1, allow).ends_with(0);
    let system_order = run(&cluster, 1, "getent ahosts zk1").out;
    assert!(system_order.starts_with("fe80::1"), "{system_order}");

    cluster.set(1, "clientPortAddress", "zk1");
    cluster.restart(1);
    await_listeners(&cluster, ["192.0.2.1:2181", "192.0.2.1:3888"]);
    run(&cluster, 1, "quorate-server check zoo.cfg").ends_with(0);
}

#[test]
fn check_fails_for_a_server_that_is_left_on_a_loopback_address() {
    let Some(mut cluster) = three(Cluster::settings()) else {
        return;
    };
    cluster.network().write_hosts("127.0.1.1 zk1\n");
    cluster.restart(1);
    await_listeners(&cluster, [":2181", "127.0.1.1:3888"]);
    let hosts = "2001:db8::1 zk1\n10.0.0.1 zk1\n127.0.1.1 zk1\n";
    cluster.network().write_hosts(hosts);
    run(&cluster, 1, "quorate-server check zoo.cfg")
        .ends_with(1)
        .has("the server listens on 127.0.1.1:3888");
}
