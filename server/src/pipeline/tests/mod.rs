//! Tests of several services joined into an ensemble by a driver without network, disk or Zab.
//! Proposals commit immediately, or when the test releases them. Time passes only when the test
//! advances it.

mod backpressure;
mod budget;
mod ending;
mod forwarding;
mod hub;
mod isolation;
mod older_members;
mod reconfig;
mod renewal;
mod resubmission;
mod roles;
mod sessions;
mod small_reads;

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::{ErrorCode, EventType, OpCode, PathRecord, SetWatches, WatchRequest, xid};
use quorate_testkit::raw::{
    Message, Nothing, RawClient, Session, read as unwatched, request, set as data_of, watched,
    znode,
};
use quorate_testkit::{PATIENCE, wait_until};

use crate::admin::four_letter_words;
use crate::config::Config;
use crate::pipeline::connection_driver::ConnectionDriver;
use crate::pipeline::{ClientPort, Clock, QuorumHandle, Service};
use crate::tree::Tree;
use crate::zab::{Features, Link, Packet};
use hub::{Ensemble, TICK};

/// How long to wait when asserting that something does not happen.
const MOMENT: Duration = Duration::from_millis(50);

impl Service {
    /// Blocks the member's applier until the returned sender is dropped.
    pub(crate) fn hold_applier(self: &Arc<Self>) -> std::sync::mpsc::Sender<()> {
        let service = Arc::clone(self);
        let (held, release) = std::sync::mpsc::channel();
        let (holding, holds) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            service.apply_queue.hold(|| {
                holding.send(()).unwrap();
                let _ = release.recv();
            });
        });
        holds.recv().unwrap();
        held
    }
}

/// Records the packets that a member sends.
#[derive(Debug, Default)]
struct Sent(Mutex<Vec<Packet>>);

impl QuorumHandle for Sent {
    fn send(&self, _: Link, packets: &[Packet]) {
        self.0.lock().extend_from_slice(packets);
    }

    fn proposals(&self) {}
}

/// A service without a role, an applier or a port.
fn lone_service() -> Arc<Service> {
    let (config, sent) = (Config::temporary().unwrap(), Arc::<Sent>::default());
    let clock = Clock::simulated(Arc::default());
    Service::new(config, Tree::new(), clock, sent, None)
}

/// Asserts that the client receives nothing for a moment.
fn assert_no_response(client: &mut RawClient) {
    client.set_patience(MOMENT);
    let next = client.read().map_err(|error| error.kind());
    assert_eq!(
        next,
        Err(ErrorKind::TimedOut),
        "the response arrived too early"
    );
    client.set_patience(PATIENCE);
}

/// Sends a `sync` (xid 1) and an `exists` (xid 2) in a single write.
fn sync_then_exists(client: &mut RawClient, path: &str) {
    let mut both = request(1, OpCode::Sync, &PathRecord { path: "/" });
    both.extend(request(2, OpCode::Exists, &unwatched(path)));
    client.send(&both).unwrap();
}

#[test]
fn writes_succeed_and_are_visible_on_every_server() {
    let ensemble = Ensemble::led(3);
    for server in 0..3 {
        let mut client = ensemble.client(server);
        let path = format!("/by{server}");
        assert_eq!(client.create(&path, b"x", 0), ErrorCode::OK);
        assert!(client.exists(&path));
        assert_eq!(client.create(&path, b"", 0), ErrorCode::NODE_EXISTS);
        assert_eq!(client.set("/nowhere", b""), ErrorCode::NO_NODE);
        client.post(77, OpCode::CloseSession, &Nothing);
        assert_eq!(client.message().outcome(), (77, ErrorCode::OK));
        assert_eq!(client.message(), Message::Closed);
    }
    ensemble.settle();
    ensemble.assert_same_trees();
}

#[test]
fn learner_responds_in_request_order() {
    let ensemble = Ensemble::led(3);
    let mut client = ensemble.creator(1, "/n");
    let mut sent = Vec::new();
    for n in 0..300_i32 {
        let data = n.to_be_bytes();
        sent.extend(request(4 * n, OpCode::SetData, &data_of("/n", &data)));
        sent.extend(request(4 * n + 1, OpCode::GetData, &unwatched("/n")));
        sent.extend(request(4 * n + 2, OpCode::Sync, &PathRecord { path: "/" }));
        sent.extend(request(4 * n + 3, OpCode::Exists, &unwatched("/none")));
    }
    client.send(&sent).unwrap();
    for n in 0..300_i32 {
        assert_eq!(client.message().outcome(), (4 * n, ErrorCode::OK));
        let Message::Reply(header, body) = client.message() else {
            panic!("no reply");
        };
        assert_eq!(header.xid, 4 * n + 1);
        assert_eq!(body[4..8], n.to_be_bytes(), "a session reads what it wrote");
        assert_eq!(client.message().outcome(), (4 * n + 2, ErrorCode::OK));
        assert_eq!(client.message().outcome(), (4 * n + 3, ErrorCode::NO_NODE));
    }
}

