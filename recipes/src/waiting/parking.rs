//! Waiters that need no listing or watch yet, because others of their session are ahead of them
//! (spec: recipes, section 3.1.3). An overloaded lock's excess calls then cost two requests each.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_client::{Client, SessionId};
use tokio::sync::oneshot;

use crate::internal::paths::server_path;

/// New waiters park once a session has this many exclusive ones in the queue.
const CROWD: usize = 16;
/// A waiter stays parked behind this many. Its listing and its watch then overlap two hand-overs.
const ACTIVE: usize = 2;

/// A session and a server path.
type Key = (Option<SessionId>, String);

#[derive(Debug, Default)]
struct Registry(Mutex<HashMap<Key, LocalQueue>>);

/// The waiters of one session in one queue, by the zxids that created their znodes.
#[derive(Debug, Default)]
struct LocalQueue {
    /// Those that conflict with every later waiter.
    exclusive: BTreeSet<i64>,
    /// Dropping a sender wakes its waiter.
    parked: BTreeMap<i64, oneshot::Sender<()>>,
}

/// One waiter's entry among those of its session, removed when dropped.
#[derive(Debug)]
pub(super) struct Parking {
    registry: Arc<Registry>,
    key: Key,
    czxid: OnceLock<i64>,
    has_parked: AtomicBool,
}

impl Parking {
    pub(super) fn new(client: &Client, path: &str) -> Self {
        let session = client.session().map(|session| session.id());
        Parking {
            registry: client.attachment(),
            key: (session, server_path(client, path)),
            has_parked: AtomicBool::new(false),
            czxid: OnceLock::new(),
        }
    }

    /// Returns whether a new waiter should park.
    pub(super) fn is_crowded(&self) -> bool {
        let queues = self.registry.0.lock();
        queues
            .get(&self.key)
            .is_some_and(|queue| queue.exclusive.len() >= CROWD)
    }

    /// Records the waiter's znode. The returned channel closes once the waiter is near the front.
    pub(super) fn join(&self, czxid: i64, is_exclusive: bool) -> oneshot::Receiver<()> {
        let is_new = self.czxid.set(czxid).is_ok();
        debug_assert!(is_new, "a waiter has joined twice");
        let (sender, receiver) = oneshot::channel();
        self.update(|queue| {
            queue.exclusive.extend(is_exclusive.then_some(czxid));
            queue.parked.insert(czxid, sender);
        });
        receiver
    }

    /// Waits for the channel of [`join`](Self::join), or until the session of `client` has ended.
    /// The waiters ahead would report that end only if they are polled.
    pub(super) async fn park(&self, client: &Client, near_front: oneshot::Receiver<()>) {
        self.has_parked.store(true, Ordering::Relaxed);
        let mut state = client.watch_state();
        tokio::select! {
            biased;
            _ = near_front => {}
            _ = state.wait_for(|state| state.is_over()) => {}
        }
    }

    /// Returns whether the waiter is or was parked.
    pub(super) fn has_parked(&self) -> bool {
        self.has_parked.load(Ordering::Relaxed)
    }

    /// Stops keeping later waiters parked.
    pub(super) fn leave(&self) {
        if let Some(czxid) = self.czxid.get() {
            self.update(|queue| {
                queue.exclusive.remove(czxid);
                queue.parked.remove(czxid);
            });
        }
    }

    /// Changes the queue, and wakes the waiters that are near its front afterwards.
    fn update(&self, change: impl FnOnce(&mut LocalQueue)) {
        let mut queues = self.registry.0.lock();
        let queue = queues.entry(self.key.clone()).or_default();
        change(queue);
        let last_active = *queue.exclusive.iter().nth(ACTIVE - 1).unwrap_or(&i64::MAX);
        let mut woken = Vec::new();
        while let Some(first) = queue.parked.first_entry()
            && *first.key() <= last_active
        {
            woken.push(first.remove());
        }
        if queue.exclusive.is_empty() {
            queues.remove(&self.key);
        }
        drop(queues);
        drop(woken);
    }
}

impl Drop for Parking {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn waiter_is_parked_only_behind_two_older_exclusive_ones() {
        let registry = Arc::new(Registry::default());
        let entries = [(); 6].map(|()| Parking {
            registry: Arc::clone(&registry),
            key: (None, "/a".into()),
            has_parked: AtomicBool::new(false),
            czxid: OnceLock::new(),
        });
        // The oldest waiter is the last to process its reply.
        let joins = [
            (2, true),
            (3, true),
            (4, false),
            (5, false),
            (6, true),
            (1, false),
        ];
        let mut waits = Vec::new();
        for (entry, (czxid, is_exclusive)) in entries.iter().zip(joins) {
            waits.push(entry.join(czxid, is_exclusive));
        }
        let mut parked = || {
            Vec::from_iter(
                waits
                    .iter_mut()
                    .map(|it| it.try_recv() == Err(TryRecvError::Empty)),
            )
        };
        assert_eq!(parked(), [false, false, true, true, true, false]);
        entries[1].leave();
        assert_eq!(parked(), [false; 6]);
        drop(entries);
        assert!(registry.0.lock().is_empty());
    }
}
