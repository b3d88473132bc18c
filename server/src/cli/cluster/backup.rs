//! `cluster backup` and `cluster restore`.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::SystemTime,
};

use crate::{
    platform,
    storage::{backup, epoch},
    tree::{Loader, Tree},
};
use quorate_proto::Zxid;
use tempfile::NamedTempFile;

use super::{
    layout,
    lifecycle::{finish, start, stop, succeeded},
    member::ManagedServer,
};
use crate::cli::{
    args::{Options, PointInTime, TimeoutArgs},
    backup::describe,
    moment::parse_zxid,
};

/// The output of `digest` for one server.
#[derive(Debug, Clone, Copy)]
struct State {
    /// The current epoch. It takes precedence over the zxid, because the tail of an older epoch's
    /// log may be discarded.
    epoch: i64,
    zxid: Zxid,
    digest: u64,
    /// The accepted epoch.
    accepted: u32,
}

impl State {
    fn read(said: &str) -> Option<State> {
        let field = |name: &str| {
            let mut words = said.split_whitespace();
            words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
        };
        let digest = field("digest")?.strip_prefix("0x")?;
        Some(State {
            epoch: field("epoch")?.parse().ok()?,
            zxid: parse_zxid(field("zxid")?).ok()?,
            digest: u64::from_str_radix(digest, 16).ok()?,
            accepted: field("accepted")?.parse().ok()?,
        })
    }
}

/// Writes a snapshot of the data at `moment` to the directory `to`. Returns false if the servers have
/// diverged. In that case a backup is written only if a majority agrees, because the newest replica
/// may lack most of the others' data.
pub(super) fn take(
    members: &[ManagedServer],
    to: &Path,
    moment: &PointInTime,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let chosen = moment.to_arg().map(|flag| resolve(members, &flag));
    let chosen = chosen.transpose()?;
    // An applied transaction is committed. If no server is serving, the ensemble will start from
    // the newest data.
    let at = chosen.or_else(|| members.iter().filter_map(applied).max());
    let mut states = Vec::new();
    let mut is_behind = false;
    for member in members {
        match state(member, at) {
            Ok(state) => states.push((member, state)),
            Err(_) if chosen.is_none() && is_later(member, at) => {
                is_behind = true;
                let id = member.id;
                writeln!(out, "server {id} has DIFFERENT data, from a later epoch")?;
            }
            Err(error) => writeln!(out, "server {} was not compared: {error}", member.id)?,
        }
    }
    let agreeing = |one: &State| {
        let same = |other: &State| (other.zxid, other.digest) == (one.zxid, one.digest);
        states.iter().filter(|(_, other)| same(other)).count()
    };
    let newest = |(_, state): &&(_, State)| (state.epoch, state.zxid, agreeing(state));
    let Some((source, newest)) = states.iter().max_by_key(newest) else {
        return Err(io::Error::other(
            "backup failed: no server has readable data",
        ));
    };
    let mut same = !is_behind;
    for (ManagedServer { id, .. }, State { zxid, digest, .. }) in &states {
        let what = if *zxid != newest.zxid {
            "is behind"
        } else if *digest == newest.digest {
            "has this data"
        } else {
            same = false;
            "has DIFFERENT data"
        };
        writeln!(out, "server {id} {what}: zxid={zxid:#x} digest={digest:#x}")?;
    }
    if is_behind || !same && agreeing(newest) <= members.len() / 2 {
        writeln!(
            out,
            "no backup was written, because the servers have different data. Back up each server \
             with `quorate-server backup`, and compare the files with \
             `quorate-server snapshot diff`. Then restore the correct one on all servers with \
             `quorate-server cluster restore`"
        )?;
        return Ok(false);
    }
    let (file, tree) = fetch(source, *newest, to)?;
    writeln!(out, "{}: {}", file.display(), describe(&tree))?;
    if !same {
        writeln!(
            out,
            "the backup contains the majority's data. A server with DIFFERENT data may have the \
             only copy of some writes, so back it up with `quorate-server backup`. Only then \
             repair it: see \"Corrupt or missing files\" in the manual"
        )?;
    }
    Ok(same)
}

/// Returns the zxid that `flag`, such as `--at=TIME`, selects. A lagging server reports an earlier
/// one, and a server that has purged it reports none.
fn resolve(members: &[ManagedServer], flag: &str) -> io::Result<Zxid> {
    let states = members.iter().map(|member| digest(member, Some(flag)));
    let zxids = states.map(|state| state.map(|state| state.zxid));
    let latest = zxids.max_by_key(|zxid| zxid.as_ref().ok().copied());
    latest.unwrap_or_else(|| Err(io::Error::other("the ensemble has no members")))
}