#[test]
fn reads_wait_for_the_writes_of_their_own_session_only() {
    let ensemble = Ensemble::led(3);
    for server in [0, 1] {
        let mut writer = ensemble.client(server);
        let mut reader = ensemble.client(server);
        let path = format!("/held{server}");
        ensemble.hold();
        let mut both = request(1, OpCode::Create, &znode(&path, b"", 0));
        both.extend(request(2, OpCode::Exists, &unwatched(&path)));
        writer.send(&both).unwrap();
        assert_no_response(&mut writer);
        assert!(!reader.exists(&path));
        ensemble.release();
        assert_eq!(writer.message().outcome(), (1, ErrorCode::OK));
        assert_eq!(writer.message().outcome(), (2, ErrorCode::OK));
    }
}

#[test]
fn event_precedes_a_read_that_waited_while_its_change_was_applied() {
    let ensemble = Ensemble::led(1);
    let service = &ensemble.services[0];
    let mut writer = ensemble.client(0);
    let mut reader = ensemble.client(0);
    reader.call(OpCode::Exists, &watched("/n"));
    ensemble.hold();
    writer.post(1, OpCode::Create, &znode("/n", b"", 0));
    wait_until("proposed", || ensemble.held() > 0);
    // The applier waits for this lock, and the read waits behind the applier.
    let tree = service.tree();
    ensemble.release();
    wait_until("the applier waits", || service.try_tree().is_none());
    reader.post(2, OpCode::Exists, &unwatched("/n"));
    assert_no_response(&mut reader);
    drop(tree);
    match reader.message() {
        Message::Event(_, event, _) => assert_eq!(event, EventType::NodeCreated),
        // The applier may have locked the tree for earlier work.
        reply => assert_eq!(reply.outcome(), (2, ErrorCode::NO_NODE)),
    }
}

#[test]
fn largest_backlog_is_disconnected_when_output_limit_is_exceeded() {
    let ensemble = Ensemble::led(1);
    let (service, mut calm) = (&ensemble.services[0], ensemble.client(0));
    assert_eq!(calm.create("/large", &[7; 60_000], 0), ErrorCode::OK);
    let mut greedy = ensemble.client(0);
    // The kernel's socket buffers absorb some of the responses.
    for xid in 1..1000 {
        greedy.post(xid, OpCode::GetData, &unwatched("/large"));
    }
    let connections = || service.connections.all();
    let has_backlog = || connections().iter().any(|one| one.backlog() > 0);
    let counted = || service.buffers.unread();
    wait_until("something is unread", || has_backlog() && counted() > 0);
    service.connections.shed_unread(usize::MAX);
    assert_eq!(service.connections.len(), 2);
    service.connections.shed_unread(0);
    wait_until("the connection is gone", || service.connections.len() == 1);
    assert_eq!(counted(), 0);
    assert!(calm.exists("/large"));
}

#[test]
fn connection_limit_ignores_four_letter_word_connections() {
    let ensemble = Ensemble::with(1, |config| config.max_cnxns = Some(1));
    let open = |host| ConnectionDriver::new(&ensemble.services[0], ([10, 0, 0, host], 1).into());
    let (client, excess) = (open(1), open(2));
    assert!(!client.connection().is_for_words);
    assert!(excess.connection().is_for_words);
    drop(client);
    assert!(!open(3).connection().is_for_words);
}

#[test]
fn connection_limits_apply_per_port() {
    let ensemble = Ensemble::with(1, |config| {
        config.max_client_cnxns = Some(1);
        config.max_cnxns = Some(2);
    });
    let service = &ensemble.services[0];
    let open = |port, host| {
        ConnectionDriver::on(
            port,
            service,
            ([10, 0, 0, host], 1).into(),
            false,
            four_letter_words::read,
        )
    };
    let is_served = |driver: &ConnectionDriver| !driver.connection().is_for_words;
    let ports = [ClientPort::Plain, ClientPort::Secure];
    for clients in &ports.map(|port| [1, 1, 2, 3].map(|host| open(port, host))) {
        let served = clients.each_ref().map(is_served);
        assert_eq!(served, [true, false, true, false]);
    }
}

#[test]
fn sync_waits_for_earlier_proposals() {
    let ensemble = Ensemble::led(3);
    let mut writer = ensemble.client(2);
    let mut readers = [0, 1].map(|server| ensemble.client(server));
    ensemble.hold();
    writer.post(1, OpCode::Create, &znode("/n", b"", 0));
    wait_until("proposed", || ensemble.held() > 0);
    for reader in &mut readers {
        sync_then_exists(reader, "/n");
        assert_no_response(reader);
    }
    ensemble.release();
    for reader in &mut readers {
        assert_eq!(reader.message().outcome(), (1, ErrorCode::OK));
        assert_eq!(reader.message().outcome(), (2, ErrorCode::OK));
    }
}

