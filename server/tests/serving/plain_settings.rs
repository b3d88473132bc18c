//! An operator's mistakes with servers that have the default settings.

use std::fs;
use std::net::SocketAddr;

use quorate_server::config::{self, Config};
use quorate_server::{Server, ServerId};
use quorate_testkit::ports::free_port;
use quorate_testkit::process::word;
use quorate_testkit::{PATIENCE, wait_until};

use super::{OK, RUNTIME, connect, start, tolerate_load};

/// Returns the settings of three members.
fn members() -> [Config; 3] {
    let ports = [(); 3].map(|()| free_port());
    let line = |(id, client)| {
        let (quorum, election) = (free_port(), free_port());
        format!("server.{id}=127.0.0.1:{quorum}:{election};{client}\n")
    };
    let lines: String = (1..).zip(ports).map(line).collect();
    let (members, _) = config::Members::read(&lines).unwrap();
    [1, 2, 3].map(|id: u8| {
        let mut config = Config::temporary().unwrap();
        tolerate_load(&mut config);
        config.client_port = Some(ports[usize::from(id) - 1]);
        config.ensemble = Some(config::Ensemble::new(ServerId(id.into()), members.clone()));
        config
    })
}

fn standalone(member: &Config) -> Config {
    let mut config = member.clone();
    config.ensemble = None;
    config
}

fn remove_stored_membership(config: &Config) {
    for entry in fs::read_dir(&config.data_dir).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name();
        if name.to_string_lossy().starts_with("members.dynamic.") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

fn address_once_serving(server: &Server) -> SocketAddr {
    RUNTIME.block_on(server.serving(PATIENCE)).unwrap();
    server.client_addr().unwrap()
}

fn stop(servers: impl IntoIterator<Item = Server>) {
    for server in servers {
        RUNTIME.block_on(server.shutdown()).unwrap();
    }
}

/// Leaves all three members stopped, each with the znode `/kept`.
fn write_and_stop(members: &[Config; 3]) {
    let servers = members.each_ref().map(|config| start(config).0);
    let addresses = servers.each_ref().map(address_once_serving);
    assert_eq!(connect(addresses[0]).create("/kept", b"", 0), OK);
    assert_all_have_it(&servers);
    stop(servers);
}

fn assert_all_have_it(servers: &[Server]) {
    for server in servers {
        let mut client = connect(address_once_serving(server));
        client.sync();
        assert!(client.exists("/kept"));
    }
}

/// Starts servers 2 and 3, and returns them once both wait for server 1.
fn start_waiting_for_the_first(members: &[Config; 3]) -> [Server; 2] {
    let servers = [1, 2].map(|at| start(&members[at]));
    for (_, address) in &servers {
        wait_until("the server abstains", || {
            word(*address, "srvr").is_ok_and(|it| it.contains("it waits for server 1"))
        });
    }
    servers.map(|(server, _)| server)
}

#[test]
fn data_of_a_member_starts_standalone_only_without_its_stored_membership() {
    let members = members();
    write_and_stop(&members);
    let config = standalone(&members[0]);
    let refused = RUNTIME.block_on(Server::start(config.clone()));
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("members.dynamic.*"), "{error}");

    // Release 0.9 stores a membership without this file, and may have run the data standalone.
    fs::remove_file(config.data_dir.join("members.dynamic.id")).unwrap();
    assert_all_have_it(&[start(&config).0]);
}

#[test]
fn standalone_writes_of_a_former_member_stay_until_the_operator_chooses() {
    let members = members();
    write_and_stop(&members);
    remove_stored_membership(&members[0]);
    let (alone, address) = start(&standalone(&members[0]));
    assert_eq!(connect(address).create("/alone", b"", 0), OK);
    stop([alone]);

    let others = [1, 2].map(|at| start(&members[at]).0);
    let address = address_once_serving(&others[0]);
    assert_eq!(connect(address).create("/other", b"", 0), OK);
    let (first, address) = start(&members[0]);
    wait_until("the server stays out", || {
        word(address, "srvr").is_ok_and(|it| it.contains("To keep this server's data"))
    });

    stop(others);
    let others = [1, 2].map(|at| {
        remove_stored_membership(&members[at]);
        fs::remove_dir_all(members[at].snapshot_dir()).unwrap();
        start(&members[at]).0
    });
    for server in others.iter().chain([&first]) {
        let mut client = connect(address_once_serving(server));
        client.sync();
        assert!(client.exists("/alone") && !client.exists("/other"));
    }
}

#[test]
fn emptied_members_wait_for_the_member_with_data() {
    let members = members();
    write_and_stop(&members);
    for config in &members[1..] {
        fs::remove_dir_all(config.snapshot_dir()).unwrap();
    }
    stop(start_waiting_for_the_first(&members));
    let [second, third] = start_waiting_for_the_first(&members);
    assert_all_have_it(&[start(&members[0]).0, second, third]);
}

#[test]
fn member_that_waits_for_its_data_does_not_start_standalone() {
    let members = members();
    write_and_stop(&members);
    for config in &members[1..] {
        fs::remove_dir_all(config.snapshot_dir()).unwrap();
    }
    stop(start_waiting_for_the_first(&members));
    let config = standalone(&members[1]);
    let refused = RUNTIME.block_on(Server::start(config.clone()));
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("Put the server lines back"), "{error}");

    fs::remove_dir_all(config.snapshot_dir()).unwrap();
    assert!(RUNTIME.block_on(Server::start(config.clone())).is_err());

    remove_stored_membership(&config);
    let (_server, address) = start(&config);
    assert_eq!(connect(address).create("/new", b"", 0), OK);
}

#[test]
fn standalone_server_returns_from_a_failed_scale_up() {
    let members = members();
    let config = standalone(&members[0]);
    let (alone, address) = start(&config);
    assert_eq!(connect(address).create("/kept", b"", 0), OK);
    stop([alone]);
    stop([start(&members[0]).0]);
    // A vote of servers that have founded an ensemble without this one leaves such a record.
    fs::write(config.data_dir.join("members.dynamic.id"), "1\n").unwrap();
    assert_all_have_it(&[start(&config).0]);
}

#[test]
fn new_members_wait_for_a_voter_that_runs_standalone() {
    let members = members();
    let (alone, address) = start(&standalone(&members[0]));
    assert_eq!(connect(address).create("/kept", b"", 0), OK);
    stop(start_waiting_for_the_first(&members));

    // They remember that server while it is down.
    stop([alone]);
    let [second, third] = start_waiting_for_the_first(&members);
    assert_all_have_it(&[start(&members[0]).0, second, third]);
}

#[test]
fn stored_membership_stays_out_of_the_configuration_znode() {
    let members = members();
    let servers = members.each_ref().map(|config| start(config).0);
    for server in &servers {
        let (_, text) = connect(address_once_serving(server)).get("/zookeeper/config");
        assert!(text.ends_with(b"\nversion=0"));
    }
}
