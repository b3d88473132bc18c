//! The server side of client connections.

use quorate_proto::jute::Decode as _;
use quorate_proto::{ConnectRequest, ErrorCode, SessionId, frame, xid};
use quorate_server::session::password;

use super::interceptor::each_frame;
use super::{ConnId, Ensemble, old_watches, srvr};

impl Ensemble {
    /// Closes a connection at the server or in the network.
    pub(super) fn close(&mut self, id: ConnId, why: &str) {
        let reset = self.rng.bool();
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if conn.exchange.take().is_none() {
            return;
        }
        conn.reset = reset;
        conn.unread = Vec::new();
        self.note(|| format!("c{id} is closed {why}"));
        self.end_down(id);
    }

    pub(super) fn close_all(&mut self, server: usize, why: &str) {
        let here = self.conns.iter().filter(|(_, conn)| conn.server == server);
        for id in here.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(id, why);
        }
    }

    pub(super) fn up_arrives(&mut self, id: ConnId, bytes: &[u8]) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if conn.exchange.is_none() {
            return;
        }
        let server = conn.server;
        let has_session = conn.session != SessionId(0);
        if !has_session && bytes == srvr::WORD {
            return self.respond_to_srvr(id, server);
        }
        conn.outstanding.received(bytes);
        let unread = conn.unread.len();
        conn.unread.extend_from_slice(bytes);
        if has_session {
            let shown = self.members[server].service.tree().last_zxid();
            self.interceptor
                .requests(id, conn.session, shown, &mut conn.unread[unread..]);
        }
        if self.members[server].cut && self.members[server].service.is_read_only() {
            self.usurp(server, bytes);
        }
        if has_session && self.chance(self.profile.loses_request) {
            self.lose(id);
        }
        self.settle(server);
    }

    /// Emulates a read-only Apache server, which resumes a session of the ensemble although it
    /// cannot know whether the session has expired.
    fn usurp(&mut self, server: usize, bytes: &[u8]) {
        let usurps = self.rng.bool();
        let Ok(Some(whole)) = frame::split(bytes, usize::MAX) else {
            return;
        };
        let Ok(asked) = ConnectRequest::from_slice(whole) else {
            return;
        };
        let member = &mut self.members[server];
        let session = SessionId(asked.session_id);
        let known = member.service.tree().session_timeout(session);
        let is_its_own = asked.password == Some(&password(session));
        if known.is_some() && is_its_own && usurps {
            member.service.track_locally(session, asked.timeout);
            member.usurps = true;
        }
    }

    pub(super) fn up_ends(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.half_open) else {
            return;
        };
        conn.finished = true;
        let server = conn.server;
        // The client is gone, and the data that it has sent may be lost too.
        if self.rng.bool() {
            self.close(id, "by its client");
        }
        self.settle(server);
    }

    /// Drives a connection as its server task would, until it blocks, and returns whether it made
    /// progress. If transactions were `applied`, the output may contain the reply to a write.
    pub(super) fn serve(&mut self, id: ConnId, applied: bool) -> bool {
        let Some(conn) = self.conns.get_mut(&id) else {
            return false;
        };
        let Some(exchange) = &mut conn.exchange else {
            return false;
        };
        let mut progress = false;
        loop {
            let Ok(answered) = exchange.collect_answers() else {
                self.close(id, "because the client does not read");
                return true;
            };
            let mut moved = answered | exchange.take_waiting_input();
            if exchange.wants_input() {
                if !conn.unread.is_empty() {
                    exchange.receive(&std::mem::take(&mut conn.unread));
                    moved = true;
                } else if conn.finished {
                    exchange.end_input();
                }
            }
            if !moved {
                break;
            }
            progress = true;
        }
        let is_over = exchange.is_over();
        let fault = if is_over {
            exchange.finish().err()
        } else {
            None
        };
        let mut output = Vec::new();
        exchange.send_all(&mut output);
        conn.outstanding.sent(&mut output);
        conn.session = exchange.session().unwrap_or(conn.session);
        let server = conn.server;
        if self.profile.replaces_watches {
            old_watches::answer(&mut output);
        }
        if !output.is_empty() {
            if applied && self.chance(self.profile.loses_reply) {
                self.close(id, "with a reply");
                return true;
            }
            self.interceptor.responses(id, &mut output);
            if !self.profile.numbers_events {
                forget_numbers_of_events(&mut output);
            }
            let is_denied = self.members[server].denies && refuse_credentials(&mut output);
            self.send_down(id, output);
            if is_denied {
                self.close(id, "because its server rejected a credential");
                return true;
            }
        }
        if is_over {
            match fault {
                Some(fault) => self.close(id, &format!("because {fault}")),
                None => self.close(id, "by its server"),
            }
        }
        progress | is_over
    }
}

/// Rewrites authentication replies into failures. Returns whether there were any.
fn refuse_credentials(output: &mut [u8]) -> bool {
    /// The error code follows the xid and the zxid.
    const CODE: std::ops::Range<usize> = 12..16;
    let mut refused = false;
    each_frame(output, |reply| {
        if reply.starts_with(&xid::AUTH.to_be_bytes()) {
            reply[CODE].copy_from_slice(&ErrorCode::AUTH_FAILED.0.to_be_bytes());
            refused = true;
        }
    });
    refused
}

/// Removes the zxid from events, as before ZooKeeper 3.9.
fn forget_numbers_of_events(output: &mut [u8]) {
    each_frame(output, |reply| {
        if reply.starts_with(&xid::NOTIFICATION.to_be_bytes()) && reply.len() >= 12 {
            reply[4..12].copy_from_slice(&(-1_i64).to_be_bytes());
        }
    });
}
