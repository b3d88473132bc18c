//! `restore`: replaces all data of a stopped server with a backup.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::{
    ServerId,
    config::{Config, Member, look_up},
    probe,
    storage::{DataLock, Restore, Restored, Storage, backup, state_after_restore},
};

use crate::cli::args::{Options, RestoreEpoch};
use crate::cli::pid_file::{self, Holder};
use crate::cli::{owner, server_files, status};
use crate::config::{DataFacts, DynamicFiles};

/// Replaces the data with the snapshot `file`, and prints where the old data was moved. Returns
/// false on failure.
pub(crate) fn run(
    config: &Config,
    options: &Options,
    file: &Path,
    epoch: RestoreEpoch,
    force: bool,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let storage = Storage::new(config.storage_options());
    let prepared = stopped(config, options).and_then(|locked| {
        let restore = prepare(config, &storage, file, force)?;
        require_same_backup(&restore, file, epoch)?;
        let epoch = choose_epoch(&restore, epoch.number)?;
        Ok((locked, restore, epoch))
    });
    let (_locked, restore, epoch) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => {
            writeln!(out, "nothing was changed: {error}")?;
            return Ok(false);
        }
    };
    owner::create_data_dirs(config);
    let digest = restore.digest();
    let restored = restore.run(epoch);
    // A failed restore may have written files too.
    let owned = owner::restore_ownership(config, options);
    let Restored { zxid, replaced } = match restored {
        Ok(restored) => restored,
        Err(failed) => {
            let state = state_after_restore(failed.left);
            writeln!(out, "restore failed: {}. {state}", failed.error)?;
            return Ok(false);
        }
    };
    owned?;
    if config.ensemble.is_none() && config.file.is_some() {
        // The data is no longer that of a member, and its new id keeps it out of that ensemble.
        DynamicFiles::new(config)
            .forget()
            .map_err(io::Error::other)?;
    }
    let file = file.display();
    let replaced = replaced.display();
    writeln!(out, "restored {file}; the old data is in {replaced}")?;
    // Without a configuration file, only the directory shows that the server is a member.
    let has_epoch = matches!(storage.has_current_epoch(), Ok(true));
    if config.ensemble.is_some() || (config.file.is_none() && has_epoch) {
        writeln!(
            out,
            "restore the same file on all other members with --epoch {}:{digest:x}, before any of \
             them starts",
            zxid.epoch()
        )?;
    }
    Ok(true)
}

/// Reads the backup `file` and the data that it will replace.
fn prepare<'a>(
    config: &Config,
    storage: &'a Storage,
    file: &Path,
    force: bool,
) -> io::Result<Restore<'a>> {
    // Files in the other directory would survive, and be mixed with the restored data.
    if !is_log_dir_known(config) && storage.is_partial().map_err(io::Error::other)? {
        let dir = config.data_dir.display();
        return Err(io::Error::other(format!(
            "{dir} has only snapshots or only transaction logs, so the server may have a separate \
             dataLogDir. Specify its zoo.cfg, or both --data-dir and --data-log-dir. If it has \
             only this directory, add --data-log-dir {dir}"
        )));
    }
    let backup = backup::read(file, force).map_err(io::Error::other)?;
    Restore::prepare(storage, backup, config.ensemble.is_some()).map_err(io::Error::other)
}

/// Returns true if the settings show where the server keeps its logs. The file of an embedded member
/// lacks the settings that its application makes in code.
fn is_log_dir_known(config: &Config) -> bool {
    config.data_log_dir.is_some() || config.file.is_some() && !config.is_from_embedded_file()
}

/// Rejects another backup than the first member's. All members take the data of their first leader, so
/// one stale file could decide the data of all.
fn require_same_backup(restore: &Restore<'_>, file: &Path, epoch: RestoreEpoch) -> io::Result<()> {
    let actual = restore.digest();
    match epoch.digest {
        Some(expected) if expected != actual => Err(io::Error::other(format!(
            "{} is not the backup that the first server has restored: its digest is {actual:x}, \
             instead of {expected:x}. Copy that server's file to this host. If that file was the \
             wrong one, start again with the first server",
            file.display()
        ))),
        _ => Ok(()),
    }
}

/// Returns the epoch of the restored data. `requested` is 0 without `--epoch`.
fn choose_epoch(restore: &Restore<'_>, requested: u32) -> io::Result<u32> {
    if requested == 0 {
        return Ok(restore.unused_epoch());
    }
    if restore.is_usable(requested) {
        return Ok(requested);
    }
    // The epoch is part of the ensemble id, so no other one may replace it.
    let known = restore.known_epoch;
    Err(io::Error::other(format!(
        "--epoch {requested} must be greater than {known}, which this server or the backup has \
         used. Repeat the command here without --epoch, and then on all other members with the \
         epoch that it prints"
    )))
}

/// Locks the data directory, provided that this server and all other members are stopped. A restored
/// server would not join the running ones.
fn stopped(config: &Config, options: &Options) -> io::Result<DataLock> {
    let holder = pid_file::holder(&server_files::pid_file(config, options))?;
    if let Holder::Server(pid) | Holder::Apache(pid) = holder {
        let what = format!("the server is running as process {pid}; stop the server first");
        return Err(io::Error::other(what));
    }
    if let Some((id, address)) = running_member(config) {
        let what =
            format!("server {id} is running at {address}; stop all members of the ensemble first");
        return Err(io::Error::other(what));
    }
    DataLock::acquire(&config.storage_options()).map_err(io::Error::other)
}

/// Returns a member that responds on its election port, and that address.
fn running_member(config: &Config) -> Option<(ServerId, SocketAddr)> {
    let ensemble = config.ensemble.as_ref()?;
    // A read-only configuration file lacks the members that were added since.
    let effective = DynamicFiles::new(config).effective(ensemble.into(), DataFacts::default());
    let mut members = ensemble.members.servers.clone();
    members.extend(
        effective
            .into_iter()
            .flat_map(|it| it.committed.members.servers),
    );
    let mut members = members.iter();
    members.find_map(|(id, member)| Some((*id, responding_address(config, member)?)))
}

/// Returns an election address of `member` at which a server responds. An accepted connection does
/// not show that, because a proxy also accepts one for a stopped server.
pub(super) fn responding_address(config: &Config, member: &Member) -> Option<SocketAddr> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let runtime = status::runtime().ok()?;
    member.addresses.iter().find_map(|at| {
        let found = look_up(&at.host, at.election_port);
        let mut found = found.into_iter().flatten();
        found.find(|address| runtime.block_on(probe::responds(config, &at.host, *address, TIMEOUT)))
    })
}
