//! The znode that records the id of every replica that an ensemble has ever admitted. Two hosts with
//! one id could vote for different leaders, so an id is never given to another address.

use std::collections::BTreeSet;

use quorate_proto::{Acl, CreateRequest, OpCode, Perms, SetDataRequest};

use super::list::Address;
use super::write::Write;
use crate::membership::{Members, ServerId};
use crate::session::SessionIds;
use crate::tree::Tree;

/// The ACL of its parent keeps clients from creating or deleting it.
const PATH: &str = "/zookeeper/config/replicas";
/// The lower ids are left to the lists of `Config::embedded`, whose former members are not recorded.
pub(super) const FIRST_ID: ServerId = ServerId(101);

/// The registry as one member sees it.
pub(super) struct Registry<'a> {
    recorded: Members,
    /// The version of the znode, if it exists.
    version: Option<i32>,
    /// The current members. A founder, or a member from `Config::embedded`, is not recorded at first.
    members: &'a Members,
}

impl<'a> Registry<'a> {
    pub(super) fn read(tree: &Tree, members: &'a Members) -> Self {
        let node = tree.get(PATH);
        let data = node.and_then(|node| node.data()).unwrap_or_default();
        let (recorded, _) = Members::read(&String::from_utf8_lossy(data)).unwrap_or_default();
        Registry {
            recorded,
            version: node.map(|node| node.persisted().version),
            members,
        }
    }

    pub(super) fn id_of(&self, address: &Address) -> Option<ServerId> {
        let all = self.all();
        let mut entries = self.members.servers.iter().chain(&all.servers);
        let (id, _) = entries.find(|(_, member)| Address::of(member) == *address)?;
        Some(*id)
    }

    /// Returns the write that gives a new id to `address`.
    pub(super) fn admit(&self, address: &Address, tree: &Tree) -> Option<Write> {
        let mut all = self.all();
        let last = all.servers.keys().next_back()?.0.max(FIRST_ID.0 - 1);
        // A member from `Config::embedded` puts only the lowest byte of its id into its session ids.
        let of_members = self.members.servers.keys().map(|id| id.0);
        let of_sessions = tree.sessions().map(|(session, _)| session.0 >> 56);
        let used_bytes = BTreeSet::from_iter(of_members.chain(of_sessions).map(|id| id & 0xff));
        let mut unassigned = last.checked_add(1)?..=SessionIds::LAST_REPLICA.0;
        let id = unassigned.find(|id| !used_bytes.contains(&(id & 0xff)))?;
        all.servers.insert(ServerId(id), address.to_member());
        Some(self.write(&all))
    }

    /// Returns the write that records the current members, if one is missing.
    pub(super) fn complete(&self) -> Option<Write> {
        let all = self.all();
        (all != self.recorded).then(|| self.write(&all))
    }

    fn all(&self) -> Members {
        let mut all = self.recorded.clone();
        all.servers.extend(self.members.servers.clone());
        all
    }

    fn write(&self, all: &Members) -> Write {
        let text = all.to_string();
        let data = Some(text.as_bytes());
        match self.version {
            Some(version) => Write::new(
                OpCode::SetData,
                &SetDataRequest {
                    path: PATH,
                    data,
                    version,
                },
            ),
            None => {
                let acl = Some(vec![Acl::world(Perms::READ)]);
                Write::new(
                    OpCode::Create,
                    &CreateRequest {
                        path: PATH,
                        data,
                        acl,
                        flags: 0,
                    },
                )
            }
        }
    }
}
