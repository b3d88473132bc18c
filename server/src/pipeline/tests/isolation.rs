//! Bounds on the work that one client causes in a single step.

use std::assert_matches;
use std::sync::atomic::AtomicU64;

use quorate_proto::jute::Decode;
use quorate_proto::{
    Acl, AuthPacket, Id, MultiOp, MultiRequest, MultiResponse, MultiResult, Perms, SessionId, xid,
};

use super::*;
use crate::watches::PATHS_PER_REMOVAL;

const OK: ErrorCode = ErrorCode::OK;

/// Opens a session on a connection that the test drives itself.
pub(super) fn driven_connection(service: &Arc<Service>) -> ConnectionDriver {
    let mut driver = ConnectionDriver::new(service, ([127, 0, 0, 1], 1).into());
    driver.receive(&Session::new(30_000).request(0, false));
    wait_until("a session", || {
        driver.take_waiting_input();
        driver.collect_answers().unwrap();
        driver.has_session()
    });
    driver
}

#[test]
fn pipelined_reads_are_served_in_several_time_slices() {
    const READS: u64 = 20_000;
    let ensemble = Ensemble::led_on_system_clock(1, |_| {});
    let mut driver = driven_connection(&ensemble.services[0]);
    let ops = vec![MultiOp::GetData(unwatched("/missing"))];
    let read = request(1, OpCode::MultiRead, &MultiRequest { ops });
    let sent = |driver: &ConnectionDriver| driver.connection().stats.sent.load(Relaxed);
    let all = sent(&driver) + READS;
    // The responses stay below the limit on unsent output.
    driver.receive(&read.repeat(READS as usize));
    assert!(sent(&driver) < all && !driver.wants_input());
    while driver.take_waiting_input() {}
    assert!(sent(&driver) == all && driver.wants_input());
}

#[test]
fn few_reads_with_a_long_acl_end_a_time_slice() {
    let ensemble = Ensemble::led_on_system_clock(1, |_| {});
    let entry = |n: u32| Acl {
        perms: Perms::READ,
        id: Id::new("digest", format!("other:{n}")),
    };
    let mut create = znode("/a", b"", 0);
    create.acl = Some((0..1000).map(entry).collect());
    assert_eq!(ensemble.client(0).ask(OpCode::Create, &create), OK);
    let mut driver = driven_connection(&ensemble.services[0]);
    for user in 0..150 {
        let credential = format!("{user}:secret");
        let packet = AuthPacket {
            kind: 0,
            scheme: "digest",
            auth: Some(credential.as_bytes()),
        };
        driver.receive(&request(xid::AUTH, OpCode::Auth, &packet));
    }
    driver.receive(&request(1, OpCode::Exists, &unwatched("/a")).repeat(30));
    assert!(driver.take_waiting_input(), "one slice served all reads");
}

#[test]
fn expensive_read_is_not_queued_behind_a_write() {
    let ensemble = Ensemble::led(1);
    let mut driver = driven_connection(&ensemble.services[0]);
    let received = |driver: &ConnectionDriver| driver.connection().stats.received.load(Relaxed);
    let before = received(&driver);
    let write = request(1, OpCode::SetData, &data_of("/", b""));
    driver.receive(&[write, request(2, OpCode::GetEphemerals, &"/")].concat());
    assert_eq!(received(&driver), before + 1);
}

#[test]
fn watches_of_a_closed_connection_are_removed_in_steps() {
    let ensemble = Ensemble::led(1);
    let (service, mut other) = (&ensemble.services[0], ensemble.client(0));
    let mut driver = driven_connection(service);
    for n in 0..2 * PATHS_PER_REMOVAL {
        driver.receive(&request(1, OpCode::Exists, &watched(&format!("/{n}"))));
    }
    let mut paths = driver.disconnect();
    assert!(driver.remove_some_watches(&mut paths));
    assert_eq!(service.watches.lock().total(), PATHS_PER_REMOVAL);
    // Another client's watch reuses the id of a path that is still to be removed.
    assert_eq!(other.create("/0", b"", 0), OK);
    assert_eq!(other.ask(OpCode::Exists, &watched("/")), OK);
    assert!(!driver.remove_some_watches(&mut paths));
    assert_eq!(service.watches.lock().total(), 1);
}

