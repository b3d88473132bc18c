//! Storage errors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;
use thiserror::Error;

use super::cases::{Case, Finding};

/// An error from a storage operation.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum StorageError {
    /// An I/O error.
    #[error("cannot {operation} {}: {source}; {}", path.display(), advice(source))]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// An earlier write or fsync failed, and every operation has failed since.
    #[error("storage has stopped after an earlier error: {0}")]
    Stopped(Arc<StorageError>),
    /// Recovery rejected the files.
    #[error("{0}")]
    Refused(Box<Finding>),
    /// Another process uses a data directory.
    #[error("another process uses the data in {}: {user}; stop that process first", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
        /// A description of the process.
        user: String,
    },
    /// A snapshot is corrupt.
    #[error("snapshot {} is corrupt at offset {offset} of its content: {reason}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// Offset within the uncompressed content.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// A file has an invalid epoch or ensemble configuration.
    #[error("{}: {reason}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// The snapshot received from a leader is invalid.
    #[error(
        "invalid snapshot from the leader at offset {offset}: {reason}; it will be requested again"
    )]
    Received {
        /// Offset after the SNAP packet.
        offset: u64,
        /// A description of the problem.
        reason: String,
    },
    /// An appended transaction does not directly follow the last one.
    #[error(
        "cannot append transaction {next:#x} after {last:#x}: transactions are missing in \
         between; this is a bug, please report it"
    )]
    OutOfOrder {
        /// The last transaction in the log.
        last: Zxid,
        /// The rejected transaction.
        next: Zxid,
    },
}

impl StorageError {
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        StorageError::Io {
            operation,
            path: path.to_owned(),
            source: Arc::new(source),
        }
    }

    /// Returns the case for which recovery rejected the files, if that is the error.
    #[doc(hidden)]
    pub fn case(&self) -> Option<Case> {
        match self {
            StorageError::Refused(finding) => Some(finding.case),
            _ => None,
        }
    }
}

impl From<Finding> for StorageError {
    fn from(finding: Finding) -> Self {
        StorageError::Refused(Box::new(finding))
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        _ if crate::platform::is_out_of_descriptors(error) => {
            "raise the process's limit of open files (ulimit -n)"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free up space on that file system"
        }
        io::ErrorKind::PermissionDenied => "give the server's user write permission there",
        io::ErrorKind::ReadOnlyFilesystem => {
            "under systemd, add the directory to the unit's ReadWritePaths; otherwise check the \
             system log for disk errors, and remount that file system read-write"
        }
        io::ErrorKind::NotFound => "create it, or fix the path",
        io::ErrorKind::StaleNetworkFileHandle => {
            "mount the file system that holds it, or restore it"
        }
        io::ErrorKind::AlreadyExists => "move that file away",
        io::ErrorKind::IsADirectory => "specify a file, not a directory",
        _ => "check the system log for disk errors",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_file_system_and_missing_permission_get_different_advice() {
        let advice = |kind: io::ErrorKind| {
            StorageError::io("open", Path::new("/f"), kind.into()).to_string()
        };
        assert!(
            advice(io::ErrorKind::ReadOnlyFilesystem)
                .contains("remount that file system read-write")
        );
        assert!(advice(io::ErrorKind::PermissionDenied).contains("write permission"));
    }
}
