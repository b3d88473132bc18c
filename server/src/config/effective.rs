//! The membership that a server starts with, and how it relates to the `server` lines
//! (spec: server semantics, section 7.3).

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use quorate_proto::Zxid;

use super::values;
use crate::membership::{Member, Members, Membership, PeerAddress, ServerId};
use crate::storage::{StorageError, disk::directory};

/// The membership that a server starts with.
#[derive(Debug)]
pub(crate) struct EffectiveMembership {
    pub(crate) committed: Membership,
    pub(crate) proposed: Option<Membership>,
    /// The file in the data directory that holds `committed`; `None` if the settings do.
    pub(crate) file: Option<PathBuf>,
    /// The files in the data directory with an older version are stale.
    pub(super) stale_before: Zxid,
}

impl EffectiveMembership {
    /// Describes the membership and its source.
    pub(crate) fn describe(&self) -> String {
        let (voters, version) = (voters(&self.committed.members), self.committed.version);
        let source = match &self.file {
            Some(file) => file.display().to_string(),
            None => "the server lines".to_owned(),
        };
        format!("voters {voters} (version {version:x}), from {source}")
    }

    /// Returns a warning and its remedy if the membership differs from the `server` lines.
    pub(crate) fn override_warning(&self, lines: &Members) -> Option<(String, String)> {
        let members = &self.committed.members;
        let file = self.file.as_ref().filter(|_| members != lines)?;
        let what = format!(
            "the server lines are ignored: {} overrides them with {}",
            file.display(),
            members.to_string().replace('\n', " ")
        );
        let remedy = format!(
            "after `reconfig` or `recover`, this is expected until the lines are updated. To change \
             the members, use `reconfig`; or stop all servers, remove {} on each, and start them \
             with the same lines",
            all_files(file).display()
        );
        Some((what, remedy))
    }
}

/// Returns true if the `server` lines of server `own` describe another ensemble than its `stored`
/// membership, which has replaced the `earlier` ones.
pub(super) fn is_foreign(
    own: ServerId,
    lines: &Members,
    stored: &Members,
    mut earlier: impl Iterator<Item = Members>,
) -> bool {
    let shares_a_server =
        |other: &Members| counterparts(lines, other).any(|(_, a, b)| a.host == b.host);
    // A server without peers contacts no other ensemble.
    if stored.servers.keys().all(|id| *id == own) || shares_a_server(stored) {
        return false;
    }
    // The lines may predate reconfigurations that have changed every address.
    if earlier.any(|old| shares_a_server(&old)) && stored.servers.get(&own).is_none_or(is_local) {
        return false;
    }
    // The lines may have other names for the same hosts. A cloned machine may resolve the name of
    // its original to itself, so only peers count.
    let resolve = |address: &PeerAddress| (values::HOST.parse)(&address.host).ok();
    let mut peers = counterparts(lines, stored).filter(|(id, ..)| *id != own);
    !peers.any(|(_, a, b)| resolve(a).is_some_and(|ip| Some(ip) == resolve(b)))
}

/// Returns the error for a `file` that [is foreign](is_foreign).
pub(super) fn foreign_error(file: PathBuf) -> StorageError {
    let reason = format!(
        "this stored membership shares no address with the server lines, so the server could join \
         another ensemble. If the data is a copy, or the ensemble has moved, remove {} on every \
         server that has these lines. Otherwise correct the lines",
        all_files(&file).display()
    );
    StorageError::Content { path: file, reason }
}

/// Returns the pairs of addresses that have the same server id and election port.
fn counterparts<'a>(
    one: &'a Members,
    other: &'a Members,
) -> impl Iterator<Item = (ServerId, &'a PeerAddress, &'a PeerAddress)> {
    let pairs = one.servers.iter().flat_map(move |(id, member)| {
        let others = other
            .servers
            .get(id)
            .into_iter()
            .flat_map(|it| &it.addresses);
        others.flat_map(move |b| member.addresses.iter().map(move |a| (*id, a, b)))
    });
    pairs.filter(|(_, a, b)| a.election_port == b.election_port)
}

/// Returns true if this machine has an address of `member`.
fn is_local(member: &Member) -> bool {
    let mut addresses = member.addresses.iter();
    addresses.any(|address| TcpListener::bind((address.host.as_str(), 0)).is_ok())
}

fn voters(members: &Members) -> String {
    let ids: Vec<String> = members.voters().map(|(id, _)| id.to_string()).collect();
    ids.join(", ")
}

/// Returns the shell pattern for all versions of `file`. If only one is removed, the next applies.
fn all_files(file: &Path) -> PathBuf {
    directory(file).join("members.dynamic.*")
}
