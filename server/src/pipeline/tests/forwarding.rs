//! Requests that a follower has dequeued but not yet forwarded when its role ends.

use quorate_proto::MultiHeader;

use super::*;

const FOLLOWER: usize = 1;

/// Sequences of new leaders while forwarding is stalled: other servers, the same leader, and the
/// follower itself.
const SUCCESSORS: [&[usize]; 6] = [&[2], &[0], &[1], &[2, 0], &[1, 2], &[2, 1]];

/// A client that pipelines several requests.
struct PipeliningClient {
    client: RawClient,
    path: &'static str,
}

impl PipeliningClient {
    fn new(ensemble: &Ensemble, path: &'static str) -> Self {
        let client = ensemble.creator(FOLLOWER, path);
        PipeliningClient { client, path }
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

    /// Returns whether all writes were applied exactly once and in order. Panics if only some were.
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

/// Sets up two clients of a follower: the first one's requests are being forwarded, and the second
/// one's are queued behind them.
fn about_to_send(ensemble: &Ensemble) -> [PipeliningClient; 2] {
    let mut senders = ["/taken", "/queued"].map(|path| PipeliningClient::new(ensemble, path));
    ensemble.settle();
    ensemble.stall(FOLLOWER);
    senders[0].ask();
    wait_until("about to send", || ensemble.is_stalled(FOLLOWER));
    senders[1].ask();
    let queue = &ensemble.services[FOLLOWER].writes;
    wait_until("queued", || queue.lock().has_requests());
    senders
}

/// Transfers leadership to each successor in turn, and only then lets the follower continue
/// sending.
fn hand_over_to(ensemble: &Ensemble, successors: &[usize]) {
    for leader in successors {
        ensemble.hand_over();
        ensemble.elect(*leader);
    }
    ensemble.unstall(FOLLOWER);
}

#[test]
fn leadership_transfer_forwards_requests_exactly_once_in_order() {
    for successors in SUCCESSORS {
        let ensemble = Ensemble::led(3);
        let mut senders = about_to_send(&ensemble);
        hand_over_to(&ensemble, successors);
        for sender in &mut senders {
            sender.is_answered();
        }
        ensemble.settle();
        for server in 0..3 {
            assert!(
                senders
                    .iter()
                    .all(|sender| sender.is_done(&ensemble, server))
            );
        }
    }
}

#[test]
fn writes_for_a_lost_leader_are_applied_by_the_next() {
    for successors in SUCCESSORS {
        let ensemble = Ensemble::led(3);
        let mut syncer = ensemble.client(FOLLOWER);
        let mut senders = about_to_send(&ensemble);
        sync_then_exists(&mut syncer, "/none");
        for leader in successors {
            ensemble.depose(false);
            ensemble.elect(*leader);
        }
        ensemble.unstall(FOLLOWER);
        assert_eq!(syncer.message().outcome(), (1, ErrorCode::OK));
        assert_eq!(syncer.message().outcome(), (2, ErrorCode::NO_NODE));
        for sender in &mut senders {
            sender.is_answered();
            assert!(sender.is_done(&ensemble, FOLLOWER));
        }
    }
}

/// The xid of the stale write: the second request on its connection.
const STALE_XID: i32 = 2;

/// Returns a client whose write is stuck at a stalled follower.
fn leave_a_write_behind(ensemble: &Ensemble) -> RawClient {
    let mut left = ensemble.creator(FOLLOWER, "/n");
    stall_a_write(ensemble, &mut left);
    left
}

fn stall_a_write(ensemble: &Ensemble, client: &mut RawClient) {
    ensemble.stall(FOLLOWER);
    client.post(STALE_XID, OpCode::Create, &znode("/left-behind", b"", 0));
    wait_until("about to send", || ensemble.is_stalled(FOLLOWER));
}

/// Moves the client to another server, where it writes with the same xid and sees that the stale
/// write has not been applied.
fn moves_on(ensemble: &Ensemble, left: &RawClient) -> RawClient {
    let mut client = ensemble.resume(2, left.session());
    assert_eq!(client.session().id, left.session().id);
    assert!(client.exists("/n"));
    assert_eq!(client.set("/n", b"elsewhere"), ErrorCode::OK);
    assert!(!client.exists("/left-behind"));
    ensemble.settle();
    client
}

/// Asserts that the next leader does not apply the stale write.
fn stays_undone(ensemble: &Ensemble, left: &mut RawClient) {
    assert_eq!(left.message(), Message::Closed);
    let mut client = ensemble.resume(0, left.session());
    assert_eq!(client.create("/after", b"", 0), ErrorCode::OK);
    assert!(!client.exists("/left-behind"));
}

#[test]
fn stale_write_at_a_follower_is_not_forwarded_to_the_next_leader() {
    for successors in SUCCESSORS {
        let ensemble = Ensemble::led(3);
        let mut left = leave_a_write_behind(&ensemble);
        let _moved = moves_on(&ensemble, &left);
        hand_over_to(&ensemble, successors);
        stays_undone(&ensemble, &mut left);
    }
}

/// Reads on the client's new server are reliable: no stale write takes effect afterwards.
#[test]
fn stale_write_is_fenced_once_the_client_moves() {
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

/// A new leader does not know the owner of a session, so any resume may be a move.
#[test]
fn stale_write_is_fenced_when_the_client_moves_after_an_election() {
    for server in [0, 2] {
        let ensemble = Ensemble::led(3);
        let mut left = ensemble.creator(FOLLOWER, "/n");
        ensemble.hand_over();
        ensemble.elect(0);
        stall_a_write(&ensemble, &mut left);
        let mut moved = ensemble.resume(server, left.session());
        moved.sync();
        assert!(!moved.exists("/left-behind"));
        ensemble.settle();
        hand_over_to(&ensemble, &[0]);
        stays_undone(&ensemble, &mut left);
    }
}

/// The empty multi may itself be pending on the server that becomes the next leader.
#[test]
fn stale_write_is_fenced_when_the_new_owner_becomes_leader() {
    let ensemble = Ensemble::led(3);
    let mut left = leave_a_write_behind(&ensemble);
    let mut moved = ensemble.resume(2, left.session());
    ensemble.stall(2);
    moved.post(STALE_XID, OpCode::Multi, &MultiHeader::END);
    wait_until("about to send", || ensemble.is_stalled(2));
    hand_over_to(&ensemble, &[2]);
    ensemble.unstall(2);
    assert_eq!(moved.message().outcome(), (STALE_XID, ErrorCode::OK));
    assert_eq!(left.message(), Message::Closed);
    assert!(!moved.exists("/left-behind"));
}

#[test]
fn stale_write_in_a_socket_is_not_read_under_the_next_leader() {
    for (leader, graceful) in [(0, true), (1, true), (2, true), (2, false)] {
        let ensemble = Ensemble::led(3);
        let mut left = ensemble.creator(FOLLOWER, "/n");
        let _moved = moves_on(&ensemble, &left);
        if graceful {
            ensemble.hand_over();
        } else {
            ensemble.depose(true);
        }
        left.post(STALE_XID, OpCode::Create, &znode("/left-behind", b"", 0));
        ensemble.elect(leader);
        stays_undone(&ensemble, &mut left);
    }
}

#[test]
fn returning_client_stays_connected_under_the_next_leader() {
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
fn shutdown_leaves_no_partly_forwarded_requests() {
    let ensemble = Ensemble::led(3);
    let mut senders = about_to_send(&ensemble);
    let service = &ensemble.services[FOLLOWER];
    service.drain();
    service.stopped(None);
    ensemble.unstall(FOLLOWER);
    for sender in &mut senders {
        assert_eq!(sender.client.message(), Message::Closed);
    }
    // Other servers continue, including with requests that were forwarded after all.
    let mut other = ensemble.client(0);
    other.sync();
    for sender in &senders {
        sender.is_done(&ensemble, 0);
    }
    assert_eq!(other.create("/n", b"", 0), ErrorCode::OK);
}

/// Clients restart their xids on each connection.
#[test]
fn xid_reused_after_a_move_gets_its_own_response() {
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
    // The session must not resume before that proposal commits.
    thread::sleep(MOMENT);
    ensemble.release();
    assert_eq!(moved.join().unwrap(), (1, ErrorCode::OK));
}
