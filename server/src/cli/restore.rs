//! `restore`: replaces all data of a stopped server with a backup.

use std::io::{self, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use crate::{
    ServerId,
    config::{Config, Member},
    probe,
    storage::{DataLock, Restored, Storage, StorageError, backup},
};

use crate::cli::args::Options;
use crate::cli::pid_file::{self, Holder};
use crate::cli::{owner, server_files, status};
use crate::config::DynamicFiles;

/// Replaces the data with the snapshot `file`, and prints where the old data was moved. Returns
/// false on failure.
pub(crate) fn run(
    config: &Config,
    options: &Options,
    file: &Path,
    epoch: u32,
    force: bool,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let backup = stopped(config, options).and_then(|locked| {
        let backup = backup::read(file, force).map_err(io::Error::other)?;
        Ok((locked, backup))
    });
    let (_locked, backup) = match backup {
        Ok(backup) => backup,
        Err(error) => {
            writeln!(out, "nothing was changed: {error}")?;
            return Ok(false);
        }
    };
    owner::create_data_dirs(config);
    let member = config.ensemble.is_some();
    let storage = Storage::new(config.storage_options());
    let mut is_rejected = false;
    // The epoch is part of the ensemble id, so no other one may replace it.
    let restored = match epoch {
        0 => storage.restore(backup, epoch, member),
        _ => storage.restore_in(backup, epoch, member, |known| {
            is_rejected = true;
            Err(used_epoch(config, epoch, known))
        }),
    };
    // A failed restore may have written files too.
    owner::restore_ownership(config, options)?;
    let Restored { zxid, replaced } = match restored {
        Ok(restored) => restored,
        Err(error) if is_rejected => {
            writeln!(out, "nothing was restored: {error}")?;
            return Ok(false);
        }
        Err(error) => {
            writeln!(
                out,
                "{error}. No data was lost: the server has either its old data or the new data. \
                 Repeat this command"
            )?;
            return Ok(false);
        }
    };
    let file = file.display();
    let replaced = replaced.display();
    writeln!(out, "restored {file}; the old data is in {replaced}")?;
    if member {
        writeln!(
            out,
            "restore the same file on all other members with --epoch {}, before any of them starts",
            zxid.epoch()
        )?;
    }
    Ok(true)
}

fn used_epoch(config: &Config, epoch: u32, known: u32) -> StorageError {
    StorageError::Content {
        path: config.data_dir.clone(),
        reason: format!(
            "--epoch {epoch} must be greater than {known}, which this server or the backup has used. \
             Repeat the command here without --epoch, and then on all other members with the epoch \
             that it prints"
        ),
    }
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
    let effective = DynamicFiles::new(config).effective(ensemble.into(), None);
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
        let found = (at.host.as_str(), at.election_port).to_socket_addrs();
        let mut found = found.into_iter().flatten();
        found.find(|address| runtime.block_on(probe::responds(config, &at.host, *address, TIMEOUT)))
    })
}
