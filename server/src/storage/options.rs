//! The storage settings.

use std::path::PathBuf;

use super::log::LogOptions;
use super::snapshot::Compression;
use crate::membership::Membership;
use crate::tree::Tree;

/// The storage settings of a server.
#[derive(Debug, Clone)]
pub struct StorageOptions {
    /// Snapshots and epochs are in its `version-2` subdirectory (`dataDir`).
    pub data_dir: PathBuf,
    /// The log is in its `version-2` subdirectory (`dataLogDir`).
    pub log_dir: PathBuf,
    /// Creates missing directories (`datadir.autocreate`).
    pub create_dirs: bool,
    /// Creates a new database in an empty directory (`db.autocreate`).
    pub create_database: bool,
    /// Accepts a log without a snapshot (`snapshot.trust.empty`).
    pub trust_empty_snapshot: bool,
    /// How new snapshots are compressed (`snapshot.compression.method`).
    pub compression: Compression,
    /// Ends the snapshot of a new database with the digest of the tree (`digest.enabled`).
    pub digests: bool,
    /// Transactions between two snapshots (`snapCount`).
    pub snap_count: u32,
    /// Bytes of log between two snapshots (`snapSizeLimitInKb`).
    pub snap_size_limit: Option<u64>,
    /// Options for writing the log.
    pub log: LogOptions,
    /// The membership in `/zookeeper/config` of a new database; `None` for a standalone server.
    pub members: Option<Membership>,
}

impl StorageOptions {
    /// Returns the default options, with everything in one directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let data_dir = data_dir.into();
        StorageOptions {
            log_dir: data_dir.clone(),
            data_dir,
            create_dirs: true,
            create_database: true,
            trust_empty_snapshot: false,
            compression: Compression::None,
            digests: true,
            snap_count: 100_000,
            snap_size_limit: Some(4 << 30),
            log: LogOptions::default(),
            members: None,
        }
    }

    /// Returns the initial tree of a new database. It includes the membership, because an Apache
    /// ZooKeeper leader that takes over the directory does not write it.
    pub(super) fn new_tree(&self) -> Tree {
        let mut tree = Tree::new();
        if let Some(members) = &self.members {
            tree.show_config(&members.to_string(), members.version);
        }
        tree
    }
}
