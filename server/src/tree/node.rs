//! Znodes and the arena that stores them.

use quorate_proto::{PersistedStat, SessionId, Stat, Zxid, path};

use super::acl::AclId;
use super::child_indexes::ChildIndexes;
use super::children::{Children, SubtreeSize};
use super::index::PathIndex;
use super::node_id::NodeId;
use super::quota::data_length;

/// The `ephemeralOwner` of a container, as stored and digested.
const CONTAINER_OWNER: u64 = 0x8000_0000_0000_0000;
/// The upper bits of a TTL node's `ephemeralOwner`. The lower 40 bits hold the TTL.
const TTL_OWNER: u64 = 0xff00_0000_0000_0000;
/// The maximum TTL in milliseconds.
pub(crate) const MAX_TTL: i64 = 0xff_ffff_ffff;

/// Znodes with this prefix (quotas and the configuration) are excluded from the digest.
const UNDIGESTED_PREFIX: &[u8] = b"/zookeeper/";

/// The lifetime of a znode, as encoded in its `ephemeralOwner`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Deleted only by a client.
    Persistent,
    /// Ephemeral: deleted when this session ends.
    Session(SessionId),
    /// Deleted after its last child is deleted.
    Container,
    /// Deleted when it has no children and has not been modified for this many milliseconds.
    Ttl(i64),
}

impl Owner {
    /// Decodes the stored form.
    pub fn from_stored(stored: i64) -> Self {
        match stored.cast_unsigned() {
            0 => Owner::Persistent,
            CONTAINER_OWNER => Owner::Container,
            owner if owner & !MAX_TTL.cast_unsigned() == TTL_OWNER => {
                Owner::Ttl((owner & MAX_TTL.cast_unsigned()).cast_signed())
            }
            _ => Owner::Session(SessionId(stored)),
        }
    }

    /// Returns the stored form.
    pub fn to_stored(self) -> i64 {
        match self {
            Owner::Persistent => 0,
            Owner::Session(id) => id.0,
            Owner::Container => CONTAINER_OWNER.cast_signed(),
            Owner::Ttl(ttl) => (TTL_OWNER | ttl.cast_unsigned()).cast_signed(),
        }
    }
}

/// Returns the stat of a new znode.
pub(crate) fn initial_stat(zxid: Zxid, time: i64, owner: Owner) -> PersistedStat {
    PersistedStat {
        czxid: zxid,
        mzxid: zxid,
        pzxid: zxid,
        ctime: time,
        mtime: time,
        ephemeral_owner: owner.to_stored(),
        ..PersistedStat::default()
    }
}

/// Returns the stat for clients.
pub(crate) fn client_stat(stat: &PersistedStat, data_length: usize, children: usize) -> Stat {
    let children = saturating_i32(children);
    Stat {
        czxid: stat.czxid.0,
        mzxid: stat.mzxid.0,
        ctime: stat.ctime,
        mtime: stat.mtime,
        version: stat.version,
        cversion: stat.cversion.wrapping_mul(2).wrapping_sub(children),
        aversion: stat.aversion,
        ephemeral_owner: match Owner::from_stored(stat.ephemeral_owner) {
            Owner::Session(id) => id.0,
            _ => 0,
        },
        data_length: saturating_i32(data_length),
        num_children: children,
        pzxid: stat.pzxid.0,
    }
}

fn saturating_i32(n: usize) -> i32 {
    i32::try_from(n).unwrap_or(i32::MAX)
}

/// The part of a znode's digest that covers path and data (spec: disk formats, section 12). Caching
/// it means that a stat change checksums only 60 bytes, regardless of the data size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BodyDigest(u32);

impl BodyDigest {
    pub(crate) fn new(path: impl AsRef<[u8]>, data: Option<&[u8]>) -> Self {
        let mut crc = crc32fast::Hasher::new();
        if path.as_ref() != b"/" {
            crc.update(path.as_ref());
        }
        crc.update(data.unwrap_or_default());
        BodyDigest(crc.finalize())
    }

