//! Exclusive access to the data directories of a server.
//!
//! Quorate processes exclude each other with locks on the directories. Apache ZooKeeper takes no
//! lock, so it is detected by the files that it has open and by its command line.

mod apache;
pub(super) mod shared;

use std::fs::{self, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use super::disk::LatchedDisk;
use super::{StorageError, StorageOptions, VERSION_DIR};
use crate::platform::{self, DirLock, FileId};

/// How long a conflict is retried. [`DataLock::check`] holds the lock briefly, and a forked child
/// shares its parent's open files until it calls `exec`.
const CONFLICT_TIMEOUT: Duration = Duration::from_millis(300);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A lock on `dataDir` and `dataLogDir`, released on drop. A command that modifies either directory
/// acquires it before its first write.
///
/// All functions block the calling thread.
///
/// ```
/// use quorate_server::storage::{DataLock, StorageOptions};
///
/// let dir = tempfile::tempdir()?;
/// let options = StorageOptions::new(dir.path());
/// let lock = DataLock::acquire(&options)?;
/// assert!(DataLock::acquire(&options).is_err());
/// drop(lock);
/// DataLock::acquire(&options)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "dropping the lock releases it"]
pub struct DataLock {
    dirs: Vec<DirLock>,
}

impl DataLock {
    /// Locks those of the directories that exist. Creates and modifies nothing.
    ///
    /// # Errors
    /// [`StorageError::InUse`] if another server or command, Quorate's or Apache ZooKeeper's, uses
    /// one of them.
    pub fn acquire(options: &StorageOptions) -> Result<Self, StorageError> {
        retry(|| {
            let lock = DataLock::try_lock(options)?;
            reject_unlocked_users(options)?;
            Ok(lock)
        })
    }

    /// Like [`DataLock::acquire`], but creates missing directories if the options allow it, so that
    /// they are locked too. Fails if the log directory is not writable.
    pub(crate) fn acquire_or_create(options: &StorageOptions) -> Result<Self, StorageError> {
        let dirs = version_dirs(options);
        if options.create_dirs && !dirs.iter().all(|dir| dir.is_dir()) {
            DataLock::check(options)?;
            let disk = LatchedDisk::real();
            dirs.iter().try_for_each(|dir| disk.create_dir(dir))?;
        }
        let lock = DataLock::acquire(options)?;
        let [_, logs] = &dirs;
        require_writable(logs)?;
        Ok(lock)
    }

    /// Checks that [`DataLock::acquire`] would succeed now.
    ///
    /// # Errors
    /// As [`DataLock::acquire`].
    pub fn check(options: &StorageOptions) -> Result<(), StorageError> {
        DataLock::acquire(options).map(drop)
    }

    /// Like [`DataLock::check`], but accepts a process that holds the lock. For commands that are
    /// safe to run beside a Quorate server.
    ///
    /// # Errors
    /// [`StorageError::InUse`] if a process that takes no lock uses one of the directories.
    pub fn check_shared(options: &StorageOptions) -> Result<(), StorageError> {
        retry(|| match DataLock::try_lock(options) {
            Ok(lock) => {
                // A server that starts meanwhile must not find the directories locked.
                drop(lock);
                reject_unlocked_users(options)
            }
            Err(_) => Ok(()),
        })
    }

    /// Returns the pid of an Apache ZooKeeper server whose configuration names these directories.
    #[cfg(feature = "program")]
    pub(crate) fn apache_server(options: &StorageOptions) -> Option<u32> {
        let dirs = version_dirs(options);
        dirs.iter().find_map(|dir| apache::find_server(dir))
    }

    fn try_lock(options: &StorageOptions) -> Result<Self, StorageError> {
        // Two configurations can reach one `version-2` through a symbolic link or a mount.
        let [snapshots, logs] = version_dirs(options);
        let mut lock = DataLock { dirs: Vec::new() };
        let mut seen = Vec::new();
        for path in [&options.data_dir, &options.log_dir, &snapshots, &logs] {
            let id = FileId::of(path);
            if seen.contains(&id) {
                continue;
            }
            seen.push(id);
            match DirLock::try_acquire(path) {
                Ok(dir) => lock.dirs.push(dir),
                Err(TryLockError::WouldBlock) => {
                    return Err(in_use(path, "a Quorate server or command holds its lock"));
                }
                // Some file systems do not support locks. If the directory cannot be opened, the
                // first access to the data reports why.
                Err(TryLockError::Error(_)) => {}
            }
        }
        Ok(lock)
    }
}

/// Fails if a process uses the directories without holding the lock.
fn reject_unlocked_users(options: &StorageOptions) -> Result<(), StorageError> {
    let mut dirs = Vec::from(version_dirs(options));
    dirs.dedup();
    for dir in dirs {
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        let files: Vec<PathBuf> = paths.filter(|path| path.is_file()).collect();
        if let Some(pid) = apache::find_server(&dir) {
            let user = format!("Apache ZooKeeper runs on it as process {pid}");
            return Err(in_use(&dir, user));
        }
        if let Some(writer) = platform::find_writer(&files) {
            return Err(in_use(&dir, writer));
        }
    }
    Ok(())
}

fn retry<T>(attempt: impl Fn() -> Result<T, StorageError>) -> Result<T, StorageError> {
    let deadline = Instant::now() + CONFLICT_TIMEOUT;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY_INTERVAL),
            outcome => return outcome,
        }
    }
}

/// Fails if this user cannot create files in `dir`. Recovery creates no log file, so the server
/// would otherwise report that it is ready, and exit on its first write.
fn require_writable(dir: &Path) -> Result<(), StorageError> {
    let denied = [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem];
    match tempfile::tempfile_in(dir) {
        Err(error) if denied.contains(&error.kind()) => {
            Err(StorageError::io("create a file in", dir, error))
        }
        // Recovery handles a missing directory and a full disk.
        _ => Ok(()),
    }
}

fn version_dirs(options: &StorageOptions) -> [PathBuf; 2] {
    [&options.data_dir, &options.log_dir].map(|dir| dir.join(VERSION_DIR))
}

fn in_use(dir: &Path, user: impl Into<String>) -> StorageError {
    StorageError::InUse {
        dir: dir.to_owned(),
        user: user.into(),
    }
}
