//! Corruption that a running server finds in logs that it has written or recovered from.

use std::collections::BTreeSet;
use std::path::PathBuf;

use parking_lot::Mutex;
use quorate_proto::Zxid;

use crate::storage::files::Files;

/// A position in a log that holds neither a valid record nor padding.
#[derive(Debug)]
pub(super) struct InvalidRecord {
    pub(super) path: PathBuf,
    pub(super) offset: u64,
    /// False if an interrupted write could have left it.
    pub(super) is_corrupt: bool,
    /// The first valid record after it in the same file.
    pub(super) followed_by: Option<Zxid>,
}

/// The logs in which a corrupt record was found.
#[derive(Debug, Default)]
pub(in crate::storage) struct CorruptLogs(Mutex<BTreeSet<PathBuf>>);

impl CorruptLogs {
    /// Records a corrupt record, and logs the first of each file.
    pub(super) fn report(&self, record: &InvalidRecord) {
        if self.0.lock().insert(record.path.clone()) {
            tracing::error!(
                path = %record.path.display(),
                offset = record.offset,
                "corrupt record in the transaction log (invalid checksum or length); this server \
                 may fail to restart. Check its disk. Before you stop it, confirm that a quorum \
                 serves without it, and see \"Corrupt or missing files\" in the manual"
            );
        }
    }

    /// Returns how many of the logs still exist.
    pub(in crate::storage) fn count(&self, files: &Files) -> usize {
        let mut paths = self.0.lock();
        paths.retain(|path| files.has(path).unwrap_or(true));
        paths.len()
    }
}
