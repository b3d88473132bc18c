//! Closing or detaching a session, and reporting the result to the callers that wait for it.

use std::time::Duration;

use quorate_proto::OpCode;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::Error;
use crate::session::status::{Session, Status};
use crate::state::State;

/// How the application asked to end the session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leave {
    Close,
    Detach,
}

/// How the session ended for this client.
pub(super) enum SessionEnd {
    Expired,
    AuthFailed,
    /// Closed or detached; an error if the server may not know of it.
    Left(Result<(), Error>),
}

impl SessionEnd {
    pub(super) fn state(&self) -> State {
        match self {
            SessionEnd::Expired => State::Expired,
            SessionEnd::AuthFailed => State::AuthFailed,
            SessionEnd::Left(_) => State::Closed,
        }
    }
}

/// The progress of a close or detach, and the callers that wait for it.
#[derive(Default)]
pub(super) struct Closing {
    /// The first request; later ones do not change it.
    requested: Option<Leave>,
    /// Whether the requested close waits for the session's holds.
    awaits_holds: bool,
    closers: Vec<oneshot::Sender<Result<(), Error>>>,
    detachers: Vec<oneshot::Sender<Result<Session, Error>>>,
    /// Whether `closeSession` was sent on the latest connection.
    pub(super) close_sent: bool,
    /// When to stop looking for a connection on which to finish.
    deadline: Option<Instant>,
}

impl Closing {
    pub(super) fn requested(&self) -> Option<Leave> {
        self.requested
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(super) fn request_close(&mut self, reply: Option<oneshot::Sender<Result<(), Error>>>) {
        self.closers.extend(reply);
        self.requested.get_or_insert(Leave::Close);
        self.awaits_holds = false;
    }

    pub(super) fn request_close_after_holds(&mut self, reply: oneshot::Sender<Result<(), Error>>) {
        self.closers.push(reply);
        if self.requested.is_none() {
            self.requested = Some(Leave::Close);
            self.awaits_holds = true;
        }
    }

    /// Returns whether a hold keeps the session open, so that `closeSession` must not be sent yet.
    pub(super) fn is_held_open(&self, status: &Status) -> bool {
        self.respects_holds() && status.has_holds()
    }

    /// Returns whether a hold would keep the session open.
    pub(super) fn respects_holds(&self) -> bool {
        self.requested.is_none() || (self.awaits_holds && !self.close_sent)
    }

    /// Records a new connection.
    pub(super) fn connected(&mut self, status: &Status) {
        self.close_sent = false;
        if self.is_held_open(status) {
            self.deadline = None;
        }
    }

    pub(super) fn request_detach(&mut self, reply: oneshot::Sender<Result<Session, Error>>) {
        self.detachers.push(reply);
        self.requested.get_or_insert(Leave::Detach);
    }

    /// Ends the search for a connection, if one is in progress.
    pub(super) fn expire_deadline(&mut self) {
        if let Some(deadline) = &mut self.deadline {
            *deadline = Instant::now();
        }
    }

    /// Returns the end of the session if a requested close or detach completes without a
    /// connection.
    ///
    /// Queued requests and `closeSession` need a connection. The client looks for one for up to a
    /// third of the session `timeout`.
    pub(super) fn end_while_disconnected(
        &mut self,
        has_session: bool,
        has_queued: bool,
        timeout: Duration,
    ) -> Option<SessionEnd> {
        let leave = self.requested?;
        let closes = leave == Leave::Close && has_session;
        if !closes && !has_queued {
            return Some(SessionEnd::Left(Ok(())));
        }
        let now = Instant::now();
        let deadline = *self.deadline.get_or_insert(now + timeout / 3);
        (deadline <= now).then(|| {
            SessionEnd::Left(match leave {
                Leave::Close => Err(Error::ConnectionLoss {
                    operation: OpCode::CloseSession,
                    path: String::new(),
                    sent: self.close_sent,
                }),
                Leave::Detach => Ok(()),
            })
        })
    }

    /// Replies to the waiting callers after the session has ended.
    pub(super) fn finish(&mut self, end: SessionEnd, status: &Status) {
        let (closed, detached) = match (end, self.requested) {
            (SessionEnd::Left(closed), Some(Leave::Detach)) => (closed, Ok(())),
            (SessionEnd::Left(closed), _) => (closed, Err(Error::Closed)),
            // An expired or rejected session counts as closed.
            _ => (Ok(()), Err(status.end())),
        };
        for closer in self.closers.drain(..) {
            let _ = closer.send(closed.clone());
        }
        let session = detached.and_then(|()| status.session().ok_or(Error::Closed));
        for detacher in self.detachers.drain(..) {
            let _ = detacher.send(session.clone());
        }
    }
}
