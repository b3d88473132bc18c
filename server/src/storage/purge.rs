//! Purges the snapshots and logs that recovery no longer needs (spec: disk formats, section 11).

use std::path::PathBuf;

use quorate_proto::Zxid;

use super::error::StorageError;
use super::files::{DataFile, Files};
use super::snapshot;

/// The minimum number of snapshots kept, regardless of the settings, unless the disk is nearly full.
pub const MIN_RETAINED: usize = 3;

/// The result of a purge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Purged {
    /// The removed files, oldest first, snapshots before logs.
    pub removed: Vec<PathBuf>,
    /// Their length in bytes.
    pub bytes: u64,
}

/// Returns the oldest of the newest `retain` snapshots; `None` if there are fewer, or if nothing is
/// older. Only valid snapshots count, so each is read completely, which may be slow.
pub(super) fn oldest_retained(files: &Files, retain: usize) -> Result<Option<Zxid>, StorageError> {
    let mut missing = retain;
    let snapshots = files.snapshots()?;
    // Before reading any snapshot, check the best case, in which all are valid. A corrupt snapshot
    // only makes the purge keep more files, so if the best case removes nothing, no case does.
    let Some(best) = snapshots.len().checked_sub(missing) else {
        return Ok(None);
    };
    if Unneeded::beside(files, snapshots[best].zxid, retain)?.is_empty() {
        return Ok(None);
    }
    for file in snapshots.iter().rev() {
        match snapshot::read(&files.disk, &file.path, &mut ()) {
            Ok(_) => missing -= 1,
            Err(err @ StorageError::Snapshot { .. }) => {
                tracing::warn!(%err, "purge is skipping a corrupt snapshot");
            }
            Err(err) => return Err(err),
        }
        if missing == 0 {
            return Ok(Some(file.zxid));
        }
    }
    Ok(None)
}

/// Removes the snapshots that followed a start, apart from the newest [`MIN_RETAINED`] snapshots and
/// the oldest one, so that a crash loop does not fill the disk. All logs stay, and so every
/// earlier state can still be recovered.
pub(super) fn earlier_starts(files: &Files) -> Result<(), StorageError> {
    let snapshots = files.snapshots()?;
    for file in snapshots.iter().skip(1).rev().skip(MIN_RETAINED) {
        if snapshot::follows_start(&files.disk, &file.path) {
            files.disk.remove(&file.path)?;
            tracing::info!(path = %file.path.display(), "removed the snapshot of an earlier start");
        }
    }
    Ok(())
}

/// The files that recovery no longer needs, oldest first.
struct Unneeded {
    snapshots: Vec<DataFile>,
    logs: Vec<DataFile>,
}

impl Unneeded {
    /// Finds the files older than the snapshot `oldest`, except logs that recovery from it may
    /// need.
    fn beside(files: &Files, oldest: Zxid, retain: usize) -> Result<Self, StorageError> {
        let mut snapshots = files.snapshots()?;
        let mut logs = files.logs()?;
        snapshots.retain(|file| file.zxid < oldest);
        // The transactions right after the oldest snapshot may be in the last log named before it.
        // Apache ZooKeeper keeps that log even if the next one begins right after the snapshot, and
        // so does a normal purge.
        let next = oldest.next().filter(|_| retain < MIN_RETAINED);
        let needed = logs.partition_point(|log| log.zxid <= next.unwrap_or(oldest));
        logs.truncate(needed.saturating_sub(1));
        logs.retain(|file| file.zxid < oldest);
        Ok(Unneeded { snapshots, logs })
    }

    fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.logs.is_empty()
    }
}

/// Removes the files older than the snapshot `oldest`, except logs that recovery from it may need.
pub(super) fn purge(files: &Files, oldest: Zxid, retain: usize) -> Result<Purged, StorageError> {
    let Files { disk, dirs } = files;
    let mut purged = Purged::default();
    let mut remove = |file: &DataFile| -> Result<(), StorageError> {
        disk.remove(&file.path)?;
        tracing::info!(path = %file.path.display(), "purged");
        purged.removed.push(file.path.clone());
        purged.bytes += file.len;
        Ok(())
    };
    let unneeded = Unneeded::beside(files, oldest, retain)?;
    for file in &unneeded.snapshots {
        remove(file)?;
    }
    if !unneeded.snapshots.is_empty() {
        // A snapshot must not reappear after a crash without the log that follows it.
        disk.sync_dir(&dirs.data)?;
    }
    for file in &unneeded.logs {
        remove(file)?;
        // Remove durably, oldest first: if a crash brought back a log but not the next one, there
        // would be a gap, which no zxid reveals at the end of an epoch.
        disk.sync_dir(&dirs.log)?;
    }
    Ok(purged)
}
