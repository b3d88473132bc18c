//! The beginning of a connection: a four-letter word, or a session that is opened or resumed (spec:
//! client protocol, section 2).

use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::jute::Decode;
use quorate_proto::{ConnectRequest, SessionId, Zxid, frame};

use super::{Exchange, Fault, MAX_EARLY_BYTES, Turn};
use crate::pipeline::{Admission, Flag, Service, accept, refuse_session};
use crate::session::password;

/// Answers the four-letter word that the input begins with, if it does; it is told whether more may come.
pub(crate) type WordReader = fn(&Service, &[u8], bool) -> Option<Word>;

/// What has become of a four-letter word.
#[derive(Debug)]
pub(crate) enum Word {
    /// Its argument is still to come.
    Incomplete,
    /// It has this answer, or none.
    Answered(Option<String>),
}

/// How far a connection has come.
#[derive(Debug)]
pub(super) enum Stage {
    /// The first frame is not complete.
    Greeting,
    /// The client waits until the server has a role.
    AwaitingAdmission(Handshake),
    /// The client waits for this session.
    AwaitingSession(SessionId),
    /// The client has a session.
    Serving,
}

/// What the client has asked for.
#[derive(Debug)]
pub(super) struct Handshake {
    session: SessionId,
    is_new: bool,
    /// The client has proved that the session is its own.
    knows_password: bool,
    timeout: i32,
    last_zxid_seen: Zxid,
    /// `None` for a client of an old version, which does not know such servers.
    accepts_read_only: Option<bool>,
}

impl Exchange {
    /// Returns true if the client has its session.
    pub fn has_session(&self) -> bool {
        matches!(self.stage, Stage::Serving)
    }

    /// Returns true if the client waits until the server has a role.
    pub(crate) fn awaits_admission(&self) -> bool {
        matches!(self.stage, Stage::AwaitingAdmission(_)) && self.turn.is_none()
    }

    /// Returns how the client can be served now.
    pub(crate) fn admission(&self) -> Admission {
        match &self.stage {
            Stage::AwaitingAdmission(asked) => {
                let accepts_read_only = asked.accepts_read_only == Some(true);
                self.service.admission(accepts_read_only)
            }
            _ => Admission::Full,
        }
    }

    /// Goes on with the handshake. Returns false if it has to wait.
    pub(super) fn greet(&mut self) -> bool {
        if self.closing {
            return false;
        }
        match self.stage {
            Stage::Greeting => self.read_first_frame().unwrap_or_else(|fault| {
                self.close(fault);
                true
            }),
            Stage::AwaitingAdmission(_) if !self.ended => self.connect(),
            _ => false,
        }
    }

    /// Answers a four-letter word, or reads the request for a session. Returns false if neither is
    /// complete.
    fn read_first_frame(&mut self) -> Result<bool, Fault> {
        if self.input.len() < frame::LENGTH_SIZE {
            return Ok(false);
        }
        if let Some(word) = (self.words)(&self.service, &self.input, self.ended) {
            let Word::Answered(answer) = word else {
                return Ok(false);
            };
            self.count_received(1);
            if let Some(text) = answer {
                self.output.extend_from_slice(text.as_bytes());
                self.service.stats.sent.fetch_add(1, Relaxed);
            }
            self.closing = true;
            return Ok(true);
        }
        if self.connection.is_for_words {
            return Err(Fault::TooMany);
        }
        const NO_HANDSHAKE: Fault = Fault::Protocol("the first frame is no handshake");
        let frame = frame::split(&self.input, MAX_EARLY_BYTES).map_err(|_| NO_HANDSHAKE)?;
        let Some(frame) = frame else {
            return Ok(false);
        };
        let request = ConnectRequest::from_slice(frame).map_err(|_| NO_HANDSHAKE)?;
        let address = self.connection.address().ip();
        if !self.service.may_open_session(address) {
            return Err(Fault::TooFast);
        }
        let session = SessionId(request.session_id);
        self.stage = Stage::AwaitingAdmission(Handshake {
            session,
            is_new: session == SessionId(0),
            knows_password: request.password == Some(&password(session)),
            timeout: request.timeout,
            last_zxid_seen: Zxid(request.last_zxid_seen),
            accepts_read_only: request.read_only,
        });
        let size = frame::LENGTH_SIZE + frame.len();
        self.input.drain(..size);
        let metrics = &self.service.metrics;
        metrics.bytes_received_count.add(size as u64);
        self.count_received(1);
        Ok(true)
    }

