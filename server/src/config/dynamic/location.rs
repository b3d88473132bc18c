//! Reads and writes the dynamic configuration files of one directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;
use quorate_proto::java::numbers::hexadecimal;
use quorate_proto::java::properties;

use crate::membership::Membership;
use crate::storage::StorageError;
use crate::storage::disk::{self, Disk, directory};

/// The size limit for a dynamic configuration file.
pub(crate) const MAX_FILE_BYTES: usize = 4 << 20;

/// Ends the name of a configuration that has a placeholder. After a rollback, release 0.9 would take
/// that for an address, so it must not find the file.
const QUORUMS: &str = ".quorums";

/// A directory in which `BASE.dynamic.VERSION` holds a committed configuration, and
/// `BASE.dynamic.next` a proposed one. Either name may end with [`QUORUMS`].
#[derive(Debug)]
pub(super) struct Location {
    disk: Arc<dyn Disk>,
    /// The common path prefix of the files.
    base: PathBuf,
    /// The file whose mode and owner new files get, because it may hold passwords.
    model: Option<PathBuf>,
}

impl Location {
    /// Returns the location next to a configuration file.
    pub(super) fn beside(disk: Arc<dyn Disk>, file: PathBuf) -> Self {
        Location {
            disk,
            base: file.clone(),
            model: Some(file),
        }
    }

    /// Returns the location in a data directory.
    pub(super) fn within(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Location {
            disk,
            base: dir.join("members"),
            model: None,
        }
    }

    pub(super) fn proposed(&self) -> PathBuf {
        self.with_suffix(".dynamic.next")
    }

    pub(super) fn committed(&self, version: Zxid) -> PathBuf {
        self.with_suffix(&format!(".dynamic.{version:x}"))
    }

    /// Returns the shell pattern for all these files. If only one is removed, the next applies.
    pub(super) fn pattern(&self) -> String {
        self.with_suffix(".dynamic.*").display().to_string()
    }

    pub(super) fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.base.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    /// Returns the versions of the committed configurations, oldest first.
    pub(super) fn versions(&self) -> Result<Vec<Zxid>, StorageError> {
        let dir = directory(&self.base);
        let entries = match self.disk.list(dir) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|err| StorageError::io("list", dir, err))?,
        };
        let prefix = self.with_suffix(".dynamic.");
        let prefix = prefix.file_name().unwrap_or_default().to_string_lossy();
        let mut versions: Vec<Zxid> = entries
            .iter()
            .filter_map(|entry| entry.name.strip_prefix(&*prefix))
            .filter_map(|name| hexadecimal(name.trim_end_matches(QUORUMS)).ok())
            .filter(|version| *version != Zxid(0))
            .collect();
        versions.sort_unstable();
        versions.dedup();
        Ok(versions)
    }

    /// Returns the readable configurations that are older than `limit`, oldest first.
    pub(super) fn read_before(&self, limit: Zxid) -> Result<Vec<Membership>, StorageError> {
        let older = self.versions()?.into_iter().filter(|it| *it < limit);
        let readable = older.filter_map(|version| self.read_committed(version).ok()?);
        Ok(readable.collect())
    }

    pub(super) fn read_committed(&self, version: Zxid) -> Result<Option<Membership>, StorageError> {
        let found = self.read_either(&self.committed(version))?;
        Ok(found.map(|found| Membership { version, ..found }))
    }

    pub(super) fn write_committed(&self, config: &Membership) -> Result<(), StorageError> {
        let text = config.members.to_string();
        self.write_either(&self.committed(config.version), config, &text)
    }

    pub(super) fn remove_committed(&self, version: Zxid) -> Result<(), StorageError> {
        self.remove_both(&self.committed(version))
    }

    pub(super) fn read_proposed(&self) -> Result<Option<Membership>, StorageError> {
        self.read_either(&self.proposed())
    }

    /// Replaces or removes the proposed configuration.
    pub(super) fn set_proposed(&self, config: Option<&Membership>) -> Result<(), StorageError> {
        match config {
            Some(config) => self.write_either(&self.proposed(), config, &config.to_string()),
            None => self.remove_both(&self.proposed()),
        }
    }

    /// Reads the configuration under either of its names. A crash can leave both.
    fn read_either(&self, path: &Path) -> Result<Option<Membership>, StorageError> {
        let quorums = self.read_membership(&quorums_file(path))?;
        let both = quorums.into_iter().chain(self.read_membership(path)?);
        Ok(both.max_by_key(|it| it.version))
    }

    /// Writes `text` under the name that suits `config`, and removes the other name.
    fn write_either(
        &self,
        path: &Path,
        config: &Membership,
        text: &str,
    ) -> Result<(), StorageError> {
        let quorums = quorums_file(path);
        if config.has_placeholder() {
            self.write(&quorums, text)?;
            self.remove(path)
        } else {
            self.write(path, text)?;
            self.remove(&quorums)
        }
    }

    fn remove_both(&self, path: &Path) -> Result<(), StorageError> {
        self.remove(path)?;
        self.remove(&quorums_file(path))
    }

    pub(super) fn read_membership(&self, path: &Path) -> Result<Option<Membership>, StorageError> {
        let Some(text) = self.read(path)? else {
            return Ok(None);
        };
        let advised = |what| malformed(path, format!("{what}; fix the file or remove it"));
        text.parse().map(Some).map_err(advised)
    }

    /// Returns the content of a file, or `None` if it is missing.
    pub(super) fn read(&self, path: &Path) -> Result<Option<String>, StorageError> {
        let content = match disk::read(&*self.disk, path, MAX_FILE_BYTES + 1) {
            Ok(Some(content)) if content.len() > MAX_FILE_BYTES => {
                Err(io::ErrorKind::FileTooLarge.into())
            }
            content => content,
        };
        let content = content.map_err(|err| StorageError::io("read", path, err))?;
        Ok(content.map(properties::decode))
    }

    /// Replaces a file atomically and durably: after a crash it contains either its old content or
    /// `text`. An unchanged file needs no free space.
    pub(super) fn write(&self, path: &Path, text: &str) -> Result<(), StorageError> {
        if self
            .read(path)
            .is_ok_and(|old| old.as_deref() == Some(text))
        {
            // The previous process may have been killed just after it had renamed the file.
            return self.sync();
        }
        let temporary = path.with_added_extension("tmp");
        let model = self.model.as_deref();
        let written = disk::replace_like(&*self.disk, path, &temporary, text.as_bytes(), model);
        written.map_err(|err| {
            // A leftover temporary file is harmless, so report the original error.
            let _ = self.disk.remove(&temporary);
            StorageError::io("write", path, err)
        })
    }

    /// Removes a file durably, if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<(), StorageError> {
        // On a read-only file system, removing even a missing file fails.
        if matches!(self.read(path), Ok(None)) {
            return Ok(());
        }
        let removed = self.disk.remove(path);
        removed.map_err(|err| StorageError::io("remove", path, err))?;
        self.sync()
    }

    /// Returns whether this process may not create files here.
    pub(super) fn is_read_only(&self) -> bool {
        self.disk.is_read_only(directory(&self.base))
    }

    /// Makes the names of all files durable.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        let dir = directory(&self.base);
        let synced = self.disk.sync_dir(dir);
        synced.map_err(|err| StorageError::io("sync", dir, err))
    }
}

fn quorums_file(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(QUORUMS);
    name.into()
}

pub(super) fn malformed(path: &Path, reason: String) -> StorageError {
    let path = path.to_owned();
    StorageError::Content { path, reason }
}
