//! The single path for writes: the lock of the request queue, and the hand-off of queued requests
//! to the proposer, the leader or the applier.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::request_queue::RequestQueue;
use crate::config::Config;
use crate::pipeline::apply::apply_queue::{ApplyQueue, Job};
use crate::pipeline::database::{Database, LazyTree};
use crate::pipeline::replication::quorum_handle::QuorumHandle;
use crate::storage::log::MAX_BODY;
use crate::txn::Rules;
use crate::zab::Packet;

/// The request queue and its consumers.
#[derive(Debug)]
pub(crate) struct WritePath {
    queue: Mutex<RequestQueue>,
    /// Held by the thread that forwards requests to the leader, to keep them in order.
    forwarding: Mutex<Vec<Packet>>,
    database: Arc<Database>,
    quorum: Arc<dyn QuorumHandle>,
    apply_queue: Arc<ApplyQueue>,
}

impl WritePath {
    pub(in crate::pipeline) fn new(
        config: &Config,
        database: Arc<Database>,
        quorum: Arc<dyn QuorumHandle>,
        apply_queue: Arc<ApplyQueue>,
    ) -> Self {
        WritePath {
            queue: Mutex::new(RequestQueue::new(rules(config), config.ensemble.is_some())),
            forwarding: Mutex::default(),
            database,
            quorum,
            apply_queue,
        }
    }

    /// Locks the request queue. A caller that queues requests must then call [`wake`](Self::wake).
    pub(in crate::pipeline) fn lock(&self) -> MutexGuard<'_, RequestQueue> {
        self.queue.lock()
    }

    /// Locks the request queue, unless that takes longer than `timeout`.
    pub(crate) fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, RequestQueue>> {
        self.queue.try_lock_for(timeout)
    }

    /// Runs `fill`, which queues requests, under a single acquisition of the queue lock.
    pub(crate) fn enqueue<R>(&self, fill: impl FnOnce(&mut RequestQueue, &LazyTree<'_>) -> R) -> R {
        let mut queue = self.queue.lock();
        let tree = self.database.read_lazily();
        let result = fill(&mut queue, &tree);
        drop(tree);
        self.wake(queue);
        result
    }

    /// Unlocks the queue, and wakes the threads that must process the queued requests.
    pub(in crate::pipeline) fn wake(&self, mut queue: MutexGuard<'_, RequestQueue>) {
        if queue.is_leading() {
            if queue.wants_logger() {
                drop(queue);
                self.quorum.proposals();
            }
            return;
        }
        let wanted = queue.wants_applier();
        let has_requests = queue.has_requests();
        drop(queue);
        if has_requests {
            self.forward();
        }
        if wanted {
            self.apply_queue.submit(Job::TakeRequests);
        }
    }

    /// Forwards the queued requests to the leader, unless another thread is doing so. That thread
    /// checks for new requests before it returns. The queue is unlocked while sending.
    fn forward(&self) {
        while let Some(mut packets) = self.forwarding.try_lock() {
            while let Some(link) = {
                let mut queue = self.queue.lock();
                queue.take_requests(&mut packets)
            } {
                self.quorum.send(link, &packets);
                packets.clear();
            }
            drop(packets);
            if !self.queue.lock().has_requests() {
                return;
            }
        }
    }

    /// Stops accepting the server's own writes, and wakes the proposer so that it can finish.
    pub(in crate::pipeline) fn stop(&self) {
        self.queue.lock().stop();
        self.quorum.proposals();
    }

    /// Returns whether the server has stopped accepting requests.
    pub(crate) fn is_stopping(&self) -> bool {
        self.queue.lock().is_stopping()
    }
}

/// Returns the write validation rules for a configuration.
fn rules(config: &Config) -> Rules {
    Rules {
        skip_acl: config.skip_acl,
        ttl_nodes: config.extended_types_enabled,
        enforce_quota: config.enforce_quota,
        digest: config.digest_enabled,
        list_ephemerals: config.close_session_txn_enabled,
        reconfig: config.reconfig_enabled,
        schemes: config.provable_schemes(),
        longest_txn: config.longest_txn().min(MAX_BODY),
        memory_limit: config.memory_limit,
    }
}
