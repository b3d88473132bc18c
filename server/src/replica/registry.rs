//! The znode that records the id of every replica that an ensemble has ever admitted. Two hosts with
//! one id could vote for different leaders, so an id is never given to another address.

use quorate_proto::{Acl, CreateRequest, OpCode, Perms, SetDataRequest};

use super::list::Address;
use super::write::Write;
use crate::membership::{Members, ServerId};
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
    pub(super) fn admit(&self, address: &Address) -> Option<Write> {
        let mut all = self.all();
        let last = all.servers.keys().next_back()?.0.max(FIRST_ID.0 - 1);
        // A session id contains only the lowest byte of its server's id.
        let is_free = |id: &i64| self.members.servers.keys().all(|it| it.0 % 256 != id % 256);
        let id = (1..=256)
            .filter_map(|step| last.checked_add(step))
            .find(is_free)?;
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
