//! The start of a connection: a four-letter word, or the handshake that opens or resumes a session
//! (spec: client protocol, section 2).

use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::jute::Decode;
use quorate_proto::{ConnectRequest, SessionId, Zxid, frame};

use super::close_reason::CloseReason;
use super::state::{ConnectionDriver, Handshake, Stage, Word};
use crate::clock::millis;
use crate::config::Config;
use crate::pipeline::admission::budget::Reservation;
use crate::pipeline::responses::response::{accept_session, reject_session};
use crate::pipeline::{Admission, Flag};
use crate::session::password;

/// The maximum number of bytes that a client may send before its session is established.
pub(super) const MAX_EARLY_BYTES: usize = 4 << 10;

impl ConnectionDriver {
    /// Returns whether the session is established.
    pub fn has_session(&self) -> bool {
        matches!(self.stage, Stage::Serving)
    }

    /// Returns whether the client is waiting for the server to take a role.
    pub(crate) fn awaits_admission(&self) -> bool {
        matches!(self.stage, Stage::AwaitingAdmission(_)) && self.reservation.is_none()
    }

    /// Returns how the client can be served now.
    pub(crate) fn admission(&self) -> Admission {
        match &self.stage {
            Stage::AwaitingAdmission(handshake) => {
                let accepts_read_only = handshake.accepts_read_only == Some(true);
                self.service.status.admission(accepts_read_only)
            }
            _ => Admission::Full,
        }
    }

    /// Advances the handshake. Returns false if it has to wait.
    pub(super) fn advance_handshake(&mut self) -> bool {
        if self.closing {
            return false;
        }
        match self.stage {
            Stage::AwaitingFirstFrame => self.read_first_frame().unwrap_or_else(|reason| {
                self.close(reason);
                true
            }),
            Stage::AwaitingAdmission(_) if !self.ended => self.connect(),
            _ => false,
        }
    }

    /// Takes the four-letter word that awaits execution, with its argument. The caller must then
    /// call [`finish_word`](Self::finish_word).
    pub(crate) fn take_word(&mut self) -> Option<Vec<u8>> {
        let is_waiting = matches!(self.stage, Stage::AwaitingWordResponse) && !self.closing;
        is_waiting.then(|| std::mem::take(&mut self.input))
    }

    /// Sends the word's response, if it has one, and closes the connection.
    pub(crate) fn finish_word(&mut self, response: Option<String>) {
        self.count_received(1);
        if let Some(text) = response {
            self.output.bytes.extend_from_slice(text.as_bytes());
            self.service.telemetry.stats.sent.fetch_add(1, Relaxed);
        }
        self.closing = true;
    }

    /// Reads a four-letter word or the connect request. Returns false if neither is complete.
    fn read_first_frame(&mut self) -> Result<bool, CloseReason> {
        if self.input.len() < frame::LENGTH_SIZE {
            return Ok(false);
        }
        if let Some(word) = (self.words)(&self.service, &self.input, self.ended) {
            let is_complete = matches!(word, Word::Complete);
            if is_complete {
                self.stage = Stage::AwaitingWordResponse;
            }
            return Ok(is_complete);
        }
        if self.connection.is_for_words {
            return Err(CloseReason::TooMany);
        }
        const NO_HANDSHAKE: CloseReason =
            CloseReason::Protocol("the first frame is not a connect request");
        let frame = frame::split(&self.input, MAX_EARLY_BYTES).map_err(|_| NO_HANDSHAKE)?;
        let Some(frame) = frame else {
            return Ok(false);
        };
        let request = ConnectRequest::from_slice(frame).map_err(|_| NO_HANDSHAKE)?;
        let address = self.connection.address().ip();
        if !self.service.limits.may_open_session(address) {
            return Err(CloseReason::TooFast);
        }
        let session = SessionId(request.session_id);
        let is_new = session == SessionId(0);
        // A resume would disconnect the session's owner, and keep the session of a dead owner alive.
        if !is_new && self.lacks_required_certificate() {
            let why = "resuming a session needs a TLS client certificate";
            return Err(CloseReason::Login(why.into()));
        }
        self.stage = Stage::AwaitingAdmission(Box::new(Handshake {
            session,
            is_new,
            knows_password: request.password == Some(&password(session)),
            timeout: request.timeout,
            last_zxid_seen: Zxid(request.last_zxid_seen),
            accepts_read_only: request.read_only,
        }));
        let size = frame::LENGTH_SIZE + frame.len();
        self.input.drain(..size);
        let metrics = &self.service.telemetry.metrics;
        metrics.bytes_received_count.add(size as u64);
        self.count_received(1);
        Ok(true)
    }

