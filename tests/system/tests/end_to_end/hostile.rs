//! Misbehaving clients against a server process. The server must not crash, hang or use unbounded
//! memory. It closes the offending connection and logs that once.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use fastrand::Rng;
use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, AuthPacket, CheckTxn, CreateMode, CreateRequest, ErrorCode, MultiOp, MultiRequest, OpCode,
    PathRecord, Perms, SetAclRequest, SetDataRequest, SetWatches2, VersionRequest, WatchRequest,
    WatchedRequest, frame,
};
use quorate_system_tests::differential::program::fields;
use quorate_system_tests::setup::handshake;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings, limit_files, peak_memory, word};
use quorate_testkit::raw::{
    Message, RawClient, Session, framed, numbered, read, request, set, znode,
};
use quorate_testkit::{PATIENCE, SetOnDrop, eventually, scaled, seed, wait_until};

/// The number of concurrent flooding connections.
const FLOODERS: u64 = 4;

/// The timeout, in milliseconds, of sessions that must not expire during a test.
const LONG: i32 = 600_000;
/// The timeout of sessions that should expire quickly.
const SHORT: i32 = 1000;

/// The server's memory limit in KiB: a few maximum-size frames per connection, plus allocator
/// overhead.
const MEMORY: usize = 192 * 1024;

fn server() -> ServerProcess {
    let settings = Settings::default()
        .with("tickTime", 200)
        .with("maxSessionTimeout", LONG);
    ServerProcess::start(Quorate::from_env(), settings)
}

