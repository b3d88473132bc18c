//! Files, directories and paths.
//!
//! The standard library opens every file with `FILE_SHARE_DELETE`, and renames with POSIX semantics
//! since Windows 10 1607. So an open file can be renamed, replaced, truncated and removed, as on
//! Unix. A new file inherits the access control list of its directory.

use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::os::windows::io::{AsRawHandle, HandleOrNull, OwnedHandle};
use std::path::{self, Component, Path, PathBuf};
use std::ptr;

use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_ALREADY_EXISTS, ERROR_INVALID_FUNCTION, ERROR_LOCK_VIOLATION,
    WIN32_ERROR,
};
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_FLAG_BACKUP_SEMANTICS, GetDiskFreeSpaceExW,
    GetFileInformationByHandle, LOCKFILE_EXCLUSIVE_LOCK, LOCKFILE_FAIL_IMMEDIATELY, LockFileEx,
};
use windows_sys::Win32::System::IO::OVERLAPPED;
use windows_sys::Win32::System::Threading::CreateMutexW;

use super::results::{check, join};
use crate::platform::{DiskSpace, FileId, LockMode};

fn is(error: &io::Error, code: WIN32_ERROR) -> bool {
    error.raw_os_error() == Some(code.cast_signed())
}

/// Returns options that can also open a directory ("CreateFileW", Directories).
fn file_or_dir() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
    options
}

impl FileId {
    pub(crate) fn of(path: &Path) -> Option<FileId> {
        FileId::of_open(&file_or_dir().access_mode(0).open(path).ok()?)
    }

    pub(crate) fn of_open(file: &File) -> Option<FileId> {
        let mut info = BY_HANDLE_FILE_INFORMATION::default();
        // SAFETY: `file` keeps the handle open, and `info` outlives the call.
        check(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut info) }).ok()?;
        Some(FileId {
            device: info.dwVolumeSerialNumber.into(),
            inode: join(info.nFileIndexHigh, info.nFileIndexLow),
        })
    }
}

/// Also moves the file's cursor, which no caller uses.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        match file.seek_write(&bytes[done..], offset + done as u64)? {
            0 => return Err(ErrorKind::WriteZero.into()),
            written => done += written,
        }
    }
    Ok(())
}

/// The handle must have the `GENERIC_WRITE` right ("FlushFileBuffers").
pub(crate) const SYNC_NEEDS_WRITE_ACCESS: bool = true;

/// A user may lack write access to a directory such as `C:\`, and not every file system can flush a
/// directory. Neither is a failure of the disk.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = file_or_dir().write(true).open(dir);
    match dir.and_then(|dir| dir.sync_all()) {
        Err(error) if is(&error, ERROR_ACCESS_DENIED) || is(&error, ERROR_INVALID_FUNCTION) => {
            Ok(())
        }
        synced => synced,
    }
}

pub(crate) fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    // A UNC path needs the trailing separator ("GetDiskFreeSpaceExW").
    let dir = path::absolute(path)?.join("");
    let dir: Vec<u16> = dir.as_os_str().encode_wide().chain([0]).collect();
    let mut free = 0;
    let mut total = 0;
    // SAFETY: `dir` ends with a NUL, the integers outlive the call, and the last one is optional.
    check(unsafe { GetDiskFreeSpaceExW(dir.as_ptr(), &mut free, &mut total, ptr::null_mut()) })?;
    Ok(DiskSpace {
        free,
        total,
        free_inodes: None,
    })
}

/// A file has no holes unless it is marked as sparse ("Sparse Files").
pub(crate) fn allocated_bytes(file: &Metadata) -> u64 {
    file.len()
}

pub(crate) fn drop_from_cache(_file: &File, _bytes: Range<u64>) {}

pub(crate) fn private_file() -> OpenOptions {
    OpenOptions::new()
}

pub(crate) fn copy_access(_file: &File, _model: &Metadata) {}

pub(crate) fn copy_owner(_file: &File, _model: &Metadata) -> io::Result<()> {
    Ok(())
}

pub(crate) fn mode(_file: &Metadata) -> Option<u32> {
    None
}

/// Processes that take no lock are not detected.
pub(crate) fn find_writer(_files: &[PathBuf]) -> Option<String> {
    None
}

/// Locks are mandatory, so `File::try_lock` would keep other processes from reading the file. This
/// locks a single byte far beyond its end, which "LockFileEx" allows.
pub(crate) fn try_lock(file: &File, mode: LockMode) -> Result<(), TryLockError> {
    let flags = match mode {
        LockMode::Shared => LOCKFILE_FAIL_IMMEDIATELY,
        LockMode::Exclusive => LOCKFILE_FAIL_IMMEDIATELY | LOCKFILE_EXCLUSIVE_LOCK,
    };
    let mut start = OVERLAPPED::default();
    start.Anonymous.Anonymous.OffsetHigh = 1;
    // SAFETY: `file` keeps the handle open. It is synchronous, so `start` outlives the operation.
    match check(unsafe { LockFileEx(file.as_raw_handle(), flags, 0, 1, 0, &mut start) }) {
        Err(error) if is(&error, ERROR_LOCK_VIOLATION) => Err(TryLockError::WouldBlock),
        locked => locked.map_err(TryLockError::Error),
    }
}

/// A directory cannot be locked. The lock is the existence of a kernel object that is named after
/// it, and that the system destroys with its last handle ("CreateMutexW"). So it excludes only the
/// processes of this host.
#[derive(Debug)]
pub(crate) struct DirLock {
    _object: OwnedHandle,
}

impl DirLock {
    pub(crate) fn try_acquire(path: &Path) -> Result<DirLock, TryLockError> {
        let missing = || TryLockError::Error(ErrorKind::NotFound.into());
        let FileId { device, inode } = FileId::of(path).ok_or_else(missing)?;
        let name = format!("Global\\quorate-{device:x}-{inode:x}\0");
        let name: Vec<u16> = name.encode_utf16().collect();
        // SAFETY: `name` ends with a NUL, and the result is null or a handle that nothing else owns.
        let object =
            unsafe { HandleOrNull::from_raw_handle(CreateMutexW(ptr::null(), 0, name.as_ptr())) };
        let error = io::Error::last_os_error();
        match OwnedHandle::try_from(object) {
            Ok(_) if is(&error, ERROR_ALREADY_EXISTS) => Err(TryLockError::WouldBlock),
            Ok(_object) => Ok(DirLock { _object }),
            // The object exists, and belongs to another user.
            Err(_) if is(&error, ERROR_ACCESS_DENIED) => Err(TryLockError::WouldBlock),
            Err(_) => Err(TryLockError::Error(error)),
        }
    }
}

/// A slash precedes the drive letter, as in `file:///C:/conf` (RFC 8089, appendix E.2).
pub(crate) fn path_in_url(bytes: Vec<u8>) -> Option<PathBuf> {
    let path = String::from_utf8(bytes).ok()?;
    match path.as_bytes() {
        [b'/', drive, b':', ..] if drive.is_ascii_alphabetic() => Some(path[1..].into()),
        _ => Some(path.into()),
    }
}

/// `C:\data` becomes `C:data`, which is relative to the current directory of that drive, and `\t`
/// becomes a character that no file name may contain ("Naming Files, Paths, and Namespaces").
pub(crate) fn has_lost_separators(path: &str) -> bool {
    let has_drive = matches!(
        Path::new(path).components().next(),
        Some(Component::Prefix(_))
    );
    has_drive && !Path::new(path).has_root() || path.contains(|c: char| c.is_ascii_control())
}
