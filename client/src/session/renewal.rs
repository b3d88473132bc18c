//! Session renewal: when a session expires, the client's handles switch to a new one.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use quorate_proto::SessionId;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::oneshot;
use tracing::warn;

use crate::error::Error;
use crate::session::command::Control;
use crate::session::shared::{Common, Shared};
use crate::session::status::Session;

/// Holds the current session of a client, and replaces it when it expires.
pub(crate) struct SessionRenewer {
    /// The current session.
    current: RwLock<Arc<Shared>>,
    /// The last session that expired while the application had ephemeral znodes in it; 0 if none
    /// has.
    missed: AtomicI64,
}

impl SessionRenewer {
    /// Creates a renewer whose current session is `first`.
    pub(crate) fn new(first: Arc<Shared>) -> Arc<Self> {
        Arc::new(SessionRenewer {
            current: RwLock::new(first),
            missed: AtomicI64::new(0),
        })
    }

    /// Returns the current session.
    pub(crate) fn current(&self) -> Arc<Shared> {
        Arc::clone(&self.current.read())
    }

    /// Returns the current session, after marking it as the last one so that it rejects new
    /// requests.
    pub(crate) fn leave(&self) -> Arc<Shared> {
        let current = self.current.read();
        current.leaving.store(true, Ordering::Relaxed);
        Arc::clone(&current)
    }

    /// Replaces the current session with the one that `next` creates, and returns that. Returns
    /// `None` if the client is being closed or detached.
    pub(crate) fn renew<T>(
        &self,
        next: impl FnOnce(Arc<Common>) -> (Arc<Shared>, T),
    ) -> Option<(Arc<Shared>, T)> {
        let mut current = self.current.write();
        if current.leaving.load(Ordering::Relaxed) {
            return None;
        }
        let status = &current.status;
        let session = status.session_id();
        if status.has_ephemerals() {
            warn!(%session, "session expired with ephemeral znodes; the next write on each handle will fail");
            self.missed.store(session.0, Ordering::Relaxed);
        }
        let (shared, task) = next(Arc::clone(&current.common));
        *current = Arc::clone(&shared);
        Some((shared, task))
    }

    /// Returns the last session that expired while the application had ephemeral znodes in it.
    pub(crate) fn missed(&self) -> Option<SessionId> {
        let missed = SessionId(self.missed.load(Ordering::Relaxed));
        Some(missed).filter(|missed| *missed != SessionId::default())
    }
}

/// The lifetime of a handle.
#[derive(Clone)]
pub(crate) enum Scope {
    /// The handle works across sessions, until the client is closed.
    Renewing(Arc<SessionRenewer>),
    /// The handle is bound to this session.
    Session(Arc<Shared>),
}

impl Scope {
    /// Returns the current session.
    pub(crate) fn session(&self) -> Arc<Shared> {
        match self {
            Scope::Renewing(renewer) => renewer.current(),
            Scope::Session(shared) => Arc::clone(shared),
        }
    }

    /// Returns the current session, after marking it as the last one so that it rejects new
    /// requests.
    pub(crate) fn leave(&self) -> Arc<Shared> {
        match self {
            Scope::Renewing(renewer) => renewer.leave(),
            Scope::Session(shared) => {
                shared.leaving.store(true, Ordering::Relaxed);
                Arc::clone(shared)
            }
        }
    }

    /// Detaches the client from its session, and sends the session to `reply`.
    pub(crate) fn leave_open(&self, reply: oneshot::Sender<Result<Session, Error>>) {
        let shared = self.leave();
        if let Err(SendError(Control::Detach(reply))) = shared.control.send(Control::Detach(reply))
        {
            // The session has already ended. Sending fails only if the caller has stopped waiting.
            let _ = reply.send(Err(shared.status.end()));
        }
    }

    /// Returns the last session that expired while the application had ephemeral znodes in it,
    /// unless the handle is bound to a session.
    pub(crate) fn missed(&self) -> Option<SessionId> {
        match self {
            Scope::Renewing(renewer) => renewer.missed(),
            Scope::Session(_) => None,
        }
    }

    /// Returns whether the application had ephemeral znodes in `session`, which has expired or is
    /// about to.
    pub(crate) fn has_lost_ephemerals(&self, session: SessionId) -> bool {
        let now = self.session();
        self.missed() == Some(session)
            || now.status.has_ephemerals() && now.status.session_id() == session
    }

    /// Returns whether the handle continues with the next session after an expiry.
    pub(crate) fn outlives_sessions(&self) -> bool {
        matches!(self, Scope::Renewing(_))
    }

    /// Returns the renewer, or a dangling reference if the handle is bound to a session.
    pub(crate) fn renewer(&self) -> Weak<SessionRenewer> {
        match self {
            Scope::Renewing(renewer) => Arc::downgrade(renewer),
            Scope::Session(_) => Weak::new(),
        }
    }
}
