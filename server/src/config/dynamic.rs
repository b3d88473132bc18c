//! Persists a member's dynamic configurations across restarts. `zoo.cfg.dynamic.VERSION` holds a
//! committed configuration, and `zoo.cfg.dynamic.next` a proposed one
//! (spec: quorum protocol, section 9). In the data directory, the prefix is `members` instead of
//! `zoo.cfg`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;

use super::Config;
use super::effective::{EffectiveMembership, foreign_error, is_foreign};
use crate::membership::{Members, Membership, ServerId};
use crate::properties::{self, hexadecimal};
use crate::storage::StorageError;
use crate::storage::disk::{self, Disk, RealDisk, directory};

/// Keys that a dynamic configuration replaces.
const REPLACED: [&str; 2] = ["dynamicConfigFile", "peerType"];
/// Keys that a client address in the member's own `server.N` line replaces.
const CLIENT_ADDRESS: [&str; 2] = ["clientPort", "clientPortAddress"];
/// Keys that a secure client address in that line replaces.
const SECURE_CLIENT_ADDRESS: [&str; 2] = ["secureClientPort", "secureClientPortAddress"];
/// The size limit for a dynamic configuration file.
const MAX_FILE_BYTES: usize = 4 << 20;

/// A member's dynamic configuration files.
///
/// They are stored next to the configuration file, as in Apache ZooKeeper, or in the data directory
/// if that file is absent or cannot be rewritten. Without `reconfigEnabled`, none are used.
#[derive(Debug)]
pub struct DynamicFiles {
    /// All locations are read. Writes go to the first, which is dropped if a write fails.
    locations: Vec<Location>,
    /// Whether the configuration file still has the server lines that the operator wrote.
    is_provisional: bool,
}

/// A directory that holds dynamic configuration files.
#[derive(Debug)]
struct Location {
    disk: Arc<dyn Disk>,
    /// The member's own id.
    id: ServerId,
    /// The common path prefix of the files.
    base: PathBuf,
    /// Whether `base` is a configuration file that points to the committed configuration.
    named: bool,
}

impl DynamicFiles {
    /// Returns the dynamic configuration files of the member that `config` describes.
    pub fn new(config: &Config) -> Self {
        let mut locations = Vec::new();
        if config.reconfig_enabled {
            let (disk, id) = (Arc::new(RealDisk::default()), config.server_id());
            if let Some(file) = &config.file {
                // The file gets this path, and the next start may be in another directory.
                let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
                locations.push(Location::beside(disk.clone(), id, file));
            }
            locations.push(Location::within(disk, id, &config.data_dir));
        }
        let version = config.ensemble.as_ref().map(|ensemble| ensemble.version);
        DynamicFiles {
            locations,
            is_provisional: version == Some(Zxid(0)),
        }
    }

