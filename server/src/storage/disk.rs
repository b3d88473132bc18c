//! The file system abstraction, which lets tests simulate power loss, torn writes and a full disk
//! (see [`super::mem_disk`]).
//!
//! Nothing above this module calls `std::fs`. Written bytes are durable only after
//! [`DiskFile::sync`] on their file, and a created, renamed or removed name only after
//! [`Disk::sync_dir`] on its directory.

use std::any::Any;
use std::fmt::Debug;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use super::descriptors::retry_open;
use super::disk_faults::DiskFaults;
use super::error::StorageError;
use super::fsync_watchdog::FsyncWatchdog;
use crate::blocking::assert_may_block;
use crate::platform;

/// The size of a sector, which a drive writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// An existing file, for reading.
    Read,
    /// An existing file, for writing.
    Write,
    /// A new, empty file. Fails if it exists.
    Create,
}

/// A file in a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    /// Its name without the directory.
    pub name: String,
    /// Its length in bytes.
    pub len: u64,
}

/// An open file. Offsets and lengths are in bytes.
pub trait DiskFile: Debug + Send + Sync {
    /// Reads up to `buf.len()` bytes; fewer only at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes`. A gap before them reads as zeros.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns the length of the file.
    fn size(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it by zeros without allocating space for them.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes all written data and the file's length durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;
    /// Hints that these bytes will not be read soon: clean pages may be evicted from the page
    /// cache, and dirty ones written back now.
    fn drop_from_cache(&self, bytes: Range<u64>) {
        let _ = bytes;
    }
}

/// A file system.
pub trait Disk: Debug + Send + Sync {
    /// Returns the files in a directory, unordered and without subdirectories. Follows symbolic
    /// links.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;
    /// Creates a directory and its missing parents, durably. Succeeds if it exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Opens a file.
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>>;
    /// Creates a file like [`Access::Create`], with the permissions and owner of `model` if that
    /// exists.
    fn create_like(&self, path: &Path, model: &Path) -> io::Result<Box<dyn DiskFile>> {
        let _ = model;
        self.open(path, Access::Create)
    }
    /// Creates a file like [`Access::Create`], which only its owner can read.
    fn create_private(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open(path, Access::Create)
    }
    /// Renames a file atomically, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory's entries durable (`fsync`).
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the number of bytes available to this process under `dir`; `u64::MAX` if unknown.
    fn free_space(&self, dir: &Path) -> io::Result<u64>;
    /// Returns whether this process is denied the creation of files in `dir`.
    fn is_read_only(&self, dir: &Path) -> bool {
        let _ = dir;
        false
    }
}

/// The operating system's file system.
#[derive(Debug, Clone, Default)]
pub struct RealDisk {
    faults: DiskFaults,
    watchdog: Option<Arc<FsyncWatchdog>>,
    lock: Option<Weak<dyn Any + Send + Sync>>,
}

impl RealDisk {
    /// Returns the file system with these faults injected into its fsyncs.
    pub(crate) fn with(faults: DiskFaults) -> Self {
        RealDisk {
            faults,
            ..RealDisk::default()
        }
    }

    /// Reports hung fsyncs through `watchdog`.
    pub(crate) fn watched_by(self, watchdog: Arc<FsyncWatchdog>) -> Self {
        let watchdog = Some(watchdog);
        RealDisk { watchdog, ..self }
    }

    /// Allows modifications only until `lock` is released.
    pub(super) fn locked_by(self, lock: Weak<dyn Any + Send + Sync>) -> Self {
        let lock = Some(lock);
        RealDisk { lock, ..self }
    }

    /// Keeps the directories locked during a modification. Fails if it is too late for one.
    fn share_lock(&self) -> io::Result<Option<Arc<dyn Any + Send + Sync>>> {
        let released = || io::Error::other("the server has stopped and released its directories");
        let lock = self.lock.as_ref();
        lock.map(|it| it.upgrade().ok_or_else(released)).transpose()
    }

    /// Checks that no Tokio worker uses a running server's disk, which alone has a watchdog.
    fn check_thread(&self) {
        if self.watchdog.is_some() {
            assert_may_block();
        }
    }

    fn open_with(&self, path: &Path, options: &fs::OpenOptions) -> io::Result<Box<dyn DiskFile>> {
        self.check_thread();
        Ok(Box::new(RealFile {
            file: retry_open(path, || options.open(path)).map_err(|err| or_dangling(path, err))?,
            path: path.into(),
            disk: self.clone(),
        }))
    }

