//! Process faults: SIGKILL at a random moment, a full disk, and graceful shutdown. Afterwards,
//! every acknowledged write must be intact, and nothing may exist that no client requested.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    CreateMode, ErrorCode, GetChildren2Response, GetDataResponse, MultiOp, MultiRequest, OpCode,
    SetDataRequest, Stat, StatResponse, VersionRequest,
};
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::raw::{Message, Nothing, RawClient, Session, read, request, set, znode};
use quorate_testkit::small_disk::SmallDisk;
use quorate_testkit::{PATIENCE, eventually, eventually_within, files, scaled, seed, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;

/// The number of concurrent writers.
const WRITERS: usize = 8;

/// Requests that a writer has in flight.
const DEPTH: usize = 16;

/// Children that a writer keeps before it deletes the oldest.
const KEPT: i64 = 60;

/// Znodes that a writer sets.
const REGISTERS: [&str; 4] = ["left", "right", "last", "turn"];

/// The writers' session timeout in milliseconds: long enough to verify all writes before the
/// sessions are resumed.
const SESSION: i32 = 10_000;

/// Snapshots and log rollovers are frequent, so that some are in progress when the server is
/// killed.
fn settings() -> Settings {
    Settings::default()
        .with("tickTime", 200)
        .with("maxSessionTimeout", SESSION)
        .with("snapCount", 500)
        .with("preAllocSize", 64)
}

// ---- A writer whose steps are determined by their number ----

/// Writes to its own subtree. Depending on `n % 4`, step `n` is:
///
/// 0. one transaction that sets `left` and `right` to `n` and creates a sequential child;
/// 1. creates a sequential child;
/// 2. sets `last` to `n`;
/// 3. one transaction that sets `turn` to `n` and deletes the two children of [`KEPT`] steps before,
///    once there are any.
///
/// The number of completed steps therefore determines the state, and vice versa.
#[derive(Debug, Default)]
struct Writer {
    name: usize,
    /// Steps that the server acknowledged.
    acknowledged: i64,
    /// Steps that were sent.
    sent: i64,
    /// The highest zxid received from the server.
    zxid: i64,
    session: Option<Session>,
}

/// The state of a writer's subtree after a number of steps.
#[derive(Debug, PartialEq)]
struct State {
    /// In the order of [`REGISTERS`].
    registers: [Register; 4],
    /// Sequence number and data of each child.
    children: Vec<(i64, i64)>,
    created: i32,
}

/// A znode that holds a number, and the number of times it was set.
#[derive(Debug, PartialEq)]
struct Register {
    value: i64,
    version: i32,
}

impl Register {
    /// Set by the steps `kind`, `kind + 4`, … below `steps`.
    fn after(steps: i64, kind: i64) -> Self {
        let times = (steps - kind + 3).div_euclid(4).max(0);
        let value = if times == 0 {
            -1
        } else {
            kind + 4 * (times - 1)
        };
        let version = i32::try_from(times).unwrap();
        Register { value, version }
    }
}

impl State {
    fn after(steps: i64) -> Self {
        // The steps whose children a later step has deleted.
        let deleted = (0..steps)
            .rev()
            .find(|step| step % 4 == 3 && *step > KEPT)
            .map_or(0, |step| step - KEPT);
        let created: Vec<i64> = (0..steps).filter(|step| step % 4 < 2).collect();
        let children = (0..).zip(created.iter().copied());
        State {
            registers: [0, 0, 2, 3].map(|kind| Register::after(steps, kind)),
            children: children.filter(|(_, step)| *step >= deleted).collect(),
            created: i32::try_from(created.len()).unwrap(),
        }
    }

    /// Returns the number of steps that produced this state. Each step stores its number in a
    /// znode.
    fn steps(&self) -> i64 {
        let children = self.children.iter().map(|(_, step)| *step);
        let seen = self.registers.iter().map(|register| register.value);
        seen.chain(children).max().unwrap() + 1
    }
}

impl Writer {
    fn new(name: usize) -> Self {
        Writer {
            name,
            ..Writer::default()
        }
    }

    fn path(&self, what: &str) -> String {
        format!("/{}-{what}", self.name)
    }

    fn child(&self, sequence: i64) -> String {
        format!("{}/s-{sequence:010}", self.path("children"))
    }

    fn ephemeral(&self) -> String {
        format!("/ephemerals/{}", self.name)
    }

    /// Creates the znodes that the steps use.
    fn prepare(&self, client: &mut RawClient) {
        assert_eq!(client.create(&self.path("children"), b"", 0), ErrorCode::OK);
        for register in REGISTERS {
            let data = (-1i64).to_be_bytes();
            assert_eq!(client.create(&self.path(register), &data, 0), ErrorCode::OK);
        }
    }

    /// Opens a session and creates its ephemeral znode, unless an earlier session still owns it.
    /// Returns `None` if the server is already down.
    fn join(&mut self, address: SocketAddr) -> Option<RawClient> {
        let mut client = RawClient::open(address).ok()?;
        let session = client.handshake(&Session::new(SESSION), 0)?;
        let path = self.ephemeral();
        let create = znode(&path, b"", CreateMode::Ephemeral.number());
        client.send(&request(1, OpCode::Create, &create)).ok()?;
        self.session = match client.read() {
            Ok(Message::Reply(header, _)) => (header.err == ErrorCode::OK).then_some(session),
            Ok(Message::Closed) => return None,
            other => panic!("{other:?} instead of the reply to a create"),
        };
        Some(client)
    }

    /// Sends step `n`.
    fn send(&self, client: &mut RawClient, n: i64) -> std::io::Result<()> {
        let data = n.to_be_bytes();
        let children = format!("{}/s-", self.path("children"));
        let sequential = CreateMode::PersistentSequential.number();
        let create = znode(&children, &data, sequential);
        let [left, right, last, turn] = REGISTERS.map(|register| self.path(register));
        let version = i32::try_from(n / 4).unwrap();
        let set = |path| SetDataRequest {
            version,
            ..set(path, &data)
        };
        let delete = |path| MultiOp::Delete(VersionRequest { path, version: 0 });
        let oldest = (n - KEPT - 3) / 2;
        let (first, second) = (self.child(oldest), self.child(oldest + 1));
        let (op, body) = match n % 4 {
            0 => {
                let ops = vec![
                    MultiOp::SetData(set(&left)),
                    MultiOp::Create(create),
                    MultiOp::SetData(set(&right)),
                ];
                (OpCode::Multi, MultiRequest { ops }.to_vec())
            }
            1 => (OpCode::Create, create.to_vec()),
            2 => (OpCode::SetData, set(&last).to_vec()),
            _ => {
                let mut ops = vec![MultiOp::SetData(set(&turn))];
                if n > KEPT {
                    ops.extend([delete(&first), delete(&second)]);
                }
                (OpCode::Multi, MultiRequest { ops }.to_vec())
            }
        };
        let xid = i32::try_from(n).unwrap() + 1000;
        client.send_request(xid, op.number(), &body)
    }

    /// Writes until the connection ends.
    fn write(&mut self, client: &mut RawClient) {
        let mut in_flight = VecDeque::new();
        loop {
            while in_flight.len() < DEPTH {
                let step = self.sent;
                self.sent += 1;
                if self.send(client, step).is_err() {
                    break;
                }
                in_flight.push_back(step);
            }
            let Some(step) = in_flight.pop_front() else {
                return;
            };
            match client.read() {
                Ok(Message::Reply(header, _)) => {
                    assert_eq!(i64::from(header.xid), step + 1000);
                    assert_eq!(header.err, ErrorCode::OK, "step {step} of {self:?}");
                    assert!(header.zxid > self.zxid, "zxids rise");
                    self.zxid = header.zxid;
                    self.acknowledged = step + 1;
                }
                Ok(Message::Closed) => return,
                other => panic!("{other:?} instead of the reply to step {step}"),
            }
        }
    }

    /// Reads the current state.
    fn read(&self, client: &mut RawClient) -> State {
        let registers = REGISTERS.map(|register| get(client, &self.path(register)));
        let [(_, left), (_, right), ..] = registers;
        let is_one = left.version == 0 || left.mzxid == right.mzxid;
        assert!(is_one, "one transaction has one zxid");
        let parent = self.path("children");
        let (header, body) = client.call(OpCode::GetChildren2, &read(&parent));
        assert_eq!(header.err, ErrorCode::OK);
        let answer = GetChildren2Response::from_slice(&body).unwrap();
        let child = |name: &&str| {
            let sequence = name.strip_prefix("s-").unwrap().parse().unwrap();
            (sequence, get(client, &format!("{parent}/{name}")).0)
        };
        let mut children: Vec<(i64, i64)> = answer.children.iter().map(child).collect();
        children.sort_unstable();
        State {
            registers: registers.map(|(value, Stat { version, .. })| Register { value, version }),
            // `cversion` is creations plus deletions, and `num_children` is their difference.
            created: i32::midpoint(answer.stat.cversion, answer.stat.num_children),
            children,
        }
    }

    /// Checks that the applied steps form a prefix: all acknowledged steps, possibly more of those
    /// sent, and none partially. The writer continues after the last applied step.
    fn check(&mut self, client: &mut RawClient) {
        let state = self.read(client);
        let steps = state.steps();
        assert_eq!(state, State::after(steps), "{self:?}");
        assert!(
            (self.acknowledged..=self.sent).contains(&steps),
            "{steps} steps are done of {self:?}"
        );
        self.acknowledged = steps;
        self.sent = steps;
    }
}

/// The number in a znode, and its stat.
fn get(client: &mut RawClient, path: &str) -> (i64, Stat) {
    let (header, body) = client.call(OpCode::GetData, &read(path));
    assert_eq!(header.err, ErrorCode::OK, "{path}");
    let answer = GetDataResponse::from_slice(&body).unwrap();
    let value = answer.data.unwrap().try_into().map(i64::from_be_bytes);
    (value.unwrap(), answer.stat)
}

/// The session that holds an ephemeral znode; `None` if the znode is gone.
fn owner(client: &mut RawClient, path: &str) -> Option<i64> {
    let (header, body) = client.call(OpCode::Exists, &read(path));
    let answer = (header.err == ErrorCode::OK).then(|| StatResponse::from_slice(&body))?;
    Some(answer.unwrap().stat.ephemeral_owner)
}

fn prepare(address: SocketAddr) -> Vec<Writer> {
    let mut client = RawClient::connect(address, SESSION);
    assert_eq!(client.create("/ephemerals", b"", 0), ErrorCode::OK);
    let writers: Vec<Writer> = (0..WRITERS).map(Writer::new).collect();
    for writer in &writers {
        writer.prepare(&mut client);
    }
    writers
}

/// Runs all writers while `end` terminates the server.
fn under_load(address: SocketAddr, writers: &mut [Writer], end: impl FnOnce()) {
    thread::scope(|scope| {
        for writer in writers {
            scope.spawn(move || {
                if let Some(mut client) = writer.join(address) {
                    writer.write(&mut client);
                }
            });
        }
        end();
    });
}

#[test]
fn writer_state_determines_step_count() {
    for steps in 0..200 {
        let state = State::after(steps);
        assert_eq!(state.steps(), steps, "{state:?}");
    }
}

#[test]
fn acknowledged_writes_survive_sigkill_at_any_moment() {
    let mut rng = Rng::with_seed(seed());
    let mut server = ServerProcess::start(Quorate::from_env(), settings());
    let mut writers = prepare(server.address());
    for round in 0.. {
        // A slow machine needs more rounds until the writers delete children and exceed `snapCount`.
        if round >= scaled(6, 20) && writers.iter().all(|w| w.acknowledged >= 2 * KEPT) {
            break;
        }
        assert!(round < 200, "too few acknowledged writes: {writers:?}");
        let pause = Duration::from_millis(rng.u64(20..400));
        under_load(server.address(), &mut writers, || {
            // This sleep randomizes the time of the kill; it does not wait for a state.
            thread::sleep(pause);
            server.kill();
        });
        // The server may also be killed during recovery.
        while rng.bool() {
            server.kill_while_starting(Duration::from_millis(rng.u64(0..60)));
        }
        server.restart();
        let mut client = RawClient::connect(server.address(), SESSION);
        for writer in &mut writers {
            writer.check(&mut client);
            // Resume some sessions, and let the others expire.
            let Some(session) = writer.session.take_if(|_| rng.bool()) else {
                continue;
            };
            let mut heir = RawClient::attach(server.address(), &session)
                .unwrap_or_else(|| panic!("session {:#x} is gone", session.id));
            assert_eq!(owner(&mut heir, &writer.ephemeral()), Some(session.id));
            assert_eq!(heir.ask(OpCode::CloseSession, &Nothing), ErrorCode::OK);
            assert_eq!(owner(&mut client, &writer.ephemeral()), None);
        }
    }
    // Sessions that were not resumed expire, and their ephemerals are deleted.
    let mut client = RawClient::connect(server.address(), SESSION);
    for writer in &writers {
        let path = writer.ephemeral();
        wait_until("the end of a dead session", || {
            owner(&mut client, &path).is_none()
        });
    }
}

#[test]
fn graceful_shutdown_keeps_writes_and_sessions() {
    let mut server = ServerProcess::start(Quorate::from_env(), settings());
    let mut writers = prepare(server.address());
    let mut client = RawClient::connect(server.address(), SESSION);
    let ephemerals: Vec<String> = writers.iter().map(Writer::ephemeral).collect();
    under_load(server.address(), &mut writers, || {
        for path in &ephemerals {
            eventually("a writer at work", || owner(&mut client, path));
        }
        server.signal(Signal::TERM);
        let status = server.wait();
        assert!(status.success(), "{status}\n{}", server.log());
    });
    server.restart();
    let mut client = RawClient::connect(server.address(), SESSION);
    for writer in &mut writers {
        writer.check(&mut client);
        // A graceful shutdown does not close sessions.
        let session = writer.session.take().expect("the first to hold it");
        let mut heir = RawClient::attach(server.address(), &session).expect("the session lives");
        assert_eq!(owner(&mut heir, &writer.ephemeral()), Some(session.id));
    }
}

/// A hundred of these exceed the capacity of the small disk.
static LARGE: [u8; 100_000] = [1; 100_000];

/// Starts the server again, and checks that the large znodes below `count` are there.
fn check_large(server: &mut ServerProcess, count: i32) -> RawClient {
    server.restart();
    let mut client = RawClient::connect(server.address(), SESSION);
    for n in 0..count {
        let (code, data) = client.get(&format!("/{n}"));
        assert_eq!(code, ErrorCode::OK, "/{n} was acknowledged");
        assert_eq!(data, LARGE);
    }
    client
}

/// Creates large znodes until the server exits, which it must do with the cause and the path
/// instead of continuing with a gap in its files. Returns the number of acknowledged creates.
fn fill(server: &mut ServerProcess, directory: &Path) -> i32 {
    let mut client = RawClient::connect(server.address(), SESSION);
    let mut acknowledged = 0;
    // Snapshots run at low CPU priority, so a busy machine accepts many writes before one fails.
    eventually_within(5 * PATIENCE, "the disk is full", || {
        let path = format!("/{acknowledged}");
        let create = request(acknowledged + 1, OpCode::Create, &znode(&path, &LARGE, 0));
        // If the send fails, the next read sees the closed connection.
        let _ = client.send(&create);
        match client.message() {
            Message::Reply(header, _) if header.err == ErrorCode::OK => acknowledged += 1,
            Message::Closed => return Some(()),
            other => panic!("{other:?}: neither an acknowledgement nor the end"),
        }
        None
    });
    assert!(acknowledged > 10, "{acknowledged}");
    let status = server.wait();
    assert!(!status.success(), "{status}");
    let log = server.log();
    assert!(log.contains("No space left on device"), "{log}");
    assert!(log.contains(&*directory.to_string_lossy()), "{log}");
    acknowledged
}

#[test]
fn full_log_disk_loses_no_acknowledged_write() {
    let home = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(home.path().to_owned(), "8m") else {
        return;
    };
    let settings = settings().with("dataLogDir", home.path().display());
    let mut server = ServerProcess::start(Quorate::from_env(), settings);
    let acknowledged = fill(&mut server, home.path());
    disk.grow("64m");
    let mut client = check_large(&mut server, acknowledged);
    assert_eq!(client.create("/after", b"", 0), ErrorCode::OK);
    server.kill();
}

#[test]
fn full_snapshot_disk_loses_no_acknowledged_write() {
    let home = TempDir::new().unwrap();
    let settings = settings()
        .with("dataLogDir", home.path().display())
        .with("snapCount", 20);
    let mut server = ServerProcess::prepare(Quorate::from_env(), settings);
    let data_dir = server.home().data_dir();
    let Some(disk) = SmallDisk::mount(data_dir.clone(), "4m") else {
        return;
    };
    server.restart();
    let acknowledged = fill(&mut server, &data_dir);
    disk.grow("256m");
    let mut client = check_large(&mut server, acknowledged);
    // Snapshots resume, and the failed one leaves no file behind.
    let count = |prefix| files::count(&data_dir.join("version-2"), prefix);
    let before = count("snapshot.");
    for n in 0..40 {
        assert_eq!(client.create(&format!("/after-{n}"), b"", 0), ErrorCode::OK);
    }
    // Snapshots run at low CPU priority, so they are slow on a busy machine.
    eventually_within(5 * PATIENCE, "a snapshot", || {
        (count("snapshot.") > before && count("tmp") == 0).then_some(())
    });
    server.kill();
}
