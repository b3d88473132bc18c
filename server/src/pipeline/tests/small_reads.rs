//! Small reads behind a connection's writes do not split those into several commits, and their
//! responses stay bounded.

use super::*;

/// Posts a write and then the read of `path(n)`, for each `n` below `pairs`.
fn post_pairs(client: &mut RawClient, pairs: i32, op: OpCode, path: impl Fn(i32) -> String) {
    for n in 0..pairs {
        client.post(2 * n + 1, OpCode::Create, &znode(&format!("/{n}"), b"", 0));
        client.post(2 * n + 2, op, &unwatched(&path(n)));
    }
}

#[test]
fn writes_share_a_commit_across_small_reads() {
    for op in [OpCode::Exists, OpCode::GetData, OpCode::GetChildren] {
        let ensemble = Ensemble::led(3);
        let mut client = ensemble.client(1);
        ensemble.hold();
        post_pairs(&mut client, 100, op, |n| format!("/{n}"));
        wait_until("all are proposed", || ensemble.held() == 100);
        ensemble.release();
        for xid in 1..=200 {
            assert_eq!(client.message().outcome(), (xid, ErrorCode::OK));
        }
    }
}

#[test]
fn large_values_and_repeated_listings_wait_for_the_writes() {
    for (op, path) in [(OpCode::GetData, "/large"), (OpCode::GetChildren, "/")] {
        let ensemble = Ensemble::led(3);
        let mut client = ensemble.client(1);
        assert_eq!(client.create("/large", &[0; 5_000], 0), ErrorCode::OK);
        ensemble.hold();
        post_pairs(&mut client, 100, op, |_| path.to_owned());
        wait_until("the limit is reached", || ensemble.held() >= 16);
        assert_no_response(&mut client);
        assert!(ensemble.held() <= 18, "{op:?}: {}", ensemble.held());
    }
}

/// Queues `reads` small reads of `path(n)`, behind another client's writes that enlarge the values.
fn read_while_enlarged(reads: i32, path: impl Fn(i32) -> String) -> (Ensemble, RawClient) {
    const LIMIT: usize = 20_000;
    let ensemble = Ensemble::led_with(3, |config| config.jute_max_buffer = LIMIT);
    let (mut reader, mut writer) = (ensemble.client(1), ensemble.client(0));
    ensemble.hold();
    for n in 0..reads {
        writer.post(n + 1, OpCode::Create, &znode(&path(n), &[7; LIMIT / 2], 0));
    }
    wait_until("the writes", || ensemble.held() == reads as usize);
    post_pairs(&mut reader, reads, OpCode::GetData, path);
    wait_until("the reads", || ensemble.held() == 2 * reads as usize);
    ensemble.release();
    (ensemble, reader)
}

#[test]
fn value_that_grows_in_the_queue_is_shared() {
    let (_ensemble, mut reader) = read_while_enlarged(100, |_| "/large".to_owned());
    for xid in 1..=200 {
        assert_eq!(reader.message().outcome(), (xid, ErrorCode::OK));
    }
}

#[test]
fn connection_is_closed_if_many_values_grow_in_the_queue() {
    let (_ensemble, mut reader) = read_while_enlarged(100, |n| format!("/large{n}"));
    assert!((0..200).any(|_| reader.message() == Message::Closed));
}