/// Runs a well-behaved client concurrently with `trouble`, and checks every response. Fails if the
/// server crashed or used too much memory.
fn while_serving(server: &ServerProcess, trouble: impl FnOnce()) {
    let mut client = RawClient::connect(server.address(), LONG);
    assert_eq!(client.create("/good", b"0", 0), ErrorCode::OK);
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let good = scope.spawn(|| {
            for round in 0.. {
                work(&mut client, round);
                if over.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        // Stop the client even if `trouble` panics.
        let guard = SetOnDrop(&over);
        trouble();
        drop(guard);
        good.join().unwrap();
    });
    let peak = peak_memory(server.pid().unwrap());
    assert!(peak < MEMORY, "the server used {peak} KiB");
    let mut late = RawClient::connect(server.address(), LONG);
    work(&mut late, 0);
}

/// Writes a value and reads it back.
fn work(client: &mut RawClient, round: i32) {
    let data = round.to_be_bytes();
    assert_eq!(client.set("/good", &data), ErrorCode::OK);
    assert_eq!(client.get("/good"), (ErrorCode::OK, data.into()));
}

/// Reads until the server closes the connection, which it must.
fn await_close(client: &mut RawClient, what: &str) {
    let stays = |error| panic!("the connection is not closed: {what}: {error}");
    while client.read_frame().unwrap_or_else(stays).is_some() {}
}

/// Opens a connection with a short session timeout. Returns `None` if the server closed it.
fn session(address: SocketAddr) -> Option<RawClient> {
    RawClient::attach(address, &Session::new(SHORT))
}

// ---- Protocol violations ----

/// A named protocol violation, after which the server must close the connection.
type Crime = (&'static str, When, fn(&mut Rng) -> Vec<u8>);

#[derive(Clone, Copy)]
enum When {
    InSession,
    /// Instead of the handshake.
    Early,
}

/// The maximum frame length.
const LIMIT: i32 = frame::DEFAULT_MAX_FRAME as i32;

const CRIMES: [Crime; 11] = [
    ("a negative length", When::InSession, |rng| {
        rng.i32(i32::MIN..0).to_vec()
    }),
    ("a length of two gigabytes", When::InSession, |rng| {
        let mut bytes = i32::MAX.to_vec();
        bytes.resize(rng.usize(4..2000), 0);
        bytes
    }),
    ("a length just over the limit", When::InSession, |_| {
        (LIMIT + 1).to_vec()
    }),
    ("no header", When::InSession, |rng| {
        framed(&noise(rng, 0..8))
    }),
    ("an unknown opcode", When::InSession, |rng| {
        let ops = [10, 23, 99, 108, -2, -12, i32::MIN, i32::MAX];
        numbered(1, one_of(rng, &ops), &noise(rng, 0..60))
    }),
    ("an opcode of servers", When::InSession, |rng| {
        use OpCode::{CreateSession, DeleteContainer, Error, Notification};
        let ops = [Notification, Error, CreateSession, DeleteContainer];
        request(1, one_of(rng, &ops), &PathRecord { path: "/good" })
    }),
    ("a check outside of a multi", When::InSession, |_| {
        let (path, version) = ("/good", 0);
        request(1, OpCode::Check, &CheckTxn { path, version })
    }),
    ("a handshake too short", When::Early, |rng| {
        framed(&noise(rng, 0..24))
    }),
    ("a handshake of noise", When::Early, |rng| {
        let mut bytes = noise(rng, 28..60);
        // The length of the password.
        bytes[24..28].copy_from_slice(&(-2i32).to_be_bytes());
        framed(&bytes)
    }),
    ("a handshake with a huge password", When::Early, |_| {
        let mut bytes = handshake(SHORT);
        bytes[28..32].copy_from_slice(&i32::MAX.to_be_bytes());
        bytes
    }),
    ("a length instead of a handshake", When::Early, |rng| {
        rng.i32(LIMIT + 1..).to_vec()
    }),
];

/// Sends a violation on a new connection, and checks that the server closes it.
fn commit((name, when, bytes): Crime, address: SocketAddr, rng: &mut Rng) -> SocketAddr {
    let mut client = match when {
        When::Early => RawClient::open(address).unwrap(),
        // An expiry would close the connection too.
        When::InSession => RawClient::connect(address, LONG),
    };
    let local = client.local_addr();
    // A server may close the connection before it has read everything.
    let _ = client.send(&bytes(rng));
    await_close(&mut client, name);
    local
}

fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    *rng.choice(choices).unwrap()
}

fn noise(rng: &mut Rng, length: std::ops::Range<usize>) -> Vec<u8> {
    let length = rng.usize(length);
    (0..length).map(|_| rng.u8(..)).collect()
}

// ---- Well-framed requests with malformed bodies ----

const OPERATIONS: [OpCode; 27] = [
    OpCode::Create,
    OpCode::Create2,
    OpCode::CreateContainer,
    OpCode::CreateTtl,
    OpCode::Delete,
    OpCode::Exists,
    OpCode::GetData,
    OpCode::SetData,
    OpCode::GetAcl,
    OpCode::SetAcl,
    OpCode::GetChildren,
    OpCode::GetChildren2,
    OpCode::Sync,
    OpCode::Ping,
    OpCode::Multi,
    OpCode::MultiRead,
    OpCode::CheckWatches,
    OpCode::RemoveWatches,
    OpCode::AddWatch,
    OpCode::SetWatches2,
    OpCode::GetEphemerals,
    OpCode::GetAllChildrenNumber,
    OpCode::WhoAmI,
    OpCode::Reconfig,
    OpCode::Auth,
    OpCode::Sasl,
    OpCode::CloseSession,
];

/// Returns a valid request on a scratch path.
fn reasonable(rng: &mut Rng) -> (OpCode, Vec<u8>) {
    let path = one_of(rng, &["/", "/h", "/h/a", "/h/a/b", "/none", "/h/s-"]);
    let data = noise(rng, 0..40);
    let data = rng.bool().then_some(&data[..]);
    let acl = Some(vec![Acl::world(Perms::ALL); rng.usize(1..3)]);
    let watch = rng.bool();
    let version = rng.i32(-1..3);
    let flags = rng.i32(-1..8);
    let kind = rng.i32(-1..7);
    let op = one_of(rng, &OPERATIONS);
    let create = CreateRequest {
        data,
        acl: acl.clone(),
        ..znode(path, b"", flags)
    };
    let set = SetDataRequest {
        path,
        data,
        version,
    };
    let body = match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => create.to_vec(),
        OpCode::CreateTtl => fields(&[&create, &rng.i64(-5..5000)]),
        OpCode::Delete => VersionRequest { path, version }.to_vec(),
        OpCode::SetData => set.to_vec(),
        OpCode::SetAcl => SetAclRequest { path, acl, version }.to_vec(),
        OpCode::Multi | OpCode::MultiRead => {
            let ops = (0..rng.usize(0..5)).map(|_| match rng.u8(0..5) {
                0 => MultiOp::Create(create.clone()),
                1 => MultiOp::Delete(VersionRequest { path, version }),
                2 => MultiOp::SetData(set.clone()),
                3 => MultiOp::Check(VersionRequest { path, version }),
                _ => MultiOp::GetData(WatchedRequest { path, watch }),
            });
            MultiRequest { ops: ops.collect() }.to_vec()
        }
        OpCode::CheckWatches | OpCode::RemoveWatches | OpCode::AddWatch => {
            WatchRequest { path, kind }.to_vec()
        }
        OpCode::SetWatches2 => {
            let list = vec![path; rng.usize(0..20)];
            set_watches(rng.i64(..), &list, &[])
        }
        OpCode::Auth => {
            let scheme = one_of(rng, &["digest", "ip", "nobody", ""]);
            AuthPacket {
                kind: 0,
                scheme,
                auth: data,
            }
            .to_vec()
        }
        OpCode::Ping | OpCode::WhoAmI | OpCode::CloseSession => Vec::new(),
        OpCode::Sasl => data.to_vec(),
        OpCode::Reconfig => noise(rng, 0..40),
        _ => WatchedRequest { path, watch }.to_vec(),
    };
    (op, body)
}

