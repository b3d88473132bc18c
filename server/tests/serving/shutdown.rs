//! Graceful shutdown and restart.

use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use quorate_proto::OpCode;
use quorate_server::Server;
use quorate_server::config::Config;
use quorate_testkit::ports::free_port;
use quorate_testkit::raw::{Message, RawClient, request, set, watched};
use quorate_testkit::{PATIENCE, files, wait_until};
use tokio::time::timeout;

use super::{OK, RUNTIME, connect, create_ephemeral, deleted, server, start};

/// Long enough for a graceful shutdown, and shorter than any of the server's timeouts.
const SOON: Duration = Duration::from_secs(4);

fn shut_down(server: Server) {
    let ended = RUNTIME.block_on(async { timeout(SOON, server.shutdown()).await });
    ended.unwrap().unwrap();
}

#[test]
fn shutdown_completes_requests_in_flight() {
    let (server, address) = server(|_| {});
    let mut client = connect(address);
    assert_eq!(client.create("/n", b"", 0), OK);
    let writes = request(1, OpCode::SetData, &set("/n", b"x")).repeat(200);
    client.send(&writes).unwrap();
    assert_eq!(client.message().outcome(), (1, OK));
    shut_down(server);
    let mut answers = 1;
    loop {
        match client.message() {
            Message::Closed => break,
            message => assert_eq!(message.outcome(), (1, OK)),
        }
        answers += 1;
    }
    assert!(answers <= 200);
}

#[test]
fn shutdown_is_not_delayed_by_idle_connections() {
    let (server, address) = server(|_| {});
    let mut silent = RawClient::open(address).unwrap();
    let mut half = RawClient::open(address).unwrap();
    half.send(&[0, 0, 0, 45, 0]).unwrap();
    let mut idle = connect(address);
    shut_down(server);
    for client in [&mut silent, &mut half, &mut idle] {
        assert_eq!(client.message(), Message::Closed);
    }
}

#[test]
fn shutdown_is_not_delayed_by_a_connection_flood() {
    let (server, address) = server(|config| {
        config.max_client_cnxns = None;
        // The flood ends with a refused connection, so no other test may take the port.
        config.client_port = Some(free_port());
    });
    let flood = thread::spawn(move || {
        let mut open = Vec::new();
        while let Ok(stream) = TcpStream::connect(address) {
            open.push(stream);
        }
    });
    let mut client = connect(address);
    client.sync();
    shut_down(server);
    flood.join().unwrap();
}

#[test]
#[ignore = "slow"]
fn sessions_outlive_a_restart_until_they_expire() {
    let mut config = Config::temporary().unwrap();
    config.tick_time = Duration::from_millis(200);
    config.max_session_timeout = Some(PATIENCE);
    let (first, address) = start(&config);
    let mut kept = connect(address);
    create_ephemeral(&mut kept, "/kept");
    // Long enough to outlast the restart.
    let mut lost = RawClient::connect(address, 4000);
    create_ephemeral(&mut lost, "/lost");
    shut_down(first);

    let (_second, address) = start(&config);
    let mut kept = RawClient::resume(address, kept.session());
    assert!(kept.session().timeout > 0);
    kept.call(OpCode::Exists, &watched("/lost"));
    assert_eq!(kept.event(), deleted("/lost"));
    assert!(kept.exists("/kept"));
}

#[test]
fn long_log_replay_triggers_a_snapshot() {
    let mut config = Config::temporary().unwrap();
    config.snap_count = 1_000_000;
    let (server, address) = start(&config);
    let mut client = connect(address);
    for i in 0..20 {
        assert_eq!(client.create(&format!("/{i}"), b"", 0), OK);
    }
    shut_down(server);

    config.snap_count = 10;
    let (server, address) = start(&config);
    let mut client = connect(address);
    assert_eq!(client.create("/one", b"", 0), OK);
    wait_until("a snapshot beside the first one", || {
        client.sync();
        files::count(&config.snapshot_dir(), "snapshot.") > 1
    });
    shut_down(server);
}
