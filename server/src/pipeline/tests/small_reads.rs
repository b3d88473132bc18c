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

/// Queues 100 small reads of `path(n)` on a follower that has yet to apply the creates of these
/// paths, whose values have `size` bytes.
fn read_on_lagging_follower(
    max_buffer: usize,
    size: usize,
    path: impl Fn(i32) -> String,
) -> (Ensemble, RawClient) {
    let ensemble = Ensemble::led_with(3, |config| config.jute_max_buffer = max_buffer);
    let (mut reader, mut writer) = (ensemble.client(1), ensemble.client(0));
    let lag = ensemble.services[1].hold_applier();
    for n in 0..100 {
        writer.create(&path(n), &vec![7; size], 0);
    }
    let before = ensemble.committed().len();
    post_pairs(&mut reader, 100, OpCode::GetData, path);
    wait_until("the reads", || ensemble.committed().len() == before + 100);
    drop(lag);
    (ensemble, reader)
}

#[track_caller]
fn assert_all_answered(reader: &mut RawClient) {
    for xid in 1..=200 {
        assert_eq!(reader.message().outcome(), (xid, ErrorCode::OK));
    }
}

#[test]
fn value_that_grows_in_the_queue_is_shared() {
    let (_ensemble, mut reader) = read_on_lagging_follower(1 << 20, 200_000, |_| "/large".into());
    assert_all_answered(&mut reader);
}

#[test]
fn connection_is_closed_if_many_values_grow_in_the_queue() {
    let (_ensemble, mut reader) = read_on_lagging_follower(1 << 20, 200_000, |n| format!("/v{n}"));
    assert!((0..200).any(|_| reader.message() == Message::Closed));
}

#[test]
fn low_limit_of_values_does_not_close_a_connection_sooner() {
    let (_ensemble, mut reader) = read_on_lagging_follower(20_000, 10_000, |n| format!("/v{n}"));
    assert_all_answered(&mut reader);
}
