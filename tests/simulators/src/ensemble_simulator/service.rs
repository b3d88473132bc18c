//! A member's real service and its client connections. The simulator moves the bytes and packets,
//! and decides when transactions are applied.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate_proto::jute::{Decode as _, Encode as _, Reader};
use quorate_proto::{
    ConnectRequest, ConnectResponse, ReplyHeader, RequestHeader, SessionId, WatcherEvent, Zxid,
    frame, xid,
};
use quorate_server::config::{Config, Ensemble};
use quorate_server::pipeline::connection_driver::{CloseReason, ConnectionDriver};
use quorate_server::pipeline::{Mode, Service};
use quorate_server::session::password;
use quorate_server::tree::Tree;
use quorate_server::zab::{Entry, Membership, Millis, ServerId};

use super::model::{Answer, Op};
use super::pipeline_bug::{Bugged, PipelineBug};

/// The unique number of a client connection.
pub type ConnId = u64;

/// A message from a client.
#[derive(Debug, Clone)]
pub enum Ask {
    /// Opens or resumes a session, with the last zxid that the client has seen and its timeout.
    Connect(Option<SessionId>, Zxid, i32),
    /// A request with its number.
    Request(i32, Op),
    /// The client has disconnected.
    Leave,
}

/// A message to a client.
#[derive(Debug, Clone)]
pub enum Tell {
    /// The session is established, on a server at this zxid, with this timeout.
    Connected(SessionId, Zxid, i32),
    /// The session has expired.
    Expired,
    /// A znode that the client watches was changed by this transaction.
    Event(Zxid, String),
    /// The response to a request, with its zxid.
    Reply(i32, Zxid, Answer),
    /// The connection is closed.
    Closed,
}

/// The server's end of a client connection, and the client's decoder for its responses.
#[derive(Debug)]
struct ClientEnd {
    exchange: ConnectionDriver,
    /// Bytes from the client that the server has not yet read.
    sent: Vec<u8>,
    /// Bytes for the client that are not yet decoded.
    received: Vec<u8>,
    has_session: bool,
    /// Requests in flight, in order.
    asked: VecDeque<(i32, Op)>,
    bugged: Option<Bugged>,
}

/// The xid of a request that is hidden from the client.
const HIDDEN: i32 = i32::MAX;

/// See the [module](self).
#[derive(Debug)]
pub struct HostedService {
    /// The service itself.
    pub service: Arc<Service>,
    /// The time on its clock.
    clock: Arc<AtomicU64>,
    clients: BTreeMap<ConnId, ClientEnd>,
    /// Committed transactions that are queued in the service but not yet applied.
    pub committed: VecDeque<Entry>,
    /// The bug of all connections, if they have one.
    pub bug: Option<PipelineBug>,
    /// The time of the next session expiry check.
    pub next_check: Millis,
}

/// Returns settings that disable access control.
pub(super) fn config(id: ServerId, configured: &Membership, tick: Duration) -> Config {
    let mut config = Config::new("/data");
    config.tick_time = tick;
    (config.init_limit, config.sync_limit) = (10, 5);
    // Only an administrator may change the members.
    config.skip_acl = true;
    config.reconfig_enabled = true;
    config.standalone_enabled = false;
    config.ensemble = Some(Ensemble::new(id, configured.members.clone()));
    config
}

impl HostedService {
    /// Wraps a service whose time comes from `clock`.
    pub fn new(service: Arc<Service>, clock: Arc<AtomicU64>) -> Self {
        HostedService {
            service,
            clock,
            clients: BTreeMap::new(),
            committed: VecDeque::new(),
            bug: None,
            next_check: 0,
        }
    }

    /// Runs the server's periodic checks.
    pub fn check_sessions(&mut self) {
        self.service.check_sessions(self.next_check);
        self.service.disconnect_waiting_clients();
        self.next_check = self.service.next_session_check();
    }

    /// Sets the service's clock.
    pub fn set_clock(&self, now: Millis) {
        self.clock.store(now, Relaxed);
    }

    /// Returns true if the member leads or follows, and clients are served.
    pub fn serves(&self) -> bool {
        !matches!(self.service.mode(), Mode::Paused(_))
    }

