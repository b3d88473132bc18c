//! Non-members that connect to the election and quorum ports. Each is rejected and logged once, and
//! the ensemble is unaffected.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quorate_proto::jute::Encode;
use quorate_system_tests::differential::program::fields;
use quorate_system_tests::differential::tree::compare;
use quorate_system_tests::workload::Load;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{limit_files, peak_memory};
use quorate_testkit::{PATIENCE, wait_until};
use socket2::{Domain, Socket, Type};

/// The server's memory limit in KiB.
const MEMORY: usize = 192 * 1024;

/// Less than the four seconds of `initLimit`, for which a non-member could stall a server.
const LONGEST_GAP: Duration = Duration::from_secs(3);

/// A server id that is not in the configuration.
const NOBODY: i64 = 99;

/// The protocol version of the election port.
const ELECTION: i64 = -65536;

/// The first packet that a follower sends.
const FOLLOWERINFO: i32 = 11;

/// A packet that is valid only after the handshake.
const ACK: i32 = 3;

/// An HTTP request from a browser.
const BROWSER: &[u8] = b"GET / HTTP/1.1\r\nHost: quorate\r\n\r\n";

/// Returns the initial message of a joining server on the election port.
fn greeting(address: &str) -> Vec<u8> {
    fields(&[&ELECTION, &NOBODY, &address])
}

/// Returns a quorum packet without auth info. `data` includes its length prefix.
fn packet(kind: i32, zxid: i64, data: &dyn Encode) -> Vec<u8> {
    fields(&[&kind, &zxid, data, &-1i32])
}

/// Returns a follower's `FOLLOWERINFO` packet.
fn introduction(id: i64, protocol: i32) -> Vec<u8> {
    let data = fields(&[&id, &protocol, &0i64]);
    packet(FOLLOWERINFO, 0, &Some(&data[..]))
}

/// Returns invalid inputs for the election port.
fn on_the_election_port() -> Vec<(&'static str, Vec<u8>)> {
    let own = "127.0.0.1:1";
    let address_of = |length: i32| fields(&[&ELECTION, &NOBODY, &length]);
    // A joining server's initial message, followed by a message with a length of two gigabytes.
    let talker = [greeting(own), i32::MAX.to_vec()].concat();
    vec![
        ("a browser", BROWSER.to_vec()),
        ("another version", fields(&[&-99i64, &1i64, &own])),
        ("an endless address", address_of(i32::MAX)),
        ("an address of negative length", address_of(-5)),
        ("an address that is none", greeting("\u{1}\u{2}")),
        ("an endless message", talker),
        ("noise", vec![0xA5; 4096]),
    ]
}

/// Returns invalid inputs for the quorum port.
fn on_the_quorum_port() -> Vec<(&'static str, Vec<u8>)> {
    let endless = fields(&[&FOLLOWERINFO, &0i64, &i32::MAX]);
    // A `FOLLOWERINFO` with auth info, which only requests carry.
    let mut crowd = introduction(1, 0x10000);
    crowd.truncate(crowd.len() - size_of::<i32>());
    crowd.extend(fields(&[&4096i32, &1_000_000i32]));
    vec![
        ("a browser", BROWSER.to_vec()),
        ("an unknown id", introduction(NOBODY, 0x10000)),
        ("a negative id", introduction(-7, 0x10000)),
        ("another version", introduction(1, 1)),
        ("the middle of a conversation", packet(ACK, 1, &-1i32)),
        ("an unknown packet", packet(77, 0, &-1i32)),
        ("an introduction too short", packet(FOLLOWERINFO, 0, &3i32)),
        ("an endless packet", endless),
        ("a crowd of identities", crowd),
        ("noise", vec![0xA5; 4096]),
    ]
}

/// Returns a unique source address.
fn own_address() -> SocketAddr {
    let octet = || fastrand::u8(1..255);
    SocketAddr::from(([127, octet(), octet(), octet()], 0))
}

/// Connects from an address.
fn connect(from: SocketAddr, to: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&from.into()).unwrap();
    socket.connect_timeout(&to.into(), PATIENCE).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.into()
}

