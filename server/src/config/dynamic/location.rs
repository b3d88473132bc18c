//! Reads and writes the dynamic configuration files of one directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;
use quorate_proto::java::numbers::hexadecimal;
use quorate_proto::java::properties;

use crate::config::effective::is_foreign;
use crate::membership::{Members, Membership, ServerId};
use crate::storage::StorageError;
use crate::storage::disk::{self, Disk, directory};
use crate::storage::epoch::is_across_recovery;

/// Keys that a dynamic configuration replaces.
const REPLACED: [&str; 2] = ["dynamicConfigFile", "peerType"];
/// Keys that a client address in the member's own `server.N` line replaces.
const CLIENT_ADDRESS: [&str; 2] = ["clientPort", "clientPortAddress"];
/// Keys that a secure client address in that line replaces.
const SECURE_CLIENT_ADDRESS: [&str; 2] = ["secureClientPort", "secureClientPortAddress"];
/// The key without which a sole voter starts standalone.
const STANDALONE_ENABLED: &str = "standaloneEnabled";
/// The size limit for a dynamic configuration file.
const MAX_FILE_BYTES: usize = 4 << 20;

/// A directory that holds dynamic configuration files.
#[derive(Debug)]
pub(super) struct Location {
    disk: Arc<dyn Disk>,
    /// The member's own id.
    id: ServerId,
    /// The common path prefix of the files.
    pub(super) base: PathBuf,
    /// Whether `base` is a configuration file that points to the committed configuration.
    pub(super) named: bool,
    /// Whether the `server` lines apply instead until the membership has changed.
    pub(super) defers_to_lines: bool,
}

impl Location {
    /// Returns the location next to a configuration file, whose `dynamicConfigFile` points to the
    /// committed configuration.
    pub(super) fn beside(disk: Arc<dyn Disk>, id: ServerId, file: impl Into<PathBuf>) -> Self {
        Location {
            disk,
            id,
            base: file.into(),
            named: true,
            defers_to_lines: false,
        }
    }