/// Returns the last zxid that a server has applied, if it is serving.
fn applied(member: &ManagedServer) -> Option<Zxid> {
    parse_zxid(&member.query().serving()?.zxid).ok()
}

/// Returns true if a server's data ends in a later epoch than `at`, which other servers have just
/// applied. They must then have started over without that data.
fn is_later(member: &ManagedServer, at: Option<Zxid>) -> bool {
    let ends = state(member, None).map(|state| state.zxid.epoch());
    at.is_some_and(|at| ends.is_ok_and(|end| end > at.epoch()))
}

/// Returns the state of a server's data at zxid `at`, or at its last zxid.
fn state(member: &ManagedServer, at: Option<Zxid>) -> io::Result<State> {
    digest(member, at.map(|at| format!("--at={at:#x}")).as_deref())
}

/// Runs `digest` on a server.
fn digest(member: &ManagedServer, flag: Option<&str>) -> io::Result<State> {
    let mut arguments = vec!["digest"];
    arguments.extend(flag);
    let said = output(member, &arguments, Stdio::piped())?;
    State::read(&said)
        .ok_or_else(|| io::Error::other(format!("unexpected output from `digest`: {said:?}")))
}

/// Runs `quorate-server` on a server's host, and returns its standard output.
fn output(member: &ManagedServer, arguments: &[&str], to: Stdio) -> io::Result<String> {
    let mut command = member.command(arguments)?;
    let output = command.stdout(to).stderr(Stdio::piped()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy_owned(output.stdout));
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let last = said.lines().last().unwrap_or_default();
    Err(io::Error::other(format!("{last} ({})", output.status)))
}

/// Writes a server's data to the directory `to`. Returns the file and the tree loaded from it.
fn fetch(member: &ManagedServer, state: State, to: &Path) -> io::Result<(PathBuf, Tree)> {
    let at = state.zxid;
    layout::create_dir(to)?;
    let file = NamedTempFile::with_prefix_in("tmp-backup-", to)?;
    let arguments = ["backup", "-", &format!("--at={at:#x}")];
    output(member, &arguments, file.reopen()?.into())?;
    let tree = load(file.path(), true)?.finish(at);
    if tree.digest().digest != state.digest {
        let id = member.id;
        let what = format!("digest mismatch in the backup from server {id}; take the backup again");
        return Err(io::Error::other(what));
    }
    file.as_file().sync_all()?;
    let name = to.join(format!("snapshot.{at:x}"));
    file.persist(&name)?;
    platform::sync_dir(to)?;
    Ok((name, tree))
}

fn load(file: &Path, force: bool) -> io::Result<Loader> {
    backup::read(file, force).map_err(io::Error::other)
}

/// The backup to restore, and the restore options.
#[derive(Debug)]
pub(super) struct Backup {
    pub(super) file: PathBuf,
    /// The epoch of the restored data. The default exceeds every epoch in the snapshot and the
    /// servers' files.
    pub(super) epoch: Option<u32>,
    /// Whether a fuzzy snapshot is accepted.
    pub(super) force: bool,
}

/// Returns the only file in `files`. A glob such as `backups/snapshot.*` may expand to several.
pub(super) fn only(mut files: Vec<PathBuf>) -> io::Result<PathBuf> {
    let written = |file: &PathBuf| fs::metadata(file).and_then(|file| file.modified()).ok();
    files.sort_by_key(written);
    let newest = files.pop().unwrap_or_default();
    if files.is_empty() {
        return Ok(newest);
    }
    Err(io::Error::other(format!(
        "{} backups were given; specify one, such as the newest, {}",
        files.len() + 1,
        newest.display()
    )))
}

impl Backup {
    /// Returns the epoch of the restored data, given the `latest` known epoch.
    fn epoch_after(&self, latest: u32) -> io::Result<u32> {
        match self.epoch {
            None => Ok(epoch::after_restore(latest, SystemTime::now())),
            Some(epoch) if epoch > latest => Ok(epoch),
            Some(epoch) => Err(io::Error::other(format!(
                "--epoch {epoch} must be greater than the known epoch {latest}; choose a higher \
                 one, or omit the flag"
            ))),
        }
    }
}

