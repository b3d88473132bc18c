//! What storage needs from a file system.

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::path::Path;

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

/// Returns the directory of a file; the current one for a bare name.
pub(crate) fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}
