//! The handle by which the parts of a tree refer to a znode.

/// The index of a znode in the arena. Freed indices are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct NodeId(pub(super) u32);