/// Returns a request body that sets several kinds of watch on `paths`, and exists watches on
/// `missing`.
fn set_watches(relative_zxid: i64, paths: &[&str], missing: &[&str]) -> Vec<u8> {
    let watches = SetWatches2 {
        relative_zxid,
        data: paths.to_vec(),
        exist: missing.to_vec(),
        child: paths.to_vec(),
        persistent: vec![],
        persistent_recursive: paths.to_vec(),
    };
    watches.to_vec()
}

/// Returns a frame with a correct length and a malformed body.
fn wrong_inside(rng: &mut Rng) -> Vec<u8> {
    let (op, mut body) = reasonable(rng);
    let op = op.number();
    match rng.u8(0..8) {
        // Truncated.
        0 => body.truncate(rng.usize(0..=body.len())),
        // A few bytes changed.
        1 | 2 if !body.is_empty() => {
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..body.len());
                body[at] = rng.u8(..);
            }
        }
        // A huge integer at a random offset, where it may be read as a length.
        3 | 4 if body.len() >= 4 => {
            let at = rng.usize(..=body.len() - 4);
            let numbers = [
                i32::MAX,
                i32::MIN,
                -1,
                -2,
                0x4000_0000,
                0x00ff_ffff,
                2_000_000,
            ];
            body[at..at + 4].copy_from_slice(&one_of(rng, &numbers).to_be_bytes());
        }
        // The contents belong to another operation.
        5 => return numbered(1, op, &reasonable(rng).1),
        // Noise.
        6 => return numbered(1, op, &noise(rng, 0..200)),
        // A valid body with trailing bytes.
        _ => body.extend(noise(rng, 0..30)),
    }
    numbered(1, op, &body)
}

/// Returns a large frame that is expensive to process naively.
fn large(rng: &mut Rng) -> Vec<u8> {
    use OpCode::{Exists, GetChildren, GetData, Sync};
    let limit = frame::DEFAULT_MAX_FRAME - 100;
    let op = one_of(rng, &[GetData, Exists, GetChildren, Sync]);
    match rng.u8(0..6) {
        // The deepest possible path.
        0 => request(1, op, &read(&"/a".repeat(limit / 2))),
        // A create at that depth.
        1 => {
            let path = "/a".repeat(limit / 2);
            request(1, OpCode::Create, &znode(&path, b"", rng.i32(0..4)))
        }
        // As many watches as fit, each on a different path.
        2 => {
            let paths: Vec<String> = (0..limit / 12).map(|n| format!("/{n:07}")).collect();
            let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
            let mut body = set_watches(0, &[], &paths);
            body.truncate(limit);
            numbered(1, OpCode::SetWatches2.number(), &body)
        }
        // As many operations as fit, of which the first fails.
        3 => {
            let check = MultiOp::Check(VersionRequest {
                path: "/none",
                version: 0,
            });
            let ops = vec![check; limit / 30];
            request(1, OpCode::Multi, &MultiRequest { ops })
        }
        // As many ACL entries as fit.
        4 => {
            let acl = vec![Acl::world(Perms::ALL); limit / 30];
            let body = SetAclRequest {
                path: "/none",
                acl: Some(acl),
                version: -1,
            };
            request(1, OpCode::SetAcl, &body)
        }
        // A vector with a huge declared length.
        _ => {
            let mut body = fields(&[&0i64, &i32::MAX]);
            body.resize(limit, 0);
            numbered(1, OpCode::SetWatches2.number(), &body)
        }
    }
}

