//! Leader changes, as seen by a member's clients.

use bytes::Bytes;
use quorate_proto::Zxid;
use tokio::time::timeout;

use super::*;
use crate::pipeline::Mode;
use crate::pipeline::write::request_queue::QueueRole;
use crate::runtime::BackgroundTasks;
use crate::test_entries::TestEntry;
use crate::zab::{Entry, Features, Link};

#[test]
fn leader_change_delays_requests_and_closes_no_connection() {
    for (server, committed) in [(0, true), (0, false), (1, true), (1, false)] {
        let ensemble = Ensemble::led(3);
        let [mut idle, mut writer, mut syncer] = [server; 3].map(|server| ensemble.client(server));
        ensemble.hold();
        writer.post(1, OpCode::Create, &znode("/n", b"", 0));
        wait_until("proposed", || ensemble.held() > 0);
        sync_then_exists(&mut syncer, "/n");
        assert_no_response(&mut syncer);
        ensemble.depose(committed);
        idle.post(xid::PING, OpCode::Ping, &Nothing);
        assert_no_response(&mut idle);
        ensemble.elect(2);
        assert_eq!(idle.message().outcome(), (xid::PING, ErrorCode::OK));
        assert_eq!(writer.message().outcome(), (1, ErrorCode::OK));
        assert!(idle.exists("/n"));
        assert_eq!(syncer.message().outcome(), (1, ErrorCode::OK));
        assert_eq!(syncer.message().outcome(), (2, ErrorCode::OK));
    }
}

#[test]
fn leadership_transfer_loses_no_request_or_connection() {
    let ensemble = Ensemble::led(3);
    let mut clients = [0, 1, 2].map(|server| ensemble.client(server));
    // Requests keep arriving across repeated leader changes.
    let mut written = 0;
    for round in 0..30_usize {
        for (server, client) in clients.iter_mut().enumerate() {
            let path = format!("/of{server}-{round}");
            client.post(1, OpCode::Create, &znode(&path, b"", 0));
            client.post(2, OpCode::Exists, &unwatched(&path));
            written += 1;
        }
        ensemble.hand_over();
        ensemble.elect(round % 3);
        for client in &mut clients {
            for xid in [1, 2] {
                let outcome = client.message().outcome();
                assert_eq!(outcome, (xid, ErrorCode::OK), "round {round}");
            }
        }
    }
    ensemble.settle();
    let children = ensemble.services[0].tree().len() - Tree::new().len();
    assert_eq!(children, written);
}

#[test]
fn session_requested_during_a_leadership_transfer_is_usable() {
    for successor in [1, 2] {
        let ensemble = Ensemble::led(3);
        ensemble.hold();
        let address = ensemble.address(1);
        let connecting = thread::spawn(move || RawClient::connect(address, 10_000));
        wait_until("the request is forwarded", || ensemble.held() == 1);
        ensemble.hand_over_without_held();
        ensemble.elect(successor);
        let mut client = connecting.join().unwrap();
        assert_eq!(client.create("/a", b"", 0), ErrorCode::OK);
        assert!(!ensemble.has_expired(0, client.session()), "{successor}");
    }
}

#[test]
fn client_connecting_during_an_election_waits_for_the_leader() {
    let ensemble = Ensemble::start(3);
    let address = ensemble.address(1);
    let early = thread::spawn(move || RawClient::connect(address, 10_000));
    thread::sleep(MOMENT);
    ensemble.elect(0);
    let mut client = early.join().unwrap();
    assert_eq!(client.create("/n", b"", 0), ErrorCode::OK);
    // A client that resumes a session also waits.
    ensemble.depose(true);
    let session = client.session().clone();
    let back = thread::spawn(move || RawClient::resume(address, &session));
    thread::sleep(MOMENT);
    ensemble.elect(1);
    assert_eq!(back.join().unwrap().session().id, client.session().id);
}

#[test]
fn partitioned_server_rejects_new_clients() {
    let ensemble = Ensemble::start(3);
    let mut waiting = ensemble.open(0);
    waiting.send(&Session::new(5000).request(0, false)).unwrap();
    assert_no_response(&mut waiting);
    ensemble.advance(TICK);
    assert_eq!(waiting.message(), Message::Closed);
    assert!(ensemble.rejects_client(0, 0));
}

#[test]
fn partitioned_server_disconnects_existing_clients() {
    // The background task's timer runs on real time.
    let ensemble = Ensemble::led_on_system_clock(3, |_| {});
    let entered = ensemble.runtime.enter();
    let _tasks = BackgroundTasks::of_sessions(&ensemble.services[1]);
    drop(entered);
    let mut idle = ensemble.client(1);
    // The leader never receives the request to resume this session here.
    let elsewhere = ensemble.client(2);
    ensemble.stall(1);
    let mut resuming = ensemble.open(1);
    let answer = thread::spawn(move || resuming.handshake(elsewhere.session(), 0));
    wait_until("about to ask", || ensemble.is_stalled(1));
    // A second role may end before any leader has served.
    ensemble.depose(true);
    ensemble.depose(true);
    assert_eq!(idle.message(), Message::Closed);
    let asked = ensemble.services[1].writes.lock().take_revalidating();
    assert!(asked.is_empty(), "the next leader would be asked");
    ensemble.unstall(1);
    assert_eq!(answer.join().unwrap(), None);
}

