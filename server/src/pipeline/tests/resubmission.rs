//! Writes that are in flight when their member's role ends.

use quorate_proto::Extensions;
use quorate_proto::jute::Decode;

use super::*;
use crate::pipeline::Flag;
use crate::zab::ServerId;

/// Sends requests whose results show whether each write is executed once and in order, and holds
/// their commits.
fn hold_writes(ensemble: &Ensemble, server: usize) -> RawClient {
    let mut client = ensemble.client(server);
    ensemble.hold();
    client.post(1, OpCode::Create, &znode("/n", b"", 0));
    client.post(2, OpCode::Sync, &PathRecord { path: "/" });
    client.post(3, OpCode::Exists, &unwatched("/n/child"));
    client.post(4, OpCode::Create2, &znode("/n/child", b"", 0));
    wait_until("both are proposed", || ensemble.held() == 2);
    client
}

#[track_caller]
fn assert_executed_once(ensemble: &Ensemble, client: &mut RawClient) {
    let results = [
        ErrorCode::OK,
        ErrorCode::OK,
        ErrorCode::NO_NODE,
        ErrorCode::OK,
    ];
    for expected in (1..).zip(results) {
        assert_eq!(client.message().outcome(), expected);
    }
    client.sync();
    assert_eq!(ensemble.committed().len(), 3, "a session and two writes");
}

#[track_caller]
fn assert_not_resubmitted(ensemble: &Ensemble, client: &mut RawClient) {
    assert_eq!(client.message(), Message::Closed);
    assert!(!ensemble.client(1).exists("/n"));
}

#[test]
fn writes_survive_every_change_of_role() {
    for (server, successor) in [(0, 0), (0, 1), (1, 1), (1, 2)] {
        for committed in [true, false] {
            let ensemble = Ensemble::led(3);
            let mut client = hold_writes(&ensemble, server);
            ensemble.depose(committed);
            ensemble.elect(successor);
            assert_executed_once(&ensemble, &mut client);
        }
    }
}

#[test]
fn learner_that_rejoins_its_leader_waits_for_uncommitted_writes() {
    let ensemble = Ensemble::led(3);
    let mut client = ensemble.client(1);
    ensemble.hold();
    client.post(1, OpCode::Create, &znode("/n", b"", 0));
    wait_until("proposed", || ensemble.held() == 1);
    ensemble.rejoin(1, Features::ALL);
    ensemble.release();
    assert_eq!(client.message().outcome(), (1, ErrorCode::OK));
    client.sync();
    assert_eq!(ensemble.committed().len(), 2, "a session and one write");
}

/// Makes a learner lose its leader, which has received none of its requests, and join the next.
fn lose_link(service: &Service, epoch: u32) {
    service.pause();
    // The driver drops the packets of this link, which belongs to no term.
    service.follow(epoch, Link(u64::from(u32::MAX)), Features::ALL, false);
    service.apply_queue.wait_until_applied();
}

#[test]
fn oldest_write_is_given_up_first_and_every_request_eventually() {
    let ensemble = Ensemble::led(2);
    let service = &ensemble.services[1];
    let mut clients = [1; 6].map(|server| ensemble.client(server));
    ensemble.hold();
    for (n, client) in clients.iter_mut().enumerate() {
        client.post(1, OpCode::Create, &znode(&format!("/n{n}"), b"", 0));
        wait_until("proposed", || ensemble.held() == n + 1);
        ensemble.advance(1);
    }
    let mut connections = service.connections.all();
    connections.sort_by_key(|connection| connection.attached());
    for (epoch, closed) in (2..).zip([0, 0, 1, 2, 3, 6]) {
        lose_link(service, epoch);
        let over: Vec<bool> = connections.iter().map(|it| it.is_over()).collect();
        let expected: Vec<bool> = (0..6).map(|n| n < closed).collect();
        assert_eq!(over, expected, "epoch {epoch}");
    }
}

