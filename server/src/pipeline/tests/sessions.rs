//! Sessions in an ensemble (spec: quorum protocol, section 8).

use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    CreateMode, MultiOp, MultiRequest, MultiResponse, MultiResult, SessionId, Txn, TxnEntry,
    VersionRequest, Zxid,
};
use quorate_testkit::process::word;

use super::isolation::driven_connection;
use super::*;
use crate::config::{self, Config, FourLetterWords};
use crate::pipeline::expiry::expire;
use crate::pipeline::replication::learner_packets::revalidate;
use crate::pipeline::replication::session_list::encode_sessions;
use crate::pipeline::{Clock, Mode};
use crate::runtime::start_applier;
use crate::test_entries::TestEntry;
use crate::zab::{Entry, Features, Link, Packet, PacketSource, Request, ServerId};

fn create_ephemeral(client: &mut RawClient, path: &str) -> ErrorCode {
    client.create(path, b"", CreateMode::Ephemeral.number())
}

#[test]
fn session_writes_only_through_its_current_server() {
    let ensemble = Ensemble::led(3);
    let mut last = ensemble.client(1);
    for (n, server) in [2, 0, 1, 0, 2].into_iter().enumerate() {
        let mut next = ensemble.resume(server, last.session());
        assert_eq!(next.session().id, last.session().id);
        let path = format!("/left{n}");
        let _ = last.send(&request(5, OpCode::Create, &znode(&path, b"", 0)));
        assert_eq!(last.message(), Message::Closed);
        assert_eq!(next.create(&format!("/at{n}"), b"", 0), ErrorCode::OK);
        assert!(!next.exists(&path), "a write of the past");
        last = next;
    }
}

#[test]
fn leader_closes_its_connection_to_a_session_that_has_moved() {
    let ensemble = Ensemble::led(2);
    let mut old = ensemble.client(0);
    let _new = ensemble.resume(1, old.session());
    assert_eq!(old.message(), Message::Closed);
}

#[test]
fn former_server_can_neither_close_a_session_nor_delete_its_znodes() {
    let path = "/mine";
    let version = -1;
    let delete = VersionRequest { path, version };
    let ops = vec![MultiOp::Delete(delete.clone())];
    let stale = [
        (OpCode::CloseSession, Vec::new()),
        (OpCode::Delete, delete.to_vec()),
        (OpCode::Multi, MultiRequest { ops }.to_vec()),
    ];
    for server in [0, 2] {
        let ensemble = Ensemble::led(3);
        let mut old = ensemble.client(1);
        assert_eq!(create_ephemeral(&mut old, path), ErrorCode::OK);
        let mut new = ensemble.resume(server, old.session());
        for (op, body) in &stale {
            let request = Request {
                session: SessionId(old.session().id),
                cxid: 77,
                op: op.number(),
                body: body.clone().into(),
                ids: [].into(),
            };
            ensemble.deliver_up(1, 0, Packet::Request(request));
            // This write is ordered after the stale request.
            assert_eq!(new.set(path, b""), ErrorCode::OK, "{op:?}");
        }
    }
}

/// A learner that lags still forwards the writes of a session that the leader has ended.
#[test]
fn forwarded_write_of_an_ended_session_is_rejected() {
    let ensemble = Ensemble::led(2);
    let mut witness = ensemble.creator(0, "/n");
    let mut closed = ensemble.client(1);
    assert_eq!(closed.ask(OpCode::CloseSession, &Nothing), ErrorCode::OK);
    let mut expired = RawClient::connect(ensemble.address(1), 1000);
    ensemble.advance(1000 + TICK);
    assert_eq!(expired.message(), Message::Closed);
    for client in [closed, expired] {
        for (op, body) in [
            (OpCode::Create, znode("/late", b"", 0).to_vec()),
            (OpCode::SetData, data_of("/n", b"late").to_vec()),
            (
                OpCode::Delete,
                VersionRequest {
                    path: "/n",
                    version: -1,
                }
                .to_vec(),
            ),
        ] {
            let request = Request {
                session: SessionId(client.session().id),
                cxid: 77,
                op: op.number(),
                body: body.into(),
                ids: [].into(),
            };
            ensemble.deliver_up(1, 0, Packet::Request(request));
            // The `sync` waits until the forwarded request is committed.
            witness.sync();
            let last = ensemble.committed().pop().unwrap();
            let txn = TxnEntry::from_slice(&last.bytes).unwrap().txn;
            assert_eq!(txn, Txn::Error(ErrorCode::SESSION_EXPIRED), "{op:?}");
        }
    }
}

