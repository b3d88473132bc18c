//! Backups: snapshots outside the directories that recovery reads. A failure here does not affect
//! the live data.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;

use super::REPLACED_DIR;
use super::disk::{Disk, LatchedDisk};
use super::epoch::LAST_EPOCH;
use super::error::StorageError;
use super::files::{self, FileKind, Files};
use super::snapshot::{self, Compression, SnapshotTail, StillTree};
use crate::tree::{Loader, Tree};

/// The size of the copy buffer.
const COPIED_BYTES: usize = 256 << 10;

/// Reads a snapshot from a file of any name.
///
/// # Errors
///
/// Fails if the file is corrupt, is not a snapshot, or is from the highest possible epoch. Unless
/// `force` is true, also fails if it is known to be a fuzzy snapshot.
pub fn read(path: &Path, force: bool) -> Result<Loader, StorageError> {
    let (mut loader, tail) = snapshot::load(&LatchedDisk::real(), path)?;
    if !force && needs_log(path, &tail, &loader) {
        return Err(StorageError::Content {
            path: path.to_owned(),
            reason:
                "this is a fuzzy snapshot: it was written while transactions were applied, and \
                 is inconsistent without its transaction log. Put it and that log into an empty \
                 data directory and run `quorate-server backup`, or restore it as it is with \
                 `quorate-server restore --force`"
                    .to_owned(),
        });
    }
    // The last transactions may have changed no znode, or the epoch may have had none yet.
    let ends = [
        begin(path),
        tail.last_zxid,
        tail.digest.map(|(zxid, _)| zxid),
    ];
    ends.into_iter()
        .flatten()
        .for_each(|end| loader.reached(end));
    if loader.newest().epoch() >= LAST_EPOCH {
        return Err(StorageError::Snapshot {
            path: path.to_owned(),
            offset: 0,
            reason: format!(
                "its last transaction {:#x} leaves no higher epoch",
                loader.newest()
            ),
        });
    }
    Ok(loader)
}

/// Returns true if the snapshot is known to be fuzzy.
fn needs_log(path: &Path, tail: &SnapshotTail, znodes: &Loader) -> bool {
    match tail.comparable_digest() {
        Some((_, digest)) => digest != znodes.digest(),
        None => begin(path).is_some_and(|begin| tail.last_zxid > Some(begin)),
    }
}

/// Returns the zxid in a snapshot's file name, unless the file was renamed.
fn begin(path: &Path) -> Option<Zxid> {
    let name = path.file_name()?.to_str()?;
    files::parse(FileKind::Snapshot, name)
}

/// Writes a snapshot of `tree` to a directory, creating it if needed. Returns the file's path.
///
/// # Errors
///
/// Fails on an I/O error. A temporary file may then remain, because `disk` has stopped.
pub fn write(disk: &LatchedDisk, directory: &Path, tree: &Tree) -> Result<PathBuf, StorageError> {
    disk.create_dir(directory)?;
    let written = snapshot::write(
        disk,
        directory,
        FileKind::Snapshot,
        Compression::None,
        &mut StillTree::new(tree),
    )?;
    let path = written.map(|written| written.publish(disk)).transpose()?;
    // Only a stopping server abandons a snapshot.
    Ok(path.map_or_else(|| directory.to_owned(), |written| written.path))
}

/// Like [`write()`], and removes the temporary file after a failure.
pub(crate) fn save(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    tree: &Tree,
) -> Result<PathBuf, StorageError> {
    let latched = || LatchedDisk::new(Arc::clone(disk));
    write(&latched(), directory, tree).inspect_err(|_| {
        let name = files::name(FileKind::Snapshot, tree.last_zxid(), "");
        let _ = latched().remove(&files::temporary(directory, &name));
    })
}

/// Copies the snapshots and logs verbatim to a directory, creating it if needed. After a failure,
/// it removes the copies that it has made from a disk that `unlatched` returns.
pub(super) fn copy(
    files: &Files,
    directory: &Path,
    unlatched: impl Fn() -> LatchedDisk,
) -> Result<(), StorageError> {
    files.disk.create_dir(directory)?;
    let mut copies = Vec::new();
    let mut copy_all = || {
        for file in files.snapshots()?.iter().chain(&files.logs()?) {
            let copy = directory.join(file.path.file_name().unwrap_or_default());
            files.disk.remove(&copy)?;
            copies.push(copy.clone());
            copy_file(&files.disk, &file.path, &copy)?;
        }
        files.disk.sync_dir(directory)
    };
    copy_all().inspect_err(|_| {
        for copy in &copies {
            let _ = unlatched().remove(copy);
        }
    })
}

/// Durably copies a file to [`REPLACED_DIR`] under `data_dir`, without overwriting earlier copies.
/// Returns the path of the copy.
pub(super) fn keep(
    disk: &LatchedDisk,
    path: &Path,
    data_dir: &Path,
) -> Result<PathBuf, StorageError> {
    let directory = data_dir.join(REPLACED_DIR);
    disk.create_dir(&directory)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut copy = directory.join(&*name);
    let mut earlier = 0;
    while disk.read(&copy, 0)?.is_some() {
        earlier += 1;
        copy = directory.join(format!("{name}.{earlier}"));
    }
    copy_file(disk, path, &copy)?;
    disk.sync_dir(&directory)?;
    Ok(copy)
}

/// Copies a file to a new one, whose name is durable once its directory is fsynced.
fn copy_file(disk: &LatchedDisk, path: &Path, copy: &Path) -> Result<(), StorageError> {
    let from = disk.open(path)?;
    let to = disk.create(copy)?;
    let mut block = vec![0; COPIED_BYTES];
    let mut offset = 0;
    loop {
        let length = from.read_at(&mut block, offset)?;
        if length == 0 {
            break;
        }
        // Keep the copy sparse: most of a log can be padding.
        if block[..length].iter().any(|byte| *byte != 0) {
            to.write_at(&block[..length], offset)?;
        }
        offset += length as u64;
    }
    to.set_len(offset)?;
    to.sync()
}
