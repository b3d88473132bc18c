//! The memberships and the recorded `server` lines in the data directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;
use quorate_proto::java::numbers::hexadecimal;

use super::decision::{Import, Stored};
use super::location::{Location, malformed};
use crate::config::Config;
use crate::membership::{Members, Membership, ServerId};
use crate::storage::StorageError;
use crate::storage::disk::Disk;

/// The files `members.*` in a data directory.
#[derive(Debug)]
pub(super) struct Store {
    files: Location,
}

impl Store {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        let files = Location::within(disk, dir);
        Store { files }
    }

    /// Returns the store of a server. It is in `version-2` if the server may write only there, which
    /// Apache ZooKeeper permits.
    pub(super) fn of(disk: Arc<dyn Disk>, config: &Config) -> Self {
        let inner = Store::new(Arc::clone(&disk), &config.snapshot_dir());
        let outer = Store::new(disk, &config.data_dir);
        // Root can write anywhere, so existing files decide first.
        if !inner.is_empty() || outer.is_empty() && outer.files.is_read_only() {
            inner
        } else {
            outer
        }
    }

    fn is_empty(&self) -> bool {
        !self.has_id() && !matches!(self.newest(), Ok(Some(_)))
    }

    pub(super) fn files(&self) -> &Location {
        &self.files
    }

    pub(super) fn read(&self) -> Result<Stored, StorageError> {
        let mut committed = Vec::new();
        // Only the newest membership must be intact, because no older one takes effect.
        if let Some(newest) = self.newest()? {
            committed = self.files.read_before(newest.version)?;
            committed.push(newest);
        }
        let mut lines = self.logged_lines()?;
        lines.extend(self.read_lines(&self.last_lines_file())?);
        Ok(Stored {
            committed,
            proposed: self.files.read_proposed()?,
            lines,
            last_export: self.last_export()?,
            has_id: self.has_id(),
        })
    }

    /// Returns the newest committed membership.
    pub(super) fn newest(&self) -> Result<Option<Membership>, StorageError> {
        let newest = self.files.versions()?.pop();
        newest.map_or(Ok(None), |version| self.files.read_committed(version))
    }

    /// Stores an import. The newest membership comes last, so an interrupted import is repeated.
    pub(super) fn import(&self, import: &Import) -> Result<(), StorageError> {
        if let Some(lines) = &import.lines {
            self.record_lines(lines)?;
        }
        for config in &import.committed {
            self.files.write_committed(config)?;
        }
        let newest = import.committed.last();
        newest.map_or(Ok(()), |it| self.record_export(it.version))
    }

    /// Removes the committed memberships. The newest comes last, so no older one takes its place.
    pub(super) fn forget(&self) -> Result<(), StorageError> {
        for version in self.files.versions()? {
            let path = self.files.committed(version);
            tracing::info!("removing {}, which no longer applies", path.display());
            self.files.remove_committed(version)?;
        }
        Ok(())
    }

    /// Records the current `server` lines, and keeps the previous ones.
    pub(super) fn record_lines(&self, lines: &Members) -> Result<(), StorageError> {
        // Such lines would not parse again.
        if lines.voters().next().is_none() {
            return Ok(());
        }
        let file = self.last_lines_file();
        let mut logged = Vec::from_iter(self.logged_lines()?.iter().map(Members::to_string));
        // Releases before 0.8 write and remove only that file, so the log includes its content.
        let previous = self.read_lines(&file)?;
        for text in previous.iter().chain([lines]).map(Members::to_string) {
            if logged.last() != Some(&text) {
                self.files.write(&self.log_file(logged.len() + 1), &text)?;
                logged.push(text);
            }
        }
        self.files.write(&file, &lines.to_string())
    }

    /// Returns the id under which the server has been a member.
    pub(super) fn id(&self) -> Result<Option<ServerId>, StorageError> {
        let file = self.id_file();
        let Some(text) = self.files.read(&file)? else {
            return Ok(None);
        };
        let advised = |what| malformed(&file, format!("{what}; remove the file"));
        let id = text.trim().parse().map_err(advised)?;
        Ok(Some(ServerId(id)))
    }

    pub(super) fn has_id(&self) -> bool {
        matches!(self.files.read(&self.id_file()), Ok(Some(_)))
    }

    /// Records that the server is a member of an ensemble that exists.
    pub(super) fn record_id(&self, id: ServerId) -> Result<(), StorageError> {
        if self.id().is_ok_and(|recorded| recorded == Some(id)) {
            return Ok(());
        }
        self.files.write(&self.id_file(), &format!("{id}\n"))
    }

    /// Records that the configuration file points to `version`.
    pub(super) fn record_export(&self, version: Zxid) -> Result<(), StorageError> {
        let text = format!("{version:x}\n");
        self.files.write(&self.last_export_file(), &text)
    }

    /// Returns all recorded lines, oldest first.
    fn logged_lines(&self) -> Result<Vec<Members>, StorageError> {
        let mut all = Vec::new();
        while let Some(lines) = self.read_lines(&self.log_file(all.len() + 1))? {
            all.push(lines);
        }
        Ok(all)
    }

    fn read_lines(&self, file: &Path) -> Result<Option<Members>, StorageError> {
        Ok(self.files.read_membership(file)?.map(|it| it.members))
    }

    fn last_export(&self) -> Result<Zxid, StorageError> {
        let file = self.last_export_file();
        let Some(text) = self.files.read(&file)? else {
            return Ok(Zxid(0));
        };
        let advised = |what| malformed(&file, format!("{what}; remove the file"));
        hexadecimal(text.trim()).map_err(advised)
    }

    fn id_file(&self) -> PathBuf {
        self.files.with_suffix(".dynamic.id")
    }

    fn last_lines_file(&self) -> PathBuf {
        self.files.committed(Zxid(0))
    }

    fn log_file(&self, number: usize) -> PathBuf {
        self.files.with_suffix(&format!(".dynamic.lines.{number}"))
    }

    /// This file must outlast `rm members.dynamic.*`, or the next start would import the export.
    fn last_export_file(&self) -> PathBuf {
        self.files.with_suffix(".exported")
    }
}
