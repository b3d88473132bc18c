//! Reverts the small files that a command has changed before it failed (spec: operations, section
//! 6.6).

use std::path::{Path, PathBuf};

use super::disk::{LatchedDisk, directory};
use super::epoch::{self, EpochFile};
use super::files::TEMPORARY_SUFFIX;
use super::{Storage, StorageError, identity, watermarks};

/// The failure of a command that changes several files.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: StorageError,
    pub(crate) left: Left,
}

/// The state that a failed command has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Left {
    /// The state before the command.
    Old,
    /// The old data, with changes that could not be reverted.
    Mixed,
    /// The new state: the command has passed its commit point.
    New,
}

impl From<StorageError> for Failed {
    /// Converts an error that occurred before the first change.
    fn from(error: StorageError) -> Self {
        let left = Left::Old;
        Failed { error, left }
    }
}

/// The contents of small files before a command changes them.
///
/// No server may use the files until they are reverted: a server must never lower an epoch that it
/// has announced.
pub(crate) struct Undo {
    /// Has its own latch, so it still works after the command's write has failed.
    disk: LatchedDisk,
    /// In the order in which they are reverted. A missing file has no content.
    files: Vec<(PathBuf, Option<Vec<u8>>)>,
}

impl Undo {
    /// Saves the ensemble id, the epochs, the watermarks, and the files `later`, which the command
    /// changes after those.
    pub(crate) fn save(storage: &Storage, later: Vec<PathBuf>) -> Result<Self, StorageError> {
        let disk = storage.unlatched_disk();
        // The reverse of the order of writing, so that a crash leaves no new combination.
        let names = [
            epoch::name_of(EpochFile::Current),
            epoch::name_of(EpochFile::Accepted),
            identity::NAME,
            watermarks::NAME,
        ];
        let own = names.map(|name| storage.files.path_of(name));
        let mut files = Vec::new();
        for path in later.into_iter().chain(own) {
            let content = disk.read(&path, usize::MAX)?;
            files.push((path, content));
        }
        Ok(Undo { disk, files })
    }

    /// Handles a failure before the commit point, by reverting the files.
    pub(crate) fn revert(self, error: StorageError) -> Failed {
        // First, because the old contents may need the space.
        self.remove_temporary_files();
        let left = match self.put_back() {
            Ok(()) => Left::Old,
            Err(err) => {
                tracing::error!(%err, "failed to revert the changes of the command");
                Left::Mixed
            }
        };
        Failed { error, left }
    }

    /// Handles a failure after the commit point, by keeping the changes.
    pub(crate) fn keep(self, error: StorageError) -> Failed {
        self.remove_temporary_files();
        let left = Left::New;
        Failed { error, left }
    }

    fn put_back(&self) -> Result<(), StorageError> {
        for (path, saved) in &self.files {
            if self.disk.read(path, usize::MAX)? == *saved {
                continue;
            }
            let Some(content) = saved else {
                self.disk.remove(path)?;
                self.disk.sync_dir(directory(path))?;
                continue;
            };
            self.disk.replace(path, &temporary(path), content)?;
        }
        Ok(())
    }

    fn remove_temporary_files(&self) {
        for (path, _) in &self.files {
            // A leftover is harmless, and the caller reports the original error.
            let _ = self.disk.remove(&temporary(path));
        }
    }
}

fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    name.into()
}
