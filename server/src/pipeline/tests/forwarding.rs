//! What a follower has taken out of its queue, and has not sent yet, when its role ends.

use quorate_proto::MultiHeader;

use super::*;

const FOLLOWER: usize = 1;

/// Leaders that come, one after the other, while nothing is sent: others, the same again, and the
/// follower itself.
const SUCCESSORS: [&[usize]; 6] = [&[2], &[0], &[1], &[2, 0], &[1, 2], &[2, 1]];

/// A client that asks for one thing after the other.
struct Asker {
    client: RawClient,
    path: &'static str,
}

impl Asker {
    fn new(ensemble: &Ensemble, path: &'static str) -> Self {
        let client = ensemble.creator(FOLLOWER, path);
        Asker { client, path }
    }

    fn ask(&mut self) {
        let path = self.path;
        let requests = [
            request(11, OpCode::SetData, &data_of(path, b"first")),
            request(12, OpCode::Exists, &unwatched(path)),
            request(13, OpCode::Sync, &PathRecord { path }),
            request(14, OpCode::SetData, &data_of(path, b"second")),
            request(15, OpCode::SetData, &data_of(path, b"last")),
        ];
        self.client.send(&requests.concat()).unwrap();
    }

    fn is_answered(&mut self) {
        for xid in 11..=15 {
            assert_eq!(self.client.message().outcome(), (xid, ErrorCode::OK));
        }
    }

    /// Was everything done, and that once and in order? It was, or nothing was.
    fn is_done(&self, ensemble: &Ensemble, server: usize) -> bool {
        let tree = ensemble.services[server].tree();
        let node = tree.get(self.path).unwrap();
        match (node.stat().version, node.data()) {
            (0, Some(b"")) => false,
            (3, Some(b"last")) => true,
            other => panic!("{}: {other:?}", self.path),
        }
    }
}

/// Two clients have asked a follower; what one of them wants is in the hands of whoever sends it,
/// what the other wants is queued behind that.
fn about_to_send(ensemble: &Ensemble) -> [Asker; 2] {
    let mut askers = ["/taken", "/queued"].map(|path| Asker::new(ensemble, path));
    ensemble.settle();
    ensemble.stall(FOLLOWER);
    askers[0].ask();
    wait_until("about to send", || ensemble.is_stalled(FOLLOWER));
    askers[1].ask();
    let queue = &ensemble.services[FOLLOWER].queue;
    wait_until("queued", || queue.lock().has_requests());
    askers
}

/// These leaders take over in order, and only then the follower sends what it was about to.
fn hand_over_to(ensemble: &Ensemble, successors: &[usize]) {
    for leader in successors {
        ensemble.hand_over();
        ensemble.elect(*leader);
    }
    ensemble.go_on(FOLLOWER);
}

#[test]
fn a_hand_over_loses_doubles_and_reorders_nothing_that_is_being_sent() {
    for successors in SUCCESSORS {
        let ensemble = Ensemble::led(3);
        let mut askers = about_to_send(&ensemble);
        hand_over_to(&ensemble, successors);
        for asker in &mut askers {
            asker.is_answered();
        }
        ensemble.settle();
        for server in 0..3 {
            assert!(askers.iter().all(|asker| asker.is_done(&ensemble, server)));
        }
    }
}

#[test]
fn nothing_that_is_being_sent_to_a_lost_leader_is_done_by_the_next() {
    for successors in SUCCESSORS {
        let ensemble = Ensemble::led(3);
        let mut syncer = ensemble.client(FOLLOWER);
        let mut askers = about_to_send(&ensemble);
        sync_and_look(&mut syncer, "/none");
        for leader in successors {
            ensemble.depose(false);
            ensemble.elect(*leader);
        }
        ensemble.go_on(FOLLOWER);
        // Who has written nothing notices nothing.
        assert_eq!(syncer.message().outcome(), (1, ErrorCode::OK));
        assert_eq!(syncer.message().outcome(), (2, ErrorCode::NO_NODE));
        for asker in &mut askers {
            assert_eq!(asker.client.message(), Message::Closed);
            assert!(!asker.is_done(&ensemble, FOLLOWER));
            asker.client = ensemble.resume(FOLLOWER, asker.client.session());
            asker.ask();
            asker.is_answered();
        }
    }
}

/// What a client leaves behind is its second request on its connection.
const LEFT_BEHIND: i32 = 2;

/// A client whose write waits at a follower that stands still.
fn leave_a_write_behind(ensemble: &Ensemble) -> RawClient {
    let mut left = ensemble.creator(FOLLOWER, "/n");
    ensemble.stall(FOLLOWER);
    left.post(LEFT_BEHIND, OpCode::Create, &znode("/left-behind", b"", 0));
    wait_until("about to send", || ensemble.is_stalled(FOLLOWER));
    left
}

/// The client goes on at another server: there it writes, also as its second request, and sees what
/// was not done until then.
fn moves_on(ensemble: &Ensemble, left: &RawClient) -> RawClient {
    let mut client = ensemble.resume(2, left.session());
    assert_eq!(client.session().id, left.session().id);
    assert!(client.exists("/n"));
    assert_eq!(client.set("/n", b"elsewhere"), ErrorCode::OK);
    assert!(!client.exists("/left-behind"));
    ensemble.settle();
    client
}