    /// Asks for the client's session, if the server can serve it now. Returns false if the client
    /// has to wait.
    fn connect(&mut self) -> bool {
        let admission = self.admission();
        let Stage::AwaitingAdmission(asked) = &self.stage else {
            return false;
        };
        match admission {
            Admission::Wait { .. } => {
                self.turn = None;
                return false;
            }
            Admission::None => self.closing = true,
            Admission::ReadOnly | Admission::Full if !self.has_seen_less(asked) => {
                self.closing = true;
            }
            Admission::ReadOnly => return self.ask_for_session(true),
            Admission::Full => {
                let join = || Turn::for_handshake(&self.service.budget);
                let turn = self.turn.get_or_insert_with(join);
                return turn.has_come(&self.connection) && self.ask_for_session(false);
            }
        }
        true
    }

    /// Returns true if the client has seen nothing later than this server.
    fn has_seen_less(&self, asked: &Handshake) -> bool {
        let seen = asked.last_zxid_seen;
        let is_abreast = self.service.has_applied(seen);
        if !is_abreast {
            tracing::info!(
                address = %self.connection.address(), zxid = %seen,
                "refusing a client that has seen a later transaction than this server"
            );
        }
        is_abreast
    }

    /// Returns false if the server has just lost its role, so that the client has to wait again.
    fn ask_for_session(&mut self, read_only: bool) -> bool {
        let Stage::AwaitingAdmission(asked) = &mut self.stage else {
            return false;
        };
        if asked.accepts_read_only.is_some() {
            self.connection.set(Flag::KnowsReadOnly);
        }
        if read_only {
            self.connection.set(Flag::ReadOnly);
        }
        let connections = &self.service.connections;
        if self.connection.attached().is_none() {
            if asked.is_new {
                asked.session = self.service.sessions.next_id();
            } else {
                // Its other connection here is closed even before the password is checked.
                connections.close_session(asked.session);
                if !asked.knows_password {
                    refuse_session(&mut self.output, &self.connection);
                    self.closing = true;
                    return true;
                }
            }
            connections.attach(asked.session, &self.connection);
        }
        let (session, is_new) = (asked.session, asked.is_new);
        let metrics = &self.service.metrics;
        metrics.connection_request_count.add(1);
        metrics.connection_revalidate_count.add(u64::from(!is_new));
        metrics.op_count_create_session.add(u64::from(is_new));
        let timeout = self.service.negotiate_timeout(asked.timeout);
        if read_only {
            self.open_read_only_session(session, is_new, timeout);
            return true;
        }
        let time = (self.service.now(), self.service.clock.time_of_day());
        let origin = self.origin(0, self.connection.ids(), time);
        let is_queued = if is_new {
            self.service.open_session(timeout, origin)
        } else {
            self.service.resume_session(timeout, origin)
        };
        if is_queued {
            self.stage = Stage::AwaitingSession(session);
            self.in_flight = 1;
        }
        is_queued
    }

    /// Opens a session that is known only here, and lasts until there is a leader. An existing
    /// session cannot be resumed: nobody can say whether it has expired.
    fn open_read_only_session(&mut self, session: SessionId, is_new: bool, timeout: i32) {
        if !is_new && !self.service.sessions.is_local(session) {
            self.closing = true;
            return;
        }
        let tracked = self.service.track_locally(session, timeout);
        self.connection.set_session(tracked);
        accept(&mut self.output, &self.connection, session, timeout);
        self.stage = Stage::Serving;
    }

    /// Begins to serve the client once it has got its session. Returns true if it has just done so.
    pub(super) fn check_session(&mut self) -> bool {
        let Stage::AwaitingSession(session) = self.stage else {
            return false;
        };
        if self.closing || self.in_flight > 0 {
            return false;
        }
        self.stage = Stage::Serving;
        // The session may have ended before it could find this connection to close it.
        match self.service.sessions.get(session) {
            Some(session) => self.connection.set_session(session),
            None => self.closing = true,
        }
        true
    }
}