#[test]
fn learner_does_not_forward_invalid_requests() {
    let ensemble = Ensemble::led(2);
    let mut client = ensemble.client(1);
    ensemble.settle();
    let before = ensemble.last_zxid(0);
    let path = PathRecord { path: "/n" };
    for op in [
        OpCode::Create,
        OpCode::SetData,
        OpCode::Multi,
        OpCode::Reconfig,
    ] {
        let err = client.ask(op, &path);
        assert_eq!(err, ErrorCode::MARSHALLING_ERROR, "{op:?}");
    }
    let err = client.ask(OpCode::Sync, &Nothing);
    assert_eq!(err, ErrorCode::MARSHALLING_ERROR);
    assert_eq!(client.create("/n", b"", 99), ErrorCode::BAD_ARGUMENTS);
    ensemble.settle();
    assert_eq!(ensemble.last_zxid(0), before, "no transaction was made");
    client.post(9, OpCode::Check, &path);
    assert_eq!(client.message().outcome(), (9, ErrorCode::UNIMPLEMENTED));
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn slow_write_is_listed_with_its_path() {
    let ensemble = Ensemble::led_with(1, |config| config.fsync_warning_threshold = Duration::ZERO);
    let (service, mut client) = (&ensemble.services[0], ensemble.creator(0, "/n"));
    ensemble.hold();
    client.post(1, OpCode::SetData, &data_of("/n", b""));
    wait_until("proposed", || ensemble.held() > 0);
    ensemble.advance(1);
    ensemble.release();
    assert_eq!(client.message().outcome(), (1, ErrorCode::OK));
    let slow = &service.telemetry.load.slow_requests()[0];
    assert_eq!(
        (slow.op, slow.path.as_deref()),
        (OpCode::SetData, Some("/n"))
    );
    assert_eq!(slow.address, client.local_addr());
}

#[cfg(feature = "http")]
#[test]
fn operator_closes_a_session_through_any_server() {
    use crate::pipeline::write::admin_requests::close_session;

    let ensemble = Ensemble::led(3);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    for (owner, asked) in [(0, 1), (1, 0), (1, 1), (1, 2)] {
        let mut client = ensemble.client(owner);
        assert_eq!(client.create("/held", b"", 1), ErrorCode::OK);
        let (service, session) = (&ensemble.services[asked], client.session().id.into());
        assert_eq!(
            runtime.block_on(close_session(service, session)),
            Some(true)
        );
        assert!(service.tree().get("/held").is_none());
        assert_eq!(client.message(), Message::Closed);
        assert_eq!(
            runtime.block_on(close_session(service, session)),
            Some(false)
        );
    }
}

#[test]
fn mntr_reports_latencies() {
    let ensemble = Ensemble::led(2);
    let _client = ensemble.creator(0, "/n");
    ensemble.settle();
    for (server, updates, elections, syncs) in [(0, "2", "1", Some("0")), (1, "0", "0", None)] {
        let metrics =
            four_letter_words::answer("mntr", &[], &ensemble.services[server], &[]).unwrap();
        let metric = |key: &str| {
            let mut lines = metrics.lines().filter_map(|line| line.split_once('\t'));
            lines.find(|(name, _)| *name == key).map(|(_, value)| value)
        };
        // One transaction for the session and one for the znode.
        assert_eq!(metric("zk_cnt_propagation_latency"), Some("2"));
        assert_eq!(metric("zk_cnt_updatelatency"), Some(updates));
        assert_eq!(metric("zk_pending_syncs"), syncs);
        assert_eq!(metric("zk_cnt_leader_unavailable_time"), Some(elections));
    }
}

#[test]
fn set_watches_handles_many_paths() {
    const EACH: usize = 1500;
    let ensemble = Ensemble::led(1);
    let mut client = ensemble.creator(0, "/there");
    let paths: Vec<String> = (0..2 * EACH).map(|n| format!("/n{n}")).collect();
    let mut paths = paths.iter().map(String::as_str);
    let gone: Vec<&str> = paths.by_ref().take(EACH).collect();
    let awaited: Vec<&str> = paths.collect();
    let watches = SetWatches {
        relative_zxid: i64::MAX,
        data: gone.clone(),
        exist: awaited.clone(),
        child: vec!["/there"],
    };
    let xid = xid::SET_WATCHES;
    client.post(xid, OpCode::SetWatches, &watches);
    for path in gone {
        let event = (EventType::NodeDeleted, path.to_owned());
        assert_eq!(client.event(), event);
    }
    assert_eq!(client.message().outcome(), (xid, ErrorCode::OK));
    let mut writer = ensemble.client(0);
    for path in [awaited[0], awaited[EACH - 1], "/there/child"] {
        assert_eq!(writer.create(path, b"", 0), ErrorCode::OK);
    }
    for (event, path) in [
        (EventType::NodeCreated, awaited[0]),
        (EventType::NodeCreated, awaited[EACH - 1]),
        (EventType::NodeChildrenChanged, "/there"),
    ] {
        assert_eq!(client.event(), (event, path.to_owned()));
    }
}