    /// Requests the client's session if the server can serve it now. Returns false if the client
    /// has to wait.
    fn connect(&mut self) -> bool {
        let admission = self.admission();
        let Stage::AwaitingAdmission(handshake) = &self.stage else {
            return false;
        };
        match admission {
            Admission::Wait { .. } => {
                self.reservation = None;
                return false;
            }
            Admission::None => self.closing = true,
            Admission::ReadOnly | Admission::Full if !self.is_caught_up_with(handshake) => {
                self.closing = true;
            }
            Admission::ReadOnly => return self.request_session(true),
            Admission::Full => {
                let join = || Reservation::for_handshake(&self.service.limits.budget);
                let reservation = self.reservation.get_or_insert_with(join);
                return reservation.poll_granted(&self.connection) && self.request_session(false);
            }
        }
        true
    }

    /// Returns whether this server has applied the last zxid that the client has seen.
    fn is_caught_up_with(&self, handshake: &Handshake) -> bool {
        let seen = handshake.last_zxid_seen;
        let is_caught_up = self.service.database.has_applied(seen);
        if !is_caught_up && self.service.limits.may_warn() {
            tracing::info!(
                address = %self.connection.address(), zxid = %seen,
                "refusing session request: client has seen a later zxid than this server"
            );
        }
        is_caught_up
    }

    /// Returns false if the server has just lost its role, so that the client has to wait again.
    fn request_session(&mut self, read_only: bool) -> bool {
        let Stage::AwaitingAdmission(handshake) = &mut self.stage else {
            return false;
        };
        if handshake.accepts_read_only.is_some() {
            self.connection.set(Flag::KnowsReadOnly);
        }
        if handshake.accepts_read_only == Some(true) {
            self.connection.set(Flag::AcceptsReadOnly);
        }
        if read_only {
            self.connection.set(Flag::ReadOnly);
        }
        let connections = &self.service.connections;
        if self.connection.attached().is_none() {
            if handshake.is_new {
                handshake.session = self.service.sessions.table.next_id();
            } else {
                self.connection.set(Flag::Resumed);
                // The session's other connection to this server is closed even before the password
                // is checked.
                connections.close_session(handshake.session);
                if !handshake.knows_password {
                    reject_session(&mut self.output.bytes, &self.connection);
                    self.closing = true;
                    return true;
                }
            }
            connections.attach(handshake.session, &self.connection);
        }
        let session = handshake.session;
        let is_new = handshake.is_new;
        let metrics = &self.service.telemetry.metrics;
        metrics.connection_request_count.add(1);
        metrics.connection_revalidate_count.add(u64::from(!is_new));
        metrics.op_count_create_session.add(u64::from(is_new));
        let timeout = negotiate_timeout(&self.service.config, handshake.timeout);
        if read_only {
            self.open_read_only_session(session, is_new, timeout);
            return true;
        }
        let is_queued = self.queue_handshake(is_new, timeout);
        if is_queued {
            self.stage = Stage::AwaitingSession(session);
            self.in_flight = 1;
        }
        is_queued
    }

    /// Queues the request to open or resume the session. Returns false if the queue is not
    /// accepting requests.
    fn queue_handshake(&mut self, is_new: bool, timeout: i32) -> bool {
        let time = (self.service.now(), self.service.clock.time_of_day());
        let origin = self.origin(0, self.connection.ids(), time);
        let sessions = &self.service.sessions;
        self.service.writes.enqueue(|queue, tree| {
            if is_new {
                return sessions.open(queue, tree, timeout, origin);
            }
            let is_open = queue.is_open();
            if is_open {
                sessions.resume(queue, tree, timeout, origin);
            }
            is_open
        })
    }

    /// Opens a local session that lasts until there is a leader. A global session cannot be
    /// resumed, because only the leader knows whether it has expired.
    fn open_read_only_session(&mut self, session: SessionId, is_new: bool, requested: i32) {
        let known = self.service.sessions.table.local().get(session).cloned();
        if !is_new && known.is_none() {
            self.closing = true;
            return;
        }
        let timeout = known.map_or(requested, |known| known.timeout().cast_signed());
        let tracked = self.service.track_locally(session, timeout);
        self.connection.set_session(tracked);
        accept_session(&mut self.output.bytes, &self.connection, session, timeout);
        self.stage = Stage::Serving;
    }

    /// Starts serving the client once its session is established. Returns true on that transition.
    pub(super) fn check_session(&mut self) -> bool {
        let Stage::AwaitingSession(session) = self.stage else {
            return false;
        };
        if self.closing || self.in_flight > 0 {
            return false;
        }
        self.stage = Stage::Serving;
        // The session may have ended before this connection was attached, without closing it.
        match self.service.sessions.table.get(session) {
            Some(session) => self.connection.set_session(session),
            None => self.closing = true,
        }
        true
    }
}

/// Returns the timeout of a new session whose client requested `requested` milliseconds.
fn negotiate_timeout(config: &Config, requested: i32) -> i32 {
    let bounds = config.session_timeouts();
    let bound = |limit| i32::try_from(millis(limit)).unwrap_or(i32::MAX);
    requested
        .max(bound(*bounds.start()))
        .min(bound(*bounds.end()))
}
