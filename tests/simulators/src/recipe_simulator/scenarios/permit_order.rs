//! The order of a semaphore: only its longest waiter receives permits.

use std::cell::RefCell;

use quorate_proto::{Txn, TxnEntry};
use quorate_server::tree::Tree;
use quorate_simulation::Checked;
use quorate_simulation::world::broken;

use super::lock_requests::PATH;
use super::parts;

/// The committed state before the next transaction.
#[derive(Default)]
pub(super) struct PermitOrder(RefCell<Tree>);

impl PermitOrder {
    pub(super) fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let (mut tree, session) = (self.0.borrow_mut(), entry.header.session_id.0);
        for queue in parts(entry).iter().filter_map(queue_of_permit) {
            let waiters = tree
                .get(&queue)
                .into_iter()
                .flat_map(|it| tree.children(it));
            if let Some(first) = waiters.min_by_key(|waiter| waiter.persisted().czxid)
                && first.persisted().ephemeral_owner != session
            {
                return broken(
                    "order",
                    format!("session {session:x} overtakes {}", first.path()),
                );
            }
        }
        tree.apply(&entry.header, &entry.txn, &mut ());
        Ok(())
    }
}

/// Returns the parent of the waiters, if this operation creates a permit in either layout.
fn queue_of_permit(part: &Txn<'_>) -> Option<String> {
    let (Txn::Create(create) | Txn::Create2(create)) = part else {
        return None;
    };
    let (parent, _) = create.path.rsplit_once('/').filter(|_| create.ephemeral)?;
    match parent.strip_suffix("/leases") {
        Some(path) => Some(format!("{path}/locks")),
        None => parent.ends_with(PATH).then(|| format!("{parent}-__lock__")),
    }
}
