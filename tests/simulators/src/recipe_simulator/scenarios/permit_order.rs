//! The order of a semaphore's grants: a call overtakes waiters only if it leaves them their permits.

use std::cell::RefCell;
use std::collections::HashMap;

use quorate_proto::{Txn, TxnEntry};
use quorate_server::tree::{Node, Tree};
use quorate_simulation::Checked;
use quorate_simulation::world::broken;

use super::lock_requests::PATH;
use super::parts;

#[derive(Default)]
pub(super) struct PermitOrder {
    /// The committed state before the next transaction.
    tree: RefCell<Tree>,
    /// For the zxid of each new permit, the paths of the waiters that were ahead of it.
    ahead: RefCell<HashMap<i64, Vec<String>>>,
}

impl PermitOrder {
    pub(super) fn committed(&self, entry: &TxnEntry<'_>) {
        let (mut tree, parts) = (self.tree.borrow_mut(), parts(entry));
        if let Some(queue) = parts.iter().find_map(queue_of_permit) {
            let queue = tree.get(&queue).into_iter();
            let mut waiters = Vec::from_iter(queue.flat_map(|it| tree.children(it)));
            waiters.sort_by_key(|waiter| waiter.persisted().czxid);
            let paths = waiters.iter().map(|waiter| waiter.path().to_owned());
            let ahead = paths.take_while(|path| !parts.iter().any(|it| uses_turn(it, path)));
            let zxid = entry.header.zxid.0;
            self.ahead.borrow_mut().insert(zxid, ahead.collect());
        }
        tree.apply(&entry.header, &entry.txn, &mut ());
    }

    /// Checks the grant with this token, after which at most `free` permits remain.
    pub(super) fn granted(&self, token: i64, free: usize) -> Checked {
        let (tree, ahead) = (self.tree.borrow(), self.ahead.borrow());
        let waiting = ahead[&token].iter().filter_map(|path| tree.get(path));
        let needed: usize = waiting.map(permits_needed_by).sum();
        if needed > free {
            let what = format!("{token:x} leaves {free} permits for {:?}", ahead[&token]);
            return broken("order", what);
        }
        Ok(())
    }
}

/// A waiter's data is the size of its request, if the scenario has set any.
fn permits_needed_by(waiter: &Node) -> usize {
    let text = str::from_utf8(waiter.data().unwrap_or_default());
    text.ok().and_then(|it| it.parse().ok()).unwrap_or(1)
}

/// Returns whether an operation depends on the znode of this waiter.
fn uses_turn(part: &Txn<'_>, waiter: &str) -> bool {
    match part {
        Txn::Delete(delete) => delete.path == waiter,
        Txn::Check(check) => check.path == waiter,
        _ => false,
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
