//! The indexes behind abridged listings (spec: extensions, section 8).
//!
//! A znode gets one with the first such listing while it has many children, and loses it when they
//! have become few. No other znode takes memory or time for it.

use std::sync::{Mutex, PoisonError};

use hashbrown::HashMap;
use quorate_proto::abridgement::{Abridgement, ChildIndex};

use super::node_id::NodeId;

/// A znode keeps its index while it has at least this many children.
pub(super) const MIN_INDEXED: usize = 32;
/// No index is built for more children than this, because building it blocks all writes.
const MAX_SCANNED: usize = 65_536;

/// The indexes by parent. Reads add them, while they share the tree's lock.
#[derive(Debug, Default)]
pub(super) struct ChildIndexes(Mutex<HashMap<NodeId, ChildIndex<NodeId>>>);

impl ChildIndexes {
    /// Returns those of the `children` of `parent` that are `wanted`; `None` if all must be listed.
    pub(super) fn select<'n>(
        &self,
        parent: NodeId,
        children: impl ExactSizeIterator<Item = (NodeId, &'n [u8])>,
        wanted: &Abridgement<'_>,
    ) -> Option<Vec<NodeId>> {
        if children.len() < MIN_INDEXED {
            return ChildIndex::new(&wanted.kinds, children).select(wanted);
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !all.contains_key(&parent) && children.len() <= MAX_SCANNED {
            all.insert(parent, ChildIndex::new(&wanted.kinds, children));
        }
        // Replacing the index would let two clients with different kinds rebuild it with each request.
        let index = all.get(&parent).filter(|it| it.has_kinds(&wanted.kinds))?;
        index.select(wanted)
    }

    /// Returns the index that must record a change of a child with this many `siblings`, if there is
    /// one. Drops an index that is no longer worth keeping.
    pub(super) fn for_change(
        &mut self,
        parent: NodeId,
        siblings: usize,
    ) -> Option<&mut ChildIndex<NodeId>> {
        let all = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        if siblings >= MIN_INDEXED {
            return all.get_mut(&parent);
        }
        if siblings + 1 == MIN_INDEXED {
            all.remove(&parent);
        }
        None
    }
}