    fn fsync(&self, path: &Arc<Path>, fsync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check_thread();
        let fsync = || {
            self.faults.inject();
            fsync()
        };
        match &self.watchdog {
            Some(watchdog) => watchdog.watch(path, fsync),
            None => fsync(),
        }
    }
}

impl Disk for RealDisk {
    fn is_read_only(&self, dir: &Path) -> bool {
        use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
        let created = tempfile::tempfile_in(dir);
        created.is_err_and(|err| matches!(err.kind(), PermissionDenied | ReadOnlyFilesystem))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.check_thread();
        let mut entries = Vec::new();
        for entry in retry_open(dir, || fs::read_dir(dir)).map_err(|err| or_dangling(dir, err))? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                // The file was removed between the two calls.
                Err(err) if err.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let file_len = |file: fs::Metadata| file.is_file().then_some(file.len());
            let len = if metadata.is_symlink() {
                // A dangling link is listed, so that reading it fails instead of skipping its data.
                fs::metadata(entry.path()).map_or(Some(0), file_len)
            } else {
                file_len(metadata)
            };
            // All data files have UTF-8 names.
            if let (Some(len), Ok(name)) = (len, entry.file_name().into_string()) {
                entries.push(DirEntry { name, len });
            }
        }
        Ok(entries)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }
        let _lock = self.share_lock()?;
        let parent = directory(dir);
        self.create_dir(parent)?;
        match fs::create_dir(dir) {
            Err(err) if err.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            created => created.map_err(|err| or_dangling(dir, err))?,
        }
        self.sync_dir(parent)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        let _lock = match access {
            Access::Read => None,
            Access::Write | Access::Create => self.share_lock()?,
        };
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match access {
            Access::Read => &mut options,
            Access::Write => options.write(true),
            Access::Create => options.write(true).create_new(true),
        };
        self.open_with(path, &options)
    }

    fn create_private(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let _lock = self.share_lock()?;
        let mut options = platform::private_file();
        options.read(true).write(true).create_new(true);
        self.open_with(path, &options)
    }

    fn create_like(&self, path: &Path, model: &Path) -> io::Result<Box<dyn DiskFile>> {
        let _lock = self.share_lock()?;
        let model = match fs::metadata(model) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => {
                return self.open(path, Access::Create);
            }
            model => model?,
        };
        // Private at first, or another user could open it before its mode is set.
        let mut options = platform::private_file();
        options.read(true).write(true).create_new(true);
        let file = retry_open(path, || options.open(path))?;
        platform::copy_access(&file, &model);
        Ok(Box::new(RealFile {
            file,
            path: path.into(),
            disk: self.clone(),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _lock = self.share_lock()?;
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let _lock = self.share_lock()?;
        // The target of a link may be a backup, or belong to another server.
        let target = fs::read_link(path);
        fs::remove_file(path)?;
        if let Ok(target) = target {
            let link = path.display();
            let target = target.display();
            tracing::info!(%link, %target, "removed a symbolic link and kept its target");
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        retry_open(dir, || self.fsync(&dir.into(), || platform::sync_dir(dir)))
    }

    fn free_space(&self, dir: &Path) -> io::Result<u64> {
        self.check_thread();
        let disk = platform::disk_space(dir)?;
        if disk.total == 0 {
            // ramfs and some FUSE file systems report no size. They are not full.
            return Ok(u64::MAX);
        }
        Ok(disk.free)
    }
}

/// Replaces `err` if `path` is a dangling symbolic link. Callers treat a missing file as one that
/// never existed, but the target of a link may be on a disk that is not mounted.
fn or_dangling(path: &Path, err: io::Error) -> io::Error {
    match fs::read_link(path) {
        Ok(target) if matches!(path.try_exists(), Ok(false)) => io::Error::new(
            io::ErrorKind::StaleNetworkFileHandle,
            format!(
                "it is a symbolic link to {}, which does not exist",
                target.display()
            ),
        ),
        _ => err,
    }
}

#[derive(Debug)]
struct RealFile {
    file: fs::File,
    path: Arc<Path>,
    disk: RealDisk,
}

impl DiskFile for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.disk.check_thread();
        let mut done = 0;
        while done < buf.len() {
            match platform::read_at(&self.file, &mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                Err(err) => return Err(err),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.check_thread();
        let _lock = self.disk.share_lock()?;
        platform::write_all_at(&self.file, bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.metadata().map(|metadata| metadata.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _lock = self.disk.share_lock()?;
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.fsync(&self.path, || self.file.sync_data())
    }

    fn drop_from_cache(&self, bytes: Range<u64>) {
        platform::drop_from_cache(&self.file, bytes);
    }
}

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
    pub(super) fn close(&self, err: &StorageError) {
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
    pub(super) fn open_to_sync(&self, path: &Path) -> Result<LatchedFile, StorageError> {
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

/// Writes a small file atomically: after a crash it has either its old content or `content`, and on
/// return `content` is durable. `temporary` must be in the same directory.
///
/// # Errors
///
/// Fails on an I/O error.
pub fn replace(disk: &dyn Disk, path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    replace_like(disk, path, temporary, content, None)
}

/// Like [`replace`], and gives the file the permissions and owner of `model`.
pub(crate) fn replace_like(
    disk: &dyn Disk,
    path: &Path,
    temporary: &Path,
    content: &[u8],
    model: Option<&Path>,
) -> io::Result<()> {
    match disk.remove(temporary) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err),
        _ => {}
    }
    let file = match model {
        Some(model) => disk.create_like(temporary, model)?,
        None => disk.open(temporary, Access::Create)?,
    };
    file.write_at(content, 0)?;
    file.sync()?;
    disk.rename(temporary, path)?;
    disk.sync_dir(directory(path))
}

/// Returns the content of a file, at most `limit` bytes of it; `None` if the file is missing.
///
/// # Errors
///
/// Fails on an I/O error.
pub fn read(disk: &dyn Disk, path: &Path, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, Access::Read) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let len = usize::try_from(file.size()?).unwrap_or(usize::MAX);
    let mut content = vec![0; len.min(limit)];
    let n = file.read_at(&mut content, 0)?;
    content.truncate(n);
    Ok(Some(content))
}

/// Returns the directory of a file; the current one for a bare name.
pub(crate) fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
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
    pub(super) fn redirty(&self) -> Result<(), StorageError> {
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
    pub(super) fn drop_from_cache(&self, bytes: Range<u64>) {
        self.file.drop_from_cache(bytes);
    }
}