/// Returns the timeout after which a server would expire a session.
fn tracked_timeout(ensemble: &Ensemble, server: usize, session: &Session) -> i32 {
    let table = &ensemble.services[server].sessions.table;
    let tracked = table.get(SessionId(session.id)).unwrap();
    tracked.timeout().cast_signed()
}

fn with_timeout(session: &Session, timeout: i32) -> Session {
    Session {
        timeout,
        ..session.clone()
    }
}

#[test]
fn resumed_session_keeps_its_timeout_under_any_bounds_and_leader() {
    let ensemble = Ensemble::led_with(3, |config| match config.server_id() {
        ServerId(2) => config.max_session_timeout = Some(Duration::from_secs(2)),
        ServerId(3) => config.min_session_timeout = Some(Duration::from_secs(8)),
        _ => {}
    });
    let session = RawClient::connect(ensemble.address(0), 4000)
        .session()
        .clone();
    ensemble.settle();
    for leader in [1, 2, 0] {
        ensemble.depose(true);
        ensemble.elect(leader);
        for server in 0..3 {
            for requested in [1000, 9000] {
                let client = ensemble.resume(server, &with_timeout(&session, requested));
                assert_eq!(*client.session(), session);
                assert_eq!(tracked_timeout(&ensemble, leader, &session), 4000);
            }
        }
    }
}

#[test]
fn resumed_local_session_keeps_its_timeout() {
    let ensemble = Ensemble::led_with(2, |config| config.local_sessions_enabled = true);
    let session = RawClient::connect(ensemble.address(1), 4000)
        .session()
        .clone();
    for requested in [1000, 9000] {
        let client = ensemble.resume(1, &with_timeout(&session, requested));
        assert_eq!(*client.session(), session);
        assert_eq!(tracked_timeout(&ensemble, 1, &session), 4000);
    }
}

#[test]
fn learner_that_has_not_applied_a_session_grants_no_other_timeout() {
    let ensemble = Ensemble::led(2);
    let held = ensemble.services[1].hold_applier();
    let session = RawClient::connect(ensemble.address(0), 4000)
        .session()
        .clone();
    let (mut early, longer) = (ensemble.open(1), with_timeout(&session, 9000));
    early.send(&longer.request(0, false)).unwrap();
    let revalidations = &ensemble.services[0].telemetry.metrics.revalidate_count;
    wait_until("the revalidation", || revalidations.get() == 1);
    drop(held);
    assert_eq!(early.message(), Message::Closed);
    assert_eq!(*ensemble.resume(1, &longer).session(), session);
    assert_eq!(tracked_timeout(&ensemble, 0, &session), 4000);
}

#[test]
fn apache_learner_can_only_lengthen_a_timeout() {
    let packets: [fn(Bytes) -> Packet; 2] = [Packet::Revalidate, |list| ping(Zxid(0), list)];
    for packet in packets {
        let ensemble = Ensemble::led(2);
        let client = RawClient::connect(ensemble.address(1), 4000);
        ensemble.settle();
        for (granted, expected) in [(1000, 4000), (9000, 9000)] {
            let list = encode_sessions(&[(SessionId(client.session().id), granted)]);
            ensemble.deliver_up(1, 0, packet(list));
            assert_eq!(tracked_timeout(&ensemble, 0, client.session()), expected);
        }
    }
}

#[test]
fn unknown_session_cannot_be_resumed() {
    let ensemble = Ensemble::led(2);
    let plausible = Session {
        id: 0x0100_0000_1234_0000,
        password: crate::session::password(SessionId(0x0100_0000_1234_0000)).to_vec(),
        timeout: 5000,
    };
    let made_up = [1, -1, i64::MAX, i64::MIN].map(|id| Session {
        id,
        ..Session::new(5000)
    });
    for server in 0..2 {
        for unknown in made_up.iter().chain([&plausible]) {
            let mut client = ensemble.resume(server, unknown);
            assert_eq!(*client.session(), Session::new(0));
            assert_eq!(client.message(), Message::Closed);
        }
    }
}

