//! The ground truth for mutual exclusion: a record of all grants, and a resource that holders write
//! to.

use std::cell::{Cell, RefCell};

use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::{Error, FencedTransaction};
use quorate_simulation::Checked;
use quorate_simulation::world::{Host, broken};

use super::{Round, parts};

/// The znode that holders write to.
pub(super) const WORK: &str = "/work";

/// A grant, identified by its znode.
#[derive(Debug, Clone)]
struct Grant {
    node: String,
    czxid: i64,
    token: i64,
    exclusive: bool,
}

/// All grants of one resource.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// The znode that holders write into.
    work: String,
    most: usize,
    /// Later grants have larger tokens.
    fair: bool,
    /// Different holders reuse the same znode name, so the token identifies the holder.
    shared_name: bool,
    granted: RefCell<Vec<Grant>>,
    /// The newest token used to write to the external resource.
    newest: Cell<i64>,
    /// The newest token that was committed.
    committed: Cell<i64>,
}

impl Grants {
    /// Tracks a resource that allows up to `most` concurrent holders.
    pub(super) fn of(most: usize) -> Self {
        Grants {
            work: WORK.to_owned(),
            most,
            fair: most == 1 || most == usize::MAX,
            ..Grants::default()
        }
    }

    /// Marks the resource as using one znode name for all holders.
    pub(super) fn by_name(mut self) -> Self {
        self.shared_name = true;
        self
    }

    /// Places the resource below `root`.
    pub(super) fn below(mut self, root: &str) -> Self {
        self.work = format!("{root}{WORK}");
        self
    }

    /// Records a grant through this znode. Every other grantee whose znode still exists counts as a
    /// concurrent holder.
    pub(super) fn granted(&self, host: &Host, node: &str, token: i64, exclusive: bool) -> Checked {
        host.note(|| format!("granted {token:x} by {node}"));
        let born = |path: &str| host.truth(|tree| Some(tree.get(path)?.persisted().czxid.0));
        let own = |czxid: &i64| !self.shared_name || *czxid == token;
        let Some(czxid) = born(node).filter(own) else {
            // The session has just ended, and the guard is about to be notified.
            return Ok(());
        };
        let mut granted = self.granted.borrow_mut();
        let rivals = granted.iter().filter(|grant| exclusive || grant.exclusive);
        let newest = rivals.map(|grant| grant.token).max();
        let there = |grant: &&Grant| born(&grant.node) == Some(grant.czxid) && grant.node != node;
        let others: Vec<&Grant> = granted.iter().filter(there).collect();
        let conflict = others.iter().any(|grant| exclusive || grant.exclusive);
        if conflict || others.len() >= self.most {
            let what = format!("{host:?} was granted {node}, and others hold it: {others:?}");
            return broken("exclusion", what);
        }
        if self.fair && newest.is_some_and(|newest| newest > token) {
            return broken("order", format!("{node} with {token:x} after {newest:x?}"));
        }
        let node = node.to_owned();
        granted.push(Grant {
            node,
            czxid,
            token,
            exclusive,
        });
        Ok(())
    }

    /// Returns the number of grants whose znode still exists.
    pub(super) fn holders(&self, host: &Host) -> usize {
        let exists = |grant: &&Grant| host.truth(|tree| tree.get(&grant.node).is_some());
        self.granted.borrow().iter().filter(exists).count()
    }

    /// The newest token that was granted.
    pub(super) fn newest(&self) -> Option<i64> {
        self.granted.borrow().iter().map(|grant| grant.token).max()
    }

    /// The number of exclusive grants.
    pub(super) fn exclusive_count(&self) -> usize {
        self.granted
            .borrow()
            .iter()
            .filter(|grant| grant.exclusive)
            .count()
    }

    /// Records a release that leaves the znode in place.
    pub(super) fn released(&self, node: &str) {
        self.granted.borrow_mut().retain(|grant| grant.node != node);
    }

    /// Writes to the external resource, which trusts the holder because its guard reports that it
    /// still holds.
    pub(super) fn write_outside(&self, host: &Host, token: i64) -> Checked {
        let newest = self.newest.get();
        if token < newest && host.world.honest {
            let what = format!("{host:?} wrote with {token:x} after {newest:x}");
            return broken("fence", what);
        }
        self.newest.set(token.max(newest));
        Ok(())
    }

    /// Checks a guard's claim that it still holds, given an accurate clock.
    pub(super) fn still_held(&self, host: &Host, node: &str) -> Checked {
        if host.world.honest && host.truth(|tree| tree.get(node).is_none()) {
            let what = format!("{host:?} has not heard that {node} is gone");
            return broken("loss", what);
        }
        Ok(())
    }

    /// Writes the token to `work`, as seen by the handle, in a transaction fenced by the guard.
    pub(super) async fn write_inside(
        &self,
        fenced: FencedTransaction,
        work: &str,
        token: i64,
    ) -> Round {
        let written = fenced.set_data(work, &token.to_string(), None).commit();
        match written.await {
            Ok(_) => Ok(()),
            // A fenced transaction is not retried after a connection loss. One can follow the
            // faults, if a delayed handshake has moved the session to another server.
            Err(Error::Client(error)) if error.is_transient() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks a committed transaction: tokens never decrease.
    pub(super) fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        for part in parts(entry) {
            let Txn::SetData(set) = part else { continue };
            if set.path != self.work {
                continue;
            }
            let text = std::str::from_utf8(set.data.unwrap_or_default());
            let token = text.ok().and_then(|text| text.parse().ok()).unwrap_or(0);
            let newest = self.committed.get();
            if token < newest {
                return broken("fence", format!("{token:x} was written after {newest:x}"));
            }
            self.committed.set(token);
        }
        Ok(())
    }
}