/// Sends malformed frames on one connection, and waits for it to close. Returns the number of
/// frames.
fn misbehave(address: SocketAddr, rng: &mut Rng) -> usize {
    if rng.u8(0..4) == 0 {
        commit(one_of(rng, &CRIMES), address, rng);
        return 1;
    }
    let mut client = session(address).expect("a session");
    let count = rng.usize(1..60);
    for n in 0..count {
        let bytes = if rng.u16(0..300) == 0 {
            large(rng)
        } else {
            wrong_inside(rng)
        };
        // Some of them get the connection closed.
        if client.send(&bytes).is_err() {
            return n;
        }
    }
    client.finish();
    await_close(&mut client, "after the client's end");
    count
}

/// Runs all flooders concurrently, each with its own random generator.
fn flood(flooder: impl Fn(&mut Rng) + Sync) {
    let (seed, flooder) = (seed(), &flooder);
    thread::scope(|scope| {
        for n in 0..FLOODERS {
            scope.spawn(move || flooder(&mut Rng::with_seed(seed.wrapping_add(n))));
        }
    });
}

#[test]
fn server_survives_a_flood_of_malformed_frames() {
    let server = server();
    let address = server.address();
    let frames = scaled(10_000, 100_000);
    let sent = AtomicUsize::new(0);
    let connections = AtomicUsize::new(0);
    while_serving(&server, || {
        let mut client = RawClient::connect(address, LONG);
        assert_eq!(client.create("/h", b"", 0), ErrorCode::OK);
        flood(|rng| {
            while sent.load(Ordering::Relaxed) < frames {
                sent.fetch_add(misbehave(address, rng), Ordering::Relaxed);
                connections.fetch_add(1, Ordering::Relaxed);
            }
        });
    });
    // At most one log line per connection, regardless of the number of frames.
    let log = server.log();
    let is_complaint = |line: &&str| line.contains("WARN") || line.contains("ERROR");
    let lines = log.lines().filter(is_complaint).count();
    let connections = connections.into_inner();
    assert!(
        lines < connections + 100,
        "{lines} lines of log for {connections} connections"
    );
}

#[test]
fn protocol_violation_is_closed_and_logged_once() {
    let server = server();
    let mut rng = Rng::with_seed(seed());
    let criminals = CRIMES.map(|crime| (crime.0, commit(crime, server.address(), &mut rng)));
    let lines = |local: SocketAddr| {
        let local = local.to_string();
        server.log().lines().filter(|l| l.contains(&local)).count()
    };
    // The log line may be written after the connection is closed.
    for (_, local) in criminals {
        wait_until("a line of the log", || lines(local) > 0);
    }
    for (crime, local) in criminals {
        assert_eq!(lines(local), 1, "{crime} from {local}:\n{}", server.log());
    }
    RawClient::connect(server.address(), SHORT).finish();
}

/// Connections that send half a handshake, or nothing, and then go idle.
#[test]
fn incomplete_handshake_times_out() {
    let server = server();
    let handshake = handshake(SHORT);
    while_serving(&server, || {
        let mut silent: Vec<RawClient> = (0..20)
            .map(|n| {
                let mut client = RawClient::open(server.address()).unwrap();
                client.send(&handshake[..2 * n]).unwrap();
                client
            })
            .collect();
        for client in &mut silent {
            assert_eq!(client.message(), Message::Closed);
        }
    });
}

/// A client that sends one byte at a time is slow but valid, and must be served.
#[test]
fn frames_sent_byte_by_byte_are_reassembled() {
    let server = server();
    while_serving(&server, || {
        let mut slow: Vec<RawClient> = (0..50)
            .map(|_| RawClient::open(server.address()).unwrap())
            .collect();
        for byte in handshake(LONG) {
            for client in &mut slow {
                client.send(&[byte]).unwrap();
            }
        }
        for client in &mut slow {
            let answer = client.read_frame().unwrap().expect("a session");
            assert_eq!(answer.len(), 37);
        }
        for byte in request(1, OpCode::Exists, &read("/good")) {
            for client in &mut slow {
                client.send(&[byte]).unwrap();
            }
        }
        for client in &mut slow {
            assert_eq!(client.message().outcome(), (1, ErrorCode::OK));
        }
    });
}

/// Resuming a session on a new connection closes the old one, even if that is busy.
#[test]
fn session_resumption_closes_a_busy_connection() {
    let server = server();
    let ask = request(1, OpCode::Exists, &read("/")).repeat(50);
    for _ in 0..100 {
        let mut old = RawClient::connect(server.address(), LONG);
        let session = old.session().clone();
        let deadline = Instant::now() + PATIENCE;
        thread::scope(|scope| {
            let busy = scope.spawn(|| {
                while old.send(&ask).is_ok() {
                    for _ in 0..50 {
                        if old.read().unwrap() == Message::Closed {
                            return;
                        }
                    }
                    assert!(Instant::now() < deadline, "the old connection stays");
                }
            });
            RawClient::attach(server.address(), &session).expect("the session is handed over");
            busy.join().unwrap();
        });
    }
}

