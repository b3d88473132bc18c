//! On the leader: handles the requests and session revalidations that learners forward.

use quorate_proto::OpCode;
use quorate_proto::jute::Encode;

use super::session_list::sessions_in;
use crate::pipeline::database::LazyTree;
use crate::pipeline::request::requester_now;
use crate::pipeline::service::Service;
use crate::pipeline::write::request_queue::{RequestQueue, timeout_in};
use crate::txn::{ClientWrite, Requester, ServerWrite};
use crate::zab::{Link, Packet, Request, ServerId};

/// Handles a learner's requests, immediately or once this server starts leading.
pub(in crate::pipeline) fn receive(
    service: &Service,
    link: Link,
    packets: impl Iterator<Item = Packet>,
) {
    let mut queue = service.writes.lock();
    let tree = service.database.read_lazily();
    for packet in packets {
        if let Some(packet) = queue.defer(link, packet) {
            serve(service, &mut queue, &tree, link, packet);
        }
    }
    drop(tree);
    service.writes.wake(queue);
}

/// Handles a learner's packet, with the request queue locked.
pub(in crate::pipeline) fn serve(
    service: &Service,
    queue: &mut RequestQueue,
    tree: &LazyTree<'_>,
    link: Link,
    packet: Packet,
) {
    let Some(sid) = service.roster.learner(link).filter(|_| queue.is_leading()) else {
        return;
    };
    match packet {
        Packet::Revalidate(sessions) => {
            // Without a response, the learner retries with the next leader.
            if let Some(results) = revalidate(service, queue, tree, sid, &sessions) {
                let response = Packet::Revalidate(results.into());
                service.quorum.send(link, &[response]);
            }
        }
        Packet::Request(request) => serve_request(service, queue, tree, (link, sid), &request),
        _ => {}
    }
}

/// Makes server `sid` the owner of the requested sessions, and returns an encoded list of which
/// ones exist. Returns `None` if this server is stepping down.
pub(in crate::pipeline) fn revalidate(
    service: &Service,
    queue: &mut RequestQueue,
    tree: &LazyTree<'_>,
    sid: ServerId,
    sessions: &[u8],
) -> Option<Vec<u8>> {
    let mut results = Vec::new();
    for (session, timeout) in sessions_in(sessions) {
        service.telemetry.metrics.revalidate_count.add(1);
        // An Apache ZooKeeper learner grants what the client requests, so a longer timeout applies.
        let timeout = timeout.max(tree.get().session_timeout(session).unwrap_or(0));
        let known = service.sessions.move_to(queue, session, timeout, sid)?;
        if known {
            // Any connection that the session has here is stale.
            service.connections.close_session(session);
        }
        session.encode(&mut results);
        known.encode(&mut results);
    }
    Some(results)
}

fn serve_request(
    service: &Service,
    queue: &mut RequestQueue,
    tree: &LazyTree<'_>,
    (link, sid): (Link, ServerId),
    request: &Request,
) {
    let Ok(op) = OpCode::try_from(request.op) else {
        return;
    };
    let sessions = &service.sessions.table;
    let session = sessions.global().get(request.session).cloned();
    // The id of a local session contains the id of its server.
    let elsewhere = (request.session.0 ^ (service.config.server_id().0 << 56)) >> 56 != 0;
    let requester = Requester {
        local: session.is_none() && elsewhere && service.config.local_sessions_enabled,
        ..requester_now(&service.clock, request.session, request.cxid, &request.ids)
    };
    let is_over = session.is_none();
    let moved = session.as_ref().is_some_and(|session| !session.is_at(sid));
    if let Some(session) = session {
        // Do not wait for the learner's next report: a client that holds a lock sends `sync` to
        // renew its session on the leader. Even a session that has moved counts, because a
        // handshake that its client abandoned can arrive late.
        session.touch(service.now());
    }
    match op {
        OpCode::Sync => queue.push_sync(Some(link)),
        OpCode::CreateSession => {
            let timeout = timeout_in(&request.body);
            sessions.open(request.session, timeout, sid, service.now());
            let create = ServerWrite::CreateSession(timeout);
            queue.push_server_write(tree, requester, create);
        }
        // This may be a stale request from a client that has moved or closed the session
        // elsewhere.
        OpCode::CloseSession if moved || is_over => {
            let close = ClientWrite::decode(op, &[]);
            queue.push_forwarded(tree, requester, &close, true);
        }
        OpCode::CloseSession => {
            sessions.global().remove(request.session);
            queue.push_server_write(tree, requester, ServerWrite::CloseSession);
        }
        _ if op.is_write() => {
            let write = ClientWrite::decode(op, &request.body);
            queue.push_forwarded(tree, requester, &write, moved);
        }
        // Learners do not forward reads.
        _ => {}
    }
}
