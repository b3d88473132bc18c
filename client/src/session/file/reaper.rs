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
/// It holds the lock only to read and write the file, so no server can make it delay the next owner.
pub struct Reaper {
    path: PathBuf,
    access: Access,
    /// The number of the owner that it watches, once it has read one.
    owner: Option<u64>,
}

/// How the watch over one owner ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Reaped {
    /// The owner has ended, and so have all sessions in the file.
    Ended,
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

    /// Waits until the owner has ended, and then closes its sessions, for at most `limit`. Calls
    /// `on_close` for each of them as soon as it is closed.
    ///
    /// # Errors
    ///
    /// The file cannot be opened, does not prove that its owner has ended, or lists a session that no
    /// server closes within `limit`.
    pub async fn reap(
        &mut self,
        limit: Duration,
        on_close: impl Fn(SessionId) -> io::Result<()>,
    ) -> io::Result<Reaped> {
        if self.owner.is_none() {
            self.owner = peek_owner(&self.path)?;
        }
        let reaped = tokio::select! {
            biased;
            replaced = replacement(&self.path, self.owner) => replaced.map(|()| Reaped::TakenOver),
            closed = self.close_all(limit, &on_close) => closed.map(|()| Reaped::Ended),
        };
        match reaped {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // The file may only have been moved away, and may return with the same owner.
                self.owner = None;
                Ok(Reaped::Deleted)
            }
            reaped => reaped,
        }
    }

    async fn close_all(
        &self,
        limit: Duration,
        on_close: &impl Fn(SessionId) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some((file, mut contents)) = lock_with_proof(&self.path).await? else {
            return Ok(());
        };
        contents.condemn_all();
        file.write(&contents)?;
        drop(file);
        let closings = contents.sessions.into_iter().map(async |record| {
            let mut orphan = Orphan::new(record, self.access.clone());
            let closed = timeout(limit, self.close(&mut orphan, on_close)).await;
            closed.unwrap_or_else(|_| Err(not_closed(&orphan)))
        });
        // A failure must not cancel the others.
        join_all(closings).await.into_iter().collect()
    }

    /// Closes an orphan, and removes it from the file.
    async fn close(
        &self,
        orphan: &mut Orphan,
        on_close: &impl Fn(SessionId) -> io::Result<()>,
    ) -> io::Result<()> {
        let session = orphan.record().id;
        loop {
            match orphan.try_close().await {
                Attempt::Closed => break on_close(session)?,
                Attempt::Ended => break,
                Attempt::Failed => {}
                // The renewals are not stored, because the next owner may have better credentials.
                Attempt::Refused => return Err(not_closed(orphan)),
            }
        }
        if let Some((file, mut contents)) = lock_with_proof(&self.path).await? {
            contents.sessions.retain(|it| it.id != session);
            // If this fails, the next owner finds that the session has ended.
            let _ = file.write(&contents);
        }
        Ok(())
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

/// Waits for the lock, and returns it with the contents, or `None` if the file lists no session.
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
