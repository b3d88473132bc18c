//! Finds another process that has a data file open for writing.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fmt, io, process};

use super::processes::pids;
use crate::platform::FileId;

/// A process that has `file` open for writing.
#[derive(Debug)]
struct Writer<'a> {
    /// `None` if it belongs to another user or PID namespace.
    pid: Option<u32>,
    file: &'a Path,
}

impl fmt::Display for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pid {
            Some(pid) => write!(f, "process {pid}")?,
            None => f.write_str("a process of another user or container")?,
        }
        let name = self.file.file_name().unwrap_or_default().display();
        write!(f, " has {name} open for writing")
    }
}

/// Describes a process other than this one that has one of `files` open for writing.
pub(crate) fn find_writer(files: &[PathBuf]) -> Option<String> {
    find(files).as_ref().map(Writer::to_string)
}

fn find(files: &[PathBuf]) -> Option<Writer<'_>> {
    let probed = files.iter().map(|path| (path, has_writer(path)));
    let suspects = probed.filter(|(_, has_writer)| *has_writer != Some(false));
    let suspects: Vec<Suspect<'_>> = suspects.filter_map(Suspect::new).collect();
    if suspects.is_empty() {
        return None;
    }
    let mut others = pids().filter(|pid| *pid != process::id());
    let visible = others.find_map(|pid| {
        let file = written_by(pid, &suspects)?;
        Some(Writer {
            pid: Some(pid),
            file,
        })
    });
    visible.or_else(|| {
        let file = suspects.iter().find(|file| file.has_writer)?.path;
        // An embedded server that was just dropped may still be closing its log.
        let is_own = written_by(process::id(), &suspects).is_some();
        (!is_own && has_writer(file) == Some(true)).then_some(Writer { pid: None, file })
    })
}

/// A file that may have a writer.
struct Suspect<'a> {
    path: &'a Path,
    /// Its name after symbolic links are resolved.
    name: OsString,
    id: FileId,
    /// The kernel has confirmed that there is a writer.
    has_writer: bool,
}

impl<'a> Suspect<'a> {
    fn new((path, has_writer): (&'a PathBuf, Option<bool>)) -> Option<Self> {
        Some(Suspect {
            path,
            name: path.canonicalize().ok()?.file_name()?.to_owned(),
            id: FileId::of(path)?,
            has_writer: has_writer == Some(true),
        })
    }
}

/// Returns one of `files` that process `pid` has open for writing, if its descriptors are readable.
fn written_by<'a>(pid: u32, files: &[Suspect<'a>]) -> Option<&'a Path> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    descriptors.flatten().find_map(|descriptor| {
        let link = descriptor.path();
        // Names are compared first: `stat` on an unrelated file can hang on a dead network mount.
        let target = fs::read_link(&link).ok()?;
        let name = target.file_name()?;
        let file = files.iter().find(|file| file.name == name)?;
        // The permissions of the link reflect the access mode of the descriptor.
        let is_writable = descriptor.metadata().ok()?.permissions().mode() & 0o200 != 0;
        (is_writable && FileId::of(&link) == Some(file.id)).then_some(file.path)
    })
}

/// Returns whether any process on this host has the file open for writing, or `None` if the kernel
/// cannot be queried. The kernel refuses a read lease on such a file, whichever user or container
/// the writer belongs to.
fn has_writer(path: &Path) -> Option<bool> {
    /// Magic numbers of ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs. Network file systems also
    /// refuse a lease for other reasons.
    const LOCAL_FILE_SYSTEMS: [u32; 7] = [
        0xef53,
        0x5846_5342,
        0x9123_683e,
        0x2fc1_2fc1,
        0xf2f5_2010,
        0x0102_1994,
        0x794c_7630,
    ];
    /// From `asm-generic/fcntl.h`; the `libc` crate does not export it for all targets.
    const F_SETSIG: libc::c_int = 10;

    let file = File::open(path).ok()?;
    if !LOCAL_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(&file).ok()?.f_type as u32)) {
        return None;
    }
    let fcntl = |command, argument: libc::c_int| {
        #[allow(unsafe_code, reason = "there is no safe interface to leases")]
        // SAFETY: `file` keeps the descriptor open, and each command below takes an integer.
        match unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    };
    // A writer that opens the file during the lease raises a signal here. The default, SIGIO, would
    // terminate this process; SIGURG is ignored.
    fcntl(F_SETSIG, libc::SIGURG).ok()?;
    match fcntl(libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => fcntl(libc::F_SETLEASE, libc::F_UNLCK).ok().map(|()| false),
        Err(error) => (error.kind() == io::ErrorKind::WouldBlock).then_some(true),
    }
}
