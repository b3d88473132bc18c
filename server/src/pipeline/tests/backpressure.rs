//! Large responses: sharing, and backpressure while too much output is buffered.

use quorate_proto::{MultiOp, MultiRequest};

use super::isolation::driven_connection;
use super::*;
use crate::pipeline::Flag;
use crate::pipeline::responses::output::SharedBody;

const OK: ErrorCode = ErrorCode::OK;
const LARGE: usize = 1_000_000;

/// Starts a server whose sessions do not expire during a test.
fn server() -> Ensemble {
    Ensemble::led_with(1, |config| config.tick_time = PATIENCE)
}

/// Makes a server congested until the result is dropped, as if by 200 clients with a backlog of
/// 1 MiB each. The pages are never touched.
fn congest(service: &Service) -> Arc<SharedBody> {
    let backlogs = &service.buffers.backlogs;
    for client in 0..200 {
        backlogs.update(u64::MAX - client, &mut None, 1 << 20, || service.now());
    }
    service.buffers.bodies.unlisted(vec![0; 200 << 20])
}

/// Connects a client that requests more than the socket buffers hold, and does not read.
fn stalled_reader(ensemble: &Ensemble, path: &str) -> RawClient {
    let mut client = ensemble.client(0);
    let reads = request(1, OpCode::GetData, &unwatched(path)).repeat(100);
    client.send(&reads).unwrap();
    client
}

fn wait_for_delayed_read(service: &Service) {
    wait_until("a delayed read", || {
        service.buffers.is_contended(service.now())
    });
}

#[test]
fn readers_of_one_znode_share_its_data() {
    let ensemble = server();
    let (service, mut writer) = (&ensemble.services[0], ensemble.client(0));
    assert_eq!(writer.create("/large", &[7; LARGE], 0), OK);
    let readers = [(); 4].map(|()| stalled_reader(&ensemble, "/large"));
    wait_until("all readers wait for one copy", || {
        let connections = service.connections.all();
        let waiting = connections.iter().filter(|one| one.backlog() > 0);
        waiting.count() == readers.len() && service.buffers.bodies.total() / LARGE == 1
    });
    assert!(service.buffers.unread() < LARGE);
    assert_eq!(writer.set("/large", &[8; LARGE]), OK);
    assert!(writer.get("/large") == (OK, vec![8; LARGE]), "stale data");
    drop(readers);
    wait_until("the copies are freed", || {
        service.buffers.bodies.total() == 0
    });
}

#[test]
fn congestion_delays_only_large_reads() {
    let ensemble = server();
    let (mut reader, mut other) = (ensemble.client(0), ensemble.creator(0, "/small"));
    assert_eq!(other.create("/large", &[7; LARGE], 0), OK);
    let congestion = congest(&ensemble.services[0]);
    let requests = [
        request(1, OpCode::SetData, &data_of("/small", b"x")),
        request(2, OpCode::GetData, &unwatched("/large")),
        request(3, OpCode::SetData, &data_of("/large", b"")),
    ];
    reader.send(&requests.concat()).unwrap();
    assert_eq!(reader.message().outcome(), (1, OK));
    assert_no_response(&mut reader);
    assert_eq!(other.get("/small"), (OK, b"x".to_vec()));
    assert_eq!(other.set("/small", b"y"), OK);
    drop(congestion);
    let Message::Reply(header, body) = reader.message() else {
        panic!("no reply");
    };
    assert_eq!((header.xid, body.len() / LARGE), (2, 1));
    assert_eq!(reader.message().outcome(), (3, OK));
}

#[test]
fn congestion_does_not_delay_reads_within_the_fair_share() {
    let ensemble = server();
    let mut client = ensemble.client(0);
    assert_eq!(client.create("/medium", &[7; 50_000], 1), OK);
    let _congestion = congest(&ensemble.services[0]);
    assert_eq!(client.get("/medium").0, OK);
    assert_eq!(client.ask(OpCode::MultiRead, &copies("/medium", 2)), OK);
    assert_eq!(client.ask(OpCode::GetEphemerals, &"/"), OK);
}

