//! Disks that skip operations: injected bugs that the simulator's checks must detect.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use clap::ValueEnum;
use quorate_server::storage::disk::{Access, DirEntry, Disk, DiskFile};
use quorate_server::storage::mem_disk::MemDisk;

/// The operation that a disk skips.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Flaw {
    /// Files are never fsynced.
    FilesUnsynced,
    /// Directories are never fsynced, so new names can be lost.
    NamesUnsynced,
    /// Snapshots are never removed.
    StaleSnapshots,
    /// Logs are never removed.
    StaleLogs,
    /// Logs are never truncated.
    UncutLogs,
    /// Epochs are written to a temporary file that is never renamed.
    LostEpochs,
    /// The marker of a pending log truncation is not fsynced.
    MarksUnsynced,
    /// Data that a file already shows is not written again, even if its fsync has failed.
    CacheTrusted,
}

/// A disk with a flaw.
#[derive(Debug)]
pub struct FlawedDisk {
    disk: MemDisk,
    flaw: Flaw,
    /// A marker was created, so the next directory fsync is skipped.
    marked: AtomicBool,
}

impl FlawedDisk {
    /// Wraps a disk with a flaw, if there is one.
    pub fn put(disk: &MemDisk, flaw: Option<Flaw>) -> Arc<dyn Disk> {
        let disk = disk.clone();
        match flaw {
            None => Arc::new(disk),
            Some(flaw) => Arc::new(FlawedDisk {
                disk,
                flaw,
                marked: AtomicBool::new(false),
            }),
        }
    }
}

impl Disk for FlawedDisk {
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        let (file, flaw) = (self.disk.open(path, access)?, self.flaw);
        if matches!(access, Access::Create) && path.to_string_lossy().contains("/truncate.") {
            self.marked.store(true, Relaxed);
        }
        Ok(Box::new(FlawedFile { file, flaw }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match self.flaw {
            Flaw::LostEpochs if to.to_string_lossy().ends_with("Epoch") => Ok(()),
            _ => self.disk.rename(from, to),
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        match self.flaw {
            Flaw::StaleSnapshots if name.starts_with("snapshot.") => Ok(()),
            Flaw::StaleLogs if name.starts_with("log.") => Ok(()),
            _ => self.disk.remove(path),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match self.flaw {
            Flaw::NamesUnsynced => Ok(()),
            Flaw::MarksUnsynced if self.marked.swap(false, Relaxed) => Ok(()),
            _ => self.disk.sync_dir(dir),
        }
    }

    fn free_space(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_space(dir)
    }
}

#[derive(Debug)]
struct FlawedFile {
    file: Box<dyn DiskFile>,
    flaw: Flaw,
}

impl DiskFile for FlawedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.flaw == Flaw::CacheTrusted {
            let mut cached = vec![0; bytes.len()];
            if self.file.read_at(&mut cached, offset)? == bytes.len() && cached == bytes {
                return Ok(());
            }
        }
        self.file.write_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let cuts = self.file.size()? > len;
        match self.flaw {
            Flaw::UncutLogs if cuts => Ok(()),
            _ => self.file.set_len(len),
        }
    }

    fn sync(&self) -> io::Result<()> {
        match self.flaw {
            Flaw::FilesUnsynced => Ok(()),
            _ => self.file.sync(),
        }
    }
}
