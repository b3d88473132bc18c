//! `restore`: replaces all data of a server that does not run by a backup.

use std::fs;
use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_server::{
    ServerId,
    config::Config,
    storage::{REPLACED_DIR, Restored, Storage, backup},
};

use crate::cli::Options;
use crate::pid_file::{self, Holder};
use crate::server_files;

/// Puts the snapshot `file` in place of the data, and prints where that is now. Returns false if
/// that failed.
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
    let member = config.ensemble.is_some();
    let restored = Storage::new(config.storage_options()).restore(backup, epoch, member);
    let Restored { zxid, replaced } = match restored {
        Ok(restored) => restored,
        Err(error) => {
            writeln!(
                out,
                "{error}. The server has its old data or the new, and nothing is lost: repeat this command"
            )?;
            return Ok(false);
        }
    };
    let (file, replaced) = (file.display(), replaced.display());
    writeln!(
        out,
        "the data is that of {file}; what it replaces is in {replaced}"
    )?;
    if member {
        writeln!(
            out,
            "restore the same file on all other members with --epoch {}, before any of them starts",
            zxid.epoch()
        )?;
    }
    hand_over(config)?;
    Ok(true)
}

/// Locks the data of a server that does not run, and of which no other member runs: with a later epoch than
/// theirs it would sooner or later make all of them give up what they have.
fn stopped(config: &Config, options: &Options) -> io::Result<Option<fs::File>> {
    let holder = pid_file::holder(&server_files::pid_file(config, options))?;
    if let Holder::Server(pid) | Holder::Apache(pid) = holder {
        let what = format!("stop the server first, which runs as process {pid}");
        return Err(io::Error::other(what));
    }
    if let Some(id) = running_member(config) {
        let what = format!("stop all members of the ensemble first; server {id} runs");
        return Err(io::Error::other(what));
    }
    pid_file::lock_data(&config.data_dir)
}

/// Returns a member that takes connections from others.
fn running_member(config: &Config) -> Option<ServerId> {
    const PATIENCE: Duration = Duration::from_secs(2);
    let members = &config.ensemble.as_ref()?.members.servers;
    let mut running = members.iter().filter(|(_, member)| {
        let mut addresses = member.addresses.iter();
        addresses.any(|at| {
            let found = (at.host.as_str(), at.election_port).to_socket_addrs();
            let mut found = found.into_iter().flatten();
            found.any(|at| TcpStream::connect_timeout(&at, PATIENCE).is_ok())
        })
    });
    running.next().map(|(id, _)| *id)
}

/// Gives what root has written to the owner of the data directory, as whom the server runs.
fn hand_over(config: &Config) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(&config.data_dir)?;
    let aside = config.data_dir.join(REPLACED_DIR);
    let roots = vec![config.snapshot_dir(), config.log_dir(), aside];
    let give = |path| lchown(path, Some(owner.uid()), Some(owner.gid()));
    all_below(roots, owner.uid())?.iter().try_for_each(give)
}

/// Returns `roots` and all below them. `user` may have made the links, so that only those are followed which are a root
/// and lead to a directory of that user.
fn all_below(mut roots: Vec<PathBuf>, user: u32) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for root in &mut roots {
        if fs::metadata(&root)?.uid() == user {
            *root = root.canonicalize()?;
        }
    }
    while let Some(path) = roots.pop() {
        if fs::symlink_metadata(&path)?.is_dir() {
            for entry in fs::read_dir(&path)? {
                roots.push(entry?.path());
            }
        }
        all.push(path);
    }
    Ok(all)
}

#[test]
fn links_lead_to_nothing_of_other_users() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name| dir.path().canonicalize().unwrap().join(name);
    fs::create_dir(at("data")).unwrap();
    std::os::unix::fs::symlink(dir.path(), at("data/up")).unwrap();
    std::os::unix::fs::symlink(at("data"), at("link")).unwrap();
    let user = fs::metadata(at("data")).unwrap().uid();
    let below_link = |user| all_below(vec![at("link")], user).unwrap();
    assert_eq!(below_link(user), [at("data"), at("data/up")]);
    assert_eq!(below_link(user + 1), [at("link")]);
}
