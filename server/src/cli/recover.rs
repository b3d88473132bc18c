//! `recover`: makes the survivors of a lost quorum a new ensemble (spec: operations, section 6.2).

use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_proto::Zxid;
use quorate_proto::java::properties;

use crate::cli::args::Options;
use crate::cli::pid_file::{self, Holder};
use crate::cli::server_files::replace;
use crate::cli::{owner, restore, server_files};
use crate::config::dynamic::MAX_FILE_BYTES;
use crate::config::{Config, DataFacts, DynamicFiles};
use crate::member::stored_membership;
use crate::membership::{Members, Membership, PeerType, ServerId};
use crate::storage::recovery::Recovered;
use crate::storage::undo::{Failed, Left, Undo};
use crate::storage::{DataLock, Storage, StorageError};

/// Appended to the name of the configuration file for the copy of its old content.
const BACKUP_EXTENSION: &str = "before-recovery";

/// The start of the names of the stored memberships in the data directory.
const MEMBERSHIP_PREFIX: &str = "members.dynamic.";

/// A survivor that has passed all checks.
struct Survivor {
    last_zxid: Zxid,
    /// The membership in the settings.
    configured: Membership,
    /// The newest membership in the history.
    shown: Option<Membership>,
    /// Describes the membership before the recovery.
    origin: String,
    /// Whether the members are stored in dynamic configuration files.
    is_versioned: bool,
    new: Members,
}

/// Raises the epoch of this server and reduces its ensemble to `survivors`. Returns false on
/// failure.
pub(crate) fn run(
    config: &Config,
    options: &Options,
    survivors: &[i64],
    out: &mut dyn Write,
) -> io::Result<bool> {
    let storage = Storage::new(config.storage_options());
    let (_lock, survivor) = match prepare(config, options, &storage, survivors) {
        Ok(prepared) => prepared,
        Err(error) => {
            writeln!(out, "nothing was changed: {error}")?;
            return Ok(false);
        }
    };
    if let Some(file) = config.file.as_ref().filter(|_| survivor.is_versioned) {
        // If no copy can be written next to the file, the export cannot change it either.
        let _ = back_up(file);
    }
    let applied = apply(&storage, DynamicFiles::new(config), &survivor);
    // A failed recovery may have written files too.
    let owned = owner::restore_ownership(config, options);
    let epoch = applied.map_err(|failed| explain(&failed))?;
    owned?;
    let id = config.server_id();
    let zxid = survivor.last_zxid;
    writeln!(
        out,
        "server {id} is now in epoch {epoch}; its data ends at zxid {zxid:#x}"
    )?;
    writeln!(out, "its ensemble was: {}", survivor.origin)?;
    let lines = settings(&survivor.new);
    if survivor.is_versioned {
        let dir = config.data_dir.display();
        writeln!(
            out,
            "the new members are stored in {dir}, and override the server lines"
        )?;
    } else if let Err(error) = update_file(config, &survivor) {
        writeln!(
            out,
            "cannot update the configuration: {error}\nTo complete the recovery before you start the server, \
             replace its server, group, weight and dynamicConfigFile settings (in a container, ZOO_SERVERS and \
             ZOO_STANDALONE_ENABLED) with:\n{lines}"
        )?;
        return Ok(false);
    }
    writeln!(
        out,
        "its ensemble is now:\n{lines}Run the same command on every other survivor, then start them all. Keep the \
         lost servers stopped until you readmit them"
    )?;
    Ok(true)
}

