//! Heartbeats that renew a session on the leader (spec: extensions, section 6).

use quorate_proto::jute::Encode;
use quorate_proto::{CreateMode, Extensions, SessionId};

use super::*;
use crate::pipeline::expiry::expire;
use crate::zab::{Features, ServerId};

/// Sends a heartbeat, and returns whether the response reports a renewal.
fn is_renewed(client: &mut RawClient) -> bool {
    let (_, body) = client.call(OpCode::Sync, &Extensions::PATH);
    body[Extensions::PATH.to_vec().len()..] == [1]
}

#[test]
fn renewal_is_reported_only_under_a_leader_with_the_feature() {
    let ensemble = Ensemble::led(2);
    assert!(is_renewed(&mut ensemble.client(0)));
    let mut client = ensemble.client(1);
    for (features, renews) in [(0, false), (7, true), (3, false)] {
        let status = &ensemble.services[1].status;
        status.set_leader_features(Features(features));
        assert_eq!(is_renewed(&mut client), renews, "{features}");
    }
}

#[test]
fn renewal_is_reported_for_a_local_session_only_after_its_upgrade() {
    let ensemble = Ensemble::led_with(2, |config| {
        config.local_sessions_enabled = true;
        config.local_sessions_upgrading_enabled = true;
    });
    let mut client = ensemble.client(1);
    assert!(!is_renewed(&mut client));
    client.create("/a", b"", CreateMode::Ephemeral.number());
    assert!(is_renewed(&mut client));
}

#[test]
fn renewal_covers_a_session_that_a_late_handshake_has_moved() {
    let ensemble = Ensemble::led(3);
    let (leader, mut client) = (&ensemble.services[0], ensemble.client(1));
    let id = SessionId(client.session().id);
    let session = leader.sessions.table.get(id).unwrap();
    session.move_to(ServerId(3));
    ensemble.advance(100);
    assert!(is_renewed(&mut client));
    assert_eq!(session.heard(), leader.now());
}

#[test]
fn renewal_cannot_come_between_an_expiry_and_its_proposal() {
    let ensemble = Ensemble::led(2);
    let (leader, mut client) = (&ensemble.services[0], ensemble.client(1));
    let id = SessionId(client.session().id);
    ensemble.settle();
    ensemble.hold();
    thread::scope(|scope| {
        // The proposal needs the tree, so this stops the expiry halfway.
        let _tree = leader.database.write();
        scope.spawn(|| expire(leader, leader.now() + 3_600_000, 0));
        wait_until("the expiry", || leader.sessions.table.get(id).is_none());
        assert!(leader.writes.try_lock_for(Duration::ZERO).is_none());
    });
    client.post(1, OpCode::Sync, &Extensions::PATH);
    ensemble.release();
    if let Message::Reply(_, body) = client.message() {
        assert_ne!(body.last(), Some(&1));
    }
}