/// Sends bytes to a port, and waits until the server closes the connection.
fn say(from: SocketAddr, to: SocketAddr, what: &str, bytes: &[u8]) {
    let mut stream = connect(from, to);
    // The server may close the connection before all bytes are sent.
    let _ = stream.write_all(bytes);
    if let Err(error) = io::copy(&mut stream, &mut io::sink()) {
        let is_end = matches!(error.kind(), ConnectionReset | BrokenPipe);
        assert!(is_end, "{what} is not refused: {error}");
    }
}

/// Counts the lines in a server's log that mention an address.
fn named(cluster: &Cluster, id: usize, address: SocketAddr) -> usize {
    let log = cluster.log(id);
    let address = format!("{}:", address.ip());
    log.lines().filter(|line| line.contains(&address)).count()
}

#[test]
fn non_members_are_rejected_and_logged_once() {
    let settings = Cluster::settings()
        // Some non-members are rejected only when this limit expires.
        .with("initLimit", 20)
        // A leader steps down if an fsync takes a second.
        .with("forceSync", "no");
    let cluster = Cluster::start(Seat::voters(3, Quorate::from_env), settings);
    let leader = cluster.leader();
    let load = Load::start_paced(&cluster.addresses(), 3, Duration::from_millis(50));
    let (mut strangers, mut refused) = (Vec::new(), Vec::new());
    for id in cluster.ids() {
        for (what, bytes) in on_the_election_port() {
            strangers.push((id, cluster.election_address(id), what, bytes));
        }
    }
    for (what, bytes) in on_the_quorum_port() {
        strangers.push((leader, cluster.quorum_address(leader), what, bytes));
    }
    for (id, to, what, bytes) in strangers {
        let from = own_address();
        say(from, to, what, &bytes);
        wait_until(&format!("{what} is in the log"), || {
            named(&cluster, id, from) > 0
        });
        // A second attempt is rejected too.
        say(from, to, what, &bytes);
        refused.push((id, what, from));
    }
    for id in cluster.ids() {
        // Idle connections do not block other peers either.
        let silent = [cluster.election_address(id), cluster.quorum_address(leader)];
        let silent = silent.map(|address| connect(own_address(), address));
        // A joining server may send votes, but they are not counted.
        let mut joiner = connect(own_address(), cluster.election_address(id));
        joiner.write_all(&greeting("127.0.0.1:1")).unwrap();
        load.progress(100);
        drop((silent, joiner));
        let peak = peak_memory(cluster.pid(id));
        assert!(peak < MEMORY, "server {id} used {peak} KiB");
    }
    for (id, what, from) in refused {
        let named = named(&cluster, id, from);
        assert_eq!(named, 1, "server {id}, {what} from {from}");
    }
    let summary = load.finish();
    // No client lost its connection, and there was no new election.
    assert_eq!(summary.unknown, 0, "{summary:?}");
    assert_eq!(cluster.leader(), leader);
    assert!(summary.longest_gap < LONGEST_GAP, "{summary:?}");
    compare(&cluster);
}

#[test]
fn idle_peer_connections_cannot_exhaust_file_descriptors() {
    // Each snapshot rolls the log.
    let settings = Cluster::settings().with("snapCount", 100);
    let cluster = Cluster::start(Seat::voters(3, Quorate::from_env), settings);
    let leader = cluster.settle();
    limit_files(cluster.pid(leader), 200);
    let ports = [
        cluster.quorum_address(leader),
        cluster.election_address(leader),
    ];
    let idle: Vec<_> = (0..400)
        .map(|n| connect(own_address(), ports[n % 2]))
        .collect();
    wait_until("the leader has no room for more connections", || {
        cluster.log(leader).contains("too many open files")
    });
    let load = Load::start(&cluster.addresses(), 3);
    load.progress(1000);
    // Until now, the leader has no room for a query either.
    drop(idle);
    assert_eq!(cluster.leader(), leader);
    load.finish();
    compare(&cluster);
}
