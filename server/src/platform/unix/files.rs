//! Files, directories and paths.
//!
//! On macOS, the standard library syncs with `F_FULLFSYNC`, which also flushes the drive's cache,
//! and `flock` accepts any vnode, including a directory (`sys_flock` in XNU).

use std::ffi::OsString;
use std::fs::{self, File, Metadata, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::process::geteuid;

use crate::platform::{FileId, LockMode};

impl FileId {
    /// Returns the id of a file or directory. Follows symbolic links.
    pub(crate) fn of(path: &Path) -> Option<FileId> {
        fs::metadata(path).ok().as_ref().map(FileId::in_metadata)
    }

    /// Returns the id of an open file.
    pub(crate) fn of_open(file: &File) -> Option<FileId> {
        file.metadata().ok().as_ref().map(FileId::in_metadata)
    }

    fn in_metadata(metadata: &Metadata) -> FileId {
        let device = metadata.dev();
        let inode = metadata.ino();
        FileId { device, inode }
    }
}

/// Reads at an offset, with one system call.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

/// Writes all of `bytes` at an offset.
pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Whether a file must be open for writing to be fsynced.
pub(crate) const SYNC_NEEDS_WRITE_ACCESS: bool = false;

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Returns the disk space of a file, which excludes its holes.
pub(crate) fn allocated_bytes(file: &Metadata) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    file.blocks() * BLOCK_BYTES
}

/// Returns options that create a file which only its owner can read.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Gives a private file the permissions and the owner of `model`, as far as this user can.
pub(crate) fn copy_access(file: &File, model: &Metadata) {
    // Only root can give a file away. A different group must not inherit the group's access.
    let _ = fchown(file, Some(model.uid()), None);
    let has_group = fchown(file, None, Some(model.gid())).is_ok();
    let mode = model.mode() & if has_group { 0o777 } else { 0o707 };
    // Some file systems have no modes. The file then stays private, or is like all others.
    let _ = file.set_permissions(Permissions::from_mode(mode));
}

/// If this process is root, gives a file to the owner of `model`.
pub(crate) fn copy_owner(file: &File, model: &Metadata) -> io::Result<()> {
    if geteuid().is_root() {
        fchown(file, Some(model.uid()), Some(model.gid()))?;
    }
    Ok(())
}

/// Returns the permission bits of a file, if the system has them.
pub(crate) fn mode(file: &Metadata) -> Option<u32> {
    Some(file.mode() & 0o777)
}

/// Returns true if another user owns the file, and the current one cannot both read and write it.
pub(crate) fn is_foreign(path: &Path) -> bool {
    let is_others = |file: Metadata| file.is_file() && file.uid() != geteuid().as_raw();
    fs::metadata(path).is_ok_and(is_others)
        && access(path, Access::READ_OK | Access::WRITE_OK).is_err()
}

/// Locks a file until it is closed. Other processes can still read it.
pub(crate) fn try_lock(file: &File, mode: LockMode) -> Result<(), TryLockError> {
    match mode {
        LockMode::Shared => file.try_lock_shared(),
        LockMode::Exclusive => file.try_lock(),
    }
}

/// An exclusive lock on a directory, released on drop or when the process exits.
#[derive(Debug)]
pub(crate) struct DirLock(File);

impl DirLock {
    /// Locks a directory without modifying it.
    pub(crate) fn try_acquire(path: &Path) -> Result<DirLock, TryLockError> {
        let dir = File::open(path).map_err(TryLockError::Error)?;
        dir.try_lock()?;
        Ok(DirLock(dir))
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing alone would leave the lock with a forked child that has not called `exec` yet.
        let _ = self.0.unlock();
    }
}

/// Converts the percent-decoded path of a `file:` URL.
pub(crate) fn path_in_url(bytes: Vec<u8>) -> Option<PathBuf> {
    Some(OsString::from_vec(bytes).into())
}

/// Returns true if a configured path has evidently lost its separators to the escapes of a
/// properties file.
pub(crate) fn has_lost_separators(_path: &str) -> bool {
    false
}
