//! The names of a server's data files (spec: disk formats, section 1).

use std::io::ErrorKind::PermissionDenied;
use std::path::{Path, PathBuf};

use quorate_proto::Zxid;

use super::disk::{LatchedDisk, directory};
use super::error::StorageError;
use super::snapshot::Compression;

/// The subdirectory of `dataDir` and `dataLogDir`, named after the format version.
pub const VERSION_DIR: &str = "version-2";

/// The directory under `dataDir` for copies of replaced data.
pub const REPLACED_DIR: &str = "replaced";

/// The file under `dataDir` that holds the backup during an ensemble-wide restore. A server does
/// not start while it exists: it could form a quorum with members that still have the old data,
/// although others already have the new.
pub const RESTORING: &str = "restoring";

/// A marker file under `dataLogDir` that allows a server to create a new database where that is
/// otherwise forbidden.
pub const INITIALIZE: &str = "initialize";

/// The prefix of a snapshot that is being written. A suffix would not work, because Apache
/// ZooKeeper reads every file that starts with `snapshot.`.
pub(crate) const TEMPORARY_PREFIX: &str = "tmp-";
/// Suffix of Apache ZooKeeper's temporary files.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";

/// The kinds of files that are named after a zxid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// `log.HEX`
    Log,
    /// `snapshot.HEX`, `snapshot.HEX.gz`, `snapshot.HEX.snappy`
    Snapshot,
    /// `install.HEX`, with a snapshot's suffixes: a snapshot that replaces all other files.
    Install,
    /// `truncate.HEX`: an empty marker file. All later transactions must be removed.
    Truncate,
}

impl FileKind {
    fn prefix(self) -> &'static str {
        match self {
            FileKind::Log => "log.",
            FileKind::Snapshot => "snapshot.",
            FileKind::Install => "install.",
            FileKind::Truncate => "truncate.",
        }
    }
}

/// A log or a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataFile {
    /// Its path.
    pub path: PathBuf,
    /// For a log, its first transaction; for a snapshot, the last one that it is guaranteed to
    /// include.
    pub zxid: Zxid,
    /// Its length in bytes.
    pub len: u64,
}

/// Returns the name of a file. `suffix` is that of a snapshot's compression.
pub(crate) fn name(kind: FileKind, zxid: Zxid, suffix: &str) -> String {
    format!("{}{zxid:x}{suffix}", kind.prefix())
}

/// Returns the path of the snapshot `name` in `dir` while it is being written.
pub(super) fn temporary(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{TEMPORARY_PREFIX}{name}"))
}

/// Returns the zxid in `name` if it is the name of a file of that kind. Copies such as `log.5.bak`
/// are not.
pub fn parse(kind: FileKind, name: &str) -> Option<Zxid> {
    let rest = name.strip_prefix(kind.prefix())?;
    let hex = match kind {
        FileKind::Log | FileKind::Truncate => rest,
        FileKind::Snapshot | FileKind::Install => {
            rest.strip_suffix(Compression::of(rest).suffix())?
        }
    };
    // `from_str_radix` would accept a sign.
    hex.bytes().all(|b| b.is_ascii_hexdigit()).then_some(())?;
    i64::from_str_radix(hex, 16).ok().map(Zxid)
}

/// The directories that contain the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dirs {
    /// The directory of snapshots and epochs.
    pub data: PathBuf,
    /// The directory of logs; may be the same.
    pub log: PathBuf,
}

/// A server's disk and data directories.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) disk: LatchedDisk,
    pub(super) dirs: Dirs,
}

impl Files {
    /// Returns the snapshots, oldest first.
    pub(super) fn snapshots(&self) -> Result<Vec<DataFile>, StorageError> {
        scan(&self.disk, &self.dirs.data, FileKind::Snapshot)
    }

    /// Returns the logs, oldest first.
    pub(super) fn logs(&self) -> Result<Vec<DataFile>, StorageError> {
        scan(&self.disk, &self.dirs.log, FileKind::Log)
    }