    /// Returns the digest of the whole znode.
    pub(crate) fn with_stat(self, path: impl AsRef<[u8]>, stat: &PersistedStat) -> u32 {
        if path.as_ref().starts_with(UNDIGESTED_PREFIX) {
            return 0;
        }
        let mut crc = crc32fast::Hasher::new_with_initial(self.0);
        crc.update(&digested_stat(stat));
        crc.finalize()
    }
}

/// Encodes the stat for the digest. The field order differs from the stored form.
fn digested_stat(stat: &PersistedStat) -> [u8; 60] {
    let mut bytes = [0; 60];
    let zxids = [stat.czxid.0, stat.mzxid.0, stat.pzxid.0];
    let longs = zxids.into_iter().chain([stat.ctime, stat.mtime]);
    for (place, long) in bytes.as_chunks_mut().0.iter_mut().zip(longs) {
        *place = long.to_be_bytes();
    }
    let ints = [stat.version, stat.cversion, stat.aversion];
    for (place, int) in bytes[40..52].as_chunks_mut().0.iter_mut().zip(ints) {
        *place = int.to_be_bytes();
    }
    bytes[52..].copy_from_slice(&stat.ephemeral_owner.to_be_bytes());
    bytes
}

/// The path and data of a znode in a single allocation, because znodes are numerous and mostly
/// small.
#[derive(Debug)]
struct PathAndData {
    bytes: Box<[u8]>,
    /// The length of the path. The top bit is set if the data is not null.
    layout: u32,
    digest: BodyDigest,
}

impl PathAndData {
    const HAS_DATA: u32 = 1 << 31;

    fn new(path: &[u8], data: Option<&[u8]>) -> Self {
        let bytes = [path, data.unwrap_or_default()].concat().into();
        let has_data = if data.is_some() { Self::HAS_DATA } else { 0 };
        PathAndData {
            bytes,
            layout: path.len() as u32 | has_data,
            digest: BodyDigest::new(path, data),
        }
    }

    fn split(&self) -> (&[u8], &[u8]) {
        self.bytes
            .split_at((self.layout & !Self::HAS_DATA) as usize)
    }

    fn path(&self) -> &str {
        // The path was validated on insertion. Revalidating is cheaper than a second allocation.
        std::str::from_utf8(self.split().0)
            .unwrap_or_else(|error| panic!("corrupt tree: znode path is not valid UTF-8: {error}"))
    }

    fn data(&self) -> Option<&[u8]> {
        (self.layout & Self::HAS_DATA != 0).then(|| self.split().1)
    }
}

/// A znode that is not in a tree yet. Building it is half the cost of an insertion and needs no
/// access to the tree.
#[derive(Debug)]
pub(crate) struct UnlinkedNode {
    body: PathAndData,
    stat: PersistedStat,
    digest: u32,
}

impl UnlinkedNode {
    pub(crate) fn new(path: &str, data: Option<&[u8]>, stat: PersistedStat) -> Self {
        let body = PathAndData::new(path.as_bytes(), data);
        let digest = body.digest.with_stat(path, &stat);
        UnlinkedNode { body, stat, digest }
    }

    pub(super) fn path(&self) -> &str {
        self.body.path()
    }

    pub(super) fn path_bytes(&self) -> &[u8] {
        self.body.split().0
    }

    pub(super) fn data(&self) -> Option<&[u8]> {
        self.body.data()
    }

    pub(super) fn stat(&self) -> &PersistedStat {
        &self.stat
    }
}

/// A znode.
#[derive(Debug)]
pub struct Node {
    body: PathAndData,
    /// Boxed, because most znodes have none.
    children: Option<Box<Children>>,
    stat: PersistedStat,
    pub(super) acl: AclId,
    /// The digest of path, data and stat.
    digest: u32,
    parent: NodeId,
    /// Index among the parent's children.
    rank: u32,
}

impl Node {
    /// Returns the full path.
    pub fn path(&self) -> &str {
        self.body.path()
    }

