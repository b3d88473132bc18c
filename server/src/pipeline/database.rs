//! The committed state of a server: the tree, and how far it is up to date.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use quorate_proto::{TxnDigest, Zxid};
use tokio::sync::Notify;

use crate::tree::Tree;

/// Every server records its tree digest at multiples of this zxid, so that operators can compare
/// them.
const ZXIDS_PER_DIGEST: i64 = 128;
const MAX_DIGESTS: usize = 1024;

/// The tree and its lock, like ZooKeeper's `ZKDatabase`.
#[derive(Debug)]
pub(crate) struct Database {
    tree: RwLock<Tree>,
    /// Everything committed up to this zxid is in the tree.
    base_zxid: AtomicI64,
    /// The number of times the tree has been replaced.
    generation: AtomicU64,
    /// Notified whenever transactions have been applied.
    applied: Notify,
    /// Tree digests at recent checkpoint zxids.
    digests: Mutex<VecDeque<(Zxid, TxnDigest)>>,
}

impl Database {
    pub(super) fn new(tree: Tree) -> Self {
        Database {
            tree: RwLock::new(tree),
            base_zxid: AtomicI64::new(0),
            generation: AtomicU64::new(0),
            applied: Notify::new(),
            digests: Mutex::default(),
        }
    }

    /// Locks the tree for reading.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Tree> {
        self.tree.read()
    }

    /// Locks the tree for reading, unless that would have to wait.
    pub(super) fn try_read(&self) -> Option<RwLockReadGuard<'_, Tree>> {
        self.tree.try_read()
    }

    /// Returns the tree, to be locked for reading on first use.
    pub(super) fn read_lazily(&self) -> LazyTree<'_> {
        LazyTree {
            tree: &self.tree,
            guard: OnceCell::new(),
        }
    }

    /// Locks the tree for writing.
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Tree> {
        self.tree.write()
    }

    /// Replaces the tree, and starts the next [generation](Self::generation).
    pub(super) fn replace(&self, tree: Tree) {
        let mut current = self.write();
        // Digests after the new tree's last zxid are no longer valid.
        let last_zxid = tree.last_zxid();
        self.digests().retain(|(zxid, _)| *zxid <= last_zxid);
        current.replace(tree);
        self.generation.fetch_add(1, Relaxed);
    }

    /// Returns a number that changes whenever the tree is replaced. Read it under the tree lock.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    /// Records that everything committed before `epoch` has been applied.
    pub(super) fn start_epoch(&self, epoch: u32) {
        self.base_zxid.store(Zxid::new(epoch, 0).0, Relaxed);
    }

    /// Returns the start of the last [epoch](Self::start_epoch), which may exceed the tree's last
    /// zxid.
    pub(crate) fn base_zxid(&self) -> Zxid {
        Zxid(self.base_zxid.load(Relaxed))
    }

    /// Returns whether the tree includes `zxid`, the last transaction that a client has seen.
    pub(super) fn has_applied(&self, zxid: Zxid) -> bool {
        zxid <= self.base_zxid().max(self.read().last_zxid())
    }

    /// Wakes the tasks that [wait for a zxid](Self::wait_for_zxid).
    pub(super) fn notify_applied(&self) {
        self.applied.notify_waiters();
    }

    /// Waits until the transaction `zxid` is applied. Cancel safe.
    pub(crate) async fn wait_for_zxid(&self, zxid: Zxid) {
        loop {
            let applied = self.applied.notified();
            if self.read().last_zxid() >= zxid {
                return;
            }
            applied.await;
        }
    }

    /// Records the digest of `tree` after the transaction `zxid`, if that is a checkpoint.
    pub(super) fn record_digest(&self, zxid: Zxid, tree: &Tree) {
        if zxid.0 % ZXIDS_PER_DIGEST == 0 {
            let mut digests = self.digests();
            if digests.len() == MAX_DIGESTS {
                digests.pop_front();
            }
            digests.push_back((zxid, tree.digest()));
        }
    }

    /// Locks the digests of recent checkpoints, which are ordered by zxid.
    pub(crate) fn digests(&self) -> MutexGuard<'_, VecDeque<(Zxid, TxnDigest)>> {
        self.digests.lock()
    }
}

/// The tree, locked on first use.
pub(crate) struct LazyTree<'a> {
    tree: &'a RwLock<Tree>,
    guard: OnceCell<RwLockReadGuard<'a, Tree>>,
}

impl LazyTree<'_> {
    pub(super) fn get(&self) -> &Tree {
        self.guard.get_or_init(|| self.tree.read())
    }
}