#[test]
fn multi_read_has_no_default_limit_on_operations() {
    let ensemble = Ensemble::led(1);
    let mut client = ensemble.creator(0, "/wide");
    // Enough for the tree to cache the names.
    let ops = vec![MultiOp::Create(znode("/wide/", b"", 2)); 4100];
    assert_eq!(client.ask(OpCode::Multi, &MultiRequest { ops }), OK);
    let mut ops = vec![MultiOp::GetData(unwatched("/")); 2000];
    let listed = ["/", "/missing", "/wide"].repeat(2).into_iter();
    ops.extend(listed.map(|path| MultiOp::GetChildren(unwatched(path))));
    let (_, body) = client.call(OpCode::MultiRead, &MultiRequest { ops });
    let results = MultiResponse::from_slice(&body).unwrap().results;
    assert_matches!(results[2002], MultiResult::GetChildren(_));
    assert!(results[2000..2003] == results[2003..]);
}

#[test]
fn multi_read_is_limited_in_acl_checks() {
    let ensemble = Ensemble::led(1);
    let mut client = ensemble.client(0);
    for user in 0..150 {
        let credential = format!("{user}:secret");
        assert_eq!(client.authenticate("digest", credential.as_bytes()), OK);
    }
    let paths: Vec<String> = (0..30).map(|n| format!("/{n}")).collect();
    for path in &paths {
        let entry = |n| Acl {
            perms: Perms::WRITE,
            id: Id::new("digest", format!("{path}:{n}")),
        };
        let mut create = znode(path, b"", 0);
        create.acl = Some((0..1000).map(entry).collect());
        assert_eq!(client.ask(OpCode::Create, &create), OK);
    }
    for (count, expected) in [(20, OK), (30, ErrorCode::BAD_ARGUMENTS)] {
        let paths = paths[..count].iter().cycle().take(100);
        let ops = paths
            .map(|path| MultiOp::GetData(unwatched(path)))
            .collect();
        assert_eq!(
            client.ask(OpCode::MultiRead, &MultiRequest { ops }),
            expected
        );
    }
}

/// The time of a simulated clock, on which each proposal takes a minute.
#[derive(Debug)]
struct SlowProposals(Arc<AtomicU64>);

impl QuorumHandle for SlowProposals {
    fn proposals(&self) {
        self.0.fetch_add(60_000, Relaxed);
    }
}

/// Returns a standalone server that tracks session 7 with a timeout of 6 s, and its clock's time.
fn server_with_simulated_clock() -> (Arc<Service>, Arc<AtomicU64>) {
    let time = Arc::<AtomicU64>::default();
    let clock = Clock::simulated(Arc::clone(&time));
    let quorum = Arc::new(SlowProposals(Arc::clone(&time)));
    let config = Config::temporary().unwrap();
    let service = Service::new(config, Tree::new(), clock, quorum, None);
    service.lead(0);
    service.apply_queue.catch_up();
    service.sessions.table.global().track(SessionId(7), 6000, 0);
    (service, time)
}

#[test]
fn session_does_not_expire_while_another_is_being_closed() {
    let (service, time) = server_with_simulated_clock();
    service.sessions.table.global().track(SessionId(8), 1, 0);
    time.store(4000, Relaxed);
    service.check_sessions(4000);
    assert_eq!(service.now(), 64_000);
    service.check_sessions(64_000);
    assert!(service.sessions.table.get(SessionId(7)).is_some());
}

#[test]
fn session_does_not_expire_while_the_tree_is_locked() {
    let (service, time) = server_with_simulated_clock();
    let (tree, first) = (service.database.write(), service.next_session_check());
    thread::scope(|scope| {
        scope.spawn(|| service.check_sessions(first));
        thread::sleep(MOMENT);
        time.store(60_000, Relaxed);
        drop(tree);
    });
    service.check_sessions(60_000);
    assert!(service.sessions.table.get(SessionId(7)).is_some());
}