#[test]
fn writes_of_a_client_that_has_disconnected_are_dropped() {
    let ensemble = Ensemble::led(3);
    let mut client = hold_writes(&ensemble, 1);
    ensemble.depose(false);
    let connection = ensemble.services[1].connections.all().remove(0);
    client.finish();
    wait_until("the end of its input", || connection.has(Flag::Abandoned));
    ensemble.elect(2);
    assert_not_resubmitted(&ensemble, &mut client);
}

#[test]
fn writes_of_a_local_session_close_their_connection() {
    let ensemble = Ensemble::led_with(3, |config| config.local_sessions_enabled = true);
    let mut client = hold_writes(&ensemble, 1);
    ensemble.depose(false);
    ensemble.elect(2);
    assert_not_resubmitted(&ensemble, &mut client);
}

#[test]
fn requests_of_a_closed_connection_are_released_without_a_leader() {
    let ensemble = Ensemble::led(3);
    let mut client = hold_writes(&ensemble, 1);
    ensemble.depose(false);
    ensemble.advance(10 * TICK);
    assert_eq!(client.message(), Message::Closed);
    let outstanding = &ensemble.services[1].telemetry.stats.outstanding;
    wait_until("nothing is outstanding", || outstanding.load(Relaxed) == 0);
}

#[test]
fn writes_sent_to_an_apache_leader_close_their_connection() {
    let ensemble = Ensemble::led(3);
    ensemble.rejoin(1, Features::default());
    let mut client = hold_writes(&ensemble, 1);
    ensemble.depose(false);
    ensemble.elect(2);
    assert_not_resubmitted(&ensemble, &mut client);
}

/// Returns whether the client's server advertises the check of expected znodes.
fn is_offered_checks(client: &mut RawClient) -> bool {
    let (_, data) = client.get(Extensions::PATH);
    // A server without any feature has no such znode.
    Extensions::from_slice(&data).is_ok_and(|it| it.features & Extensions::EXPECTED != 0)
}

#[test]
fn write_that_may_rely_on_the_check_never_reaches_a_leader_without_it() {
    // Those of release 0.10, and of Apache ZooKeeper.
    for features in [Features(31), Features::default()] {
        let ensemble = Ensemble::led(3);
        let (mut client, mut plain) = (ensemble.client(1), ensemble.client(1));
        assert!(is_offered_checks(&mut client));
        ensemble.services[1].pause();
        client.post(9, OpCode::Create, &znode("/n", b"", 0));
        ensemble.rejoin(1, features);
        assert_not_resubmitted(&ensemble, &mut client);
        assert!(!is_offered_checks(&mut plain));
    }
}

#[test]
fn connection_outlives_a_change_between_leaders_without_the_check() {
    let ensemble = Ensemble::led(3);
    ensemble.rejoin(1, Features(31));
    let mut client = ensemble.client(1);
    assert!(!is_offered_checks(&mut client));
    ensemble.rejoin(1, Features(31));
    assert_eq!(client.create("/n", b"", 0), ErrorCode::OK);
}

#[test]
fn writes_close_their_connection_if_an_apache_server_may_have_led_since() {
    let ensemble = Ensemble::led(3);
    let service = &ensemble.services[1];
    service.note_version(ServerId(3), Features::default(), false);
    let mut client = hold_writes(&ensemble, 1);
    ensemble.depose(false);
    service.follow(3, Link(0), Features::ALL, false);
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn handshake_in_doubt_fails_if_the_tree_is_replaced() {
    let ensemble = Ensemble::led(3);
    ensemble.hold();
    let mut client = ensemble.open(1);
    client.send(&Session::new(5000).request(0, false)).unwrap();
    wait_until("proposed", || ensemble.held() == 1);
    ensemble.depose(false);
    ensemble.services[1].replace_tree(Tree::new());
    assert_eq!(client.message(), Message::Closed);
}
