//! A client's ownership of its session file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::SessionId;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::contents::{Contents, Record};
use super::locked::{Found, LockedFile, Missing, POLL};
use super::orphan::{Access, Attempt, Orphan};
use crate::connect_string::Server;
use crate::host::Host;
use crate::session::status::Status;

/// The number of orphans that a file keeps. They accumulate only while their servers are gone.
const MAX_ORPHANS: usize = 16;

/// The session file of a client, shared by all its sessions.
pub(crate) struct SessionFile {
    path: PathBuf,
    state: Mutex<State>,
}

enum State {
    /// The client has yet to obtain the lock.
    Wanted(Box<Claim>),
    Owned(Box<Owned>),
    /// The file is unusable, or the client has given it up.
    Unused,
}

/// What a client needs in order to close the orphans in its file.
pub(crate) struct Claim {
    pub(crate) host: Host,
    pub(crate) access: Access,
    /// The client's own servers.
    pub(crate) servers: Vec<Server>,
    /// The session that the client resumes, which it must not close.
    pub(crate) resumed: Option<SessionId>,
    /// How long the client's own session may wait for the close of its predecessor's.
    pub(crate) patience: Duration,
}

struct Owned {
    file: LockedFile,
    /// The contents, without the client's own session.
    orphans: Contents,
    own: Option<Record>,
    /// The session of the last owner, unless another process had already tried to close it.
    predecessor: Option<SessionId>,
    /// Dropping these stops the tasks that close the orphans.
    closers: Vec<oneshot::Sender<()>>,
}

/// The result of an attempt to obtain the lock.
enum Progress {
    /// Another client holds the lock.
    Busy,
    Done,
    /// The client owns the file, but the session that it wants to resume is being closed.
    Condemned,
    /// The client owns the file. The channel closes when the predecessor's session has ended, or each
    /// of its servers has been tried.
    Closing(oneshot::Receiver<()>, Duration),
}

impl SessionFile {
    pub(crate) fn new(path: PathBuf, claim: Claim) -> Arc<Self> {
        Arc::new(SessionFile {
            path,
            state: Mutex::new(State::Wanted(Box::new(claim))),
        })
    }

    /// Waits until the client owns the file or has to do without it, and starts to close the orphans.
    /// While another client holds the lock, `status` reports that as the last failure.
    ///
    /// Returns `false` if the client wants to resume a session that is condemned.
    pub(crate) async fn claim(self: Arc<Self>, status: Arc<Status>) -> bool {
        let mut progress = self.try_claim();
        if matches!(progress, Progress::Busy) {
            info!(file = %self.path.display(), "waiting for the owner of the session file to end");
            status.failed(in_use(&self.path));
            while matches!(progress, Progress::Busy) {
                sleep(POLL).await;
                progress = self.try_claim();
            }
            status.clear_failure();
        }
        let may_connect = !matches!(progress, Progress::Condemned);
        if let Progress::Closing(tried, patience) = progress {
            // The close continues in the background if it takes longer.
            let _ = timeout(patience, tried).await;
        }
        may_connect
    }

    fn try_claim(self: &Arc<Self>) -> Progress {
        let mut state = self.state.lock();
        let State::Wanted(claim) = &*state else {
            return Progress::Done;
        };
        let mut owned = match Owned::try_new(&self.path, claim.resumed) {
            Ok(Some(owned)) => owned,
            Ok(None) => return Progress::Busy,
            Err(error) => {
                warn!(
                    file = %self.path.display(), %error,
                    "cannot use the session file; after a crash, the session will last until it expires"
                );
                *state = State::Unused;
                return Progress::Done;
            }
        };
        // No session may be closed before the file says that it is condemned.
        let is_stored = owned.store(&self.path);
        let mut progress = Progress::Done;
        for record in owned.orphans.sessions.iter().filter(|_| is_stored) {
            let (stop, stopped) = oneshot::channel();
            let (first_round, tried) = oneshot::channel();
            let orphan = Orphan::new(record.clone(), claim.access_to(record));
            let closing = close_orphan(Arc::downgrade(self), orphan, first_round);
            claim.host.spawn(async move {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    () = closing => {}
                }
            });
            owned.closers.push(stop);
            if owned.predecessor == Some(record.id) {
                progress = Progress::Closing(tried, claim.patience);
            }
        }
        if owned
            .orphans
            .sessions
            .iter()
            .any(|it| Some(it.id) == claim.resumed)
        {
            progress = Progress::Condemned;
        }
        *state = State::Owned(Box::new(owned));
        progress
    }

    /// Records the client's current session in place of its previous one, which has expired.
    pub(crate) fn record(&self, session: Record) {
        if let State::Owned(owned) = &mut *self.state.lock()
            && owned.own.as_ref() != Some(&session)
        {
            owned.own = Some(session);
            owned.store(&self.path);
        }
    }

    /// Stores the renewals of an orphan, or a program that restarts in a loop would keep it alive.
    fn count_renewals(&self, orphan: &Record) {
        if let State::Owned(owned) = &mut *self.state.lock()
            && let Some(stored) = owned
                .orphans
                .sessions
                .iter_mut()
                .find(|it| it.id == orphan.id)
            && stored.renewals != orphan.renewals
        {
            stored.renewals = orphan.renewals;
            owned.store(&self.path);
        }
    }

    /// Removes the client's own session, which has ended.
    pub(crate) fn forget_own(&self) {
        if let State::Owned(owned) = &mut *self.state.lock() {
            owned.own = None;
            owned.store(&self.path);
        }
    }

    /// Removes an orphan that has ended, or that no further attempt must renew.
    fn forget(&self, session: SessionId) {
        if let State::Owned(owned) = &mut *self.state.lock() {
            owned.orphans.sessions.retain(|it| it.id != session);
            owned.store(&self.path);
        }
    }

    /// Gives up the lock after the client has ended. Sessions that are still recorded become orphans.
    pub(crate) fn release(&self) {
        *self.state.lock() = State::Unused;
    }

    /// Gives up the file so that no process can close the session, which another client may resume.
    pub(crate) fn detach(&self) {
        let mut state = self.state.lock();
        let State::Owned(owned) = &mut *state else {
            *state = State::Unused;
            return;
        };
        if let Err(error) = owned.file.destroy() {
            warn!(file = %self.path.display(), %error, "cannot delete the session file");
        }
        let orphans = std::mem::take(&mut owned.orphans.sessions);
        *state = State::Unused;
        if orphans.is_empty() {
            return;
        }
        if let Ok(Some(mut replacement)) = Owned::try_new(&self.path, None) {
            replacement.orphans.sessions = orphans;
            replacement.store(&self.path);
        } else {
            warn!(file = %self.path.display(), "cannot pass on the sessions of earlier owners; leaving them to expire");
        }
    }
}