/// Replaces the data of all servers with a snapshot.
pub(super) fn restore(
    members: &[ManagedServer],
    backup: &Backup,
    options: &Options,
    timeout: &TimeoutArgs,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let Backup { file, force, .. } = backup;
    let content = load(file, *force)?;
    let newest = content.newest().epoch();
    let znodes = content.finish(Zxid(0)).len();
    writeln!(out, "{} has {znodes} znodes", file.display())?;
    let applied_epochs = members.iter().filter_map(applied).map(Zxid::epoch);
    let promised = members.iter().map(promised_epoch);
    backup.epoch_after(applied_epochs.chain(promised).fold(newest, u32::max))?;
    if !may_restore(members, fs::metadata(file)?.len(), out)? {
        writeln!(out, "no server was stopped, and no data was changed")?;
        return Ok(false);
    }
    // After an interrupted restore, some members may have the new data. The others must stay
    // blocked.
    let mut unfinished = false;
    for member in members {
        unfinished |= member.is_held()?;
    }
    let epoch = match stop_and_hold(members, backup, newest, timeout, out) {
        Ok(epoch) => epoch,
        Err(error) => {
            writeln!(out, "{error}")?;
            if !unfinished {
                release(members, out)?;
            }
            writeln!(out, "no data was changed by this attempt")?;
            return Ok(false);
        }
    };
    let mut ok = true;
    for member in members {
        let held = member.restoring();
        let epoch = format!("--epoch={epoch}");
        let held = held.to_string_lossy();
        let mut command = vec!["restore", &epoch, &held];
        command.extend(force.then_some("--force"));
        ok &= finish(member, "restored", member.run(&command), out)?;
    }
    if !ok {
        writeln!(
            out,
            "restore failed: the ensemble is stopped, and its old data is kept. Fix the errors \
             above, and repeat this command"
        )?;
        return Ok(false);
    }
    start(members, options, timeout, out)
}

/// Returns true if all servers can be stopped, restored from a backup of `bytes` bytes, and
/// started. Otherwise prints the reasons.
fn may_restore(members: &[ManagedServer], bytes: u64, out: &mut dyn Write) -> io::Result<bool> {
    let checks = members.iter().map(|member| {
        member.prepare()?;
        member.run(&["check", &format!("--before-restore={bytes}")])
    });
    let checks: Vec<io::Result<Child>> = checks.collect();
    let mut ok = true;
    for (member, child) in members.iter().zip(checks) {
        ok &= succeeded(member, "restored", child, out)?.is_some();
    }
    Ok(ok)
}

/// Blocks every server from starting with its old data, then stops them all. Returns the epoch of
/// the restored data. All members must use the same epoch: a member with a higher one would
/// overwrite the others' data, even if they had made progress without it.
fn stop_and_hold(
    members: &[ManagedServer],
    backup: &Backup,
    newest: u32,
    timeout: &TimeoutArgs,
    out: &mut dyn Write,
) -> io::Result<u32> {
    for member in members {
        let held = member.hold(&backup.file);
        held.map_err(|error| io::Error::other(format!("server {}: {error}", member.id)))?;
    }
    if !stop(members, timeout, out)? {
        return Err(io::Error::other("not all servers have stopped"));
    }
    backup.epoch_after(members.iter().map(latest_epoch).fold(newest, u32::max))
}

/// Returns a server's highest known epoch, falling back to its `acceptedEpoch` file if its data is
/// corrupt.
fn latest_epoch(member: &ManagedServer) -> u32 {
    let of_data = state(member, None).map_or(0, |state| state.accepted);
    promised_epoch(member).max(of_data)
}

/// Returns the epoch in a server's `acceptedEpoch` file, or 0 if it cannot be read.
fn promised_epoch(member: &ManagedServer) -> u32 {
    let promised = member.read(&member.config.snapshot_dir().join("acceptedEpoch"));
    let promised = promised.ok().flatten();
    let promised = promised.and_then(|text| text.trim().parse().ok());
    promised.unwrap_or(0)
}

/// Allows all servers to start with their old data again.
fn release(members: &[ManagedServer], out: &mut dyn Write) -> io::Result<()> {
    for member in members {
        if let Err(error) = member.release() {
            let id = member.id;
            let held = member.restoring();
            let held = held.display();
            writeln!(
                out,
                "server {id} cannot start until {held} is removed: {error}"
            )?;
        }
    }
    writeln!(
        out,
        "run `cluster start` to start the stopped servers with their old data"
    )
}