/// Whoever leads next, it does not do what the client has left behind at the follower.
fn stays_undone(ensemble: &Ensemble, left: &mut RawClient) {
    assert_eq!(left.message(), Message::Closed);
    let mut client = ensemble.resume(0, left.session());
    assert_eq!(client.create("/after", b"", 0), ErrorCode::OK);
    assert!(!client.exists("/left-behind"));
}

#[test]
fn what_a_client_has_left_behind_at_a_follower_is_not_asked_of_the_next_leader() {
    for successors in SUCCESSORS {
        let ensemble = Ensemble::led(3);
        let mut left = leave_a_write_behind(&ensemble);
        let _moved = moves_on(&ensemble, &left);
        hand_over_to(&ensemble, successors);
        stays_undone(&ensemble, &mut left);
    }
}

/// What a client sees at its new server, it can rely on: nothing of the past changes that later.
#[test]
fn what_was_left_behind_is_fenced_off_once_the_client_is_elsewhere() {
    for writes in [true, false] {
        let ensemble = Ensemble::led(3);
        let mut left = leave_a_write_behind(&ensemble);
        let mut moved = ensemble.resume(2, left.session());
        if writes {
            assert_eq!(moved.ask(OpCode::Multi, &MultiHeader::END), ErrorCode::OK);
        } else {
            moved.sync();
            assert!(!moved.exists("/left-behind"));
        }
        ensemble.settle();
        hand_over_to(&ensemble, &[0]);
        stays_undone(&ensemble, &mut left);
    }
}

/// The empty transaction may itself wait for the next leader, at the server that becomes it.
#[test]
fn the_next_leader_fences_off_what_its_own_clients_have_left_behind() {
    let ensemble = Ensemble::led(3);
    let mut left = leave_a_write_behind(&ensemble);
    let mut moved = ensemble.resume(2, left.session());
    ensemble.stall(2);
    moved.post(LEFT_BEHIND, OpCode::Multi, &MultiHeader::END);
    wait_until("about to send", || ensemble.is_stalled(2));
    hand_over_to(&ensemble, &[2]);
    ensemble.go_on(2);
    assert_eq!(moved.message().outcome(), (LEFT_BEHIND, ErrorCode::OK));
    assert_eq!(left.message(), Message::Closed);
    assert!(!moved.exists("/left-behind"));
}

#[test]
fn what_a_client_has_left_behind_in_its_socket_is_not_read_under_the_next_leader() {
    for (leader, kindly) in [(0, true), (1, true), (2, true), (2, false)] {
        let ensemble = Ensemble::led(3);
        let mut left = ensemble.creator(FOLLOWER, "/n");
        let _moved = moves_on(&ensemble, &left);
        if kindly {
            ensemble.hand_over();
        } else {
            ensemble.depose(true);
        }
        left.post(LEFT_BEHIND, OpCode::Create, &znode("/left-behind", b"", 0));
        ensemble.elect(leader);
        stays_undone(&ensemble, &mut left);
    }
}

#[test]
fn a_client_that_has_come_back_stays_connected_under_the_next_leader() {
    let ensemble = Ensemble::led(3);
    let first = ensemble.creator(FOLLOWER, "/n");
    let second = moves_on(&ensemble, &first);
    let mut back = ensemble.resume(FOLLOWER, second.session());
    assert_eq!(back.create("/back", b"", 0), ErrorCode::OK);
    ensemble.hand_over();
    ensemble.elect(2);
    assert_eq!(back.create("/after", b"", 0), ErrorCode::OK);
}

#[test]
fn a_server_that_stops_leaves_nothing_half_sent() {
    let ensemble = Ensemble::led(3);
    let mut askers = about_to_send(&ensemble);
    let service = &ensemble.services[FOLLOWER];
    service.drain();
    service.stopped(None);
    ensemble.go_on(FOLLOWER);
    for asker in &mut askers {
        assert_eq!(asker.client.message(), Message::Closed);
    }
    // Others go on, also with what was sent in the end.
    let mut other = ensemble.client(0);
    other.sync();
    for asker in &askers {
        asker.is_done(&ensemble, 0);
    }
    assert_eq!(other.create("/n", b"", 0), ErrorCode::OK);
}

/// Clients number their requests anew on each connection.
#[test]
fn what_was_asked_elsewhere_is_no_answer_to_a_request_with_the_same_number() {
    let ensemble = Ensemble::led(3);
    let mut left = ensemble.client(FOLLOWER);
    ensemble.hold();
    left.post(1, OpCode::Create, &znode("/none/n", b"", 0));
    wait_until("the proposal", || ensemble.held() == 1);
    let (address, session) = (ensemble.address(2), left.session().clone());
    let moved = thread::spawn(move || {
        let mut client = RawClient::resume(address, &session);
        client.post(1, OpCode::Create, &znode("/n", b"", 0));
        client.message().outcome()
    });
    // Nothing is to happen before that is committed.
    thread::sleep(MOMENT);
    ensemble.release();
    assert_eq!(moved.join().unwrap(), (1, ErrorCode::OK));
}