/// Sends the PINGs by which a real leader collects session activity from its learners.
fn ping_learners(ensemble: &Ensemble, leader: usize) {
    for learner in (0..ensemble.services.len()).filter(|learner| *learner != leader) {
        ensemble.deliver_down(leader, learner, ping(Zxid(0), Bytes::new()));
    }
}

fn ping(zxid: Zxid, sessions: Bytes) -> Packet {
    Packet::Ping { zxid, sessions }
}

#[test]
fn leader_expires_only_sessions_that_learners_do_not_report() {
    let ensemble = Ensemble::led(3);
    let mut alive = RawClient::connect(ensemble.address(1), 1000);
    let mut dead = RawClient::connect(ensemble.address(1), 1000);
    assert_eq!(create_ephemeral(&mut dead, "/mine"), ErrorCode::OK);
    for _ in 0..20 {
        alive.post(xid::PING, OpCode::Ping, &Nothing);
        assert_eq!(alive.message().outcome(), (xid::PING, ErrorCode::OK));
        ping_learners(&ensemble, 0);
        // The reports must reach the leader before time passes.
        ensemble.settle();
        ensemble.advance(100);
    }
    assert_eq!(dead.message(), Message::Closed);
    assert!(!alive.exists("/mine"));
    assert!(ensemble.has_expired(2, dead.session()));
}

#[test]
fn last_read_at_a_learner_renews_the_session_even_if_the_client_disconnects() {
    let ensemble = Ensemble::led(2);
    let mut client = driven_connection(&ensemble.services[1]);
    let session = Arc::clone(client.connection().session().unwrap());
    let timeout = u64::from(session.timeout());
    let report = || {
        ping_learners(&ensemble, 0);
        ensemble.settle();
    };
    ensemble.advance(TICK);
    report();
    ensemble.advance(timeout / 2);
    client.receive(&request(1, OpCode::Exists, &unwatched("/")));
    drop(client);
    report();
    let is_alive = || {
        ensemble.services[0]
            .sessions
            .table
            .get(session.id())
            .is_some()
    };
    ensemble.advance(timeout - 1);
    assert!(is_alive(), "the session expired early");
    ensemble.advance(1 + TICK);
    assert!(!is_alive());
}

#[test]
fn sync_through_a_learner_keeps_the_session_alive() {
    let ensemble = Ensemble::led(3);
    let mut silent = RawClient::connect(ensemble.address(1), 1000);
    let mut holder = RawClient::connect(ensemble.address(1), 1000);
    for _ in 0..20 {
        holder.sync();
        ensemble.advance(100);
    }
    assert_eq!(silent.message(), Message::Closed);
    holder.sync();
}

#[test]
fn sessions_outlive_their_leader() {
    let ensemble = Ensemble::led(3);
    let connect = |n: usize| RawClient::connect(ensemble.address(n % 3), 3000);
    let mut clients: Vec<_> = (0..12).map(connect).collect();
    // The ensemble has no leader for longer than the session timeout.
    ensemble.depose(true);
    ensemble.advance(4000);
    ensemble.elect(1);
    ensemble.advance(TICK);
    for (n, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.message(), Message::Closed);
        let mut back = ensemble.resume(n % 3, client.session());
        assert_eq!(back.session().id, client.session().id);
        back.sync();
    }
    for service in &ensemble.services {
        assert_eq!(service.tree().sessions().len(), clients.len());
    }
}

#[test]
fn idle_session_expires_one_timeout_after_an_election() {
    for (server, successor) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let ensemble = Ensemble::led(2);
        let mut client = RawClient::connect(ensemble.address(server), 4000);
        assert_eq!(create_ephemeral(&mut client, "/mine"), ErrorCode::OK);
        ensemble.advance(3000);
        ensemble.depose(true);
        ensemble.elect(successor);
        let mut witness = ensemble.client(successor);
        for (millis, is_alive) in [(3999, true), (1 + TICK, false)] {
            ensemble.advance(millis);
            // This write is ordered after any expiry.
            assert_eq!(witness.set("/", b""), ErrorCode::OK);
            assert_eq!(witness.exists("/mine"), is_alive, "{server} {successor}");
        }
    }
}

