//! The command line, the directories and the open files of a process.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::platform::{FileId, User};

/// Returns the ids of all visible processes.
pub(crate) fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns the argument vector of process `pid`. Empty if it cannot be read.
pub(crate) fn arguments(pid: u32) -> Vec<OsString> {
    let raw = fs::read(proc_path(pid, "cmdline")).unwrap_or_default();
    let arguments = raw.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    arguments
        .map(|word| OsStr::from_bytes(word).into())
        .collect()
}

/// Returns the `NAME=VALUE` entries that process `pid` started with.
pub(crate) fn environment(pid: u32) -> io::Result<Vec<String>> {
    let raw = fs::read(proc_path(pid, "environ"))?;
    Ok(String::from_utf8_lossy(&raw)
        .split('\0')
        .map(str::to_owned)
        .collect())
}

/// Returns true if process `pid` is a JVM. Unlike [`arguments`], this never blocks on the memory map
/// of that process.
pub(crate) fn is_java(pid: u32) -> bool {
    fs::read(proc_path(pid, "comm")).is_ok_and(|name| name == b"java\n")
}

/// Returns the working directory of process `pid`.
pub(crate) fn working_directory(pid: u32) -> Option<PathBuf> {
    fs::read_link(proc_path(pid, "cwd")).ok()
}

/// Returns the path by which this process reaches what process `pid` calls `path`.
pub(crate) fn resolve(pid: u32, path: &Path) -> Option<PathBuf> {
    let root = proc_path(pid, "root");
    Some(match path.strip_prefix("/") {
        Ok(below_root) if root.exists() => root.join(below_root),
        // The root of another user's process is not accessible. Assume that it is ours.
        Ok(_) => path.to_owned(),
        Err(_) => proc_path(pid, "cwd").join(path),
    })
}

/// Returns true if process `pid` has the file open for writing. Fails with
/// [`io::ErrorKind::NotFound`] if there is no such process, and otherwise if it cannot be inspected.
pub(crate) fn has_open_for_writing(pid: u32, file: FileId) -> io::Result<bool> {
    has_descriptor(pid, |link| {
        // This fails if the descriptors may not be inspected, unlike the comparison.
        fs::read_link(link)?;
        // The permissions of the link are the access mode of the descriptor.
        Ok(FileId::of(link) == Some(file) && fs::symlink_metadata(link)?.mode() & 0o200 != 0)
    })
}

/// Returns false if the system lists the file locks, and process `pid` has none on this file. Every
/// user can read that list, which omits the processes of other pid namespaces.
pub(crate) fn may_hold_lock(pid: u32, file: FileId) -> bool {
    let Ok(locks) = fs::read_to_string("/proc/locks") else {
        return true;
    };
    // A line is `1: FLOCK ADVISORY WRITE PID MAJOR:MINOR:INODE 0 EOF`. On some file systems, its
    // device differs from that of `stat`.
    let (pid, inode) = (pid.to_string(), format!(":{}", file.inode));
    locks.lines().any(|line| {
        let mut fields = line.split_whitespace().skip(3);
        fields.next() == Some("WRITE")
            && fields.next() == Some(&pid)
            && fields.next().is_some_and(|id| id.ends_with(&inode))
    })
}

/// Returns true if the link to one of the descriptors of process `pid` satisfies `matches`.
pub(super) fn has_descriptor(
    pid: u32,
    matches: impl Fn(&Path) -> io::Result<bool> + Sync,
) -> io::Result<bool> {
    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let search = || {
        for entry in fs::read_dir(proc_path(pid, "fd"))?.flatten() {
            match matches(&entry.path()) {
                Ok(true) => return Ok(true),
                Err(error) if is_denied(&error) => return Err(error),
                // The process may have closed the descriptor.
                _ => {}
            }
        }
        Ok(false)
    };
    match search() {
        // In a container, root usually lacks `CAP_SYS_PTRACE`, which the process's own user does
        // not need.
        Err(error) if is_denied(&error) => {
            let process = fs::metadata(proc_path(pid, ""))?;
            let user = User::with_ids(process.uid(), process.gid()).ok_or(error)?;
            user.run(search)?
        }
        found => found,
    }
}

pub(super) fn proc_path(pid: u32, file: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/{file}"))
}