    /// Returns the full path without UTF-8 validation.
    pub(super) fn path_bytes(&self) -> &[u8] {
        self.body.split().0
    }

    /// Returns the data; `None` and empty are different.
    pub fn data(&self) -> Option<&[u8]> {
        self.body.data()
    }

    /// Replaces the data, and changes the stat.
    pub(super) fn set_data(
        &mut self,
        data: Option<&[u8]>,
        change: impl FnOnce(&mut PersistedStat),
    ) {
        // Reuse the allocation if the length is unchanged, which is the common case.
        let path_len = self.path_bytes().len();
        match (self.body.data(), data) {
            (Some(old), Some(new)) if old.len() == new.len() => {
                self.body.bytes[path_len..].copy_from_slice(new);
                self.body.digest = BodyDigest::new(self.path_bytes(), data);
            }
            _ => self.body = PathAndData::new(self.path_bytes(), data),
        }
        self.change_stat(change);
    }

    /// Changes the stat.
    pub(super) fn change_stat(&mut self, change: impl FnOnce(&mut PersistedStat)) {
        change(&mut self.stat);
        self.digest = self.body.digest.with_stat(self.path_bytes(), &self.stat);
    }

    /// Returns the number of children.
    pub fn child_count(&self) -> usize {
        self.child_ids().len()
    }

    pub(super) fn child_ids(&self) -> &[NodeId] {
        self.children
            .as_ref()
            .map_or(&[], |children| children.ids())
    }

    pub(super) fn children(&self) -> Option<&Children> {
        self.children.as_deref()
    }

    /// Returns the total size of the znode's descendants.
    pub(super) fn below(&self) -> SubtreeSize {
        self.children()
            .map_or_else(SubtreeSize::default, |children| children.below)
    }

    /// Returns the stat as it is stored.
    pub fn persisted(&self) -> &PersistedStat {
        &self.stat
    }

    /// Returns the stat for clients.
    pub fn stat(&self) -> Stat {
        client_stat(
            &self.stat,
            self.data().map_or(0, <[u8]>::len),
            self.child_count(),
        )
    }

    /// Returns the znode's owner, which determines its lifetime.
    pub fn owner(&self) -> Owner {
        Owner::from_stored(self.stat.ephemeral_owner)
    }

    /// Returns the id of its ACL.
    pub(crate) fn acl_id(&self) -> AclId {
        self.acl
    }

    pub(crate) fn body_digest(&self) -> BodyDigest {
        self.body.digest
    }

    /// Returns its digest.
    pub(crate) fn digest(&self) -> u64 {
        u64::from(self.digest)
    }
}

/// A slot in the arena.
#[derive(Debug)]
enum Slot {
    Taken(Node),
    Free { next: Option<NodeId> },
}

/// Slots are allocated in chunks of this size, so that growing the arena never moves a znode.
const SLOTS_PER_CHUNK: usize = 1024;

/// All znodes: an arena, and an index by path.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    chunks: Vec<Vec<Slot>>,
    free: Option<NodeId>,
    pub(super) index: PathIndex,
    len: usize,
    /// The total size of the cached child names, in bytes.
    pub(super) name_bytes: usize,
    pub(super) child_indexes: ChildIndexes,
}

impl Nodes {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the znode with this id, whose slot may have been freed or reused since.
    pub(crate) fn at(&self, id: NodeId) -> Option<&Node> {
        let chunk = self.chunks.get(id.0 as usize / SLOTS_PER_CHUNK)?;
        match chunk.get(id.0 as usize % SLOTS_PER_CHUNK)? {
            Slot::Taken(node) => Some(node),
            Slot::Free { .. } => None,
        }
    }

    /// Returns an existing znode.
    ///
    /// # Panics
    ///
    /// Panics if the znode does not exist: a tree index is corrupt, and continuing would lose data.
    pub(crate) fn expect(&self, id: NodeId) -> &Node {
        self.at(id).unwrap_or_else(|| missing(id))
    }

