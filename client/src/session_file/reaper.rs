//! Closes the sessions in a session file on behalf of its owner, once that has ended.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::SessionId;
use tokio::time::{sleep, timeout};

use super::contents::Contents;
use super::locked::{Found, LockedFile, Missing, POLL, peek_owner};
use super::orphan::{Access, Attempt, Orphan};

/// Watches a session file without owning it.
///
/// It holds the lock only to read the file, and while a `closeSession` is in flight, so that an
/// unreachable server does not delay the next owner.
pub struct Reaper {
    path: PathBuf,
    access: Access,
    /// The number of the owner that it watches, once it has read one.
    owner: Option<u64>,
}

/// How the watch over one owner ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Reaped {
    /// The owner has ended, and so have all sessions in the file. The reaper closed these.
    Closed(Vec<SessionId>),
    /// The next owner has taken over the file, and with it the sessions.
    TakenOver,
    /// The file was deleted, as it is when its owner detaches.
    Deleted,
}

impl Reaper {
    pub(crate) fn new(path: PathBuf, access: Access) -> Self {
        Reaper {
            path,
            access,
            owner: None,
        }
    }

    /// Waits until the file has an owner other than the last one that this reaper has watched.
    ///
    /// # Errors
    ///
    /// The file exists, but cannot be read.
    pub async fn next_owner(&mut self) -> io::Result<()> {
        loop {
            match peek_owner(&self.path) {
                Ok(owner @ Some(_)) if owner != self.owner => {
                    self.owner = owner;
                    return Ok(());
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => sleep(POLL).await,
            }
        }
    }

    /// Waits until the owner has ended, and then closes its sessions, for at most `limit`.
    ///
    /// # Errors
    ///
    /// The file cannot be opened, does not prove that its owner has ended, or lists a session that no
    /// server closes within `limit`.
    pub async fn reap(&mut self, limit: Duration) -> io::Result<Reaped> {
        if self.owner.is_none() {
            self.owner = peek_owner(&self.path)?;
        }
        let reaped = tokio::select! {
            biased;
            replaced = replacement(&self.path, self.owner) => replaced.map(|()| Reaped::TakenOver),
            closed = self.close_all(limit) => closed.map(Reaped::Closed),
        };
        match reaped {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Reaped::Deleted),
            reaped => reaped,
        }
    }

    async fn close_all(&self, limit: Duration) -> io::Result<Vec<SessionId>> {
        let Some((file, contents)) = lock_with_proof(&self.path).await? else {
            return Ok(Vec::new());
        };
        drop(file);
        let orphans = contents.sessions.into_iter();
        let orphans = orphans.map(|record| Orphan::new(record, self.access.clone()));
        let closings = orphans.map(async |mut orphan| {
            let closed = timeout(limit, self.close(&mut orphan)).await;
            closed.unwrap_or_else(|_| Err(not_closed(&orphan)))
        });
        // A failure must not cancel the others.
        let results = join_all(closings).await;
        results.into_iter().filter_map(Result::transpose).collect()
    }

    /// Closes an orphan, and removes it from the file. Returns `None` if it had already ended.
    async fn close(&self, orphan: &mut Orphan) -> io::Result<Option<SessionId>> {
        let session = orphan.record().id;
        loop {
            let resumed = match orphan.resume().await {
                Attempt::Resumed(resumed) => Some(resumed),
                Attempt::Ended => None,
                Attempt::Failed => continue,
                Attempt::Refused => return Err(not_closed(orphan)),
            };
            // An owner may have come and gone in the meantime, and may have resumed the session.
            let Some((file, mut contents)) = lock_with_proof(&self.path).await? else {
                return Ok(None);
            };
            if !contents.sessions.iter().any(|it| it.id == session) {
                return Ok(None);
            }
            let closed = resumed.is_some().then_some(session);
            if let Some(resumed) = resumed
                && !orphan.close(*resumed).await
            {
                continue;
            }
            contents.sessions.retain(|it| it.id != session);
            // If this fails, the next owner finds that the session has ended.
            let _ = file.write(&contents);
            return Ok(closed);
        }
    }
}

/// Waits until the file has another owner than `watched`, or than its first one if that is `None`.
async fn replacement(path: &Path, mut watched: Option<u64>) -> io::Result<()> {
    loop {
        if let Some(owner) = peek_owner(path)?
            && *watched.get_or_insert(owner) != owner
        {
            return Ok(());
        }
        sleep(POLL * 10).await;
    }
}

/// Waits for the lock, and returns it with the contents, or `None` if the file is empty.
async fn lock_with_proof(path: &Path) -> io::Result<Option<(LockedFile, Contents)>> {
    let file = loop {
        match LockedFile::try_lock(path, Missing::Fail)? {
            Some(file) => break file,
            None => sleep(POLL).await,
        }
    };
    match file.read()? {
        Found::Nothing => Ok(None),
        Found::Proof(contents) => Ok(Some((file, contents))),
        Found::Doubt(reason) => Err(io::Error::other(format!(
            "it does not prove that its owner has ended, because {reason}; the session is left to expire"
        ))),
    }
}

fn not_closed(orphan: &Orphan) -> io::Error {
    io::Error::other(format!(
        "cannot close session {} ({}); it stays in the file for the next owner, or expires",
        orphan.record().id,
        orphan.last_failure(),
    ))
}
