//! Reads and atomically replaces whole files.

use std::io;
use std::path::Path;

use super::traits::{Access, Disk, directory};

/// Writes a small file atomically: after a crash it has either its old content or `content`, and on
/// return `content` is durable. `temporary` must be in the same directory.
///
/// # Errors
///
/// Fails on an I/O error.
pub fn replace(disk: &dyn Disk, path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    replace_like(disk, path, temporary, content, None)
}

/// Like [`replace`], and gives the file the permissions and owner of `model`.
pub(crate) fn replace_like(
    disk: &dyn Disk,
    path: &Path,
    temporary: &Path,
    content: &[u8],
    model: Option<&Path>,
) -> io::Result<()> {
    match disk.remove(temporary) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err),
        _ => {}
    }
    let file = match model {
        Some(model) => disk.create_like(temporary, model)?,
        None => disk.open(temporary, Access::Create)?,
    };
    file.write_at(content, 0)?;
    file.sync()?;
    disk.rename(temporary, path)?;
    disk.sync_dir(directory(path))
}

/// Returns the content of a file, at most `limit` bytes of it; `None` if the file is missing.
///
/// # Errors
///
/// Fails on an I/O error.
pub fn read(disk: &dyn Disk, path: &Path, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, Access::Read) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let len = usize::try_from(file.size()?).unwrap_or(usize::MAX);
    let mut content = vec![0; len.min(limit)];
    let n = file.read_at(&mut content, 0)?;
    content.truncate(n);
    Ok(Some(content))
}