    /// Returns an existing znode mutably. Panics like [`expect`](Nodes::expect).
    pub(crate) fn expect_mut(&mut self, id: NodeId) -> &mut Node {
        match self.slot_mut(id) {
            Some(Slot::Taken(node)) => node,
            _ => missing(id),
        }
    }

    pub(crate) fn find(&self, path: &str) -> Option<NodeId> {
        let path = path.as_bytes();
        let has_path = |id| self.at(id).is_some_and(|node| node.path_bytes() == path);
        self.index.find(self.index.hash(path), has_path)
    }

    /// Returns the id of a znode of this arena.
    pub(crate) fn id(&self, node: &Node) -> NodeId {
        let siblings = self.expect(node.parent).child_ids();
        // The root is its own parent.
        let is_root = node.path_bytes() == b"/";
        if is_root {
            node.parent
        } else {
            siblings[node.rank as usize]
        }
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Node> {
        self.at(self.find(path)?)
    }

    fn slot_mut(&mut self, id: NodeId) -> Option<&mut Slot> {
        let chunk = self.chunks.get_mut(id.0 as usize / SLOTS_PER_CHUNK)?;
        chunk.get_mut(id.0 as usize % SLOTS_PER_CHUNK)
    }

    /// Adds a new znode below `parent`; the root is its own parent.
    pub(crate) fn insert(
        &mut self,
        parent: Option<NodeId>,
        new: UnlinkedNode,
        acl: AclId,
    ) -> NodeId {
        let id = self.next_free_id();
        let UnlinkedNode { body, stat, digest } = new;
        let mut rank = 0;
        let mut needs_name_cache = false;
        if let Some(parent) = parent {
            let parent = self.expect_mut(parent);
            rank = parent.child_count() as u32;
            let children = parent.children.get_or_insert_default();
            needs_name_cache = children.push(id, body.path());
            if children.has_names() {
                self.name_bytes += size_of::<i32>() + path::name(body.path()).len();
            }
        }
        if let Some(index) = parent.and_then(|it| self.child_indexes.for_change(it, rank as usize))
        {
            index.insert(id, path::name(body.path()).as_bytes());
        }
        let (path, data) = body.split();
        let bytes = data.len() as i64;
        self.index.insert(self.index.hash(path), id);
        let node = Node {
            body,
            children: None,
            stat,
            acl,
            digest,
            parent: parent.unwrap_or(id),
            rank,
        };
        self.put(id, node);
        self.len += 1;
        if let Some(parent) = parent {
            self.extend(parent, SubtreeSize { nodes: 1, bytes });
            if needs_name_cache {
                self.cache_names(parent);
            }
        }
        id
    }

    /// Adds to the subtree sizes of `id` and all its ancestors.
    fn extend(&mut self, mut id: NodeId, by: SubtreeSize) {
        loop {
            let node = self.expect_mut(id);
            if let Some(children) = &mut node.children {
                children.below.nodes += by.nodes;
                children.below.bytes += by.bytes;
            }
            // The root is its own parent.
            if node.parent == id {
                break;
            }
            id = node.parent;
        }
    }

    /// Propagates a change in a znode's data size to its ancestors. `bytes` is negative if the data
    /// shrank.
    pub(super) fn add_data_size(&mut self, id: NodeId, bytes: i64) {
        let parent = self.expect(id).parent;
        if bytes != 0 && parent != id {
            self.extend(parent, SubtreeSize { nodes: 0, bytes });
        }
    }

    /// Starts caching the names of the children of `parent`.
    fn cache_names(&mut self, parent: NodeId) {
        let Some(mut children) = self.expect_mut(parent).children.take() else {
            return;
        };
        let ids = children.ids().to_vec();
        children.set_names(ids.iter().map(|id| self.expect(*id).path()));
        self.name_bytes += children.name_bytes();
        self.expect_mut(parent).children = Some(children);
    }

    fn next_free_id(&self) -> NodeId {
        if let Some(free) = self.free {
            return free;
        }
        let full = self.chunks.len().saturating_sub(1) * SLOTS_PER_CHUNK;
        let last = self.chunks.last().map_or(0, Vec::len);
        NodeId((full + last) as u32)
    }

    fn put(&mut self, id: NodeId, node: Node) {
        if let Some(slot) = self.slot_mut(id) {
            if let Slot::Free { next } = std::mem::replace(slot, Slot::Taken(node)) {
                self.free = next;
            }
            return;
        }
        match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < SLOTS_PER_CHUNK => chunk.push(Slot::Taken(node)),
            _ => {
                let mut chunk = Vec::with_capacity(SLOTS_PER_CHUNK);
                chunk.push(Slot::Taken(node));
                self.chunks.push(chunk);
            }
        }
    }

