//! Stops all use of a disk after its first failed write or fsync.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use super::real::RealDisk;
use super::small_files::{read, replace};
use super::traits::{Access, DirEntry, Disk, DiskFile};
use crate::platform;
use crate::storage::error::StorageError;

/// A fail-stop disk: after the first failed write or fsync, every operation fails.
///
/// After a failed fsync the kernel may drop the dirty pages and report success for the next one, so
/// later writes cannot be trusted and the server must stop. Every later error names the first one.
/// Clones share the latch.
#[derive(Debug, Clone)]
pub struct LatchedDisk {
    disk: Arc<dyn Disk>,
    failure: Arc<OnceLock<StorageError>>,
}

impl LatchedDisk {
    /// Creates a latch for `disk`.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        LatchedDisk {
            disk,
            failure: Arc::default(),
        }
    }

    /// Returns the operating system's file system with a new latch.
    pub fn real() -> Self {
        LatchedDisk::new(Arc::new(RealDisk::default()))
    }

    /// Returns the error that marked the disk as failed, if any.
    pub fn failure(&self) -> Option<&StorageError> {
        self.failure.get()
    }

    /// Runs an operation whose errors do not mark the disk as failed: no data depends on it.
    fn non_latching<T>(
        &self,
        operation: &'static str,
        path: &Path,
        act: impl FnOnce(&dyn Disk) -> io::Result<T>,
    ) -> Result<T, StorageError> {
        if let Some(cause) = self.failure() {
            return Err(StorageError::Stopped(Arc::new(cause.clone())));
        }
        act(&*self.disk).map_err(|err| StorageError::io(operation, path, err))
    }

    /// Runs an operation whose errors mark the disk as failed.
    fn latching<T>(
        &self,
        operation: &'static str,
        path: &Path,
        act: impl FnOnce(&dyn Disk) -> io::Result<T>,
    ) -> Result<T, StorageError> {
        let result = self.non_latching(operation, path, act);
        result.inspect_err(|err| self.close(err))
    }

    /// Marks the disk as failed, because its contents cannot be relied on.
    pub(in crate::storage) fn close(&self, err: &StorageError) {
        if !matches!(err, StorageError::Stopped(_)) && self.failure.set(err.clone()).is_ok() {
            tracing::error!(%err, "disk write failed; stopping storage");
        }
    }

    /// Returns the files in `dir`, unordered; none if `dir` is missing.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn list(&self, dir: &Path) -> Result<Vec<DirEntry>, StorageError> {
        self.non_latching("list", dir, |disk| match disk.list(dir) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries,
        })
    }

    /// Returns an error if `dir` is missing.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn require_dir(&self, dir: &Path) -> Result<(), StorageError> {
        self.non_latching("list", dir, |disk| disk.list(dir).map(drop))
    }

    /// Creates `dir` and its missing parents, durably.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn create_dir(&self, dir: &Path) -> Result<(), StorageError> {
        self.non_latching("create the directory", dir, |disk| disk.create_dir(dir))
    }

    /// Opens an existing file for reading.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn open(&self, path: &Path) -> Result<LatchedFile, StorageError> {
        let file = self.non_latching("open", path, |disk| disk.open(path, Access::Read))?;
        Ok(self.file(path, file))
    }

    /// Opens an existing file in order to fsync it.
    pub(in crate::storage) fn open_to_sync(
        &self,
        path: &Path,
    ) -> Result<LatchedFile, StorageError> {
        let access = if platform::SYNC_NEEDS_WRITE_ACCESS {
            Access::Write
        } else {
            Access::Read
        };
        let file = self.non_latching("open", path, |disk| disk.open(path, access))?;
        Ok(self.file(path, file))
    }

    /// Opens an existing file for writing.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn modify(&self, path: &Path) -> Result<LatchedFile, StorageError> {
        let file = self.latching("open", path, |disk| disk.open(path, Access::Write))?;
        Ok(self.file(path, file))
    }

    /// Creates a file that only its owner can read, because logs and snapshots bypass ACLs. Fails
    /// if it exists.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn create(&self, path: &Path) -> Result<LatchedFile, StorageError> {
        let file = self.latching("create", path, |disk| disk.create_private(path))?;
        Ok(self.file(path, file))
    }

    fn file(&self, path: &Path, file: Box<dyn DiskFile>) -> LatchedFile {
        LatchedFile {
            disk: self.clone(),
            path: path.to_owned(),
            file,
        }
    }

    /// Renames a file atomically.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn rename(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        self.latching("rename", from, |disk| disk.rename(from, to))
    }

    /// Removes a file, if it exists. Errors do not fail the disk, because a leftover file is
    /// harmless.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn remove(&self, path: &Path) -> Result<(), StorageError> {
        self.non_latching("remove", path, |disk| match disk.remove(path) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }

    /// Makes the entries of `dir` durable.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn sync_dir(&self, dir: &Path) -> Result<(), StorageError> {
        self.latching("fsync the directory", dir, |disk| disk.sync_dir(dir))
    }

    /// Returns the number of bytes available under `dir`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn free_space(&self, dir: &Path) -> Result<u64, StorageError> {
        self.non_latching("query the free space of", dir, |disk| disk.free_space(dir))
    }

    /// Writes a small file like [`replace`].
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn replace(
        &self,
        path: &Path,
        temporary: &Path,
        content: &[u8],
    ) -> Result<(), StorageError> {
        self.latching("write", path, |disk| {
            replace(disk, path, temporary, content)
        })
    }

    /// Returns the content of a file like [`read`].
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn read(&self, path: &Path, limit: usize) -> Result<Option<Vec<u8>>, StorageError> {
        self.non_latching("read", path, |disk| read(disk, path, limit))
    }
}

/// An open file of a [`LatchedDisk`].
#[derive(Debug)]
pub struct LatchedFile {
    disk: LatchedDisk,
    path: PathBuf,
    file: Box<dyn DiskFile>,
}

impl LatchedFile {
    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads up to `buf.len()` bytes; fewer only at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, StorageError> {
        self.disk
            .non_latching("read", &self.path, |_| self.file.read_at(buf, offset))
    }

    /// Returns the length in bytes.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk is marked as failed.
    pub fn size(&self) -> Result<u64, StorageError> {
        self.disk
            .non_latching("read the length of", &self.path, |_| self.file.size())
    }

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), StorageError> {
        self.disk
            .latching("write", &self.path, |_| self.file.write_at(bytes, offset))
    }

    /// Truncates the file, or extends it by zeros.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn set_len(&self, len: u64) -> Result<(), StorageError> {
        self.disk.latching("change the length of", &self.path, |_| {
            self.file.set_len(len)
        })
    }

    /// Makes everything written so far durable.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, which marks the disk as failed, or if it has already failed.
    pub fn sync(&self) -> Result<(), StorageError> {
        self.disk
            .latching("fsync", &self.path, |_| self.file.sync())
    }

    /// Writes the whole file over itself, so that the next fsync cannot skip any of it.
    pub(in crate::storage) fn redirty(&self) -> Result<(), StorageError> {
        let mut block = vec![0; 256 << 10];
        let mut offset = 0;
        loop {
            let length = self.read_at(&mut block, offset)?;
            if length == 0 {
                return Ok(());
            }
            self.write_at(&block[..length], offset)?;
            offset += length as u64;
        }
    }

    /// Hints that these bytes will not be read soon.
    pub(in crate::storage) fn drop_from_cache(&self, bytes: Range<u64>) {
        self.file.drop_from_cache(bytes);
    }
}
