//! A host's disk as one process sees it: with that process's permissions, and until it crashes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_server::storage::disk::{Access, DirEntry, Disk, DiskFile};
use quorate_server::storage::mem_disk::MemDisk;

use super::zoo_cfg;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct ProcessDisk {
    pub(super) disk: MemDisk,
    pub(super) is_config_writable: bool,
    pub(super) crash_point: CrashPoint,
}

impl ProcessDisk {
    fn admit_change(&self, path: &Path) -> io::Result<()> {
        if !self.is_config_writable && path.starts_with(zoo_cfg::DIR) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.crash_point.count()
    }
}

impl Disk for ProcessDisk {
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        if access != Access::Read {
            self.admit_change(path)?;
        }
        Ok(Box::new(ProcessFile {
            file: self.disk.open(path, access)?,
            crash_point: self.crash_point.clone(),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.admit_change(to)?;
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.admit_change(path)?;
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.crash_point.count()?;
        self.disk.sync_dir(dir)
    }

    fn free_space(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_space(dir)
    }
}

#[derive(Debug)]
struct ProcessFile {
    file: Box<dyn DiskFile>,
    crash_point: CrashPoint,
}

impl DiskFile for ProcessFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.crash_point.count()?;
        self.file.write_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.crash_point.count()?;
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.crash_point.count()?;
        self.file.sync()
    }
}

/// The number of file operations after which a process crashes. Reads do not count.
#[derive(Debug, Clone)]
pub struct CrashPoint(Arc<AtomicU64>);

impl CrashPoint {
    pub(super) fn never() -> Self {
        CrashPoint(Arc::new(AtomicU64::new(u64::MAX)))
    }

    pub(super) fn set(&self, operations: u64) {
        self.0.store(operations, Relaxed);
    }

    pub(super) fn clear(&self) {
        self.set(u64::MAX);
    }

    pub(super) fn is_reached(&self) -> bool {
        self.0.load(Relaxed) == 0
    }

    /// Counts an operation, or fails if the process has crashed.
    fn count(&self) -> io::Result<()> {
        if self.is_reached() {
            return Err(io::Error::other("simulated crash"));
        }
        self.0.fetch_sub(1, Relaxed);
        Ok(())
    }
}