/// Clients that request a lot of data and never read must not make the server buffer it all.
#[test]
fn unread_responses_use_bounded_memory() {
    let server = server();
    while_serving(&server, || {
        let mut owner = RawClient::connect(server.address(), LONG);
        let data = vec![7; 1_000_000];
        assert_eq!(owner.create("/large", &data, 0), ErrorCode::OK);
        // Some of the requests queue behind a write.
        let set = SetDataRequest {
            version: -2,
            ..set("/good", b"x")
        };
        let mut ask = request(1, OpCode::SetData, &set);
        ask.extend(request(1, OpCode::GetData, &read("/large")).repeat(300));
        let mut greedy: Vec<RawClient> = (0..8)
            .map(|_| RawClient::connect(server.address(), LONG))
            .collect();
        for client in &mut greedy {
            client.send(&ask).unwrap();
        }
        // A client that eventually reads receives every response.
        for client in &mut greedy[..scaled(1, 2)] {
            let mut length = || client.read_frame().unwrap().map(|frame| frame.len());
            assert_eq!(length(), Some(16));
            for _ in 0..300 {
                assert!(length() > Some(data.len()));
            }
        }
    });
}

#[test]
fn dropped_connections_leak_nothing() {
    let server = server();
    let address = server.address();
    while_serving(&server, || {
        flood(|rng| (0..scaled(200, 1000)).for_each(|_| open_and_drop(address, rng)));
    });
    // Neither the connections nor their sessions' ephemerals are leaked.
    let mut client = RawClient::connect(address, LONG);
    wait_until("the end of what was dropped", || {
        let connections = word(address, "cons").unwrap();
        let connections = connections.lines().filter(|line| !line.is_empty());
        // This client's connection, and that of the query.
        !client.exists("/dropped") && connections.count() <= 2
    });
}

#[test]
fn connections_cannot_exhaust_file_descriptors() {
    const WRITES: i32 = 500;
    let settings = Settings::default().with("snapCount", 100);
    let server = ServerProcess::start(Quorate::from_env(), settings);
    limit_files(server.pid().unwrap(), 64);
    let mut client = RawClient::connect(server.address(), LONG);
    let crowd: Vec<_> = (0..100)
        .map(|_| RawClient::open(server.address()))
        .collect();
    wait_until("the server has no room for more connections", || {
        server.log().contains("too many open files")
    });
    // The server can still write snapshots and roll its log.
    for n in 0..WRITES {
        assert_eq!(client.create(&format!("/n{n}"), b"", 0), ErrorCode::OK);
    }
    drop(crowd);
    eventually("room for a client", || session(server.address()));
}

#[test]
fn server_outlasts_a_shortage_of_file_descriptors() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
    let settings = Settings::default().with("snapCount", 10);
    let server = ServerProcess::start(Quorate::from_env(), settings);
    let mut client = RawClient::connect(server.address(), LONG);
    let pid = Pid::from_raw(server.pid().unwrap().cast_signed());
    let none = Rlimit {
        current: Some(0),
        ..getrlimit(Resource::Nofile)
    };
    let usual = prlimit(pid, Resource::Nofile, none).unwrap();
    let writes = std::thread::spawn(move || {
        for n in 0..30 {
            assert_eq!(client.create(&format!("/n{n}"), b"", 0), ErrorCode::OK);
        }
    });
    wait_until("the shortage", || {
        server.log().contains("cannot open a file; retrying")
    });
    prlimit(pid, Resource::Nofile, usual).unwrap();
    writes.join().unwrap();
}

/// Opens a connection, advances it to a random stage, and closes or resets it.
fn open_and_drop(address: SocketAddr, rng: &mut Rng) {
    let mut client = RawClient::open(address).unwrap();
    let handshake = handshake(SHORT);
    match rng.u8(0..5) {
        0 => {}
        1 => client
            .send(&handshake[..rng.usize(..handshake.len())])
            .unwrap(),
        // The client disconnects before it receives the session.
        2 => client.send(&handshake).unwrap(),
        _ => {
            let granted = client.handshake(&Session::new(SHORT), 0);
            granted.expect("a session");
            let ephemeral = znode("/dropped", b"", CreateMode::Ephemeral.number());
            client.post(1, OpCode::Create, &ephemeral);
        }
    }
    if rng.bool() {
        client.reset();
    }
}
