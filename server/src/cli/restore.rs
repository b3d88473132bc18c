//! `restore`: replaces all data of a stopped server with a backup.

use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use crate::{
    ServerId,
    config::{Config, Member},
    storage::{DataLock, Restored, Storage, backup},
};

use crate::cli::args::Options;
use crate::cli::pid_file::{self, Holder};
use crate::cli::{owner, server_files};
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
    let restored = Storage::new(config.storage_options()).restore(backup, epoch, member);
    // A failed restore may have written files too.
    owner::restore_ownership(config, options)?;
    let Restored { zxid, replaced } = match restored {
        Ok(restored) => restored,
        Err(error) => {
            writeln!(
                out,
                "{error}. No data was lost: the server has either its old data or the new data. \
                 Repeat this command"
            )?;
            return Ok(false);
        }
    };
    let (file, replaced) = (file.display(), replaced.display());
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

/// Locks the data directory, provided that this server and all other members are stopped. With its
/// higher epoch, a restored server would eventually overwrite the data of running members.
fn stopped(config: &Config, options: &Options) -> io::Result<DataLock> {
    let holder = pid_file::holder(&server_files::pid_file(config, options))?;
    if let Holder::Server(pid) | Holder::Apache(pid) = holder {
        let what = format!("the server is running as process {pid}; stop the server first");
        return Err(io::Error::other(what));
    }
    if let Some(id) = running_member(config) {
        let what = format!("server {id} is running; stop all members of the ensemble first");
        return Err(io::Error::other(what));
    }
    DataLock::acquire(&config.storage_options()).map_err(io::Error::other)
}

/// Returns a member whose election port accepts connections.
fn running_member(config: &Config) -> Option<ServerId> {
    let ensemble = config.ensemble.as_ref()?;
    // A read-only configuration file lacks the members that were added since.
    let effective = DynamicFiles::new(config).effective(ensemble.into(), None);
    let mut members = ensemble.members.servers.clone();
    members.extend(
        effective
            .into_iter()
            .flat_map(|it| it.committed.members.servers),
    );
    let mut running = members.iter().filter(|(_, member)| is_listening(member));
    running.next().map(|(id, _)| *id)
}

/// Returns true if a member's election port accepts connections.
pub(super) fn is_listening(member: &Member) -> bool {
    const TIMEOUT: Duration = Duration::from_secs(2);
    member.addresses.iter().any(|at| {
        let found = (at.host.as_str(), at.election_port).to_socket_addrs();
        let mut found = found.into_iter().flatten();
        found.any(|at| TcpStream::connect_timeout(&at, TIMEOUT).is_ok())
    })
}
