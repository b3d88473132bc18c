//! The copy of the membership in and next to `zoo.cfg`, in the layout of Apache ZooKeeper.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_proto::Zxid;
use quorate_proto::java::properties;

use super::decision::Exported;
use super::location::{Location, malformed};
use crate::membership::{Members, Membership, ServerId};
use crate::storage::StorageError;
use crate::storage::disk::Disk;

/// Keys that a dynamic configuration replaces.
const REPLACED: [&str; 2] = ["dynamicConfigFile", "peerType"];
/// Keys that a client address in the member's own `server.N` line replaces.
const CLIENT_ADDRESS: [&str; 2] = ["clientPort", "clientPortAddress"];
/// Keys that a secure client address in that line replaces.
const SECURE_CLIENT_ADDRESS: [&str; 2] = ["secureClientPort", "secureClientPortAddress"];
/// The key without which a sole voter starts standalone.
const STANDALONE_ENABLED: &str = "standaloneEnabled";

/// A configuration file, whose `dynamicConfigFile` points to the committed membership.
#[derive(Debug)]
pub(super) struct Export {
    /// The member's own id.
    id: ServerId,
    file: PathBuf,
    files: Location,
}

impl Export {
    pub(super) fn new(disk: Arc<dyn Disk>, id: ServerId, file: PathBuf) -> Self {
        let files = Location::beside(disk, file.clone());
        Export { id, file, files }
    }

    pub(super) fn files(&self) -> &Location {
        &self.files
    }

    pub(super) fn read(&self) -> Result<Exported, StorageError> {
        Ok(Exported {
            // The server may be allowed to read its configuration, but not to list the directory.
            committed: self.files.read_before(Zxid::MAX).unwrap_or_default(),
            proposed: self.files.read_proposed()?,
            removal: self.files.read_membership(&self.removal())?,
            lines: self.original_lines(),
        })
    }

    /// Writes a committed membership, and points the configuration file to it.
    pub(super) fn activate(&self, config: &Membership) -> Result<(), StorageError> {
        self.files.write_committed(config)?;
        self.point_at(&self.files.committed(config.version), &config.members)
    }

    /// Removes the file of [`Exported::removal`], once it is imported or superseded.
    pub(super) fn forget_removal(&self) -> Result<(), StorageError> {
        self.files.remove(&self.removal())
    }

    /// Returns the `server` lines in the backup, which may also be any file of the operator.
    fn original_lines(&self) -> Option<Members> {
        let text = self.files.read(&self.backup()).ok()??;
        let lines = properties::without(&text, |key| !Members::owns(key)).ok()?;
        Members::read(&lines).ok().map(|(members, _)| members)
    }

    /// Rewrites the configuration file to point to a dynamic one. Keeps a backup if the file listed
    /// the members itself.
    fn point_at(&self, dynamic: &Path, members: &Members) -> Result<(), StorageError> {
        let missing = || StorageError::io("open", &self.file, io::ErrorKind::NotFound.into());
        let text = self.files.read(&self.file)?.ok_or_else(missing)?;
        // The leader accepts a sole voter by its own setting, which this server may lack.
        let has_sole_voter = members.voters().count() == 1;
        let own = members.servers.get(&self.id);
        let has_client = own.is_some_and(|own| own.client.is_some());
        let has_secure_client = own.is_some_and(|own| own.secure_client.is_some());
        let unwanted = |key: &str| {
            REPLACED.contains(&key)
                || Members::owns(key)
                || has_sole_voter && key == STANDALONE_ENABLED
                || has_client && CLIENT_ADDRESS.contains(&key)
                || has_secure_client && SECURE_CLIENT_ADDRESS.contains(&key)
        };
        let refused = |what| malformed(&self.file, what);
        let dynamic = dynamic
            .to_str()
            .ok_or_else(|| refused("its path is not UTF-8; rename it".to_owned()))?;
        let without = |unwanted: &dyn Fn(&str) -> bool| {
            properties::without(&text, unwanted).map_err(|err| refused(err.to_string()))
        };
        if without(&Members::owns)? != without(&|_| false)? {
            self.files.write(&self.backup(), &text)?;
        }
        let mut rewritten = without(&unwanted)?;
        if !rewritten.is_empty() && !rewritten.ends_with('\n') {
            rewritten.push('\n');
        }
        if has_sole_voter {
            rewritten += &format!("{STANDALONE_ENABLED}=false\n");
        }
        rewritten += &format!("dynamicConfigFile={}\n", dynamic.replace('\\', "\\\\"));
        self.files.write(&self.file, &rewritten)
    }

    fn backup(&self) -> PathBuf {
        self.files.with_suffix(".bak")
    }

    fn removal(&self) -> PathBuf {
        self.files.with_suffix(".dynamic.removed")
    }
}