    /// Returns the location in a directory without a configuration file.
    pub(super) fn within(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> Self {
        Location {
            disk,
            id,
            base: dir.join("members"),
            named: false,
            defers_to_lines: false,
        }
    }

    /// Returns the location in the data directory of a member that has `server` lines.
    pub(super) fn behind_lines(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> Self {
        Location {
            defers_to_lines: true,
            ..Location::within(disk, id, dir)
        }
    }

    /// Returns true if `config` has a line for this server.
    pub(super) fn is_listed_in(&self, config: &Membership) -> bool {
        config.members.servers.contains_key(&self.id)
    }

    /// Returns true if the `server` lines apply, because no file here records a change.
    pub(super) fn obeys_lines(&self) -> Result<bool, StorageError> {
        // Releases before 0.5 also stored the version that a leader had assigned to the lines, and
        // gave a recovery a version of the same form.
        let is_assigned = |it: &Zxid| it.counter() == 0 && !is_across_recovery(0, it.epoch());
        Ok(self.defers_to_lines && self.versions()?.iter().all(is_assigned))
    }

    /// Returns true if `config` is to be stored here.
    pub(super) fn stores(&self, config: &Membership) -> Result<bool, StorageError> {
        Ok(!config.origin().is_lines() || !self.obeys_lines()?)
    }

    /// Runs `write` if `config` is to be stored here.
    pub(super) fn store(
        &self,
        lines: Option<&Members>,
        config: &Membership,
        write: impl Fn(&Location) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if !self.stores(config)? {
            return Ok(());
        }
        self.record_lines(lines, config)?;
        write(self)
    }

    /// Returns the newest committed configuration, if its version exceeds `known`.
    pub(super) fn committed_after(&self, known: Zxid) -> Result<Option<Membership>, StorageError> {
        let Some(version) = self.versions()?.pop().filter(|version| *version > known) else {
            return Ok(None);
        };
        let stored = self.read_membership(&self.committed(version))?;
        Ok(stored.map(|stored| Membership { version, ..stored }))
    }

    /// Returns true if `configured` describes another ensemble than `stored`, which is from here.
    pub(super) fn is_foreign(
        &self,
        configured: &Membership,
        stored: &Membership,
    ) -> Result<bool, StorageError> {
        let read = |version| self.read_membership(&self.committed(version)).ok()?;
        let earlier = self
            .versions()?
            .into_iter()
            .filter_map(read)
            .map(|it| it.members);
        Ok(is_foreign(
            self.id,
            &configured.members,
            &stored.members,
            earlier,
        ))
    }

    /// Stores the `server` lines as version 0 before `config` overrides them. They may be so stale
    /// that the next start would otherwise take them for another ensemble's.
    fn record_lines(
        &self,
        lines: Option<&Members>,
        config: &Membership,
    ) -> Result<(), StorageError> {
        let Some(lines) = lines.filter(|lines| !self.named && **lines != config.members) else {
            return Ok(());
        };
        let path = self.committed(Zxid(0));
        let text = lines.to_string();
        if self.read(&path)?.as_ref() == Some(&text) {
            return Ok(());
        }
        self.replace(&path, &text)
    }

    /// Removes the committed configurations before `version`, durably and oldest first, so that a
    /// crash never makes an older one the newest.
    pub(super) fn forget_before(&self, version: Zxid) -> Result<(), StorageError> {
        for old in self.versions()?.into_iter().filter(|old| *old < version) {
            let path = self.committed(old);
            tracing::info!("removing the stale membership in {}", path.display());
            self.remove_durably(&path)?;
        }
        Ok(())
    }

    pub(super) fn propose(&self, config: &Membership) -> Result<(), StorageError> {
        self.replace(&self.proposed(), &config.to_string())
    }

    pub(super) fn await_tree(
        &self,
        shown: &Membership,
        committed: Zxid,
    ) -> Result<(), StorageError> {
        let newer = |config: &Membership| config.version > committed;
        let kept = self.read_membership(&self.proposed())?.filter(newer);
        if newer(shown) && !kept.is_some_and(|kept| kept.is_change()) {
            self.propose(shown)
        } else {
            Ok(())
        }
    }

    pub(super) fn activate(&self, config: &Membership) -> Result<(), StorageError> {
        if self.named && !self.is_listed_in(config) {
            return self.store_removal(config);
        }
        let path = self.committed(config.version);
        self.replace(&path, &config.members.to_string())?;
        if self.named {
            self.point_at(&path, &config.members)?;
            self.remove(&self.removal())?;
        }
        Ok(())
    }

    /// Removes the proposed configuration if it is stale.
    pub(super) fn forget_proposed(
        &self,
        is_stale: impl Fn(&Membership) -> bool,
    ) -> Result<(), StorageError> {
        let path = self.proposed();
        match self.read_membership(&path)? {
            Some(kept) if is_stale(&kept) => self.remove_durably(&path),
            _ => Ok(()),
        }
    }

    /// Stores a configuration that omits this server, and leaves the settings as they are.
    fn store_removal(&self, config: &Membership) -> Result<(), StorageError> {
        // This fails for a bind-mounted file, whose directory may not outlive the container.
        self.replace(&self.base, &self.read_configuration_file()?)?;
        self.replace(&self.removal(), &config.to_string())
    }

    /// Removes a file, if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<(), StorageError> {
        // On a read-only file system, removing even a missing file fails.
        if self.read(path)?.is_none() {
            return Ok(());
        }
        let removed = self.disk.remove(path);
        removed.map_err(|err| StorageError::io("remove", path, err))
    }

    fn remove_durably(&self, path: &Path) -> Result<(), StorageError> {
        let removed = self.disk.remove(path);
        let removed = removed.and_then(|()| self.disk.sync_dir(directory(path)));
        removed.map_err(|err| StorageError::io("remove", path, err))
    }

    pub(super) fn proposed(&self) -> PathBuf {
        self.with_suffix(".dynamic.next")
    }

    pub(super) fn removal(&self) -> PathBuf {
        self.with_suffix(".dynamic.removed")
    }

    pub(super) fn committed(&self, version: Zxid) -> PathBuf {
        self.with_suffix(&format!(".dynamic.{version:x}"))
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.base.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    /// Returns the version of the newest committed configuration, or 0.
    pub(super) fn newest_version(&self) -> Result<Zxid, StorageError> {
        let listed = self.versions()?.pop();
        let removal = self.read_membership(&self.removal())?.map(|it| it.version);
        Ok(listed.max(removal).unwrap_or_default())
    }

    /// Returns the versions that have a file, oldest first.
    fn versions(&self) -> Result<Vec<Zxid>, StorageError> {
        let dir = directory(&self.base);
        let entries = match self.disk.list(dir) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|err| StorageError::io("list", dir, err))?,
        };
        let prefix = self.with_suffix(".dynamic.");
        let prefix = prefix.file_name().unwrap_or_default().to_string_lossy();
        let mut versions: Vec<Zxid> = entries
            .iter()
            .filter_map(|entry| hexadecimal(entry.name.strip_prefix(&*prefix)?).ok())
            .collect();
        versions.sort_unstable();
        Ok(versions)
    }