#[test]
fn session_can_be_renewed_after_its_expiry_is_lost_with_the_leader() {
    for successor in [0, 1] {
        let ensemble = Ensemble::led(3);
        let (service, mut client) = (&ensemble.services[0], ensemble.client(0));
        client.sync();
        ensemble.hold();
        expire(service, service.now() + 3_600_000, 0);
        wait_until("the proposal", || ensemble.held() == 1);
        ensemble.depose(false);
        ensemble.elect(successor);
        let tracked = service.sessions.table.get(SessionId(client.session().id));
        let (tracked, elected) = (tracked.expect("the session is tracked"), service.now());
        ensemble.advance(1);
        client.sync();
        assert!(tracked.heard() > elected, "the session is not renewed");
    }
}

#[test]
fn server_pause_does_not_count_toward_session_expiry() {
    let service = lone_service();
    service.lead(0);
    service.apply_queue.catch_up();
    let (global, local) = (SessionId(7), SessionId(8));
    service.sessions.table.global().track(global, 6000, 0);
    service.track_locally(local, 6000);
    let tracked = || {
        service.sessions.table.get(global).is_some() && service.sessions.table.get(local).is_some()
    };
    // The server was paused from 2000 to 90000.
    expire(&service, 90_000, 88_000);
    assert!(tracked(), "expired before heartbeats could be read");
    expire(&service, 93_000, 0);
    assert!(tracked(), "expired too early");
    expire(&service, 100_000, 0);
    assert!(
        service.sessions.table.get(global).is_none() && service.sessions.table.get(local).is_none()
    );
}

/// Otherwise no session would expire while a member is in a restart loop.
#[test]
fn restarted_member_reports_no_active_sessions() {
    let mut config = Config::temporary().unwrap();
    let members = config::Members::default();
    config.ensemble = Some(config::Ensemble::new(ServerId(1), members));
    let mut tree = Tree::new();
    Entry::opening(7, Zxid(1), None).apply_to(&mut tree);
    assert_eq!(tree.sessions().len(), 1);

    let sent = Arc::<Sent>::default();
    let quorum = Arc::clone(&sent);
    let time = Arc::<AtomicU64>::default();
    let clock = Clock::simulated(Arc::clone(&time));
    let service = Service::new(config, tree, clock, quorum, None);
    let applier = start_applier(&service).unwrap();
    service.follow(1, Link(1), Features::ALL, false);
    wait_until("a role", || service.mode() == Mode::Following);
    // Within the minimum report interval, it would respond without checking its sessions.
    time.store(TICK, Relaxed);
    let ping = ping(Zxid(1), Bytes::new());
    service.deliver(vec![(PacketSource::Leader(Link(1)), ping.clone())]);
    assert_eq!(*sent.0.lock(), [ping]);
    service.stopped(None);
    applier.join().unwrap();
}

#[test]
fn leader_revalidates_sessions_in_bulk() {
    let ensemble = Ensemble::led(3);
    let client = ensemble.client(1);
    let mut asked = Vec::new();
    for session in [client.session().id, 7] {
        session.encode(&mut asked);
        30_000_i32.encode(&mut asked);
    }
    let leader = &ensemble.services[0];
    let mut queue = leader.writes.lock();
    let tree = leader.database.read_lazily();
    let answers = revalidate(leader, &mut queue, &tree, ServerId(3), &asked);
    drop(tree);
    leader.writes.wake(queue);
    let mut expected = Vec::new();
    client.session().id.encode(&mut expected);
    true.encode(&mut expected);
    7_i64.encode(&mut expected);
    false.encode(&mut expected);
    assert_eq!(answers, Some(expected));
    let tracked = ensemble.services[0].sessions.table.global();
    let session = tracked.get(SessionId(client.session().id)).unwrap();
    assert_eq!(session.timeout(), 30_000);
    assert!(session.is_at(ServerId(3)));
}

