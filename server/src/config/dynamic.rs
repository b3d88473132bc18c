//! Persists a member's dynamic configurations across restarts. `zoo.cfg.dynamic.VERSION` holds a
//! committed configuration, and `zoo.cfg.dynamic.next` a proposed one
//! (spec: quorum protocol, section 9). In the data directory, the prefix is `members` instead of
//! `zoo.cfg`.
//!
//! A server starts only with its own `server` line, so `zoo.cfg` never points to a configuration
//! that omits the server. `zoo.cfg.dynamic.removed` holds such a configuration instead.
//!
//! A superseded proposal must not stay on disk. A regenerated `zoo.cfg` has version 0, so that
//! proposal would count as newer, and the next leader would commit its members again.

mod location;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use quorate_proto::Zxid;

use self::location::Location;
use super::effective::{EffectiveMembership, foreign_error};
use super::{Config, Embedding};
use crate::membership::{Members, Membership, ServerId};
use crate::storage::StorageError;
use crate::storage::disk::{Disk, RealDisk, directory};

/// A member's dynamic configuration files.
///
/// They are stored next to the configuration file, as in Apache ZooKeeper, or in the data directory
/// if that file is absent or cannot be rewritten. There they would override the `server` lines, so
/// none is stored until `reconfig` or `recover` has changed the membership. Without
/// `reconfigEnabled`, none are used.
#[derive(Debug)]
pub struct DynamicFiles {
    /// All locations are read. Writes go to the first, which is dropped if a write fails.
    locations: Vec<Location>,
    /// The dropped location. It may hold a proposal from before the failed write.
    dropped: Option<Location>,
    /// Whether the configuration file still has the server lines that the operator wrote.
    is_provisional: bool,
    /// The `server` lines that the member's next start will find in its settings.
    lines: OnceLock<Members>,
    committed: OnceLock<CommittedVersions>,
}

/// The versions up to which a member knows that configurations are committed.
#[derive(Debug, Clone, Copy, Default)]
struct CommittedVersions {
    /// The version that the member uses.
    active: Zxid,
    /// The newest version whose members the next start will use. It is older than `active` if the
    /// member uses the `server` lines of other servers, and does not store them.
    durable: Zxid,
}

impl CommittedVersions {
    /// Returns true if the next start does not need `proposal`.
    fn supersede(self, proposal: &Membership) -> bool {
        if proposal.origin().is_lines() {
            proposal.version <= self.active
        } else {
            // A proposed change may be the only record that the member's own lines are outdated.
            proposal.version <= self.durable
        }
    }
}

impl DynamicFiles {
    /// Returns the dynamic configuration files of the member that `config` describes.
    pub fn new(config: &Config) -> Self {
        if config.embedding == Some(Embedding::Replica) {
            let disk = Arc::new(RealDisk::default());
            return DynamicFiles::within(disk, config.server_id(), &config.data_dir);
        }
        let mut locations = Vec::new();
        if config.reconfig_enabled {
            let disk = Arc::new(RealDisk::default());
            let id = config.server_id();
            if let Some(file) = &config.file {
                // The file gets this path, and the next start may be in another directory.
                let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
                locations.push(Location::beside(disk.clone(), id, file));
            }
            locations.push(Location::behind_lines(disk, id, &config.data_dir));
        }
        let version = config.ensemble.as_ref().map(|ensemble| ensemble.version);
        DynamicFiles {
            is_provisional: version == Some(Zxid(0)),
            ..DynamicFiles::at(locations)
        }
    }

    fn at(locations: Vec<Location>) -> Self {
        DynamicFiles {
            locations,
            dropped: None,
            is_provisional: false,
            lines: OnceLock::new(),
            committed: OnceLock::new(),
        }
    }

