//! Measures the data directories for metrics and admin commands.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use quorate_proto::Zxid;

use crate::blocking::assert_may_block;
use crate::pipeline::monitoring::disk_usage::DiskUsage;
use crate::platform;
use crate::storage::{FileKind, Storage, diverged, file_zxid};

/// Reads the directories. Blocks for as long as one of their volumes stalls.
pub(super) fn measure(storage: &Storage) -> DiskUsage {
    assert_may_block();
    let data = &storage.dirs().data;
    let log = &storage.dirs().log;
    let disks = [data, log].map(|dir| platform::disk_space(dir));
    DiskUsage {
        free: disks.into_iter().flatten().map(|disk| disk.free).min(),
        data_size: size(data),
        log_size: size(log),
        last_snapshot: last_snapshot(data),
        diverged_copies: diverged::copies(&storage.options().data_dir).len(),
        corrupt_logs: storage.corrupt_logs(),
    }
}

/// Returns the total size of all files in a directory, recursively.
fn size(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => size(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

fn last_snapshot(directory: &Path) -> Option<(Zxid, SystemTime)> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let snapshots = files.filter_map(|file| {
        let zxid = file_zxid(FileKind::Snapshot, file.file_name().to_str()?)?;
        Some((zxid, file.metadata().ok()?.modified().ok()?))
    });
    snapshots.max()
}
