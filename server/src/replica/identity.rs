//! A replica's record of the ensemble that it has entered.

use super::entry::Entry;
use super::list::Address;
use super::registry::FIRST_ID;
use super::status::{Replies, Reply};
use crate::config::Embedding;
use crate::config::embedded::directory::Directory;
use crate::membership::{Members, ServerId};
use crate::storage::StorageError;

/// The identity with which a replica's member starts. It never depends on the list.
#[derive(Debug, Clone)]
pub struct ReplicaIdentity {
    /// The member's id.
    pub id: ServerId,
    /// The replica's address.
    pub address: Address,
    /// The last known members, and the replica itself.
    pub lines: Members,
}

impl ReplicaIdentity {
    /// Reads the identity from a directory; `None` if the replica is new.
    pub fn read(directory: &Directory) -> Result<Option<ReplicaIdentity>, StorageError> {
        let Some((lines, embedding)) = directory.lines()? else {
            return Ok(None);
        };
        if embedding == Embedding::Fixed && !directory.has_data()? {
            // No member has ever run with that list.
            return Ok(None);
        }
        let id = directory.owner()?.and_then(|text| text.parse().ok());
        let Some((&id, own)) = id.and_then(|id| lines.servers.get_key_value(&ServerId(id))) else {
            return Err(StorageError::Content {
                path: directory.settings_file(),
                reason: "no server line has the number in the file myid; restore that file"
                    .to_owned(),
            });
        };
        let address = Address::of(own);
        let members = directory.membership(id)?.map_or(lines, |it| it.members);
        Ok(Some(Self::among(members, id, address)))
    }

    /// Records the entry of a new replica. After a crash during this call, it is still new.
    pub fn record(
        directory: &Directory,
        address: Address,
        entry: Entry,
    ) -> Result<ReplicaIdentity, StorageError> {
        directory.clear_membership()?;
        let identity = match entry {
            Entry::Found => {
                if !directory.has_data()? {
                    directory.allow_new_database()?;
                }
                Self::among(Members::default(), FIRST_ID, address)
            }
            Entry::Join(id, membership) => {
                // This overrides the lines, in which the replica would count itself as a voter.
                directory.dynamic_files(id).activate(&membership)?;
                Self::among(membership.members, id, address)
            }
        };
        identity.store(directory)?;
        Ok(identity)
    }

    /// Writes the settings for the member's start.
    pub fn store(&self, directory: &Directory) -> Result<(), StorageError> {
        directory.store(self.id, &self.lines, Embedding::Replica)
    }

    /// Returns whether another replica has this id or address for someone else.
    pub(crate) fn is_contested(&self, replies: &Replies) -> bool {
        let mut members = replies.values().filter_map(Reply::member);
        members.any(|it| it.contradicts(self.id, &self.address))
    }

    fn among(mut lines: Members, id: ServerId, address: Address) -> ReplicaIdentity {
        lines
            .servers
            .entry(id)
            .or_insert_with(|| address.to_member());
        ReplicaIdentity { id, address, lines }
    }
}
