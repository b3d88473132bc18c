//! Rewinding the data ends all sessions.

use quorate_proto::ErrorCode;
use quorate_testkit::raw::{RawClient, Session};

use super::{BACKUP, Hosts, lost_quorum_procedure};

/// Returns a session on server 3 that owns the ephemeral znode `/lock`.
fn lock_holder(hosts: &Hosts) -> Session {
    let mut client = hosts.client(3);
    assert_eq!(client.create("/lock", b"", 1), ErrorCode::OK);
    client.session().clone()
}

#[track_caller]
fn assert_ended(hosts: &Hosts, id: u16, session: &Session) {
    assert!(!hosts.has(id, "/lock"), "server {id}");
    let refused = RawClient::resume(hosts.address(id), session);
    assert_eq!(*refused.session(), Session::new(0), "server {id}");
}

#[test]
fn restore_ends_the_sessions_of_the_backup() {
    let hosts = Hosts::running(3, "");
    let holder = lock_holder(&hosts);
    hosts.stop(&hosts.ids);
    hosts.on(&[3], BACKUP);
    let restore = "quorate-server restore --epoch 5000 ../server-3/backups/snapshot.* zoo.cfg";
    hosts.on(&hosts.ids, restore);
    hosts.start(&hosts.ids);
    for id in 1..=3 {
        assert_ended(&hosts, id, &holder);
    }
}

#[test]
fn recover_ends_earlier_sessions_but_not_later_ones() {
    let hosts = Hosts::running(3, "");
    let holder = lock_holder(&hosts);
    hosts.stop(&[1, 2]);
    hosts.recover(&mut lost_quorum_procedure(), &[3]);
    assert_ended(&hosts, 3, &holder);

    lock_holder(&hosts);
    hosts.stop(&[3]);
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/lock");
}