    /// Removes a znode, which must have no children.
    pub(crate) fn remove(&mut self, id: NodeId) -> Node {
        let free = Slot::Free { next: self.free };
        let slot = self.slot_mut(id).unwrap_or_else(|| missing(id));
        let Slot::Taken(node) = std::mem::replace(slot, free) else {
            missing(id)
        };
        debug_assert!(node.children.is_none(), "{} has children", node.path());
        self.free = Some(id);
        self.len -= 1;
        self.index.remove(self.index.hash(node.path_bytes()), id);
        self.unlink_from_parent(id, &node);
        let bytes = -data_length(node.data());
        self.extend(node.parent, SubtreeSize { nodes: -1, bytes });
        node
    }

    /// Removes a znode from its parent's children. The last sibling takes its index.
    fn unlink_from_parent(&mut self, id: NodeId, node: &Node) {
        let parent = self.expect_mut(node.parent);
        let rank = node.rank as usize;
        let children = parent.children.as_mut();
        let children = children.filter(|children| children.ids().get(rank) == Some(&id));
        let Some(children) = children else {
            panic!(
                "corrupt tree: {} is not a child of {}",
                node.path(),
                parent.path()
            );
        };
        let freed = children.swap_remove(rank);
        let moved = children.ids().get(rank).copied();
        let siblings = children.ids().len();
        if siblings == 0 {
            parent.children = None;
        }
        if let Some(index) = self.child_indexes.for_change(node.parent, siblings) {
            index.remove(id, path::name(node.path()).as_bytes());
        }
        self.name_bytes -= freed;
        if let Some(moved) = moved {
            self.expect_mut(moved).rank = node.rank;
        }
    }
}

/// Fail-stop: a tree index is corrupt, and continuing would lose data.
fn missing(id: NodeId) -> ! {
    panic!("corrupt tree: index refers to a free slot: {id:?}")
}

#[cfg(test)]
mod tests {
    use quorate_proto::abridgement::{Abridgement, ChildIndex};

    use super::*;
    use crate::tree::child_indexes::MIN_INDEXED;

    fn insert(nodes: &mut Nodes, parent: Option<NodeId>, path: &str) -> NodeId {
        let stat = PersistedStat::default();
        nodes.insert(parent, UnlinkedNode::new(path, None, stat), AclId::OPEN)
    }

    fn children(nodes: &Nodes, id: NodeId) -> Vec<&str> {
        let ids = nodes.at(id).unwrap().child_ids();
        let mut paths: Vec<_> = ids.iter().map(|id| nodes.at(*id).unwrap().path()).collect();
        paths.sort_unstable();
        paths
    }