#[test]
fn leaderless_server_keeps_a_connection_for_a_third_of_its_timeout_and_three_ticks_at_most() {
    for server in [0, 1] {
        let ensemble = Ensemble::led(3);
        let connect = |ticks| RawClient::connect(ensemble.address(server), (ticks * TICK) as i32);
        let mut clients = [2, 6, 20].map(connect);
        assert!(clients.iter_mut().all(|client| client.exists("/")));
        ensemble.depose(true);
        for client in &mut clients {
            ensemble.advance(TICK - 1);
            assert_no_response(client);
            ensemble.advance(1);
            assert_eq!(client.message(), Message::Closed);
        }
    }
}

#[test]
fn three_ticks_without_a_leader_do_not_wait_for_the_next_regular_check() {
    let ensemble = Ensemble::led(3);
    let mut client = ensemble.creator(0, "/n");
    ensemble.advance(1);
    ensemble.depose(true);
    ensemble.advance(3 * TICK);
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn time_to_detect_the_leaders_loss_counts_as_waiting() {
    let ensemble = Ensemble::led(3);
    let mut client = ensemble.creator(1, "/n");
    ensemble.advance(6 * TICK);
    ensemble.depose(true);
    ensemble.advance(TICK);
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn resign_succeeds_once_and_only_on_a_leader() {
    let ensemble = Ensemble::start(2);
    {
        let mut queue = ensemble.services[0].writes.lock();
        assert!(!queue.resign(), "it has no role");
        let term = queue.announce(true);
        assert!(queue.resign());
        let begun = queue.begin(term, QueueRole::Paused);
        assert!(begun.is_none(), "it was to lead, and has resigned before");
    }
    ensemble.elect(0);
    assert!(!ensemble.services[1].resign());
    let _client = ensemble.creator(1, "/n");
    assert!(ensemble.services[0].resign());
    assert!(!ensemble.services[0].resign());
}

#[test]
fn leader_rejects_clients_if_leader_serves_is_off() {
    let ensemble = Ensemble::led_with(3, |config| config.leader_serves = false);
    assert!(ensemble.rejects_client(0, 0));
    let mut client = ensemble.creator(1, "/n");
    ensemble.depose(true);
    ensemble.elect(1);
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn client_with_a_later_zxid_is_rejected() {
    let ensemble = Ensemble::led(2);
    // The zxid that a ZooKeeper leader reports before its first transaction.
    assert!(!ensemble.rejects_client(1, 1 << 32));
    assert!(ensemble.rejects_client(1, (1 << 32) + 1000));
    assert!(ensemble.rejects_client(0, i64::MAX));
}

#[test]
fn lagging_server_disconnects_watchers() {
    const WRITES: i32 = 3000;
    let ensemble = Ensemble::led_with(2, |config| config.global_outstanding_limit = 10_000);
    let mut watcher = ensemble.client(1);
    let watch = WatchRequest { path: "/", kind: 1 };
    assert_eq!(watcher.ask(OpCode::AddWatch, &watch), ErrorCode::OK);
    let mut idle = ensemble.client(1);
    let mut writer = ensemble.client(0);
    ensemble.settle();

    ensemble.hold();
    let paths: Vec<String> = (0..WRITES).map(|n| format!("/n{n}")).collect();
    let creates = (0..).zip(&paths);
    let creates = creates.flat_map(|(n, path)| request(n, OpCode::Create, &znode(path, b"", 0)));
    writer.send(&creates.collect::<Vec<u8>>()).unwrap();
    wait_until("proposed", || ensemble.held() >= WRITES as usize);
    // Block the applier while everything commits and the role ends.
    let held = ensemble.services[1].hold_applier();
    ensemble.release();
    ensemble.depose(true);
    drop(held);

    // The watcher receives a gap-free prefix of the events, and is then disconnected.
    let mut expected_paths = paths.iter();
    loop {
        match watcher.message() {
            Message::Event(_, EventType::NodeCreated, path) => {
                assert_eq!(Some(&path), expected_paths.next());
            }
            Message::Event(_, EventType::NodeChildrenChanged, _) => {}
            other => break assert_eq!(other, Message::Closed),
        }
    }
    assert!(expected_paths.len() > 0, "the watcher received every event");
    ensemble.elect(1);
    let last = paths.last().unwrap();
    assert!(
        idle.exists(last),
        "a client without watches stays connected"
    );
}

#[test]
fn apply_queue_applies_backpressure_when_full() {
    let ensemble = Ensemble::start(1);
    let service = &ensemble.services[0];
    let room_within = |limit| {
        let room = async { timeout(limit, service.apply_queue.wait_for_room()).await };
        ensemble.runtime.block_on(room).is_ok()
    };
    assert!(room_within(PATIENCE));
    let held = service.hold_applier();
    // Already-applied transactions that share one buffer.
    let (zxid, bytes) = (Zxid(0), Bytes::from(vec![0; 1 << 20]));
    service.apply(vec![Entry { zxid, bytes }; 65]);
    service.apply_queue.wake();
    assert!(!room_within(MOMENT));
    drop(held);
    assert!(room_within(PATIENCE));
}

#[test]
fn digest_is_not_checked_until_a_fuzzy_tree_has_caught_up() {
    let ensemble = Ensemble::start(1);
    let service = &ensemble.services[0];
    let mismatches_after = |zxid| {
        service.apply(vec![Entry::opening(1, Zxid(zxid), Some(1))]);
        service.apply_queue.catch_up();
        service.telemetry.metrics.digest_mismatches_count.get()
    };
    assert_eq!(mismatches_after(1), 0, "a recovered tree");
    service.replace_tree(Tree::new());
    assert_eq!(mismatches_after(1), 0, "a received tree");
    service.follow(1, Link(1), Features::ALL, false);
    wait_until("a role", || service.mode() == Mode::Following);
    assert_eq!(mismatches_after(2), 1);
}
