//! The children of a znode, and the total size of its subtree.

use quorate_proto::jute::Encode;
use quorate_proto::{Stat, path};

use super::node_id::NodeId;

/// Above this number of children, their encoded names are cached.
const NAME_CACHE_THRESHOLD: usize = 4096;
/// Names per chunk of the cache. Each removal scans a chunk linearly.
const NAMES_PER_CHUNK: usize = 256;

/// The total size of a znode's descendants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SubtreeSize {
    /// The number of znodes.
    pub(crate) nodes: i64,
    /// The total size of their data in bytes.
    pub(crate) bytes: i64,
}

/// The children of one znode, unordered.
///
/// Listing children blocks all changes to the tree. Each child lookup costs a cache miss or two,
/// which adds up to 200 ms for a million children, so a znode with many children caches their names
/// in wire format.
#[derive(Debug, Default)]
pub(super) struct Children {
    ids: Vec<NodeId>,
    /// The encoded names in the order of `ids`, in chunks of [`NAMES_PER_CHUNK`]. Empty while there
    /// are few children.
    names: Vec<Vec<u8>>,
    pub(super) below: SubtreeSize,
}

impl Children {
    pub(super) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// Appends a child. Returns true if the caller must now call [`set_names`](Self::set_names).
    #[must_use]
    pub(super) fn push(&mut self, id: NodeId, path: &str) -> bool {
        self.ids.push(id);
        if !self.names.is_empty() {
            push_name(&mut self.names, self.ids.len() - 1, path);
        }
        self.names.is_empty() && self.ids.len() > NAME_CACHE_THRESHOLD
    }

    /// Starts caching the names of all children. `paths` must be in the order of the ids.
    pub(super) fn set_names<'a>(&mut self, paths: impl Iterator<Item = &'a str>) {
        self.names.clear();
        for (rank, path) in paths.enumerate() {
            push_name(&mut self.names, rank, path);
        }
    }

    /// Returns whether the names are cached.
    pub(super) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// Returns the size of the cached names in bytes.
    pub(super) fn name_bytes(&self) -> usize {
        self.names.iter().map(Vec::len).sum()
    }

    /// Removes the child at `rank` and moves the last child into its position. Returns the number
    /// of bytes removed from the cached names.
    pub(super) fn swap_remove(&mut self, rank: usize) -> usize {
        self.ids.swap_remove(rank);
        if self.ids.len() <= NAME_CACHE_THRESHOLD / 2 {
            let freed = self.name_bytes();
            self.names = Vec::new();
            return freed;
        }
        let Some(last_chunk) = self.names.last_mut() else {
            return 0;
        };
        // The id has already been removed.
        let last = self.ids.len();
        let moved = last_chunk.split_off(offset_of(last_chunk, last % NAMES_PER_CHUNK));
        if last_chunk.is_empty() {
            self.names.pop();
        }
        if rank == last {
            return moved.len();
        }
        let chunk = &mut self.names[rank / NAMES_PER_CHUNK];
        let start = offset_of(chunk, rank % NAMES_PER_CHUNK);
        let end = start + offset_of(&chunk[start..], 1);
        chunk.splice(start..end, moved);
        end - start
    }

    /// Appends the encoded names, without a count. Returns false if they are not cached.
    pub(super) fn encode_names(&self, out: &mut Vec<u8>) -> bool {
        // Leave room for a stat, or appending it would double the buffer.
        out.reserve(self.name_bytes() + size_of::<Stat>());
        self.names
            .iter()
            .for_each(|chunk| out.extend_from_slice(chunk));
        !self.names.is_empty()
    }
}

/// Appends the name of the last child, which is at `rank`.
fn push_name(names: &mut Vec<Vec<u8>>, rank: usize, path: &str) {
    if rank.is_multiple_of(NAMES_PER_CHUNK) {
        names.last_mut().map(Vec::shrink_to_fit);
        names.push(Vec::new());
    }
    if let Some(chunk) = names.last_mut() {
        path::name(path).encode(chunk);
    }
}

/// Returns the byte offset of the name at `index` in a chunk.
fn offset_of(chunk: &[u8], index: usize) -> usize {
    let mut at = 0;
    for _ in 0..index {
        let Some(length) = chunk[at..].first_chunk() else {
            break;
        };
        at += size_of::<i32>() + i32::from_be_bytes(*length) as usize;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names of different lengths.
    fn path(n: usize) -> String {
        format!("/p/{}{n}", "x".repeat(n % 7))
    }

    /// Returns whether the cached names are those generated from `numbers`.
    fn has_names(children: &Children, numbers: &[usize]) -> bool {
        let (mut kept, mut expected) = (Vec::new(), Vec::new());
        for n in numbers {
            path::name(&path(*n)).encode(&mut expected);
        }
        children.encode_names(&mut kept) && kept == expected
    }

    #[test]
    fn name_cache_tracks_the_children() {
        let mut children = Children::default();
        let mut numbers = Vec::new();
        for n in 0..2 * NAME_CACHE_THRESHOLD {
            numbers.push(n);
            let due = children.push(NodeId::default(), &path(n));
            assert_eq!(due, n == NAME_CACHE_THRESHOLD);
            if due {
                let paths: Vec<String> = numbers.iter().map(|n| path(*n)).collect();
                children.set_names(paths.iter().map(String::as_str));
            }
        }
        assert!(has_names(&children, &numbers));
        // Remove the first, the last and random children, until the cache is about to be dropped.
        let mut seed = 1;
        while numbers.len() > NAME_CACHE_THRESHOLD / 2 + 1 {
            seed = seed * 48271 % 0x7fff_ffff;
            let rank = match seed % 10 {
                0 => 0,
                1 => numbers.len() - 1,
                _ => seed % numbers.len(),
            };
            children.swap_remove(rank);
            numbers.swap_remove(rank);
            if numbers.len() % 500 == 0 {
                assert!(has_names(&children, &numbers), "{} are left", numbers.len());
            }
        }
        assert!(has_names(&children, &numbers));
        children.swap_remove(0);
        assert!(
            !children.encode_names(&mut Vec::new()),
            "the names of few children are not cached"
        );
    }
}