    #[test]
    fn kept_child_index_selects_as_a_new_one_does() {
        let mut seed = 1;
        let mut draw = |bound: usize| {
            seed = seed * 48271 % 0x7fff_ffff;
            seed % bound
        };
        let mut nodes = Nodes::default();
        let root = insert(&mut nodes, None, "/");
        let wanted = Abridgement {
            kinds: vec!["r-", "w-"],
            stems: vec!["own-w-"],
            count: 2,
        };
        for step in 0..5000 {
            // The number of children hovers around the threshold of the index.
            let ids = nodes.expect(root).child_ids();
            if ids.len() > draw(2 * MIN_INDEXED + 4) {
                nodes.remove(ids[draw(ids.len())]);
            } else {
                let path = match draw(200) {
                    0 => format!("/unknown-{step:010}"),
                    1..10 => format!("/{step}-unnumbered"),
                    10..30 => format!("/own-w-{step:010}"),
                    30..100 => format!("/w-{step:010}"),
                    _ => format!("/r-{step:010}"),
                };
                insert(&mut nodes, Some(root), &path);
            }
            let ids = nodes.expect(root).child_ids().iter();
            let named = ids.map(|id| (*id, &nodes.expect(*id).path_bytes()[1..]));
            let expected = ChildIndex::new(&wanted.kinds, named.clone()).select(&wanted);
            assert_eq!(
                nodes.child_indexes.select(root, named, &wanted),
                expected,
                "step {step}"
            );
        }
    }

    #[test]
    fn child_index_is_not_rebuilt_for_other_kinds() {
        let mut nodes = Nodes::default();
        let root = insert(&mut nodes, None, "/");
        for number in 0..MIN_INDEXED {
            insert(&mut nodes, Some(root), &format!("/w-{number:010}"));
        }
        let is_abridged = |kinds| {
            let wanted = Abridgement {
                kinds,
                stems: Vec::new(),
                count: 1,
            };
            let ids = nodes.expect(root).child_ids().iter();
            let named = ids.map(|id| (*id, &nodes.expect(*id).path_bytes()[1..]));
            nodes.child_indexes.select(root, named, &wanted).is_some()
        };
        assert!(is_abridged(vec!["w-"]));
        assert!(!is_abridged(vec!["r-", "w-"]));
        assert!(is_abridged(vec!["w-"]));
    }

    #[test]
    fn arena_reuses_slots_and_keeps_siblings_linked() {
        let mut nodes = Nodes::default();
        let root = insert(&mut nodes, None, "/");
        let ids: Vec<_> = ["/a", "/b", "/c"]
            .iter()
            .map(|path| insert(&mut nodes, Some(root), path))
            .collect();
        nodes.remove(ids[0]);
        assert_eq!(children(&nodes, root), ["/b", "/c"]);
        assert_eq!(nodes.find("/a"), None);
        assert_eq!(insert(&mut nodes, Some(root), "/d"), ids[0]);
        nodes.remove(ids[2]);
        nodes.remove(ids[1]);
        assert_eq!(children(&nodes, root), ["/d"]);
        assert_eq!(nodes.len(), 2);
    }

    #[test]
    fn arena_grows_across_chunks() {
        let mut nodes = Nodes::default();
        let root = insert(&mut nodes, None, "/");
        for i in 0..5000 {
            insert(&mut nodes, Some(root), &format!("/{i}"));
        }
        for i in 0..5000 {
            let path = format!("/{i}");
            assert_eq!(nodes.get(&path).map(Node::path), Some(path.as_str()));
        }
    }

    #[test]
    fn node_fits_in_112_bytes() {
        assert!(size_of::<Slot>() <= 112, "{}", size_of::<Slot>());
    }

    #[test]
    fn owner_round_trips_through_its_stored_form() {
        for owner in [
            Owner::Persistent,
            Owner::Session(SessionId(0x0100_1234)),
            Owner::Container,
            Owner::Ttl(5),
        ] {
            assert_eq!(Owner::from_stored(owner.to_stored()), owner);
        }
        assert_eq!(
            Owner::Ttl(MAX_TTL).to_stored().cast_unsigned(),
            0xff00_00ff_ffff_ffff
        );
    }

    #[test]
    fn digests_match_the_published_vectors() {
        let digest =
            |path: &str| BodyDigest::new(path, None).with_stat(path, &PersistedStat::default());
        assert_eq!(digest("/"), 0x0412_8908);
        assert_eq!(digest("/zookeeper"), 0x4db4_4d58);
        assert_eq!(digest("/zookeeper/quota"), 0);
    }
}
