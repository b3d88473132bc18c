//! The hash index from path to znode.

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::node_id::NodeId;

/// The index is sharded so that resizing one table never blocks the service for long.
const SHARDS: usize = 256;

/// The ids of all znodes, keyed by the hash of their path.
#[derive(Debug)]
pub(super) struct PathIndex {
    shards: Box<[HashTable<Entry>; SHARDS]>,
    hasher: RandomState,
}

/// An id and part of its path's hash. Storing the hash lets a table resize without reading the
/// znodes. In a large tree each such read costs two cache misses, about a quarter of the restart
/// time in total.
#[derive(Debug, Clone, Copy)]
struct Entry {
    id: NodeId,
    hash: u32,
}

/// The shard and hash of a path.
#[derive(Debug, Clone, Copy)]
pub(super) struct PathHash {
    shard: usize,
    hash: u32,
}

impl Default for PathIndex {
    fn default() -> Self {
        PathIndex {
            shards: Box::new(std::array::from_fn(|_| HashTable::new())),
            hasher: RandomState::default(),
        }
    }
}

impl PathIndex {
    pub(super) fn hash(&self, path: &[u8]) -> PathHash {
        let hash = self.hasher.hash_one(path);
        PathHash {
            shard: (hash >> 32) as usize % SHARDS,
            hash: hash as u32,
        }
    }

    /// Returns the id with this hash for which `has_path` holds.
    pub(super) fn find(&self, at: PathHash, has_path: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let is_it = |entry: &Entry| entry.hash == at.hash && has_path(entry.id);
        let entry = self.shards[at.shard].find(spread(at.hash), is_it)?;
        Some(entry.id)
    }

    /// Prefetches the index entries of these paths into the CPU cache. In a large tree each lookup
    /// stalls on memory; back-to-back lookups overlap those stalls.
    pub(super) fn look_ahead<'a>(&self, paths: impl Iterator<Item = &'a [u8]>) {
        let hashes: Vec<_> = paths.map(|path| self.hash(path)).collect();
        for at in hashes {
            black_box(self.find(at, |_| true));
        }
    }

    /// Inserts the id of a path that is not in the index yet.
    pub(super) fn insert(&mut self, at: PathHash, id: NodeId) {
        let entry = Entry { id, hash: at.hash };
        self.shards[at.shard].insert_unique(spread(at.hash), entry, |entry| spread(entry.hash));
    }

    pub(super) fn remove(&mut self, at: PathHash, id: NodeId) {
        let found = self.shards[at.shard].find_entry(spread(at.hash), |entry| entry.id == id);
        debug_assert!(found.is_ok(), "{id:?} is not in the index");
        if let Ok(entry) = found {
            entry.remove();
        }
    }
}

/// Widens a hash to 64 bits, because the table uses both its lowest and its highest bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