#[test]
fn leader_survives_malformed_learner_packets() {
    let ensemble = Ensemble::led(2);
    let mut client = ensemble.client(1);
    let (leader, session) = (&ensemble.services[0], SessionId(client.session().id));
    let junk = Bytes::from_static(&[0xff; 37]);
    for op in -12..120 {
        let request = Request {
            session,
            cxid: -5,
            op,
            body: junk.clone(),
            ids: [].into(),
        };
        if op != OpCode::CloseSession.number() {
            ensemble.deliver_up(1, 0, Packet::Request(request));
        }
    }
    for packet in [
        Packet::Revalidate(junk.clone()),
        ping(Zxid(-1), junk.clone()),
        Packet::Sync,
        Packet::UpToDate,
    ] {
        ensemble.deliver_up(1, 0, packet.clone());
        ensemble.deliver_down(0, 1, packet.clone());
        // From a member that has left, or never joined.
        ensemble.deliver_up(9, 0, packet.clone());
        // From a former leader.
        ensemble.deliver_down(1, 0, packet);
    }
    let tracked = leader.sessions.table.global().get(session).is_some();
    assert!(tracked, "the leader has forgotten a session");
    assert_eq!(client.create("/n", b"", 0), ErrorCode::OK);
    client.sync();
}

#[test]
fn local_session_needs_no_txn_and_cannot_move() {
    let ensemble = Ensemble::led_with(3, |config| config.local_sessions_enabled = true);
    let before = ensemble.last_zxid(0);
    for server in 0..2 {
        let mut client = ensemble.client(server);
        let path = format!("/of{server}");
        assert_eq!(client.create(&path, b"", 0), ErrorCode::OK);
        let err = create_ephemeral(&mut client, "/mine");
        assert_eq!(err, ErrorCode::EPHEMERAL_ON_LOCAL_SESSION);
        assert!(ensemble.has_expired(2, client.session()));
        let mut back = ensemble.resume(server, client.session());
        assert_eq!(client.message(), Message::Closed);
        assert!(back.exists(&path));
        back.post(9, OpCode::CloseSession, &Nothing);
        assert_eq!(back.message().outcome(), (9, ErrorCode::OK));
        assert_eq!(back.message(), Message::Closed);
        assert!(ensemble.has_expired(server, client.session()));
    }
    ensemble.settle();
    assert_eq!(ensemble.last_zxid(0).0 - before.0, (1 << 32) + 2);
    assert_eq!(ensemble.services[0].tree().sessions().len(), 0);
}

#[test]
fn local_session_creates_no_ephemeral_without_upgrading() {
    let ensemble = Ensemble::led_with(2, |config| config.local_sessions_enabled = true);
    let persistent = MultiOp::Create(znode("/persistent", b"", 0));
    let rejected = [ErrorCode::OK, ErrorCode::SESSION_EXPIRED].map(MultiResult::Error);
    for server in 0..2 {
        let mut client = ensemble.client(server);
        for mode in [CreateMode::Ephemeral, CreateMode::EphemeralSequential] {
            let create = znode("/mine", b"", mode.number());
            for op in [OpCode::Create, OpCode::Create2] {
                let err = client.ask(op, &create);
                assert_eq!(err, ErrorCode::EPHEMERAL_ON_LOCAL_SESSION, "{op:?}");
            }
            for op in [MultiOp::Create(create.clone()), MultiOp::Create2(create)] {
                let ops = vec![persistent.clone(), op];
                let (_, body) = client.call(OpCode::Multi, &MultiRequest { ops });
                let results = MultiResponse::from_slice(&body).unwrap().results;
                assert_eq!(results, rejected, "{server} {mode:?}");
            }
        }
    }
}

#[test]
fn local_session_is_upgraded_by_its_first_ephemeral() {
    let ensemble = Ensemble::led_with(3, |config| {
        config.local_sessions_enabled = true;
        config.local_sessions_upgrading_enabled = true;
    });
    for server in 0..2 {
        let mut client = ensemble.client(server);
        let path = format!("/of{server}");
        assert_eq!(create_ephemeral(&mut client, &path), ErrorCode::OK);
        ensemble.settle();
        let session = SessionId(client.session().id);
        for service in &ensemble.services {
            assert!(service.tree().session_timeout(session).is_some());
        }
        let mut moved = ensemble.resume(2, client.session());
        assert!(moved.exists(&path));
        moved.post(9, OpCode::CloseSession, &Nothing);
        assert_eq!(moved.message().outcome(), (9, ErrorCode::OK));
        ensemble.settle();
        assert!(ensemble.services[server].tree().get(&path).is_none());
    }
}