    /// Returns files that are stored in `dir`, without a configuration file. The highest version is
    /// the committed one.
    pub fn within(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> Self {
        DynamicFiles {
            locations: vec![Location::within(disk, id, dir)],
            is_provisional: false,
        }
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
        if let Some((what, remedy)) = effective.override_warning(&lines) {
            tracing::warn!("{what}; {remedy}");
        }
        if let Some(data_dir) = self.data_dir() {
            data_dir.forget_before(effective.stale_before)?;
        }
        if effective.proposed.is_none() {
            self.forget_proposed()?;
        }
        Ok((effective.committed, effective.proposed))
    }

    /// Returns the membership that [`load`](DynamicFiles::load) uses. Modifies nothing.
    pub(crate) fn effective(
        &self,
        configured: Membership,
        shown: Option<Membership>,
    ) -> Result<EffectiveMembership, StorageError> {
        let mut kept: Option<Membership> = None;
        for location in &self.locations {
            let found = location.read_membership(&location.proposed())?;
            kept = kept.into_iter().chain(found).max_by_key(|c| c.version);
        }
        let mut effective = self.committed(configured, shown.as_ref(), kept.as_ref())?;
        let newer = |config: &Membership| config.version > effective.committed.version;
        effective.proposed = kept.filter(newer).and_then(|kept| {
            if kept.is_change() {
                shown.filter(newer)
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
                stale_before,
            })
        };
        let Some(data_dir) = self.data_dir() else {
            return choose(Zxid(0), configured, None);
        };
        let Some(stored) = data_dir.committed_after(configured.version)? else {
            return choose(configured.version, configured, None);
        };
        // A newer configuration that is no longer pending was committed next to a configuration
        // file that has been regenerated since. The history may also be another ensemble's backup,
        // so it counts only against a joining server's file, or if the configuration file agrees.
        let is_pending = proposed.is_some_and(|proposed| proposed.version > stored.version);
        let has_config_file = self.locations.iter().any(|location| location.named);
        let was_joining = !stored.members.servers.contains_key(&data_dir.id);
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

    fn data_dir(&self) -> Option<&Location> {
        self.locations.iter().find(|location| !location.named)
    }

    fn forget_proposed(&self) -> Result<(), StorageError> {
        for location in &self.locations {
            match location.forget_proposed() {
                Err(err) if location.named => {
                    tracing::warn!(%err, "failed to remove an abandoned proposed configuration");
                }
                forgotten => forgotten?,
            }
        }
        Ok(())
    }

    /// Durably writes a proposed configuration.
    ///
    /// # Errors
    /// Fails if no location is writable.
    pub fn propose(&mut self, config: &Membership) -> Result<(), StorageError> {
        self.write(|location| location.propose(config))
    }

    /// Prepares for a snapshot whose configuration is `shown`. Afterwards,
    /// [`load`](DynamicFiles::load) returns that configuration if the snapshot was installed, and
    /// that of the old history otherwise.
    ///
    /// # Errors
    /// Fails if the files cannot be read, or if no location is writable.
    pub fn await_tree(&mut self, shown: &Membership) -> Result<(), StorageError> {
        let mut committed = Zxid(0);
        for location in &self.locations {
            committed = committed.max(location.versions()?.pop().unwrap_or_default());
        }
        self.write(|location| location.await_tree(shown, committed))
    }

    /// Durably writes a committed configuration, and points the configuration file to it. Does
    /// nothing for version 0, which is the static configuration.
    ///
    /// # Errors
    /// Fails if no location is writable.
    pub fn activate(&mut self, config: &Membership) -> Result<(), StorageError> {
        if config.version == Zxid(0) {
            return Ok(());
        }
        // A joining server needs the line in its configuration file to restart, until a committed
        // configuration lists it.
        if let [_, data_dir] = &self.locations[..]
            && self.is_provisional
            && !config.members.servers.contains_key(&data_dir.id)
        {
            return data_dir.activate(config);
        }
        self.is_provisional = false;
        self.write(|location| location.activate(config))?;
        // Older files would override the configuration file if that is regenerated.
        let mut unused = self.locations.iter().skip(1);
        unused.try_for_each(|location| location.forget_before(config.version))
    }

    /// Writes to the first writable location, and permanently drops the ones before it. The
    /// configuration file may be a read-only ConfigMap or a bind mount.
    fn write(
        &mut self,
        write: impl Fn(&Location) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        while let [location, next, ..] = &self.locations[..] {
            let Err(err) = write(location) else {
                return Ok(());
            };
            let dir = directory(&next.base).display();
            tracing::warn!(
                %err,
                "cannot store the dynamic configuration next to the configuration file; using \
                 {dir} from now on"
            );
            self.locations.remove(0);
        }
        self.locations.first().map_or(Ok(()), write)
    }
}

impl Location {
    /// Returns the location next to a configuration file, whose `dynamicConfigFile` points to the
    /// committed configuration.
    fn beside(disk: Arc<dyn Disk>, id: ServerId, file: impl Into<PathBuf>) -> Self {
        Location {
            disk,
            id,
            base: file.into(),
            named: true,
        }
    }

    /// Returns the location in a directory without a configuration file.
    fn within(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> Self {
        Location {
            disk,
            id,
            base: dir.join("members"),
            named: false,
        }
    }

    /// Returns the newest committed configuration, if its version exceeds `known`.
    fn committed_after(&self, known: Zxid) -> Result<Option<Membership>, StorageError> {
        let Some(version) = self.versions()?.pop().filter(|version| *version > known) else {
            return Ok(None);
        };
        let stored = self.read_membership(&self.committed(version))?;
        Ok(stored.map(|stored| Membership { version, ..stored }))
    }

    /// Returns true if `configured` describes another ensemble than `stored`, which is from here.
    fn is_foreign(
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

    /// Removes the committed configurations before `version`, durably and oldest first, so that a
    /// crash never makes an older one the newest.
    fn forget_before(&self, version: Zxid) -> Result<(), StorageError> {
        for old in self.versions()?.into_iter().filter(|old| *old < version) {
            let path = self.committed(old);
            tracing::info!("removing the stale membership in {}", path.display());
            let removed = self.disk.remove(&path);
            let removed = removed.and_then(|()| self.disk.sync_dir(directory(&path)));
            removed.map_err(|err| StorageError::io("remove", &path, err))?;
        }
        Ok(())
    }

    fn propose(&self, config: &Membership) -> Result<(), StorageError> {
        self.replace(&self.proposed(), &config.to_string())
    }

    fn await_tree(&self, shown: &Membership, committed: Zxid) -> Result<(), StorageError> {
        let newer = |config: &Membership| config.version > committed;
        let kept = self.read_membership(&self.proposed())?.filter(newer);
        if newer(shown) && !kept.is_some_and(|kept| kept.is_change()) {
            self.propose(shown)
        } else {
            Ok(())
        }
    }

    fn activate(&self, config: &Membership) -> Result<(), StorageError> {
        let path = self.committed(config.version);
        self.replace(&path, &config.members.to_string())?;
        if self.named {
            self.point_at(&path, &config.members)?;
        }
        let kept = self.read_membership(&self.proposed())?;
        if kept.is_some_and(|kept| kept.version > config.version) {
            Ok(())
        } else {
            self.forget_proposed()
        }
    }

    fn forget_proposed(&self) -> Result<(), StorageError> {
        let path = self.proposed();
        // On a read-only file system, removing even a missing file fails.
        if self.read(&path)?.is_none() {
            return Ok(());
        }
        let removed = self.disk.remove(&path);
        removed.map_err(|err| StorageError::io("remove", &path, err))
    }

    fn proposed(&self) -> PathBuf {
        self.with_suffix(".dynamic.next")
    }

    fn committed(&self, version: Zxid) -> PathBuf {
        self.with_suffix(&format!(".dynamic.{version:x}"))
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.base.clone().into_os_string();
        path.push(suffix);
        path.into()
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
        let Some(text) = self.read(&self.base)? else {
            let missing = io::ErrorKind::NotFound.into();
            return Err(StorageError::io("open", &self.base, missing));
        };
        let own = members.servers.get(&self.id);
        let has_client = own.is_some_and(|own| own.client.is_some());
        let has_secure_client = own.is_some_and(|own| own.secure_client.is_some());
        let unwanted = |key: &str| {
            REPLACED.contains(&key)
                || Members::owns(key)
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
        rewritten += &format!("dynamicConfigFile={}\n", dynamic.replace('\\', "\\\\"));
        self.replace(&self.base, &rewritten)
    }

    fn read_membership(&self, path: &Path) -> Result<Option<Membership>, StorageError> {
        let Some(text) = self.read(path)? else {
            return Ok(None);
        };
        let advised = |what| malformed(path, format!("{what}; fix the file or remove it"));
        text.parse().map(Some).map_err(advised)
    }

    /// Returns the content of a file, or `None` if it is missing.
    fn read(&self, path: &Path) -> Result<Option<String>, StorageError> {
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;
    use crate::config::Source;
    use crate::storage::mem_disk::{MemDisk, Verb};

    const FIXTURE: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/apache-3.9.5/ensemble-member"
    );

    fn fixture(name: &str) -> String {
        std::fs::read_to_string(format!("{FIXTURE}/{name}")).unwrap()
    }

    fn membership(version: i64, ids: std::ops::RangeInclusive<u16>) -> Membership {
        let lines = ids.map(|id| {
            format!("server.{id}=127.0.0.1:252{id:02}:253{id:02}:participant;127.0.0.1:251{id:02}")
        });
        let lines: Vec<_> = lines.chain([format!("version={version:x}")]).collect();
        lines.join("\n").parse().unwrap()
    }

    /// Returns an in-memory disk with the fixture's configuration.
    fn disk() -> MemDisk {
        let disk = MemDisk::new();
        for name in ["zoo.cfg", "zoo.cfg.dynamic.200000122"] {
            let content = fixture(&format!("conf/{name}"));
            disk.put(Path::new("conf").join(name), content.as_bytes());
        }
        disk
    }

    fn files(disk: &MemDisk) -> DynamicFiles {
        let beside = Location::beside(Arc::new(disk.clone()), ServerId(2), "conf/zoo.cfg");
        DynamicFiles {
            locations: vec![beside],
            is_provisional: false,
        }
    }

    fn text(disk: &MemDisk, name: &str) -> Option<String> {
        let content = disk.get(Path::new("conf").join(name))?;
        Some(String::from_utf8(content).unwrap())
    }

    #[test]
    fn dynamic_files_match_those_of_apache() {
        let disk = disk();
        let before = text(&disk, "zoo.cfg").unwrap();
        let config = membership(0x2_0000_0122, 1..=3);
        files(&disk).propose(&config).unwrap();
        let next = text(&disk, "zoo.cfg.dynamic.next").unwrap();
        assert_eq!(next, config.to_string());
        assert!(next.ends_with("\nversion=200000122"));

        files(&disk).activate(&config).unwrap();
        assert_eq!(text(&disk, "zoo.cfg.dynamic.next"), None);
        assert_eq!(
            text(&disk, "zoo.cfg.dynamic.200000122").unwrap(),
            fixture("conf/zoo.cfg.dynamic.200000122")
        );
        assert_eq!(text(&disk, "zoo.cfg").unwrap(), before);
        assert_eq!(text(&disk, "zoo.cfg.bak"), None);

        files(&disk)
            .activate(&membership(0x3_0000_0002, 2..=3))
            .unwrap();
        assert_eq!(
            text(&disk, "zoo.cfg").unwrap(),
            before.replace("200000122", "300000002")
        );
    }

    #[test]
    fn joining_server_keeps_its_line_until_a_configuration_lists_it() {
        let disk = MemDisk::new();
        let (id, provisional) = (ServerId(4), membership(0, 1..=4));
        let before = provisional.members.to_string();
        disk.put("conf/zoo.cfg", before.as_bytes());
        disk.put("data/myid", b"4");
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let restart = || DynamicFiles {
            locations: vec![
                Location::beside(Arc::clone(&shared), id, "conf/zoo.cfg"),
                Location::within(Arc::clone(&shared), id, Path::new("data")),
            ],
            is_provisional: true,
        };
        let (old, new) = (
            membership(0x1_0000_0002, 1..=3),
            membership(0x1_0000_0007, 1..=4),
        );
        let mut files = restart();
        files.activate(&old).unwrap();
        files.propose(&new).unwrap();
        assert_eq!(text(&disk, "zoo.cfg"), Some(before));

        let mut files = restart();
        let loaded = files.load(provisional, Some(new.clone())).unwrap();
        assert_eq!(loaded, (old, Some(new.clone())));
        files.activate(&new).unwrap();
        assert!(
            text(&disk, "zoo.cfg")
                .unwrap()
                .contains("zoo.cfg.dynamic.100000007")
        );
    }

    #[test]
    fn members_move_out_of_the_configuration_file() {
        let disk = MemDisk::new();
        let before = "# mine\r\ntickTime=1000\nserver.1=h1:1:2\\\n  :participant\nserver.2=h2:1:2\n\
            peerType=observer\nclientPort=2181\ngroup.1=1:2\nsecureClientPort=2281";
        disk.put("conf/zoo.cfg", before.as_bytes());
        let config = membership(0x1_0000_0000, 1..=2);
        files(&disk).activate(&config).unwrap();
        assert_eq!(
            text(&disk, "zoo.cfg").unwrap(),
            "# mine\ntickTime=1000\nsecureClientPort=2281\n\
             dynamicConfigFile=conf/zoo.cfg.dynamic.100000000\n"
        );
        assert_eq!(text(&disk, "zoo.cfg.bak").unwrap(), before);

        let lines = "server.1=h1:1:2;2181\nserver.2=h2:1:2;2181;2281\nversion=100000005";
        files(&disk).activate(&lines.parse().unwrap()).unwrap();
        assert_eq!(
            text(&disk, "zoo.cfg").unwrap(),
            "# mine\ntickTime=1000\ndynamicConfigFile=conf/zoo.cfg.dynamic.100000005\n"
        );
    }

    #[test]
    fn committed_and_proposed_configurations_survive_a_restart() {
        let configured = membership(0, 1..=3);
        let disk = disk();
        disk.create_dir(Path::new("/data")).unwrap();
        let within = DynamicFiles::within(Arc::new(disk.clone()), ServerId(2), Path::new("/data"));
        assert_eq!(
            within.load(configured.clone(), None).unwrap(),
            (configured.clone(), None)
        );
        for mut files in [within, files(&disk)] {
            let named = files.locations[0].named;
            let (first, second) = (membership(0x9f, 1..=4), membership(0x101, 1..=2));
            files.propose(&first).unwrap();
            let loaded = files.load(configured.clone(), Some(first.clone()));
            assert_eq!(loaded.unwrap(), (configured.clone(), Some(first.clone())));
            files.activate(&first).unwrap();
            files.activate(&configured).unwrap();
            files.propose(&second).unwrap();
            // With a configuration file, the loader has already followed `dynamicConfigFile`.
            let configured = if named { &first } else { &configured };
            let loaded = files.load(configured.clone(), Some(second.clone()));
            assert_eq!(loaded.unwrap(), (first.clone(), Some(second.clone())));
            files.activate(&second).unwrap();
            files.propose(&first).unwrap();
            let configured = if named { &second } else { configured };
            let loaded = files.load(configured.clone(), Some(first)).unwrap();
            assert_eq!(loaded, (second, None));
        }
    }

    #[test]
    fn reconfig_stays_proposed_while_the_history_contains_it() {
        let disk = disk();
        let mut files = files(&disk);
        let (kept, shown) = (0x3_0000_0002, 0x4_0000_0001);
        let committed = membership(0x2_0000_0122, 1..=3);
        let proposed = |files: &DynamicFiles, shown| {
            let loaded = files.load(committed.clone(), Some(membership(shown, 2..=3)));
            loaded.unwrap().1.map(|config| config.version.0)
        };
        assert_eq!(proposed(&files, shown), None, "nothing was proposed");

        files.await_tree(&committed).unwrap();
        assert_eq!(text(&disk, "zoo.cfg.dynamic.next"), None);
        files.await_tree(&membership(kept, 2..=3)).unwrap();
        assert_eq!(
            proposed(&files, kept),
            Some(kept),
            "the snapshot was installed"
        );
        let before = committed.version.0;
        assert_eq!(
            proposed(&files, before),
            None,
            "the snapshot was not installed"
        );
        assert_eq!(proposed(&files, kept), None, "the proposal was discarded");

        files.propose(&membership(kept, 1..=3)).unwrap();
        files.await_tree(&membership(shown, 2..=3)).unwrap();
        assert_eq!(
            proposed(&files, kept),
            Some(kept),
            "the history is the old one"
        );
        assert_eq!(
            proposed(&files, shown),
            Some(shown),
            "the snapshot was installed"
        );

        // A version at the start of an epoch is not a transaction in any history.
        let named = 0x5_0000_0000;
        files.propose(&membership(named, 1..=3)).unwrap();
        assert_eq!(proposed(&files, before), Some(named));
        files.activate(&membership(shown, 2..=3)).unwrap();
        assert_eq!(proposed(&files, shown), Some(named), "it is newer");
    }

    #[test]
    fn activation_is_atomic_across_a_crash() {
        let (old, new) = (membership(0x2_0000_0122, 1..=3), membership(0x300, 1..=4));
        let whole = disk();
        files(&whole).activate(&new).unwrap();
        for nth in 1..=whole.syncs() {
            for seed in 0..20 {
                let disk = disk();
                disk.cut_power_at_sync(nth);
                assert!(files(&disk).activate(&new).is_err());
                let disk = disk.lose_power(seed);
                let zoo = text(&disk, "zoo.cfg").unwrap();
                let named = zoo.lines().last().unwrap().rsplit('/').next().unwrap();
                let members = text(&disk, named).unwrap();
                let committed = members.parse::<Membership>().unwrap().members;
                let expected = match named {
                    "zoo.cfg.dynamic.200000122" => &old,
                    "zoo.cfg.dynamic.300" => &new,
                    other => panic!("{other}"),
                };
                assert_eq!(committed, expected.members);
            }
        }
    }

    #[test]
    fn dynamic_files_fall_back_to_the_data_directory() {
        let disk = disk();
        disk.create_dir(Path::new("/data")).unwrap();
        let files = || DynamicFiles {
            locations: vec![
                Location::beside(Arc::new(disk.clone()), ServerId(2), "conf/zoo.cfg"),
                Location::within(Arc::new(disk.clone()), ServerId(2), Path::new("/data")),
            ],
            is_provisional: false,
        };
        let configured = membership(0x2_0000_0122, 1..=3);
        let before = text(&disk, "zoo.cfg");
        let first = membership(0x3_0000_0001, 1..=4);
        let second = membership(0x3_0000_0007, 1..=2);
        let mut member = files();
        // The directory is writable, but the file is a bind mount.
        let at = disk.writes() + 2;
        disk.fail(Verb::Write, at, io::ErrorKind::ResourceBusy);
        member.activate(&first).unwrap();
        assert_eq!(text(&disk, "zoo.cfg"), before);
        assert_eq!(text(&disk, "zoo.cfg.tmp"), None);
        member.propose(&second).unwrap();
        assert_eq!(
            text(&disk, "zoo.cfg.dynamic.next"),
            None,
            "the fallback persists"
        );
        let loaded = files().load(configured.clone(), Some(second.clone()));
        assert_eq!(loaded.unwrap(), (first, Some(second.clone())));

        // After a restart, the original location is tried again.
        files().activate(&second).unwrap();
        assert!(text(&disk, "zoo.cfg").unwrap().contains("300000007"));
        let loaded = files().load(second.clone(), Some(second.clone()));
        assert_eq!(loaded.unwrap(), (second, None));
    }

    #[test]
    fn dynamic_files_are_unused_without_reconfig() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(dir.path());
        config.file = Some(dir.path().join("zoo.cfg"));
        let leftover = dir.path().join("zoo.cfg.dynamic.next");
        std::fs::write(&leftover, "from an earlier life").unwrap();
        let mut files = DynamicFiles::new(&config);
        let (configured, other) = (membership(0, 1..=3), membership(5, 1..=2));
        let loaded = files.load(configured.clone(), Some(other.clone()));
        assert_eq!(loaded.unwrap(), (configured, None));
        files.propose(&other).unwrap();
        files.activate(&other).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(leftover.exists());
    }

    #[test]
    fn errors_name_the_broken_file() {
        let disk = disk();
        disk.put("conf/zoo.cfg.dynamic.next", b"server.1=nonsense");
        let err = files(&disk).load(membership(0, 1..=1), None).unwrap_err();
        assert!(err.to_string().contains("conf/zoo.cfg.dynamic.next: "));
        disk.remove(Path::new("conf/zoo.cfg")).unwrap();
        let err = files(&disk).activate(&membership(1, 1..=1)).unwrap_err();
        assert!(err.to_string().contains("conf/zoo.cfg"), "{err}");
    }

    #[test]
    fn rewritten_configuration_file_can_be_reloaded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("zoo.cfg");
        let lines = format!(
            "dataDir={}\ninitLimit=10\nsyncLimit=5\nreconfigEnabled=true\nserver.1=127.0.0.1:1:2\nserver.2=127.0.0.1:3:4\nserver.3=127.0.0.1:5:6\n\
             clientPort=2181\n",
            dir.path().display()
        );
        std::fs::write(&path, lines).unwrap();
        std::fs::write(dir.path().join("myid"), "2").unwrap();
        let load = || Source::file(&path).load().unwrap().config;
        let mut files = DynamicFiles::new(&load());
        let config = membership(0x1_0000_0005, 1..=4);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
        // Succeeds only for root.
        let _ = std::os::unix::fs::chown(&path, Some(1000), Some(1000));
        let access = |name: &str| {
            let file = dir.path().join(name).metadata().unwrap();
            (file.mode(), file.uid(), file.gid())
        };
        let before = access("zoo.cfg");
        files.activate(&config).unwrap();
        for name in ["zoo.cfg", "zoo.cfg.bak", "zoo.cfg.dynamic.100000005"] {
            assert_eq!(access(name), before, "{name}");
        }
        let again = load();
        let ensemble = again.ensemble.as_ref().unwrap();
        assert_eq!(Membership::from(ensemble), config);
        assert_eq!(again.client_port, Some(25102));
        let loaded = DynamicFiles::new(&again)
            .load(config.clone(), None)
            .unwrap();
        assert_eq!(loaded, (config, None));
    }
}
