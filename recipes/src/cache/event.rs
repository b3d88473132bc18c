//! The znodes and changes that a cache reports.

use bytes::Bytes;
use quorate_client::Stat;

/// A znode in a [`Cache`](crate::Cache).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CachedNode {
    /// The data.
    pub data: Bytes,
    /// The stat at the time the data was read. Its child count may be stale.
    pub stat: Stat,
}

/// A change to a [`Cache`](crate::Cache).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CacheEvent {
    /// A znode was created, or is part of the initial state.
    Added {
        /// The path of the znode.
        path: String,
        /// The data and the stat.
        node: CachedNode,
    },
    /// The data of a znode was set.
    Changed {
        /// The path of the znode.
        path: String,
        /// The new data and stat.
        node: CachedNode,
    },
    /// A znode was deleted. A re-created znode is reported as `Removed`, then `Added`.
    Removed {
        /// The path of the znode.
        path: String,
    },
    /// All znodes of the initial state have been reported. Sent once.
    Initialized,
    /// The cache has caught up after a connection loss, a session expiry, a change of permissions,
    /// a [lag](crate::Cache#lag) or an [inconsistent update](crate::Cache#consistency).
    Resynced,
}

impl CacheEvent {
    /// Returns the path of the znode that has changed, if any.
    pub(super) fn path(&self) -> Option<&str> {
        match self {
            CacheEvent::Added { path, .. }
            | CacheEvent::Changed { path, .. }
            | CacheEvent::Removed { path } => Some(path),
            CacheEvent::Initialized | CacheEvent::Resynced => None,
        }
    }

    /// Returns the new state of the znode, if it exists.
    pub(super) fn node(&self) -> Option<&CachedNode> {
        match self {
            CacheEvent::Added { node, .. } | CacheEvent::Changed { node, .. } => Some(node),
            _ => None,
        }
    }
}