    /// Returns files that are stored in `dir`, without a configuration file. The highest version is
    /// the committed one.
    pub fn within(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> Self {
        DynamicFiles::at(vec![Location::within(disk, id, dir)])
    }

    /// Returns the files of a member whose configuration file is read-only, on any disk.
    #[doc(hidden)]
    pub fn behind_lines(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> Self {
        DynamicFiles::at(vec![Location::behind_lines(disk, id, dir)])
    }

    /// Returns the last committed configuration, and a newer proposed one if there is any.
    /// `configured` comes from the static configuration, and `shown` from the recovered history.
    ///
    /// A reconfiguration counts as proposed only while the history contains it; the file merely
    /// records that one exists. A proposal that is missing from the history is discarded
    /// permanently. A history that replaced the member's own, from a backup or another ensemble,
    /// never changes the membership.
    ///
    /// # Errors
    /// Fails if a file cannot be read or parsed, if a stale one cannot be removed from the data
    /// directory, or if that directory has the membership of another ensemble than `configured`.
    pub fn load(
        &self,
        configured: Membership,
        shown: Option<Membership>,
    ) -> Result<(Membership, Option<Membership>), StorageError> {
        let lines = configured.members.clone();
        let effective = self.effective(configured, shown)?;
        tracing::info!("membership: {}", effective.describe());
        let has_operators_lines = self.data_dir().is_some_and(|it| it.defers_to_lines);
        if has_operators_lines && let Some((what, remedy)) = effective.override_warning(&lines) {
            tracing::warn!("{what}; {remedy}");
        }
        if let Some(data_dir) = self.data_dir() {
            data_dir.forget_before(effective.stale_before)?;
        }
        match &effective.proposed {
            Some(proposed) => log_pending(proposed),
            None => self.forget_proposed(|_| true)?,
        }
        if effective.removal.is_none()
            && let Some(beside) = self.beside()
            && let Err(err) = beside.remove(&beside.removal())
        {
            tracing::warn!(%err, "failed to remove a stale configuration");
        }
        self.lines.get_or_init(|| lines);
        self.committed.get_or_init(|| CommittedVersions {
            active: effective.committed.version,
            durable: effective.committed.version,
        });
        Ok((effective.committed, effective.proposed))
    }

    /// Returns the newest committed configuration in the data directory.
    pub(super) fn last_stored(&self) -> Result<Option<Membership>, StorageError> {
        self.data_dir()
            .map_or(Ok(None), |it| it.committed_after(Zxid(0)))
    }

    /// Returns the membership that [`load`](DynamicFiles::load) uses. Modifies nothing.
    pub(crate) fn effective(
        &self,
        configured: Membership,
        shown: Option<Membership>,
    ) -> Result<EffectiveMembership, StorageError> {
        let mut kept: Option<Membership> = None;
        for location in &self.locations {
            if let Some(found) = location.read_membership(&location.proposed())?
                && location.stores(&found)?
            {
                kept = kept.into_iter().chain([found]).max_by_key(|c| c.version);
            }
        }
        let removal = self.removal(&configured)?;
        let mut effective = self.committed(configured, shown.as_ref(), kept.as_ref())?;
        if let Some((file, committed)) = removal
            && committed.version > effective.committed.version
        {
            effective.committed = committed;
            effective.file = None;
            effective.removal = Some(file);
        }
        let newer = |config: &Membership| config.version > effective.committed.version;
        effective.proposed = kept.filter(newer).and_then(|kept| {
            if kept.is_change() {
                // A history that still has the lines from before the change does not contain it.
                let precedes =
                    |it: &Membership| it.origin().is_lines() && it.version < kept.version;
                shown.filter(|shown| newer(shown) && !precedes(shown))
            } else {
                Some(kept)
            }
        });
        // A member also connects to the servers of a proposed configuration.
        if let (None, Some(proposed)) = (&effective.file, &effective.proposed)
            && let Some(data_dir) = self.data_dir()
            && data_dir.read(&data_dir.proposed())?.is_some()
            && data_dir.is_foreign(&effective.committed, proposed)?
        {
            return Err(foreign_error(data_dir.proposed()));
        }
        Ok(effective)
    }

    /// Returns the stored configuration that omits this server, and its file. It no longer applies
    /// once the operator has regenerated the configuration file, whose version is then 0.
    fn removal(
        &self,
        configured: &Membership,
    ) -> Result<Option<(PathBuf, Membership)>, StorageError> {
        let Some(beside) = self.beside().filter(|_| configured.version != Zxid(0)) else {
            return Ok(None);
        };
        let file = beside.removal();
        Ok(beside.read_membership(&file)?.map(|found| (file, found)))
    }

    /// Chooses between the settings and the data directory (spec: server semantics, section 7.3).
    fn committed(
        &self,
        configured: Membership,
        shown: Option<&Membership>,
        proposed: Option<&Membership>,
    ) -> Result<EffectiveMembership, StorageError> {
        let choose = |stale_before, committed, file| {
            Ok(EffectiveMembership {
                committed,
                proposed: None,
                file,
                removal: None,
                stale_before,
            })
        };
        let Some(data_dir) = self.data_dir() else {
            return choose(Zxid(0), configured, None);
        };
        if data_dir.obeys_lines()? {
            // A pending change needs the record of the lines.
            return choose(proposed.map_or(Zxid::MAX, |_| Zxid(0)), configured, None);
        }
        let Some(stored) = data_dir.committed_after(configured.version)? else {
            return choose(configured.version, configured, None);
        };
        // A newer configuration that is no longer pending was committed next to a configuration
        // file that has been regenerated since. The history may also be another ensemble's backup,
        // so it counts only against a joining server's file, or if the configuration file agrees.
        let is_pending = proposed.is_some_and(|proposed| proposed.version > stored.version);
        let has_config_file = self.beside().is_some();
        let was_joining = !data_dir.is_listed_in(&stored);
        let successor = shown
            .filter(|shown| shown.version > stored.version && !is_pending && has_config_file)
            .filter(|shown| {
                was_joining || shown.is_change() && shown.members == configured.members
            });
        if let Some(successor) = successor {
            return choose(successor.version, configured, None);
        }
        let file = data_dir.committed(stored.version);
        if data_dir.is_foreign(&configured, &stored)? {
            return Err(foreign_error(file));
        }
        choose(Zxid(0), stored, Some(file))
    }

    fn beside(&self) -> Option<&Location> {
        self.locations.iter().find(|location| location.named)
    }

    fn data_dir(&self) -> Option<&Location> {
        self.locations.iter().find(|location| !location.named)
    }

    fn committed_versions(&self) -> CommittedVersions {
        self.committed.get().copied().unwrap_or_default()
    }

    /// Removes the stale proposals from all directories.
    fn forget_proposed(&self, is_stale: impl Fn(&Membership) -> bool) -> Result<(), StorageError> {
        for location in self.dropped.iter().chain(&self.locations) {
            match location.forget_proposed(&is_stale) {
                Err(err) if location.named => {
                    tracing::warn!(%err, "failed to remove an abandoned proposed configuration");
                }
                forgotten => forgotten?,
            }
        }
        Ok(())
    }

    /// Durably replaces the proposed configuration. A superseded one only removes the previous
    /// proposal: the member is withdrawing that proposal, or is catching up on a reconfiguration
    /// that it has already adopted from a vote.
    ///
    /// # Errors
    /// Fails if no location is writable.
    pub fn propose(&mut self, config: &Membership) -> Result<(), StorageError> {
        let committed = self.committed_versions();
        if committed.supersede(config) {
            // A change that `activate` has kept is no longer pending, and must stay.
            let is_pending = |it: &Membership| it.version > committed.active;
            return self.forget_proposed(|it| is_pending(it) || committed.supersede(it));
        }
        self.write(config, |location| location.propose(config))
    }

    /// Prepares for a snapshot whose configuration is `shown`. Afterwards,
    /// [`load`](DynamicFiles::load) returns that configuration if the snapshot was installed, and
    /// that of the old history otherwise.
    ///
    /// # Errors
    /// Fails if the files cannot be read, or if no location is writable.
    pub fn await_tree(&mut self, shown: &Membership) -> Result<(), StorageError> {
        if self.committed_versions().supersede(shown) {
            return Ok(());
        }
        let mut committed = Zxid(0);
        for location in &self.locations {
            committed = committed.max(location.newest_version()?);
        }
        self.write(shown, |location| location.await_tree(shown, committed))
    }

    /// Durably writes a committed configuration, and points the configuration file to it if it
    /// lists this server. Removes the proposal that it supersedes. Does nothing for version 0, which
    /// is the static configuration.
    ///
    /// # Errors
    /// Fails if no location is writable.
    pub fn activate(&mut self, config: &Membership) -> Result<(), StorageError> {
        if config.version == Zxid(0) {
            return Ok(());
        }
        self.store_committed(config)?;
        let mut committed = self.committed_versions();
        committed.active = config.version;
        if self.survives_restart(config)? {
            committed.durable = config.version;
        }
        self.committed = OnceLock::from(committed);
        self.forget_proposed(|proposal| committed.supersede(proposal))
    }

    /// Returns true if the next start will use the members of `config`, which has been activated.
    fn survives_restart(&self, config: &Membership) -> Result<bool, StorageError> {
        if self.lines.get() == Some(&config.members) {
            return Ok(true);
        }
        // After an activation, only the file of a joining server is still provisional.
        let location = if self.is_provisional {
            self.data_dir()
        } else {
            self.locations.first()
        };
        location.map_or(Ok(false), |it| it.stores(config))
    }

    fn store_committed(&mut self, config: &Membership) -> Result<(), StorageError> {
        // A joining server needs the line in its configuration file to restart, until a committed
        // configuration lists it.
        if let [_, data_dir] = &self.locations[..]
            && self.is_provisional
            && !data_dir.is_listed_in(config)
        {
            return data_dir.store(self.lines.get(), config, |it| it.activate(config));
        }
        self.is_provisional = false;
        self.write(config, |location| location.activate(config))?;
        if self.beside().is_some_and(|it| it.is_listed_in(config)) {
            self.lines = OnceLock::from(config.members.clone());
        }
        self.warn_of_ignored_lines(config);
        // Older files would override the configuration file if that is regenerated.
        let mut unused = self.locations.iter().skip(1);
        unused.try_for_each(|location| location.forget_before(config.version))
    }

    fn warn_of_ignored_lines(&self, config: &Membership) {
        let differs = self.lines.get().is_some_and(|it| *it != config.members);
        if let [data_dir] = &self.locations[..]
            && differs
            && config.origin().is_lines()
            && data_dir.is_listed_in(config)
        {
            tracing::warn!(
                "the server lines differ from the members of the running ensemble, which keeps its \
                 members. Change them with `reconfig`, or stop all servers before any starts with new lines"
            );
        }
    }

    /// Writes to the first writable location, and permanently drops the ones before it. The
    /// configuration file may be a read-only ConfigMap or a bind mount.
    fn write(
        &mut self,
        config: &Membership,
        write: impl Fn(&Location) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let write = |location: &Location| location.store(self.lines.get(), config, &write);
        while let [location, next, ..] = &self.locations[..] {
            let Err(err) = write(location) else {
                return Ok(());
            };
            let dir = directory(&next.base).display();
            tracing::info!(
                %err,
                "cannot store the dynamic configuration next to the configuration file; using \
                 {dir} for changes of the membership"
            );
            self.dropped = Some(self.locations.remove(0));
        }
        self.locations.first().map_or(Ok(()), write)
    }
}

fn log_pending(proposed: &Membership) {
    let voters = Vec::from_iter(proposed.members.voters().map(|(id, _)| id.to_string()));
    tracing::info!(
        "a proposal is pending in `*.dynamic.next`, so elections also need a quorum of servers {} \
         (version {:x})",
        voters.join(", "),
        proposed.version
    );
}

#[cfg(test)]
mod tests;