/// Locks the data directory and validates the request.
fn prepare(
    config: &Config,
    options: &Options,
    storage: &Storage,
    ids: &[i64],
) -> io::Result<(DataLock, Survivor)> {
    let refuse = |reason: String| Err(io::Error::other(reason));
    let Some(ensemble) = &config.ensemble else {
        return refuse(
            "with these settings, the server is standalone. Specify the member's configuration file. If it is the only \
             survivor of an ensemble, put the original server lines back, or set standaloneEnabled=false"
                .to_owned(),
        );
    };
    let own = ensemble.my_id;
    if !ids.contains(&own.0) {
        return refuse(format!(
            "--survivors must include this server, whose id is {own}"
        ));
    }
    let holder = pid_file::holder(&server_files::pid_file(config, options))?;
    if let Holder::Server(pid) | Holder::Apache(pid) = holder {
        return refuse(format!(
            "the server is running as process {pid}; stop it first"
        ));
    }
    let lock = DataLock::acquire(storage.options()).map_err(io::Error::other)?;
    let recovered = storage.state(None).map_err(io::Error::other)?;
    let is_backup =
        |it: &Recovered| it.report.last_zxid == Zxid(0) && it.tree.zxid_ahead().is_some();
    if recovered.as_ref().is_some_and(is_backup) {
        return refuse(format!(
            "server {own} has only a backup, named snapshot.0; to serve it, pass a copy of that file to \
             `quorate-server restore`"
        ));
    }
    let Some(recovered) = recovered.filter(|recovered| recovered.report.last_zxid > Zxid(0)) else {
        return refuse(format!(
            "server {own} has no data; leave it out of --survivors, and readmit it with the lost servers"
        ));
    };
    storage.inspect().map_err(io::Error::other)?;
    let shown = stored_membership(&recovered.tree);
    let data = DataFacts {
        shown: shown.clone(),
        has_epoch: true,
    };
    let effective = DynamicFiles::new(config).effective(ensemble.into(), data);
    let effective = effective.map_err(io::Error::other)?;
    let origin = effective.describe();
    let committed = effective.committed;
    // A server that an edit omits, or that a pending reconfiguration adds, may have survived too.
    let mut known = effective.stored.unwrap_or_default().members;
    let proposed = effective.proposed.unwrap_or_default();
    known.servers.extend(proposed.members.servers);
    known.servers.retain(|_, it| !it.has_placeholder());
    known.servers.extend(committed.members.servers.clone());
    let mut new = Members::default();
    for id in ids.iter().copied().map(ServerId) {
        let Some(mut member) = known.servers.get(&id).cloned() else {
            return refuse(format!(
                "--survivors lists {id}, but the ensemble has no server.{id}"
            ));
        };
        member.role = PeerType::Participant;
        new.servers.insert(id, member);
    }
    // An observer that is not a survivor cannot complete a quorum of either ensemble.
    known
        .servers
        .retain(|id, it| it.role == PeerType::Participant || new.servers.contains_key(id));
    if let Some((id, address)) = running_peer(config, &known, own) {
        let remedy = if new.servers.contains_key(&id) {
            "stop all survivors, and start none until all are recovered"
        } else {
            "if it has a leader, the quorum is not lost, and you must not recover. Otherwise stop \
             it, and add it to --survivors if it has its data"
        };
        return refuse(format!("server {id} is running at {address}; {remedy}"));
    }
    let survivor = Survivor {
        last_zxid: recovered.report.last_zxid,
        configured: ensemble.into(),
        shown,
        origin,
        is_versioned: config.reconfig_enabled && committed.members.hidden().next().is_none(),
        new,
    };
    Ok((lock, survivor))
}

/// Returns another member that responds, and its address. A running survivor would follow this server
/// into its new epoch, and discard any writes that this server lacks.
fn running_peer(
    config: &Config,
    members: &Members,
    own: ServerId,
) -> Option<(ServerId, SocketAddr)> {
    // A wildcard address would lead to this machine.
    let hidden: Vec<ServerId> = members.hidden().collect();
    let servers = members.servers.iter();
    let mut peers = servers.filter(|(id, _)| **id != own && !hidden.contains(id));
    peers.find_map(|(id, member)| Some((*id, restore::responding_address(config, member)?)))
}

/// Returns the lines of `zoo.cfg` for an ensemble of these members.
fn settings(members: &Members) -> String {
    let mut text = format!("{members}\n");
    // A standalone server would ignore the new epoch, and reuse the zxids of the lost servers.
    if members.servers.len() == 1 {
        text += "standaloneEnabled=false\n";
    }
    text
}

