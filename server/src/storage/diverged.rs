//! The list of the copies in [`REPLACED_DIR`] that hold data which a leader's history lacked.
//!
//! Restores and repairs leave copies there too, but those need no attention. The list outlives the
//! log line, so that `doctor` and `check` report a copy until the operator has removed it.

use std::path::{Path, PathBuf};

use super::disk::LatchedDisk;
use super::files::TEMPORARY_SUFFIX;
use super::{REPLACED_DIR, StorageError};

/// The file in `dataDir`, with the name of one copy on each line.
const NAME: &str = "diverged";
/// The size limit for the list; the rest is ignored.
const MAX_BYTES: usize = 64 << 10;

/// Adds a copy to the list, durably.
pub(super) fn record(disk: &LatchedDisk, data_dir: &Path, copy: &Path) -> Result<(), StorageError> {
    let name = copy.file_name().unwrap_or_default().to_string_lossy();
    let mut list = format!("{name}\n");
    for earlier in names(disk, data_dir)?.lines().filter(|line| *line != name) {
        list.extend([earlier, "\n"]);
    }
    let temporary = data_dir.join(format!("{NAME}{TEMPORARY_SUFFIX}"));
    disk.replace(&data_dir.join(NAME), &temporary, list.as_bytes())
}

/// Returns the listed copies that still exist, newest first. An unreadable list counts as empty.
pub(crate) fn copies(data_dir: &Path) -> Vec<PathBuf> {
    let names = names(&LatchedDisk::real(), data_dir).unwrap_or_default();
    let names = names.lines().filter(|name| !name.is_empty());
    let copies = names.map(|name| data_dir.join(REPLACED_DIR).join(name));
    copies.filter(|copy| copy.exists()).collect()
}

fn names(disk: &LatchedDisk, data_dir: &Path) -> Result<String, StorageError> {
    let list = disk.read(&data_dir.join(NAME), MAX_BYTES)?;
    Ok(String::from_utf8_lossy_owned(list.unwrap_or_default()))
}