    /// Rewrites the configuration file to point to a dynamic one. Keeps a `.bak` copy if the file
    /// listed the members itself.
    fn point_at(&self, dynamic: &Path, members: &Members) -> Result<(), StorageError> {
        let text = self.read_configuration_file()?;
        // The leader accepts a sole voter by its own setting, which this server may lack.
        let has_sole_voter = members.voters().count() == 1;
        let own = members.servers.get(&self.id);
        let has_client = own.is_some_and(|own| own.client.is_some());
        let has_secure_client = own.is_some_and(|own| own.secure_client.is_some());
        let unwanted = |key: &str| {
            REPLACED.contains(&key)
                || Members::owns(key)
                || has_sole_voter && key == STANDALONE_ENABLED
                || has_client && CLIENT_ADDRESS.contains(&key)
                || has_secure_client && SECURE_CLIENT_ADDRESS.contains(&key)
        };
        let refused = |what| malformed(&self.base, what);
        let dynamic = dynamic
            .to_str()
            .ok_or_else(|| refused("its path is not UTF-8; rename it".to_owned()))?;
        let without = |unwanted: &dyn Fn(&str) -> bool| {
            properties::without(&text, unwanted).map_err(|err| refused(err.to_string()))
        };
        if without(&Members::owns)? != without(&|_| false)? {
            self.replace(&self.with_suffix(".bak"), &text)?;
        }
        let mut rewritten = without(&unwanted)?;
        if !rewritten.is_empty() && !rewritten.ends_with('\n') {
            rewritten.push('\n');
        }
        if has_sole_voter {
            rewritten += &format!("{STANDALONE_ENABLED}=false\n");
        }
        rewritten += &format!("dynamicConfigFile={}\n", dynamic.replace('\\', "\\\\"));
        self.replace(&self.base, &rewritten)
    }

    fn read_configuration_file(&self) -> Result<String, StorageError> {
        let missing = || StorageError::io("open", &self.base, io::ErrorKind::NotFound.into());
        self.read(&self.base)?.ok_or_else(missing)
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
    /// `text`. It gets the mode and owner of the configuration file, which may hold passwords.
    fn replace(&self, path: &Path, text: &str) -> Result<(), StorageError> {
        let temporary = path.with_added_extension("tmp");
        let model = self.named.then_some(&*self.base);
        let written = disk::replace_like(&*self.disk, path, &temporary, text.as_bytes(), model);
        written.map_err(|err| {
            // A leftover temporary file is harmless, so report the original error.
            let _ = self.disk.remove(&temporary);
            StorageError::io("write", path, err)
        })
    }
}

fn malformed(path: &Path, reason: String) -> StorageError {
    let path = path.to_owned();
    StorageError::Content { path, reason }
}
