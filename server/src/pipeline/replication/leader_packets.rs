//! On a learner: handles the leader's packets about sessions and requests.

use bytes::Bytes;
use quorate_proto::jute::Decode;
use quorate_proto::{SessionId, Zxid};

use super::session_list::{encode_sessions, split_ping_response};
use crate::pipeline::apply::apply_queue::Job;
use crate::pipeline::service::Service;
use crate::zab::{Link, Packet};

/// Handles a packet from the leader.
pub(in crate::pipeline) fn receive(service: &Service, link: Link, packet: Packet) {
    match packet {
        Packet::Ping { zxid, .. } => respond_to_ping(service, link, zxid),
        Packet::Revalidate(results) => revalidated(service, link, &results),
        Packet::Sync => synced(service, link),
        _ => {}
    }
}

/// Responds to a PING with the sessions active since the last report. The list is empty if that
/// report was very recent, because every `sync` may trigger a PING.
fn respond_to_ping(service: &Service, link: Link, zxid: Zxid) {
    let Some(active) = service.sessions.report(&service.connections) else {
        let sessions = Bytes::new();
        let response = Packet::Ping { zxid, sessions };
        return service.quorum.send(link, &[response]);
    };
    let longest = service.config.longest_txn();
    let response = split_ping_response(zxid, encode_sessions(&active), longest);
    service.quorum.send(link, &response);
}

/// Handles the response to a session revalidation.
fn revalidated(service: &Service, link: Link, results: &[u8]) {
    let mut queue = service.writes.lock();
    if !queue.follows(link) {
        return;
    }
    for result in results.as_chunks::<{ size_of::<SessionId>() + 1 }>().0 {
        if let Ok(session) = SessionId::from_slice(result) {
            let exists = result.last() != Some(&0);
            service.sessions.revalidated(&mut queue, session, exists);
        }
    }
    service.writes.wake(queue);
}

/// Handles the response to the oldest `sync`.
fn synced(service: &Service, link: Link) {
    // Hold the lock, or a new role could start in between and have its first `sync` completed by
    // this response.
    let queue = service.writes.lock();
    if queue.follows(link) {
        service.apply_queue.submit(Job::Synced);
    }
}
