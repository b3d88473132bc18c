//! Ordering guarantees for responses and events (spec: client protocol, sections 3 and 10.3).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate_proto::jute::Encode;
use quorate_proto::{
    ErrorCode, EventType, MultiOp, MultiRequest, OpCode, PathRecord, WatchRequest, xid,
};
use quorate_testkit::raw::{
    Message, Nothing, RawClient, numbered, read, request, set, watched, znode,
};
use quorate_testkit::{SetOnDrop, scaled};

use super::{OK, any, await_metric, connect, metric, server, server_and_client};

/// Concatenates requests, with xids counting from 1.
fn pipeline(requests: impl IntoIterator<Item = (OpCode, Vec<u8>)>) -> Vec<u8> {
    (1..)
        .zip(requests)
        .flat_map(|(xid, (op, body))| numbered(xid, op.number(), &body))
        .collect()
}

#[test]
fn responses_keep_request_order() {
    let (_server, mut client) = server_and_client(|_| {});
    assert_eq!(client.create("/n", b"", 0), OK);
    let mut requests = Vec::new();
    for n in 0..500_u16 {
        requests.push((OpCode::SetData, set("/n", &n.to_be_bytes()).to_vec()));
        requests.push((OpCode::GetData, read("/n").to_vec()));
        requests.push((OpCode::Sync, PathRecord { path: "/" }.to_vec()));
        requests.push((OpCode::Exists, read("/nowhere").to_vec()));
    }
    client.send(&pipeline(requests)).unwrap();
    let mut last_zxid = 0;
    for n in 0..500_u16 {
        for part in 1..=4 {
            let Message::Reply(header, body) = client.message() else {
                panic!("the connection ends at {n}");
            };
            assert_eq!(header.xid, i32::from(n) * 4 + part);
            assert!(header.zxid >= last_zxid, "the zxid decreases");
            last_zxid = header.zxid;
            if part == 2 {
                assert_eq!(body[4..6], n.to_be_bytes(), "a client reads its own write");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn event_precedes_the_response_that_shows_its_change() {
    let (_server, address) = server(|_| {});
    let mut reader = connect(address);
    let mut writer = connect(address);
    assert_eq!(writer.create("/n", b"", 0), OK);
    for round in 0..200_u8 {
        assert_eq!(reader.ask(OpCode::GetData, &watched("/n")), OK);
        let before = reader.call(OpCode::GetData, &read("/n")).1;
        writer.post(1, OpCode::SetData, &set("/n", &[round]));
        // The old data or the event may come first, but the new data must follow the event.
        let mut told = false;
        loop {
            reader.post(1, OpCode::GetData, &read("/n"));
            let mut message = reader.message();
            if let Message::Event(_, event, path) = &message {
                assert_eq!((*event, &**path), (EventType::NodeDataChanged, "/n"));
                told = true;
                message = reader.message();
            }
            let Message::Reply(_, data) = message else {
                panic!("{message:?}");
            };
            if data != before {
                assert!(told, "the change shows before the event");
                break;
            }
        }
        assert_eq!(writer.message().outcome().1, OK);
    }
}

#[test]
fn event_precedes_the_response_to_the_clients_own_write() {
    let (_server, mut client) = server_and_client(|_| {});
    client.call(OpCode::Exists, &watched("/n"));
    client.post(7, OpCode::Create, &znode("/n", b"", 0));
    assert_eq!(client.event(), (EventType::NodeCreated, "/n".to_owned()));
    assert_eq!(client.message().outcome(), (7, OK));
}

/// Creates and deletes large batches of znodes until `over` is set, to delay other clients.
fn keep_busy(mut client: RawClient, name: &str, over: &AtomicBool) {
    let paths: Vec<String> = (0..1000).map(|n| format!("/{name}{n}")).collect();
    let create = paths
        .iter()
        .map(|path| MultiOp::Create(znode(path, b"", 0)));
    let delete = paths.iter().map(|path| MultiOp::Delete(any(path)));
    let rounds = [create.collect(), delete.collect()].map(|ops| MultiRequest { ops });
    for round in rounds.iter().cycle() {
        client.call(OpCode::Multi, round);
        if over.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Runs a test while three other clients keep the server busy.
fn under_load(test: impl FnOnce(SocketAddr)) {
    let (_server, address) = server(|_| {});
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        for name in ["a", "b", "c"] {
            scope.spawn(|| keep_busy(connect(address), name, &over));
        }
        let _over = SetOnDrop(&over);
        test(address);
    });
}

/// Requests from a session's previous connection never execute after those of its current one.
#[test]
#[ignore = "slow"]
fn replaced_connection_writes_no_more() {
    under_load(|address| {
        let mut old = connect(address);
        assert_eq!(old.create("/n", b"", 0), OK);
        let set = request(1, OpCode::SetData, &set("/n", b"old")).repeat(50);
        for round in 0..scaled(4, 20) {
            let (session, set) = (old.session().clone(), set.clone());
            let sends = thread::spawn(move || while old.send(&set).is_ok() {});
            let mut new = RawClient::resume(address, &session);
            assert_eq!(new.set("/n", b"new"), OK);
            for _ in 0..3 {
                new.sync();
                assert_eq!(new.get("/n").1, b"new", "in round {round}");
            }
            sends.join().unwrap();
            old = new;
        }
    });
}

/// Requests from a session's previous connection complete before any response on the next.
#[test]
#[ignore = "slow"]
fn session_reads_its_writes_from_a_previous_connection() {
    under_load(|address| {
        let mut old = connect(address);
        for round in 0..scaled(4, 20) {
            let path = format!("/n{round}");
            old.post(1, OpCode::Create, &znode(&path, b"", 0));
            let mut new = RawClient::resume(address, old.session());
            let before = new.exists(&path);
            new.sync();
            let after = new.exists(&path);
            assert_eq!(before, after, "in round {round}");
            old = new;
        }
    });
}

#[test]
fn rejected_request_waits_for_earlier_requests() {
    let (_server, mut client) = server_and_client(|_| {});
    let mut requests = vec![(OpCode::Create, znode("/n", b"", 0).to_vec())];
    requests.push((OpCode::Check, Vec::new()));
    requests.push((OpCode::Exists, read("/n").to_vec()));
    client.send(&pipeline(requests)).unwrap();
    assert_eq!(client.message().outcome(), (1, OK));
    assert_eq!(client.message().outcome(), (2, ErrorCode::UNIMPLEMENTED));
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn half_closed_connection_gets_all_responses() {
    let (_server, mut client) = server_and_client(|_| {});
    let requests = (0..100).map(|n| {
        let path = format!("/n{n}");
        (OpCode::Create, znode(&path, b"", 0).to_vec())
    });
    client.send(&pipeline(requests)).unwrap();
    client.finish();
    for n in 1..=100 {
        assert_eq!(client.message().outcome(), (n, OK));
    }
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn ping_response_uses_the_ping_xid() {
    let (_server, mut client) = server_and_client(|_| {});
    for xid in [xid::PING, 5] {
        client.post(xid, OpCode::Ping, &Nothing);
        assert_eq!(client.message().outcome(), (xid::PING, OK));
    }
}

/// Requests may execute after their connection has closed, and must then set no watches.
#[test]
fn closed_connection_leaves_no_watches() {
    let (_server, address) = server(|_| {});
    let mut owner = connect(address);
    assert_eq!(owner.create("/n", b"", 0), OK);
    for _ in 0..100 {
        let mut client = connect(address);
        let everything = WatchRequest { path: "/", kind: 1 };
        let requests = pipeline([
            (OpCode::SetData, set("/n", b"x").to_vec()),
            (OpCode::GetData, watched("/n").to_vec()),
            (OpCode::GetChildren, watched("/n").to_vec()),
            (OpCode::AddWatch, everything.to_vec()),
        ]);
        client.send(&requests).unwrap();
        client.reset();
    }
    await_metric(address, "zk_num_alive_connections", 2);
    owner.sync();
    assert_eq!(metric(address, "zk_watch_count"), 0);
}
