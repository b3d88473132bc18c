//! A session file whose lock this process holds.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::contents::{Contents, is_session_file};
use crate::platform;

/// The interval between attempts to lock a file. A blocking `flock` could not be cancelled, and would
/// not notice that the file has been replaced.
pub(super) const POLL: Duration = Duration::from_millis(5);

/// The number of bytes to read. A session file has a few hundred.
const MAX_BYTES: u64 = 256 * 1024;

/// Whether to create a file that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    Create,
    Fail,
}

/// What a locked file says about its previous owners.
pub(super) enum Found {
    /// The file is empty, or lists no session.
    Nothing,
    /// The file lists sessions whose owners have ended.
    Proof(Contents),
    /// The file proves nothing, for this reason.
    Doubt(&'static str),
}

/// A session file and its lock. Dropping it closes the descriptor, which releases the lock unless a
/// forked child shares it.
pub(super) struct LockedFile {
    file: File,
    /// The path without symbolic links.
    path: PathBuf,
    identity: String,
}

impl LockedFile {
    /// Opens and locks a file. Returns `None` if another process or client holds the lock.
    pub(super) fn try_lock(path: &Path, missing: Missing) -> io::Result<Option<Self>> {
        let file = open(path, missing)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        // The owner has detached since the file was opened. The next attempt uses its replacement.
        if platform::is_unlinked(&file)? {
            return Ok(None);
        }
        Ok(Some(LockedFile {
            identity: platform::file_identity(&file)?,
            path: fs::canonicalize(path)?,
            file,
        }))
    }

    /// Reads the file. Fails if it is not a session file, so that nothing overwrites it.
    pub(super) fn read(&self) -> io::Result<Found> {
        let bytes = read(&self.file)?;
        if bytes.len() as u64 == MAX_BYTES || !is_session_file(&bytes) {
            let reason = "it has other contents; choose another path, or delete the file";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(match Contents::parse(&bytes) {
            None if bytes.is_empty() => Found::Nothing,
            None => Found::Doubt("it was not written completely"),
            Some(contents) if contents.sessions.is_empty() => Found::Nothing,
            Some(contents) if contents.file == self.identity => Found::Proof(contents),
            Some(_) => Found::Doubt(
                "it is a copy, or was written on another host or before the last reboot",
            ),
        })
    }

    /// Returns empty contents for a new owner of this file.
    pub(super) fn new_contents(&self) -> io::Result<Contents> {
        Ok(Contents {
            file: self.identity.clone(),
            owner: getrandom::u64()?,
            sessions: Vec::new(),
        })
    }

    /// Replaces the contents. The lock belongs to the inode, so this must write in place.
    pub(super) fn write(&self, contents: &Contents) -> io::Result<()> {
        debug_assert_eq!(contents.file, self.identity);
        let text = contents.encode();
        let mut file = &self.file;
        platform::make_private(file)?;
        file.rewind()?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }

    /// Empties and deletes the file, so that neither it nor a backup of it proves anything.
    pub(super) fn destroy(&self) -> io::Result<()> {
        let emptied = self.file.set_len(0);
        // Another file at the same path belongs to another client.
        let at_path = open(&self.path, Missing::Fail).and_then(|it| platform::file_identity(&it));
        if at_path.is_ok_and(|identity| identity == self.identity) {
            fs::remove_file(&self.path)?;
        }
        if !platform::is_unlinked(&self.file)? {
            return Err(io::Error::other("it was renamed, or has a hard link"));
        }
        emptied
    }
}

/// Returns the current owner's number without taking the lock, or `None` if the file has no complete
/// contents.
pub(super) fn peek_owner(path: &Path) -> io::Result<Option<u64>> {
    let bytes = read(&open(path, Missing::Fail)?)?;
    Ok(Contents::parse(&bytes).map(|contents| contents.owner))
}

fn open(path: &Path, missing: Missing) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options.create(missing == Missing::Create);
    let file = platform::open_private(&mut options, path)?;
    if !file.metadata()?.is_file() {
        let reason = "it is not a regular file";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    Ok(file)
}

fn read(mut file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}