#[test]
fn congestion_closes_only_the_connection_that_does_not_read() {
    // The kernel decides when a socket stops accepting bytes, so any amount of simulated time may
    // pass. The sessions must not expire meanwhile.
    let ensemble = Ensemble::led_with(1, |config| config.tick_time = 100 * PATIENCE);
    // An overdue read displaces one old backlog. This one has no connection, and is selected first.
    let backlogs = &ensemble.services[0].buffers.backlogs;
    backlogs.update(u64::MAX, &mut None, 20 * LARGE, || 0);
    assert!(!is_displaced_by_a_read_of(20, &ensemble, || {
        wait_until("a connection times out", || {
            ensemble.advance(50);
            ensemble.services[0].connections.len() == 1
        });
    }));
}

#[test]
fn stalled_connection_times_out_before_a_read_of_its_size_displaces_it() {
    let ensemble = server();
    let service = &ensemble.services[0];
    assert_eq!(ensemble.client(0).create("/a", &[7; LARGE], 0), OK);
    let read = request(1, OpCode::MultiRead, &copies("/a", 4));
    let mut stalled = driven_connection(service);
    let mut reader = driven_connection(service);
    stalled.receive(&read);
    stalled.sent(1);
    let _congestion = congest(service);
    reader.receive(&read);
    assert_eq!(stalled.stalled_backlog(), None);
    ensemble.advance(5000);
    assert!(!reader.take_waiting_input());
    assert!(stalled.stalled_backlog().is_some());
    assert!(!stalled.connection().has(Flag::Discarded));
}

#[test]
fn delayed_read_displaces_a_much_larger_backlog() {
    let ensemble = server();
    assert!(is_displaced_by_a_read_of(1, &ensemble, || ensemble.advance(2000)));
}

/// Delays a read of `megabytes` until a client with an unread response of 20 MB is disconnected.
/// Returns true if the read displaced that client, and false if the client timed out.
/// `pass_time` is called once the read is waiting.
fn is_displaced_by_a_read_of(
    megabytes: usize,
    ensemble: &Ensemble,
    pass_time: impl FnOnce(),
) -> bool {
    let (service, mut reader) = (&ensemble.services[0], ensemble.client(0));
    assert_eq!(reader.create("/a", &[7; LARGE], 0), OK);
    // One response that the socket buffers cannot hold.
    let mut stalled = ensemble.client(0);
    stalled.post(1, OpCode::MultiRead, &copies("/a", 20));
    wait_until("it is buffered", || {
        service.buffers.bodies.total() > 20 * LARGE
    });
    let (congestion, connections) = (congest(service), service.connections.all());
    reader.post(1, OpCode::MultiRead, &copies("/a", megabytes));
    wait_for_delayed_read(service);
    pass_time();
    wait_until("a connection is closed", || service.connections.len() == 1);
    drop(congestion);
    assert_eq!(reader.message().outcome(), (1, OK));
    connections.iter().any(|one| one.has(Flag::Discarded))
}

#[test]
fn overdue_read_displaces_an_old_backlog_of_its_own_size() {
    let ensemble = server();
    let (service, mut reader) = (&ensemble.services[0], ensemble.client(0));
    assert_eq!(reader.create("/a", &[7; LARGE], 0), OK);
    let mut slow = driven_connection(service);
    slow.receive(&request(1, OpCode::MultiRead, &copies("/a", 4)));
    slow.sent(1);
    let congestion = congest(service);
    reader.post(1, OpCode::MultiRead, &copies("/a", 4));
    wait_for_delayed_read(service);
    ensemble.advance(10_000);
    wait_until("it is displaced", || slow.connection().has(Flag::Discarded));
    drop(congestion);
    assert_eq!(reader.message().outcome(), (1, OK));
}

#[test]
fn delayed_multi_read_is_sized_once() {
    let ensemble = server();
    let (service, mut writer) = (&ensemble.services[0], ensemble.client(0));
    assert_eq!(writer.create("/a", &[7; LARGE], 0), OK);
    let mut reader = driven_connection(service);
    let congestion = congest(service);
    reader.receive(&request(1, OpCode::MultiRead, &copies("/a", 1)));
    // A second estimate would admit the read.
    assert_eq!(writer.set("/a", b""), OK);
    assert!(!reader.take_waiting_input());
    drop(congestion);
    assert!(reader.take_waiting_input());
}

fn copies(path: &str, count: usize) -> MultiRequest<'_> {
    let ops = vec![MultiOp::GetData(unwatched(path)); count];
    MultiRequest { ops }
}
