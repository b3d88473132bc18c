//! The configuration of a member that runs inside an application.

use std::path::{self, Path, PathBuf};

use quorate_proto::java::properties;

use super::{Config, ConfigError, Member, Problem, ProblemKind, SettingOrigin, Source};
use crate::error::ServerError;
use crate::membership::is_wildcard;
use crate::storage::StorageError;
use crate::storage::disk::LatchedDisk;

/// The file in the data directory from which the member, and the commands of `quorate-server`, read
/// the settings.
const FILE: &str = "embedded.cfg";
/// The size limit for the files that are compared with their wanted content.
const MAX_FILE_BYTES: usize = 1 << 20;

const SETTINGS: &str = "\
# The application rewrites this file when it starts. Settings that it changes in code are missing.
tickTime=2000
initLimit=10
syncLimit=5
autopurge.purgeInterval=1
unanimousBootstrap=true
standaloneEnabled=false
4lw.commands.whitelist=mntr,conf,cons,load
admin.enableServer=false
";

impl Config {
    /// Returns production settings for the member `id` of an ensemble that runs inside the replicas
    /// of an application.
    ///
    /// `members` has one address per member, of the form `host:quorumPort:electionPort;clientPort`,
    /// and is the same on all replicas. `id` is the position of this replica's address, counted from
    /// 1. The member listens only on that address.
    ///
    /// Writes are fsynced, old snapshots are purged hourly, and a new ensemble needs all members.
    ///
    /// This creates `data_dir`, and writes two files to it: `myid`, and `embedded.cfg`, which the
    /// commands of `quorate-server` accept in place of `zoo.cfg`.
    ///
    /// # Errors
    ///
    /// Fails if an address is invalid, this member's host cannot be resolved, or the directory is
    /// not writable or belongs to another id. Also fails if `members` has shrunk by more than one
    /// since the last start, because the old and the new members could each form a quorum.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub async fn embedded(
        id: u8,
        members: impl IntoIterator<Item = impl AsRef<str>>,
        data_dir: impl Into<PathBuf>,
    ) -> Result<Config, ServerError> {
        let (lines, data_dir) = (server_lines(id, members)?, data_dir.into());
        let loaded = tokio::task::spawn_blocking(move || write_and_load(id, &lines, &data_dir));
        (loaded.await).map_err(|panic| ServerError::Thread(panic.into()))?
    }
}

/// Returns the `server.N` lines, in which each client port is bound to its member's host.
fn server_lines(
    id: u8,
    members: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<String, ConfigError> {
    let (mut lines, mut seen) = (Vec::new(), Vec::new());
    for (number, address) in (1..).zip(members) {
        let invalid = |what| {
            let advice = "write it as in app-1:2888:3888;2181";
            let what = format!("the address of member {number}: {what}");
            problem(ProblemKind::Members, what, advice)
        };
        let mut member: Member = address.as_ref().trim().parse().map_err(invalid)?;
        if seen.contains(&member.addresses) {
            return Err(invalid("an earlier member has the same one".to_owned()));
        }
        seen.push(member.addresses.clone());
        let Some(client) = &mut member.client else {
            return Err(invalid("it has no client port".to_owned()));
        };
        if is_wildcard(&client.host) {
            client.host.clone_from(&member.addresses[0].host);
        }
        let member = properties::escape(&member.to_string());
        lines.push(format!("server.{number}={member}\n"));
    }
    if !(1..=lines.len()).contains(&usize::from(id)) {
        let what = format!("the id {id} is not between 1 and {}", lines.len());
        let advice = "it is the position of this replica's address among the members";
        return Err(problem(ProblemKind::NotAMember, what, advice));
    }
    Ok(lines.concat())
}

fn write_and_load(id: u8, lines: &str, data_dir: &Path) -> Result<Config, ServerError> {
    let absolute = path::absolute(data_dir).unwrap_or_default();
    let Some(dir) = absolute.to_str().filter(|dir| !dir.is_empty()) else {
        let what = format!("{data_dir:?} is not a valid data directory");
        return Err(problem(ProblemKind::BadValue, what, "use a path in UTF-8").into());
    };
    let disk = LatchedDisk::real();
    disk.create_dir(&absolute)?;
    let id_file = absolute.join("myid");
    match disk.read(&id_file, MAX_FILE_BYTES)?.map(properties::decode) {
        None => write(&disk, &id_file, &format!("{id}\n"))?,
        Some(owner) if owner.trim() == id.to_string() => {}
        Some(owner) => {
            let what = format!("{dir} belongs to member {:?}, not to {id}", owner.trim());
            let advice = "give this replica its own directory, or an empty one";
            return Err(problem(ProblemKind::MyId, what, advice).into());
        }
    }
    let (file, dir) = (absolute.join(FILE), properties::escape(dir));
    let earlier = disk.read(&file, MAX_FILE_BYTES)?.unwrap_or_default();
    reject_shrinking(&properties::decode(earlier), lines, &file)?;
    write(&disk, &file, &format!("{SETTINGS}dataDir={dir}\n{lines}"))?;
    let mut config = Source::file(file).load()?.config;
    // A reconfiguration must not be stored in a file that the next start replaces.
    config.file = None;
    Ok(config)
}

/// Fails if a majority of the `new` members need not overlap with one of the `earlier` members.
fn reject_shrinking(earlier: &str, new: &str, file: &Path) -> Result<(), ConfigError> {
    let count = |text: &str| text.lines().filter(|it| it.starts_with("server.")).count();
    let (earlier, new) = (count(earlier), count(new));
    if earlier <= new + 1 {
        return Ok(());
    }
    let what = format!("the ensemble has {earlier} members, but the list has only {new}");
    let advice = format!(
        "list all members, or remove one per deploy. If the others are gone for good, delete {}",
        file.display()
    );
    Err(problem(ProblemKind::Members, what, &advice))
}

/// Replaces a file unless it already has this content, so that a member can start on a full disk.
fn write(disk: &LatchedDisk, path: &Path, content: &str) -> Result<(), StorageError> {
    if disk.read(path, MAX_FILE_BYTES)?.as_deref() == Some(content.as_bytes()) {
        return Ok(());
    }
    disk.replace(path, &path.with_extension("tmp"), content.as_bytes())
}

fn problem(kind: ProblemKind, what: String, advice: &str) -> ConfigError {
    ConfigError::from(Problem {
        origin: SettingOrigin::Code,
        key: String::new(),
        kind,
        what,
        advice: advice.to_owned(),
    })
}
