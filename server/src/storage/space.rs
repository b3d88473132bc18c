//! Keeps the disk from filling up with log (spec: disk formats, section 11).
//!
//! Only a snapshot makes a log purgeable, and it needs space itself. So snapshots become more
//! frequent as the space shrinks, and a purge on a nearly full disk retains fewer of them.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use super::purge::{MIN_RETAINED, Purged};
use super::{Case, DataFile, Storage, StorageError};
use crate::platform::{self, FileId};
use crate::tree::Tree;

/// The range of bytes that are logged between two queries of the free space.
const MIN_CHECK_INTERVAL: u64 = 64 << 10;
const MAX_CHECK_INTERVAL: u64 = 16 << 20;

/// Returns the approximate size of an uncompressed snapshot.
pub(crate) fn estimated_size(tree: &Tree) -> u64 {
    const BYTES_PER_STAT: u64 = 80;
    tree.size() + tree.len() as u64 * BYTES_PER_STAT
}

/// Decides when the free space calls for an early snapshot.
#[derive(Debug, Default)]
pub(crate) struct SpaceTrigger {
    /// The values of [`Storage::logged_bytes`] at the last snapshot, and for the next check.
    last_snapshot: u64,
    next_check: u64,
}

impl SpaceTrigger {
    /// Returns true if the log since the last snapshot exceeds half of the free space, and a
    /// snapshot of `snapshot_size` bytes both fits and is worth its space.
    pub(crate) fn is_due(
        &mut self,
        storage: &Storage,
        snapshot_size: impl FnOnce() -> u64,
    ) -> bool {
        let logged = storage.logged_bytes.load(Relaxed);
        if logged < self.next_check {
            return false;
        }
        let free = storage.free_space().unwrap_or(u64::MAX);
        self.next_check = logged + (free / 64).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL);
        let log = logged - self.last_snapshot;
        if log <= free / 2 {
            return false;
        }
        let size = snapshot_size();
        let files = &storage.files;
        let room = files.disk.free_space(&files.dirs.data).unwrap_or(0);
        log >= size / 2 && room > with_margin(size)
    }

    /// Records that a snapshot has begun, for any reason.
    pub(crate) fn reset(&mut self, storage: &Storage) {
        self.last_snapshot = storage.logged_bytes.load(Relaxed);
    }
}

fn with_margin(size: u64) -> u64 {
    size + size / 4
}

/// How urgently space is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    None,
    /// The files take more space than is left.
    Filling,
    /// The disk may be full before the next snapshot is complete.
    Critical,
}

impl Storage {
    /// Compares the free space with the size of the files.
    pub(crate) fn pressure(&self) -> Result<Pressure, StorageError> {
        let files = &self.files;
        let dirs = self.dirs();
        let snapshots = files.snapshots()?;
        let logs = files.logs()?;
        let newest = snapshots.last().map_or(0, |snapshot| snapshot.len);
        let snapshots = allocated(&snapshots);
        let logs = allocated(&logs);
        let device = |dir: &Path| FileId::of(dir).map(|dir| dir.device);
        let of_disk = |dir, used: u64, needed: u64| {
            Ok(match files.disk.free_space(dir)? {
                free if free < needed => Pressure::Critical,
                free if free < used => Pressure::Filling,
                _ => Pressure::None,
            })
        };
        if device(&dirs.data) == device(&dirs.log) {
            let used = snapshots + logs;
            return of_disk(&dirs.log, used, (used / 4).max(2 * newest));
        }
        let of_snapshots = of_disk(&dirs.data, snapshots, with_margin(newest))?;
        Ok(of_snapshots.max(of_disk(&dirs.log, logs, logs / 4)?))
    }

    /// Returns true if an optional snapshot of `size` bytes leaves room for the next regular one.
    pub(crate) fn can_spare(&self, size: u64) -> bool {
        let free = self.files.disk.free_space(&self.files.dirs.data);
        free.is_ok_and(|free| free > 2 * with_margin(size))
    }

    /// Returns true if recovery may lack the space for its writes, and a purge before it is safe:
    /// the files are intact, and no unfinished truncation needs an older snapshot. Removes temporary
    /// files first, so that they do not displace snapshots.
    pub(crate) fn prepare_early_purge(&self) -> bool {
        matches!(self.pressure(), Ok(Pressure::Critical))
            && self.inspect().is_ok_and(|report| {
                let mut findings = report.findings.iter();
                findings.all(|finding| match finding.case {
                    Case::RewriteUnfinished => false,
                    Case::Leftover => self.files.disk.remove(&finding.path).is_ok(),
                    _ => true,
                })
            })
    }

    /// Like [`Storage::purge`], but while the pressure is [critical](Pressure::Critical), retains
    /// fewer snapshots, down to one. Also returns their number if that removed more files.
    pub(crate) fn make_room(&self, retain: usize) -> Result<(Purged, Option<usize>), StorageError> {
        let mut purged = self.purge(retain)?;
        let mut reduced = None;
        let mut retain = retain.max(MIN_RETAINED);
        while retain > 1 && self.pressure()? == Pressure::Critical {
            retain = retain * 2 / 3;
            let more = self.purge_to(retain)?;
            if !more.removed.is_empty() {
                reduced = Some(retain);
            }
            purged.removed.extend(more.removed);
            purged.bytes += more.bytes;
        }
        Ok((purged, reduced))
    }
}

/// Returns the disk space of the files, which excludes the sparse padding of logs.
fn allocated(files: &[DataFile]) -> u64 {
    let found = files.iter().map(|file| fs::symlink_metadata(&file.path));
    found
        .flatten()
        .map(|file| platform::allocated_bytes(&file))
        .sum()
}