/// Raises the epochs, replaces the stored membership, and returns the current epoch. The survivors
/// are stored as any membership that a server adopts, unless only the `server` lines can list them.
fn apply(storage: &Storage, mut files: DynamicFiles, survivor: &Survivor) -> Result<u32, Failed> {
    if survivor.is_versioned {
        // This records the server lines, which must not count as an edit at the next start.
        files.load(survivor.configured.clone(), survivor.shown.clone())?;
    }
    let undo = Undo::save(storage, membership_files(storage)?)?;
    // The epochs come first: with only the new members, the survivors would reuse old epochs.
    let epoch = match storage.raise_epochs(survivor.last_zxid) {
        Ok(epochs) => epochs.current,
        Err(error) => return Err(undo.revert(error)),
    };
    if !survivor.is_versioned {
        // The new lines would wait for a quorum of the stored voters.
        files.forget().map_err(|error| undo.revert(error))?;
        return Ok(epoch);
    }
    // Members adopt the newest version that they see in a vote, so it must exceed that of the lost
    // members.
    let version = Membership::recovery_version(epoch);
    let members = survivor.new.clone();
    let Err(error) = files.activate(&Membership { version, members }) else {
        return Ok(epoch);
    };
    // This file is the commit point. The new members must never have the old epochs.
    let name = format!("{MEMBERSHIP_PREFIX}{version:x}");
    let committed = storage.options().data_dir.join(name);
    Err(match storage.unlatched_disk().read(&committed, 0) {
        Ok(None) => undo.revert(error),
        _ => undo.keep(error),
    })
}

/// Returns the readable files of the stored memberships, with the highest version first. Without
/// `reconfigEnabled`, a recovery removes unreadable memberships too, but cannot put them back.
fn membership_files(storage: &Storage) -> Result<Vec<PathBuf>, StorageError> {
    let dir = &storage.options().data_dir;
    let disk = storage.unlatched_disk();
    let mut entries = disk.list(dir)?;
    entries.retain(|it| it.name.starts_with(MEMBERSHIP_PREFIX) && !it.name.ends_with(".tmp"));
    // A larger file is no membership, and may not fit into memory.
    entries.retain(|it| it.len <= MAX_FILE_BYTES as u64);
    entries.sort_by_key(|it| (it.name.len(), it.name.clone()));
    let files = entries.iter().rev().map(|it| dir.join(&it.name));
    let is_readable = |file: &PathBuf| disk.read(file, MAX_FILE_BYTES).is_ok();
    Ok(files.filter(is_readable).collect())
}

/// Returns the error for a failed recovery, which names the state of the server.
fn explain(failed: &Failed) -> io::Error {
    let state = match failed.left {
        Left::Old => "This attempt changed nothing: the server still has its epochs and members",
        Left::Mixed => {
            "The server may have new epochs with its old members; repeat this command before you \
             start it"
        }
        Left::New => {
            "The server may have its new epochs and members, which may not be durable yet; repeat \
             this command before you start it"
        }
    };
    io::Error::other(format!("recovery failed: {}. {state}", failed.error))
}

/// Updates the `server` lines, unless they already list only the survivors.
fn update_file(config: &Config, survivor: &Survivor) -> io::Result<()> {
    if survivor.configured.members == survivor.new {
        return Ok(());
    }
    let no_file = || io::Error::other("the settings are not in a file");
    let file = config.file.as_deref().ok_or_else(no_file)?;
    let updated = back_up(file).and_then(|()| rewrite(file, &survivor.new));
    updated.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
}

/// Saves a copy of the configuration file.
fn back_up(file: &Path) -> io::Result<()> {
    let backup = file.with_added_extension(BACKUP_EXTENSION);
    // After a second recovery, readmission still needs the original members.
    if backup.exists() {
        return Ok(());
    }
    replace(&backup, &fs::read(file)?, &fs::metadata(file)?)
}

