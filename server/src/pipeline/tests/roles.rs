//! Changes of leader, as the clients of a member see them.

use bytes::Bytes;
use quorate_proto::Zxid;
use tokio::time::timeout;

use super::*;
use crate::pipeline::Mode;
use crate::pipeline::request_queue::QueueRole;
use crate::zab::{Entry, Features, Link};

#[test]
fn only_writes_of_unknown_outcome_cost_a_connection() {
    for (server, committed) in [(0, true), (0, false), (1, true), (1, false)] {
        let ensemble = Ensemble::led(3);
        let [mut idle, mut writer, mut syncer] = [server; 3].map(|server| ensemble.client(server));
        ensemble.hold();
        writer.post(1, OpCode::Create, &znode("/n", b"", 0));
        wait_until("proposed", || ensemble.held() > 0);
        sync_and_look(&mut syncer, "/n");
        silent(&mut syncer);
        ensemble.depose(committed);
        assert_eq!(writer.message(), Message::Closed);
        idle.post(xid::PING, OpCode::Ping, &Nothing);
        silent(&mut idle);
        ensemble.elect(2);
        assert_eq!(idle.message().outcome(), (xid::PING, ErrorCode::OK));
        assert_eq!(idle.exists("/n"), committed);
        assert_eq!(idle.create("/after", b"", 0), ErrorCode::OK);
        assert_eq!(syncer.message().outcome(), (1, ErrorCode::OK));
        let expected = if committed {
            ErrorCode::OK
        } else {
            ErrorCode::NO_NODE
        };
        assert_eq!(syncer.message().outcome(), (2, expected));
        ensemble.settle();
        let back = ensemble.resume(1, writer.session());
        assert_eq!(back.session().id, writer.session().id, "it lives on");
    }
}

#[test]
fn a_hand_over_costs_nobody_anything() {
    let ensemble = Ensemble::led(3);
    let mut clients = [0, 1, 2].map(|server| ensemble.client(server));
    // Requests keep coming while the leader changes again and again.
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
fn a_client_that_comes_between_leaders_waits_for_the_next() {
    let ensemble = Ensemble::start(3);
    let address = ensemble.address(1);
    let early = thread::spawn(move || RawClient::connect(address, 10_000));
    thread::sleep(MOMENT);
    ensemble.elect(0);
    let mut client = early.join().unwrap();
    assert_eq!(client.create("/n", b"", 0), ErrorCode::OK);
    // One that resumes a session waits likewise.
    ensemble.depose(true);
    let session = client.session().clone();
    let back = thread::spawn(move || RawClient::resume(address, &session));
    thread::sleep(MOMENT);
    ensemble.elect(1);
    assert_eq!(back.join().unwrap().session().id, client.session().id);
}

#[test]
fn a_server_that_is_cut_off_for_long_sends_clients_away() {
    let ensemble = Ensemble::start(3);
    assert!(ensemble.sends_away(0, 0));
}

#[test]
fn a_server_that_is_cut_off_for_long_sends_those_away_that_it_has() {
    let (ensemble, _chores) = Ensemble::with_chores(3, |config| {
        config.sessionless_cnxn_timeout = 2 * PATIENCE;
    });
    let mut idle = ensemble.client(1);
    // The leader never hears that this one wants to go on with its session here.
    let elsewhere = ensemble.client(2);
    ensemble.stall(1);
    let mut resuming = ensemble.open(1);
    let answer = thread::spawn(move || resuming.handshake(elsewhere.session(), 0));
    wait_until("about to ask", || ensemble.is_stalled(1));
    // One role may end behind the other, without a leader that serves in between.
    ensemble.depose(true);
    ensemble.depose(true);
    assert_eq!(idle.message(), Message::Closed);
    let asked = ensemble.services[1].queue.lock().take_revalidating();
    assert!(asked.is_empty(), "the next leader would be asked");
    ensemble.go_on(1);
    assert_eq!(answer.join().unwrap(), None);
}

#[test]
fn only_a_leader_resigns_and_only_once() {
    let ensemble = Ensemble::start(2);
    {
        let mut queue = ensemble.services[0].queue.lock();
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
fn a_leader_that_does_not_serve_sends_clients_away() {
    let ensemble = Ensemble::led_with(3, |config| config.leader_serves = false);
    assert!(ensemble.sends_away(0, 0));
    let mut client = ensemble.creator(1, "/n");
    ensemble.depose(true);
    ensemble.elect(1);
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn a_client_that_has_seen_more_is_sent_away() {
    let ensemble = Ensemble::led(2);
    // What a leader of another make says before its first transaction.
    assert!(!ensemble.sends_away(1, 1 << 32));
    assert!(ensemble.sends_away(1, (1 << 32) + 1000));
    assert!(ensemble.sends_away(0, i64::MAX));
}

#[test]
fn a_server_that_is_far_behind_disconnects_who_watches() {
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
    // Nothing is applied while everything is committed and the role ends.
    let held = ensemble.services[1].hold_applier();
    ensemble.release();
    ensemble.depose(true);
    drop(held);

    // It hears of every change up to some point, and of its connection's end.
    let mut heard = paths.iter();
    loop {
        match watcher.message() {
            Message::Event(_, EventType::NodeCreated, path) => {
                assert_eq!(Some(&path), heard.next());
            }
            Message::Event(_, EventType::NodeChildrenChanged, _) => {}
            other => break assert_eq!(other, Message::Closed),
        }
    }
    assert!(heard.len() > 0, "it was told of all");
    ensemble.elect(1);
    let last = paths.last().unwrap();
    assert!(idle.exists(last), "who watches nothing stays");
}

#[test]
fn whoever_brings_more_waits_for_a_tree_that_is_far_behind() {
    let ensemble = Ensemble::start(1);
    let service = &ensemble.services[0];
    let room_within = |patience| {
        let room = async { timeout(patience, service.apply_queue.wait_for_room()).await };
        ensemble.runtime.block_on(room).is_ok()
    };
    assert!(room_within(PATIENCE));
    let held = service.hold_applier();
    // Transactions that the tree has already, and which share their bytes.
    let (zxid, bytes) = (Zxid(0), Bytes::from(vec![0; 1 << 20]));
    service.apply(vec![Entry { zxid, bytes }; 65]);
    service.apply_queue.wake();
    assert!(!room_within(MOMENT));
    drop(held);
    assert!(room_within(PATIENCE));
}

#[test]
fn a_tree_that_changed_while_it_was_sent_is_not_compared_before_it_has_caught_up() {
    let ensemble = Ensemble::start(1);
    let service = &ensemble.services[0];
    let mismatches_after = |zxid| {
        service.apply(vec![Entry::opening(1, Zxid(zxid), Some(1))]);
        service.apply_queue.catch_up();
        service.metrics.digest_mismatches_count.get()
    };
    service.replace_tree(Tree::new());
    assert_eq!(mismatches_after(1), 0);
    service.follow(1, Link(1), Features::ALL, false);
    wait_until("a role", || service.mode() == Mode::Following);
    assert_eq!(mismatches_after(2), 1);
}
