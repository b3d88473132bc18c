//! Finds and deletes empty containers and expired TTL nodes.

use quorate_proto::{SessionId, Zxid};

use crate::pipeline::request::requester_now;
use crate::pipeline::service::Service;
use crate::tree::{Node, Owner};
use crate::txn::ServerWrite;

/// Containers and TTL nodes checked per acquisition of the tree lock.
const NODES_PER_TREE_LOCK: usize = 1000;

/// Returns the paths of the containers and TTL nodes to delete now. The tree is unlocked
/// periodically, because there may be many and the lock blocks transactions.
pub(crate) fn reapable(service: &Service, now: i64) -> Vec<String> {
    let ids = service.tree().reapable_ids();
    let mut due = Vec::new();
    for ids in ids.chunks(NODES_PER_TREE_LOCK) {
        let tree = service.tree();
        let nodes = ids.iter().filter_map(|id| tree.at(*id));
        let nodes = nodes.filter(|node| is_due(service, node, now));
        due.extend(nodes.map(|node| node.path().to_owned()));
    }
    due
}

/// Proposes to delete a [`reapable`] znode, unless it has been renewed, used or replaced in the
/// meantime. Returns the zxid of the proposal.
pub(crate) fn reap(service: &Service, path: &str) -> Option<Zxid> {
    let requester = requester_now(&service.clock, SessionId(0), 0, &[]);
    service.writes.enqueue(|queue, tree| {
        let node = tree.get().get(path);
        let is_proposed = node.is_some_and(|node| is_due(service, node, requester.time))
            && queue.push_server_write(tree, requester, ServerWrite::DeleteContainer(path));
        queue.last_zxid().filter(|_| is_proposed)
    })
}

/// Returns whether a container or TTL node is due for deletion (spec: server semantics, section 6).
fn is_due(service: &Service, node: &Node, now: i64) -> bool {
    let stat = node.persisted();
    let age = now.saturating_sub(stat.mtime);
    let never_used = service.config.container_max_never_used_interval;
    node.child_count() == 0
        && match node.owner() {
            Owner::Container if stat.cversion > 0 => true,
            Owner::Container => never_used
                .and_then(|limit| i64::try_from(limit.as_millis()).ok())
                .is_some_and(|limit| limit > 0 && age > limit),
            Owner::Ttl(ttl) => age > ttl,
            Owner::Persistent | Owner::Session(_) => false,
        }
}
