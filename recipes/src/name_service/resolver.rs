//! Client-side load balancing over the cached instances of a service.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_client::Client;
use tokio::time::Instant;

use super::instance::{Instance, InstancePayload};
use super::pool::{Pick, Pool};
use crate::cache::values::changed_values;
use crate::cache::{Cache, Reader};
use crate::error::Error;

/// A client-side load balancer: caches the instances of a service and selects one per request. It
/// survives session expiry.
///
/// Clones share the cache, the selection and the reported failures.
#[derive(Debug, Clone)]
#[must_use = "the resolver stops when it is dropped"]
#[doc(alias = "ServiceProvider")]
#[doc(alias = "ServiceCache")]
pub struct Resolver<P = serde_json::Value> {
    cache: Cache,
    /// The changes that the pool does not have yet.
    changes: Arc<Reader>,
    pool: Arc<Mutex<Pool<P>>>,
}

impl<P: InstancePayload> Resolver<P> {
    pub(super) async fn new(client: &Client, path: String, pick: Pick) -> Result<Self, Error> {
        let cache = Cache::with_depth(client, path, 1).await?;
        Ok(Resolver {
            changes: cache.reader(),
            cache,
            pool: Arc::new(Mutex::new(Pool::new(pick))),
        })
    }

    /// Returns whether the instances are receiving updates; see
    /// [`Cache::is_current`](crate::Cache::is_current).
    pub fn is_current(&self) -> bool {
        self.cache.is_current()
    }

    /// Returns all known instances by id.
    pub fn instances(&self) -> BTreeMap<String, Instance<P>> {
        let copy = |instance: &Instance<P>| (instance.id.clone(), instance.clone());
        self.updated_pool().instances().map(copy).collect()
    }

    /// Selects an enabled instance, or returns `None` if there is none. It selects one that has
    /// [failed](Self::failed) recently only if all have, so a loop of retries needs a limit of its own.
    ///
    /// This is cheap enough to call for each request. It does no I/O, and takes constant time
    /// apart from decoding the instances that have changed since the last call.
    pub fn pick(&self) -> Option<Arc<Instance<P>>> {
        self.updated_pool().pick(Instant::now())
    }

    /// Reports a failure of an instance. One that fails twice within 30 seconds is avoided for
    /// 30 seconds, or until it registers again.
    pub fn failed(&self, id: &str) {
        self.updated_pool().record_failure(id, Instant::now());
    }

    fn updated_pool(&self) -> MutexGuard<'_, Pool<P>> {
        let mut pool = self.pool.lock();
        for (path, instance) in changed_values(&self.cache, self.changes.take()) {
            pool.set(&path, instance);
        }
        pool
    }
}
