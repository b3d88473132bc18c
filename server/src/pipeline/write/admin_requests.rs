//! Requests of the AdminServer or a replica. These have no client connection, so each gets a temporary
//! one. A write also gets its own session, and then takes the normal write path: the leader
//! validates and orders it, and it appears in the audit log.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::jute::Decode;
use quorate_proto::{ErrorCode, Id, OpCode, ReplyHeader, SessionId, frame};

use super::request_queue::ROOT;
use crate::clock::millis;
use crate::pipeline::clients::connection::{CloseStage, Connection};
use crate::pipeline::request::RequestOrigin;
use crate::pipeline::responses::output::Output;
use crate::pipeline::service::Service;
use crate::txn::{ClientWrite, ServerWrite};

/// The size limit for a write's response, which is a path and a stat.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The xids of the three requests in the session of a write.
const OPEN: i32 = 0;
const WRITE: i32 = 1;
const CLOSE: i32 = 2;

/// Executes a write with the given identities. Returns its result code, or `None` if the
/// outcome is unknown because the leader was lost. Waits for the next leader without a timeout.
/// Cancel safe.
pub(crate) async fn write(
    service: &Service,
    address: SocketAddr,
    ids: &[Id<'static>],
    op: OpCode,
    body: &[u8],
) -> Option<ErrorCode> {
    let caller = connect(service, address);
    ids.iter().for_each(|id| {
        caller.add_id(id.clone());
    });
    if !queue_write(service, &caller, op, body) {
        return None;
    }
    let mut received = Output::default();
    loop {
        caller.wait_for_output().await;
        let drained = caller.drain(&mut received);
        if let Some(code) = write_result(&received.bytes) {
            return Some(code);
        }
        if drained.end == CloseStage::Closed {
            return None;
        }
    }
}

/// Queues createSession, the write and closeSession back to back. Returns false if the queue is
/// not accepting requests.
fn queue_write(service: &Service, caller: &Arc<Connection>, op: OpCode, body: &[u8]) -> bool {
    let timeout = i32::try_from(millis(*service.config.session_timeouts().start()));
    let timeout = timeout.unwrap_or(i32::MAX);
    let time = (service.now(), service.clock.time_of_day());
    let ids = caller.ids();
    let origin = |xid| RequestOrigin::new(caller, xid, Arc::clone(&ids), time);
    let sessions = &service.sessions.table;
    let here = service.config.server_id();
    service.writes.enqueue(|queue, tree| {
        if !queue.is_open() {
            return false;
        }
        let opening = origin(OPEN);
        let session = opening.session;
        sessions.open(session, timeout, here, service.now());
        let create = ServerWrite::CreateSession(timeout);
        let is_open = queue.push_session_write(tree, opening, create);
        if is_open {
            let mut writing = origin(WRITE);
            let write = ClientWrite::decode(op, body);
            writing.asked = service.audit.is_some().then(|| Box::new(write.asked()));
            queue.push_write(tree, writing, write);
            queue.push_session_write(tree, origin(CLOSE), ServerWrite::CloseSession);
            service.telemetry.stats.received.fetch_add(3, Relaxed);
        }
        sessions.global().remove(session);
        is_open
    })
}

/// Performs a `sync`: waits until the leader has confirmed its quorum and everything committed
/// before this call is applied here. Returns false if this server has no leader. Cancel safe.
pub(crate) async fn sync(service: &Service) -> bool {
    let caller = connect(service, SocketAddr::from(([0; 4], 0)));
    let time = (service.now(), service.clock.time_of_day());
    let origin = RequestOrigin::new(&caller, 0, caller.ids(), time);
    let queued = service.writes.enqueue(|queue, _| {
        if queue.is_open() {
            // The response is counted as sent, so count the request as received.
            service.telemetry.stats.received.fetch_add(1, Relaxed);
            queue.push_read(OpCode::Sync, ROOT, origin, false);
        }
        queue.is_open()
    });
    if queued {
        caller.wait_for_output().await;
    }
    queued && !caller.is_over()
}

/// Closes a session for an operator, and waits until that is applied here. Returns whether the
/// session existed, or `None` if the leader did not confirm the outcome. Cancel safe.
#[cfg_attr(not(feature = "http"), allow(dead_code))]
pub(crate) async fn close_session(service: &Service, session: SessionId) -> Option<bool> {
    if service.sessions.table.local().remove(session).is_some() {
        service.connections.close_session(session);
        return Some(true);
    }
    // The session may be newer than this server's tree.
    sync(service).await.then_some(())?;
    let writes = &service.writes;
    let sessions = &service.sessions;
    if !writes.enqueue(|queue, tree| sessions.end(queue, tree, session)) {
        return Some(false);
    }
    sync(service).await.then_some(())?;
    let has_ended = service.tree().session_timeout(session).is_none();
    has_ended.then_some(true)
}

/// Returns an unregistered connection with a new session id. It closes on drop, so that nothing
/// stays buffered if the caller is cancelled.
fn connect(service: &Service, address: SocketAddr) -> impl Deref<Target = Arc<Connection>> + use<> {
    let connection = Arc::new(service.connections.create(0, address));
    connection.attach(service.sessions.table.next_id());
    scopeguard::guard(connection, |connection| connection.close())
}

/// Returns the result code of the write, whose response follows the connect response.
fn write_result(received: &[u8]) -> Option<ErrorCode> {
    let opened = frame::split(received, MAX_RESPONSE_BYTES).ok()??;
    let rest = &received[frame::LENGTH_SIZE + opened.len()..];
    let response = frame::split(rest, MAX_RESPONSE_BYTES).ok()??;
    Some(ReplyHeader::from_slice(response).ok()?.err)
}