    /// Returns the path of a file in the snapshot directory.
    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.dirs.data.join(name)
    }

    /// Returns true if there is a file with this path.
    pub(super) fn has(&self, path: &Path) -> Result<bool, StorageError> {
        match self.disk.read(path, 0) {
            // Root may have created a marker file that the server's user cannot read.
            Err(StorageError::Io { source, .. }) if source.kind() == PermissionDenied => {
                let entries = self.disk.list(directory(path))?;
                Ok(entries.iter().any(|entry| path.ends_with(&entry.name)))
            }
            content => Ok(content?.is_some()),
        }
    }

    /// Fsyncs all log records after `zxid`. A fuzzy snapshot with that name may include parts of
    /// them, and is inconsistent without the rest.
    pub(super) fn sync_logs_after(&self, zxid: Zxid) -> Result<(), StorageError> {
        let logs = self.logs()?;
        let newer = logs.partition_point(|log| log.zxid <= zxid);
        for log in &logs[newer.saturating_sub(1)..] {
            // A TRUNC or SNAP may have removed the log in the meantime.
            if self.has(&log.path)? {
                self.disk.open_to_sync(&log.path)?.sync()?;
            }
        }
        self.disk.sync_dir(&self.dirs.log)
    }

    /// Fsyncs both directories, the log directory first.
    pub(super) fn sync_dirs(&self) -> Result<(), StorageError> {
        self.disk.sync_dir(&self.dirs.log)?;
        if self.dirs.data != self.dirs.log {
            self.disk.sync_dir(&self.dirs.data)?;
        }
        Ok(())
    }
}

/// Returns the files of a kind in `dir`, oldest first.
///
/// # Errors
///
/// Fails on an I/O error, or if storage has stopped after an earlier one.
pub fn scan(disk: &LatchedDisk, dir: &Path, kind: FileKind) -> Result<Vec<DataFile>, StorageError> {
    let entries = disk.list(dir)?.into_iter();
    let files = entries.filter_map(|entry| {
        Some(DataFile {
            path: dir.join(&entry.name),
            zxid: parse(kind, &entry.name)?,
            len: entry.len,
        })
    });
    let mut files: Vec<_> = files.collect();
    files.sort_by(|a, b| (a.zxid, &a.path).cmp(&(b.zxid, &b.path)));
    Ok(files)
}

/// Returns true if an interrupted write left the file behind. Temporary epoch files do not count,
/// because recovery may need them (see [`super::epoch`]).
pub(crate) fn is_leftover(name: &str) -> bool {
    let java = name.starts_with("snapshot.") && name.ends_with(TEMPORARY_SUFFIX);
    java || name.strip_prefix(TEMPORARY_PREFIX).is_some_and(|name| {
        [FileKind::Snapshot, FileKind::Install]
            .iter()
            .any(|kind| name.starts_with(kind.prefix()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_encode_kind_and_zxid() {
        for (kind, name, zxid) in [
            (FileKind::Log, "log.1f", Some(0x1f)),
            (FileKind::Log, "log.200000001", Some(0x2_0000_0001)),
            (FileKind::Log, "log.", None),
            (FileKind::Log, "log.5.bak", None),
            (FileKind::Log, "log.+5", None),
            (FileKind::Log, "log.x", None),
            (FileKind::Log, "snapshot.5", None),
            (FileKind::Log, "log.8000000000000000", None),
            (FileKind::Snapshot, "snapshot.0", Some(0)),
            (FileKind::Snapshot, "snapshot.a2.gz", Some(0xa2)),
            (FileKind::Snapshot, "snapshot.a2.snappy", Some(0xa2)),
            (FileKind::Snapshot, "snapshot.5.tmp", None),
            (FileKind::Snapshot, "snapshot.5.gz.tmp", None),
            (FileKind::Snapshot, "tmp-snapshot.5", None),
            (FileKind::Snapshot, "log.5", None),
            (FileKind::Install, "install.a2.gz", Some(0xa2)),
            (FileKind::Truncate, "truncate.a2", Some(0xa2)),
            (FileKind::Truncate, "truncate.a2.gz", None),
        ] {
            assert_eq!(parse(kind, name), zxid.map(Zxid), "{name}");
        }
        assert!(is_leftover("tmp-snapshot.5.gz") && is_leftover("snapshot.5.tmp"));
        assert!(is_leftover("tmp-install.5"));
        assert!(!is_leftover("snapshot.5") && !is_leftover("currentEpoch.tmp"));
    }
}
