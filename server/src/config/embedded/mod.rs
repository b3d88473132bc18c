//! The configuration of a member that runs inside an application.

mod change;
pub(crate) mod directory;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use self::directory::Directory;
use super::{Config, ConfigError, Embedding, ProblemKind, look_up};
use crate::error::ServerError;
use crate::membership::{Member, Members, MembershipRules, ServerId, is_wildcard};
use crate::storage::disk::RealDisk;

/// How long a member waits for its own name. Kubernetes caches a wrong answer for 30 seconds.
pub(crate) const NAME_TIMEOUT: Duration = Duration::from_secs(45);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Config {
    /// Returns production settings for the member `id` of an ensemble that runs inside the replicas
    /// of an application. Prefer `Replica` of `quorate-recipes`, whose members can change freely.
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
    /// Fails, without writing a file, if an address is invalid, this member's host does not resolve
    /// within 45 seconds, or the directory belongs to another id. The same holds if `members` has
    /// changed so much since the last start that the old and the new members could each form a
    /// quorum. Add or remove one member per deploy, and finish each deploy before the next.
    ///
    /// Also fails if the directory is not writable.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub async fn embedded(
        id: u8,
        members: impl IntoIterator<Item = impl AsRef<str>>,
        data_dir: impl Into<PathBuf>,
    ) -> Result<Config, ServerError> {
        let id = ServerId(id.into());
        let members = parse_members(members)?;
        let directory = Directory::new(Arc::new(RealDisk::default()), &data_dir.into())?;
        if let Some(client) = &own_member(id, &members)?.client {
            wait_for_name(&client.host).await?;
        }
        let loaded = spawn_blocking(move || store_and_load(id, &members, &directory));
        (loaded.await).map_err(|panic| ServerError::Thread(panic.into()))?
    }
}

/// Parses one address, and binds its client port to its host.
pub(crate) fn parse_member(address: &str) -> Result<Member, String> {
    if address.contains(['=', '"', '\'', ',']) {
        return Err(format!("{address:?} has a character that no host name has"));
    }
    let mut member: Member = address.trim().parse()?;
    let client = member.client.as_mut().ok_or("it has no client port")?;
    if is_wildcard(&client.host) {
        client.host.clone_from(&member.addresses[0].host);
    }
    Ok(member)
}

/// Numbers the addresses from 1.
fn parse_members(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<Members, ConfigError> {
    let mut addresses = Vec::from_iter(addresses);
    // A trailing comma leaves an empty address.
    addresses.pop_if(|last| last.as_ref().trim().is_empty());
    let mut members = Members::default();
    for (number, address) in (1..).zip(addresses) {
        let invalid = |what| invalid_address(format!("the address of member {number}: {what}"));
        let member = parse_member(address.as_ref()).map_err(invalid)?;
        if members
            .servers
            .values()
            .any(|it| it.addresses == member.addresses)
        {
            return Err(invalid("an earlier member has the same one".to_owned()));
        }
        members.servers.insert(ServerId(number), member);
    }
    Ok(members)
}

/// Returns the entry of the member `id`, if it can start with this list.
fn own_member(id: ServerId, members: &Members) -> Result<&Member, ConfigError> {
    let Some(own) = members.servers.get(&id) else {
        let what = format!("the id {id} is not between 1 and {}", members.servers.len());
        let advice = "it is the position of this replica's address among the members";
        return Err(ConfigError::in_code(ProblemKind::NotAMember, what, advice));
    };
    MembershipRules::default()
        .check_all(members)
        .map_err(invalid_address)?;
    Ok(own)
}

fn invalid_address(what: String) -> ConfigError {
    ConfigError::in_code(
        ProblemKind::Members,
        what,
        "write it as in app-1:2888:3888;2181",
    )
}

/// Waits until a name resolves. That of a pod enters DNS only after the pod has started.
async fn wait_for_name(host: &str) -> Result<(), ConfigError> {
    let mut deadline = None;
    while let Err(error) = try_name(host).await {
        let what = format!("this member's host name {host:?} does not resolve: {error}");
        let deadline = *deadline.get_or_insert_with(|| {
            tracing::warn!("{what}; retrying for {NAME_TIMEOUT:?}");
            Instant::now() + NAME_TIMEOUT
        });
        if Instant::now() >= deadline {
            let advice = "correct the list of members, or DNS";
            return Err(ConfigError::in_code(ProblemKind::Members, what, advice));
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

async fn try_name(host: &str) -> io::Result<()> {
    let host = host.to_owned();
    spawn_blocking(move || look_up(&host, 0)).await??;
    Ok(())
}

fn store_and_load(
    id: ServerId,
    members: &Members,
    directory: &Directory,
) -> Result<Config, ServerError> {
    let path = directory.path().display();
    if let Some(owner) = directory.owner()?.filter(|it| *it != id.to_string()) {
        let what = format!("{path} belongs to member {owner:?}, not to {id}");
        let advice = "start it with its earlier id and order of the members. If the directory is \
                      another member's, keep its files, and give this replica its own directory";
        return Err(ConfigError::in_code(ProblemKind::MyId, what, advice).into());
    }
    let earlier = directory.lines()?;
    let committed = directory.membership(id)?;
    match &earlier {
        None => {}
        // A reconfiguration has already made this change.
        Some(_) if committed.as_ref().is_some_and(|it| it.members == *members) => {}
        Some((lines, Embedding::Replica)) if committed.is_some() || lines != members => {
            let what = format!("{path} belongs to a `Replica` with other members or ids");
            let advice = "start it as a `Replica`";
            return Err(ConfigError::in_code(ProblemKind::Members, what, advice).into());
        }
        Some((lines, _)) => change::check(lines, members, &directory.settings_file())?,
    }
    directory.store(id, members, Embedding::Fixed)?;
    if matches!(earlier, Some((_, Embedding::Replica))) {
        // The list decides from now on.
        directory.clear_membership()?;
    } else if committed.is_some_and(|it| !it.is_quorum(|id| members.servers.contains_key(&id))) {
        // The change is known to be safe, as from two members to one, or the operator has forced it.
        // The member would otherwise wait forever for a quorum of the stored voters.
        directory.dynamic_files(id).forget()?;
    }
    directory.load(Embedding::Fixed)
}