    /// Returns the tree, locked.
    pub fn tree(&self) -> impl Deref<Target = Tree> + '_ {
        self.service.tree()
    }

    /// Applies and returns the next batch of transactions. Once the queue is empty, returns none
    /// and releases the applier.
    pub fn apply_next(&mut self) -> Vec<Entry> {
        loop {
            let last = self.service.tree().last_zxid();
            let shown = self.committed.partition_point(|entry| entry.zxid <= last);
            if shown > 0 || !self.service.run_applier() {
                return self.committed.drain(..shown).collect();
            }
        }
    }

    /// Delivers a message from a client.
    pub fn ask(&mut self, id: ConnId, ask: Ask) {
        match ask {
            Ask::Connect(session, seen, timeout) => {
                let address = SocketAddr::from(([127, 0, 0, 1], 1));
                let mut end = ClientEnd {
                    exchange: ConnectionDriver::new(&self.service, address),
                    sent: Vec::new(),
                    received: Vec::new(),
                    has_session: false,
                    asked: VecDeque::new(),
                    bugged: self.bug.map(Bugged::new),
                };
                let session = session.unwrap_or_default();
                let request = ConnectRequest {
                    protocol_version: 0,
                    last_zxid_seen: seen.0,
                    timeout,
                    session_id: session.0,
                    password: Some(&password(session)),
                    read_only: Some(false),
                };
                frame::write(&mut end.sent, |out| request.encode(out));
                self.clients.insert(id, end);
            }
            Ask::Request(xid, mut op) => {
                let Some(end) = self.clients.get_mut(&id) else {
                    return;
                };
                if let Some(bugged) = &mut end.bugged
                    && let Some(hidden) = bugged.hear(xid, &mut op, &self.service.tree())
                {
                    end.request(HIDDEN, hidden);
                }
                end.request(xid, op);
            }
            Ask::Leave => drop(self.clients.remove(&id)),
        }
    }

    /// Advances all connections, and returns the messages to clients.
    pub fn settle(&mut self) -> Vec<(ConnId, Tell)> {
        let mut tells = Vec::new();
        let shown = self.service.tree().last_zxid();
        self.clients.retain(|id, end| {
            let is_over = end.go_on(shown, |tell| tells.push((*id, tell)));
            if is_over {
                tells.push((*id, Tell::Closed));
            }
            !is_over
        });
        tells
    }
}

impl Drop for HostedService {
    fn drop(&mut self) {
        self.clients.clear();
        // Break the reference cycle between the applier and its service.
        self.service.stopped(None);
        while self.service.run_applier() {}
    }
}

impl ClientEnd {
    /// Sends a request to the server.
    fn request(&mut self, xid: i32, op: Op) {
        let header = RequestHeader {
            xid,
            op: op.code().number(),
        };
        frame::write(&mut self.sent, |out| {
            header.encode(out);
            out.extend_from_slice(&op.body());
        });
        self.asked.push_back((xid, op));
    }

    /// Moves as much data as possible. Returns true if the connection has closed.
    fn go_on(&mut self, shown: Zxid, mut tell: impl FnMut(Tell)) -> bool {
        let exchange = &mut self.exchange;
        let mut goes_on = true;
        while goes_on {
            goes_on = exchange.collect_answers().is_ok_and(|progress| progress);
            goes_on |= exchange.take_waiting_input();
            if exchange.wants_input() && !self.sent.is_empty() {
                exchange.receive(&std::mem::take(&mut self.sent));
                goes_on = true;
            }
        }
        let is_over = exchange.is_over() || exchange.closes_when_idle();
        if is_over {
            let fault = exchange.finish().err();
            // The client gets this when it continues here after connecting to another member.
            assert!(
                matches!(fault, None | Some(CloseReason::SessionMoved)),
                "clients do nothing wrong: {fault:?}"
            );
        }
        exchange.send_all(&mut self.received);
        let mut received = std::mem::take(&mut self.received);
        if let Some(bugged) = self.bugged.as_ref().filter(|_| self.has_session) {
            bugged.send(&mut received);
        }
        let mut at = 0;
        while let Ok(Some(frame)) = frame::split(&received[at..], usize::MAX) {
            at += frame::LENGTH_SIZE + frame.len();
            if self.has_session {
                if let Some(answer) = self.understand(frame) {
                    tell(answer);
                }
                continue;
            }
            let response = ConnectResponse::from_slice(frame).expect("an answer to a handshake");
            self.has_session = response.timeout > 0;
            tell(if self.has_session {
                Tell::Connected(SessionId(response.session_id), shown, response.timeout)
            } else {
                Tell::Expired
            });
        }
        self.received = received[at..].to_vec();
        is_over
    }

    fn understand(&mut self, frame: &[u8]) -> Option<Tell> {
        let mut reader = Reader::new(frame);
        let header: ReplyHeader = reader.read().expect("a reply");
        if header.xid == xid::NOTIFICATION {
            let event: WatcherEvent<'_> = reader.read().expect("an event");
            return Some(Tell::Event(Zxid(header.zxid), event.path.to_owned()));
        }
        if header.xid == xid::PING {
            return None;
        }
        let (asked, op) = self.asked.pop_front().expect("a reply to a request");
        assert_eq!(header.xid, asked, "answers come in the order of requests");
        let understood = op.understand(header.err, reader.remaining());
        let mut answer = (Zxid(header.zxid), understood);
        if let Some(bugged) = &mut self.bugged {
            answer = bugged.answer(asked, answer);
        }
        (asked != HIDDEN).then_some(Tell::Reply(asked, answer.0, answer.1))
    }
}