#[test]
fn local_session_is_upgraded_by_an_ephemeral_anywhere_in_a_multi() {
    let ensemble = Ensemble::led_with(2, |config| {
        config.local_sessions_enabled = true;
        config.local_sessions_upgrading_enabled = true;
    });
    let persistent = znode("/n", b"", CreateMode::PersistentSequential.number());
    let ephemeral = znode("/n", b"", CreateMode::EphemeralSequential.number());
    for (server, position) in [(0, 0), (0, 1), (0, 2), (1, 0), (1, 1), (1, 2)] {
        let mut client = ensemble.client(server);
        let mut ops = vec![MultiOp::Create(persistent.clone()); 2];
        ops.insert(position, MultiOp::Create2(ephemeral.clone()));
        client.call(OpCode::Multi, &MultiRequest { ops });
        let tree = ensemble.services[server].tree();
        let session = SessionId(client.session().id);
        assert!(
            tree.session_timeout(session).is_some(),
            "{server} {position}"
        );
        assert_eq!(tree.ephemerals(session).count(), 1, "{server} {position}");
    }
}

#[test]
fn upgrade_of_a_local_session_survives_a_leadership_transfer() {
    for successor in [1, 2] {
        let ensemble = Ensemble::led_with(3, |config| {
            config.local_sessions_enabled = true;
            config.local_sessions_upgrading_enabled = true;
        });
        let mut client = ensemble.client(1);
        ensemble.hold();
        client.post(1, OpCode::Create, &znode("/persistent", b"", 0));
        client.post(2, OpCode::Create, &znode("/ephemeral", b"", 1));
        wait_until("the upgrade is forwarded", || ensemble.held() == 3);
        ensemble.hand_over_without_held();
        ensemble.elect(successor);
        for xid in [1, 2] {
            assert_eq!(client.message().outcome(), (xid, ErrorCode::OK));
        }
        assert!(!ensemble.has_expired(0, client.session()), "{successor}");
    }
}

#[test]
fn local_sessions_expire_but_not_during_an_election() {
    let ensemble = Ensemble::led_with(2, |config| config.local_sessions_enabled = true);
    let mut client = RawClient::connect(ensemble.address(1), 1000);
    ensemble.depose(true);
    ensemble.advance(2000);
    ensemble.elect(0);
    assert_eq!(client.message(), Message::Closed);
    ensemble.advance(TICK);
    client = ensemble.resume(1, client.session());
    client.sync();
    ensemble.advance(1000 + TICK);
    assert_eq!(client.message(), Message::Closed);
    assert!(ensemble.has_expired(1, client.session()));
}

#[test]
fn partitioned_server_serves_read_only_clients() {
    let ensemble = Ensemble::led_with(2, |config| {
        config.read_only_mode_enabled = true;
        // Read-only clients poll other servers with `isro`, which needs no whitelist entry.
        config.four_letter_words = FourLetterWords::from_list("");
    });
    let isro = || word(ensemble.address(1), "isro").unwrap();
    let client = ensemble.creator(1, "/n");
    ensemble.settle();
    ensemble.depose(true);
    ensemble.advance(TICK);
    assert!(ensemble.rejects_client(1, 0));
    assert_eq!(isro(), "null");
    let read_only = |session: &Session| {
        let mut client = ensemble.open(1);
        client.send(&session.request(0, true)).unwrap();
        client
    };
    let mut reader = read_only(&Session::new(5000));
    assert_no_response(&mut reader);
    // Read-only mode starts after two seconds without a leader.
    ensemble.advance(2000 - TICK);
    assert!(reader.read_frame().unwrap().is_some());
    assert_eq!(isro(), "ro");
    assert!(reader.exists("/n"));
    assert_eq!(reader.create("/m", b"", 0), ErrorCode::NOT_READ_ONLY);
    let root = PathRecord { path: "/" };
    assert_eq!(reader.ask(OpCode::Sync, &root), ErrorCode::NOT_READ_ONLY);
    let resumed = read_only(client.session()).read_frame().unwrap();
    assert!(resumed.is_none(), "known elsewhere");
    ensemble.elect(1);
    wait_until("rw", || isro() == "rw");
    assert_eq!(reader.message(), Message::Closed);
}
