//! Measures server memory per session and per watch.

use std::net::SocketAddr;
use std::thread;

use quorate_proto::{ErrorCode, OpCode};
use quorate_testkit::process::{ServerProcess, resident_memory};
use quorate_testkit::raw::{RawClient, read, watched};
use rustix::process::{Resource, getrlimit};

/// The sessions send no pings, so they need a timeout of an hour.
pub(crate) const SESSION_MILLIS: i32 = 3_600_000;
/// The limit that Linux's ephemeral port range sets on connections between two addresses.
const MAX_CONNECTIONS: u64 = 28_000;
/// File descriptors reserved for everything except the measured sessions.
const OTHER_FILES: u64 = 500;
/// Threads that open sessions. Each session creation waits for an fsync.
const OPENERS: usize = 20;
/// Connections that share the watches.
const WATCHERS: usize = 10;
/// Requests that a connection sends per batch.
const BATCH: usize = 100;

/// Returns how many sessions can be measured on this machine.
pub(crate) fn most_sessions() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let most = files.min(MAX_CONNECTIONS).saturating_sub(OTHER_FILES);
    most as usize
}

/// Opens `count` sessions that each read one znode, and returns the memory per session.
pub(crate) fn bytes_per_session(server: &ServerProcess, count: usize) -> f64 {
    // Warm up, to exclude one-time allocations.
    let _first = open(server.address(), 10 * OPENERS);
    let (bytes, sessions) = growth(server, || open(server.address(), count));
    bytes / sessions.len() as f64
}

fn open(server: SocketAddr, count: usize) -> Vec<RawClient> {
    let one = |_| {
        let mut client = RawClient::connect(server, SESSION_MILLIS);
        assert!(client.exists("/"));
        client
    };
    let some = |first| (first..count).step_by(OPENERS).map(one).collect::<Vec<_>>();
    thread::scope(|scope| {
        let opener = |first| scope.spawn(move || some(first));
        let openers: Vec<_> = (0..OPENERS).map(opener).collect();
        let opened = openers.into_iter().map(|opener| opener.join().unwrap());
        opened.flatten().collect()
    })
}

/// Sets `count` watches on distinct 11-byte paths, and returns the memory per watch.
pub(crate) fn bytes_per_watch(server: &ServerProcess, count: usize) -> f64 {
    let mut clients = open(server.address(), WATCHERS);
    // Warm up, to exclude the memory that plain reads need.
    look(&mut clients, WATCHERS * BATCH, false);
    growth(server, || look(&mut clients, count, true)).0 / count as f64
}

/// Sends `count` reads of nonexistent znodes, with or without watches.
fn look(clients: &mut [RawClient], count: usize, watch: bool) {
    for (batch, first) in (0..count).step_by(BATCH).enumerate() {
        let client = &mut clients[batch % WATCHERS];
        let numbers = first..count.min(first + BATCH);
        for n in numbers.clone() {
            let path = format!("/w/{n:08}");
            let request = if watch { watched(&path) } else { read(&path) };
            client.post(1, OpCode::Exists, &request);
        }
        for _ in numbers {
            assert_eq!(client.message().outcome(), (1, ErrorCode::NO_NODE));
        }
    }
}

/// Runs `make`, and returns the growth of the server's resident memory in bytes, and the result.
fn growth<T>(server: &ServerProcess, make: impl FnOnce() -> T) -> (f64, T) {
    let bytes = || resident_memory(server.pid().unwrap()) as f64 * 1024.0;
    let before = bytes();
    let made = make();
    (bytes() - before, made)
}
