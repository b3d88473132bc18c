//! The part of the tree that a user of the console may read.

use parking_lot::RwLockReadGuard;
use quorate_proto::recipes::{Znode, Znodes};
use quorate_proto::{Id, path};

use crate::admin::visibility::may_read;
use crate::pipeline::Service;
use crate::tree::{Node, Owner, Tree};

/// The maximum number of recipes per response.
pub(super) const MAX_RECIPES: usize = 200;
/// The maximum number of znodes read per acquisition of the tree lock.
pub(super) const ZNODES_PER_TREE_LOCK: usize = 2000;
/// The maximum number of entries shown of each list.
pub(super) const MAX_SHOWN: usize = 50;

pub(super) struct Readable<'a> {
    service: &'a Service,
    ids: &'a [Id<'static>],
    pub(super) tree: RwLockReadGuard<'a, Tree>,
}

impl<'a> Readable<'a> {
    /// Locks the tree for reading.
    pub(super) fn lock(service: &'a Service, ids: &'a [Id<'static>]) -> Self {
        let tree = service.tree();
        Readable { service, ids, tree }
    }

    /// Returns a znode if it exists and is readable.
    pub(super) fn node(&self, path: &str) -> Option<&Node> {
        self.tree.get(path).filter(|node| self.is_readable(node))
    }

    /// Returns the number of children that may be listed.
    pub(super) fn child_count(&self, path: &str) -> usize {
        self.node(path).map_or(0, Node::child_count)
    }

    fn is_readable(&self, node: &Node) -> bool {
        may_read(self.service, &self.tree, node, self.ids)
    }
}

impl Znodes for Readable<'_> {
    fn children(&self, path: &str) -> Vec<&str> {
        self.node(path).map_or_default(|node| {
            let children = self.tree.children(node);
            children.map(|child| path::name(child.path())).collect()
        })
    }

    fn get(&self, path: &str) -> Option<Znode<'_>> {
        let node = self.tree.get(path)?;
        if !self.is_readable(node) {
            // An unreadable contender still has its place in the line.
            return Some(Znode::default());
        }
        Some(Znode {
            data: node.data().unwrap_or_default(),
            session: match node.owner() {
                Owner::Session(session) => Some(session),
                _ => None,
            },
            czxid: node.persisted().czxid.0,
            ctime: Some(node.persisted().ctime),
            children: node.child_count(),
        })
    }
}
