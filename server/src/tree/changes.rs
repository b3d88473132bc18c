//! The events of transactions that were applied long ago, without a tree.

use quorate_proto::EventType::{NodeChildrenChanged, NodeCreated, NodeDataChanged, NodeDeleted};
use quorate_proto::{EventType, Txn, path};

/// A leader leaves out some of the znodes of a closed session if their list gets too long for a
/// transaction, which can hold much more than this.
const MAX_COMPLETE_LIST_BYTES: usize = 64 << 10;

/// Calls `tell` for every change that an [`Observer`](super::Observer) was told of when a committed
/// transaction was applied, in the same order. Returns false if the transaction alone does not
/// show all of them.
pub(crate) fn changes(txn: &Txn<'_>, tell: &mut impl FnMut(EventType, &str)) -> bool {
    match txn {
        Txn::Create(txn) | Txn::Create2(txn) => with_parent(NodeCreated, txn.path, tell),
        Txn::CreateContainer(txn) => with_parent(NodeCreated, txn.path, tell),
        Txn::CreateTtl(txn) => with_parent(NodeCreated, txn.path, tell),
        Txn::Delete(txn) | Txn::DeleteContainer(txn) => with_parent(NodeDeleted, txn.path, tell),
        Txn::SetData(txn) | Txn::Reconfig(txn) => tell(NodeDataChanged, txn.path),
        Txn::Multi(parts) if parts.iter().any(|part| matches!(part, Txn::Error(_))) => {}
        Txn::Multi(parts) => return parts.iter().all(|part| changes(part, tell)),
        Txn::CloseSession(None) => return false,
        Txn::CloseSession(Some(paths)) => {
            for path in paths {
                with_parent(NodeDeleted, path, tell);
            }
            let size: usize = paths.iter().map(|path| path.len()).sum();
            return size <= MAX_COMPLETE_LIST_BYTES;
        }
        Txn::CreateSession(_) | Txn::Error(_) | Txn::SetAcl(_) | Txn::Check(_) => {}
    }
    true
}

/// Tells that a znode was created or deleted, and then that its parent has other children.
fn with_parent(event: EventType, path: &str, tell: &mut impl FnMut(EventType, &str)) {
    tell(event, path);
    tell(NodeChildrenChanged, path::parent(path).unwrap_or("/"));
}