/// Replaces the members in the configuration file.
fn rewrite(file: &Path, members: &Members) -> io::Result<()> {
    let is_replaced = |key: &str| match key {
        "standaloneEnabled" => members.servers.len() == 1,
        "dynamicConfigFile" | "peerType" => true,
        _ => Members::owns(key),
    };
    let kept = properties::without(&properties::decode(fs::read(file)?), is_replaced);
    let mut text = kept.map_err(|error| io::Error::other(error.to_string()))?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text += &settings(members);
    let metadata = fs::metadata(file)?;
    replace(&fs::canonicalize(file)?, text.as_bytes(), &metadata)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::storage::StorageOptions;
    use crate::storage::epoch::EpochFile;
    use crate::storage::mem_disk::{MemDisk, Verb};

    fn membership(version: i64, servers: u16) -> Membership {
        let line = |id| format!("server.{id}=127.0.0.1:288{id}:388{id};127.0.0.1:218{id}\n");
        let lines: String = (1..=servers).map(line).collect();
        format!("{lines}version={version:x}").parse().unwrap()
    }

    fn open(disk: &MemDisk) -> (Storage, DynamicFiles) {
        let disk = Arc::new(disk.clone());
        let files = DynamicFiles::within(disk.clone(), ServerId(1), Path::new("/data"));
        (Storage::on(disk, StorageOptions::new("/data")), files)
    }

    /// Returns the disk of a member of three that has stored two memberships.
    fn member() -> MemDisk {
        let disk = MemDisk::new();
        let (storage, mut files) = open(&disk);
        storage.recover().unwrap();
        storage.write_epoch(EpochFile::Accepted, 2).unwrap();
        storage.write_epoch(EpochFile::Current, 2).unwrap();
        let id = b"id=0-00000000000000a1\nepoch=2\nproposedId=none\nproposedEpoch=0\n";
        disk.put("/data/version-2/ensembleId", id);
        files.load(membership(0, 3), None).unwrap();
        files.activate(&membership(0x1_0000_0000, 3)).unwrap();
        files.activate(&membership(0x2_0000_0001, 3)).unwrap();
        files.load(membership(0, 3), None).unwrap();
        disk
    }

    fn recover(disk: &MemDisk, is_versioned: bool) -> Result<u32, Failed> {
        let survivor = Survivor {
            last_zxid: Zxid::new(2, 1),
            configured: membership(0, 3),
            shown: None,
            origin: String::new(),
            is_versioned,
            new: membership(0, 1).members,
        };
        let (storage, files) = open(disk);
        apply(&storage, files, &survivor)
    }

    fn contents(disk: &MemDisk) -> Vec<(String, Option<Vec<u8>>)> {
        let paths = ["/data", "/data/version-2"].into_iter().flat_map(|dir| {
            let names = disk.names(dir).into_iter();
            names.map(move |name| format!("{dir}/{name}"))
        });
        paths.map(|path| (path.clone(), disk.get(path))).collect()
    }

    #[test]
    fn failed_recovery_leaves_the_old_or_the_new_files() {
        let old = member();
        let mut seen = Vec::new();
        for is_versioned in [false, true] {
            let new = old.kill();
            recover(&new, is_versioned).unwrap();
            let writes = (old.writes() + 1..=new.writes()).map(|nth| (Verb::Write, nth));
            let syncs = (old.syncs() + 1..=new.syncs()).map(|nth| (Verb::Sync, nth));
            for (verb, nth) in writes.chain(syncs) {
                let what = format!("{verb:?} {nth}, versioned: {is_versioned}");
                let disk = old.kill();
                disk.fail(verb, nth, io::ErrorKind::StorageFull);
                let left = recover(&disk, is_versioned).unwrap_err().left;
                let expected = if left == Left::Old { &old } else { &new };
                assert_ne!(left, Left::Mixed, "{what}");
                assert_eq!(contents(&disk), contents(expected), "{what}");
                recover(&disk, is_versioned).unwrap();
                assert_eq!(contents(&disk), contents(&new), "{what}");
                seen.push(left);
            }
        }
        assert!(seen.contains(&Left::Old) && seen.contains(&Left::New));
    }
}