impl Claim {
    /// Returns the client's means of access, without credentials for servers that it does not use:
    /// `addauth` sends those in the clear.
    fn access_to(&self, record: &Record) -> Access {
        let mut access = self.access.clone();
        if !record.servers.iter().any(|it| self.servers.contains(it)) {
            access.credentials.clear();
        }
        access
    }
}

impl Owned {
    /// Locks the file and reads its orphans. Returns `None` if another client holds the lock.
    fn try_new(path: &Path, resumed: Option<SessionId>) -> io::Result<Option<Self>> {
        let Some(file) = LockedFile::try_lock(path, Missing::Create)? else {
            return Ok(None);
        };
        let mut sessions = match file.read()? {
            Found::Nothing => Vec::new(),
            Found::Proof(contents) => contents.sessions,
            Found::Doubt(reason) => {
                warn!(
                    file = %path.display(), reason,
                    "the session file does not prove that its owner has ended; leaving its session to expire"
                );
                Vec::new()
            }
        };
        let own = sessions
            .iter()
            .position(|it| Some(it.id) == resumed && !it.is_condemned);
        let own = own.map(|index| sessions.remove(index));
        sessions.drain(..sessions.len().saturating_sub(MAX_ORPHANS));
        let predecessor = sessions
            .last()
            .filter(|it| !it.is_condemned)
            .map(|it| it.id);
        let mut orphans = file.new_contents()?;
        orphans.sessions = sessions;
        orphans.condemn_all();
        Ok(Some(Owned {
            orphans,
            predecessor,
            file,
            own,
            closers: Vec::new(),
        }))
    }

    /// Writes the file, and returns whether that has succeeded.
    fn store(&self, path: &Path) -> bool {
        let mut contents = self.orphans.clone();
        contents.sessions.extend(self.own.clone());
        let written = self.file.write(&contents);
        if let Err(error) = &written {
            warn!(
                file = %path.display(), %error,
                "cannot write the session file; after a crash, the session will last until it expires"
            );
        }
        written.is_ok()
    }
}

/// Closes an orphan, and removes it from the file. Drops `first_round` once each server has been tried.
async fn close_orphan(
    file: Weak<SessionFile>,
    mut orphan: Orphan,
    first_round: oneshot::Sender<()>,
) {
    let session = orphan.record().id;
    let mut first_round = Some(first_round);
    loop {
        match orphan.try_close().await {
            Attempt::Ended => break,
            Attempt::Closed => {
                info!(%session, "closed the previous owner's session");
                break;
            }
            Attempt::Failed => {
                if let Some(file) = file.upgrade() {
                    file.count_renewals(orphan.record());
                }
            }
            Attempt::Refused => {
                let error = orphan.last_failure();
                warn!(%session, error, "cannot close the previous owner's session; leaving it to expire");
                break;
            }
        }
        first_round.take_if(|_| orphan.rounds() > 0);
    }
    if let Some(file) = file.upgrade() {
        file.forget(session);
    }
}

fn in_use(path: &Path) -> io::Error {
    let reason = format!(
        "the session file {} is locked by a client that is still running; stop that client, or give \
         each client its own file",
        path.display()
    );
    io::Error::new(io::ErrorKind::ResourceBusy, reason)
}
