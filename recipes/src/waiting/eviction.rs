//! Removes a waiter whose future is no longer polled from its queue (spec: recipes, section 2.9).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quorate_client::Client;
use tokio::time::sleep;
use tracing::warn;

use crate::internal::grants::handover::deletion;
use crate::internal::grants::poll_watchdog::POLL_TIMEOUT;
use crate::internal::paths::join;
use crate::internal::reads::shared_listing::shared_listing;
use crate::internal::writes::protect::{NodeSpec, delete_planned};
use crate::layout::Naming;
use crate::waiting::parking::Parking;
use crate::waiting::queue_view::QueueView;

/// What the watchdog needs to remove one waiter.
pub(super) struct Eviction {
    client: Client,
    path: String,
    naming: Naming,
    prefix: String,
    parking: Weak<Parking>,
    is_claimed: AtomicBool,
}

impl Eviction {
    /// Prepares the removal of the waiter whose name starts with `prefix`.
    pub(super) fn new(node: NodeSpec<'_>, prefix: &str, parking: Option<&Arc<Parking>>) -> Self {
        Eviction {
            client: node.client.clone(),
            path: node.path.to_owned(),
            naming: node.naming,
            prefix: prefix.to_owned(),
            parking: parking.map(Arc::downgrade).unwrap_or_default(),
            is_claimed: AtomicBool::new(false),
        }
    }

    /// Returns whether this is the first call. The waiter and the watchdog race for it, and the
    /// winner decides whether the znode becomes a guard or is deleted.
    pub(super) fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::Relaxed)
    }

    /// Removes the waiter, unless it has its grant.
    pub(super) async fn run(self: Arc<Self>) {
        // A waiter that has parked is woken before its turn, when it does not block anyone yet.
        if self.parking.upgrade().is_some_and(|it| it.has_parked()) {
            self.until_first().await;
            sleep(POLL_TIMEOUT).await;
        }
        if self.claim() {
            warn!(
                path = self.path,
                "acquire future not polled for 5s after wake-up; removing the waiter from the queue"
            );
            delete_planned(&self.client, &self.path, &self.prefix, self.naming.mode());
        }
        if let Some(parking) = self.parking.upgrade() {
            parking.leave();
        }
    }

    /// Waits until the waiter has no predecessor, or a request fails.
    async fn until_first(&self) {
        while let Some(predecessor) = self.predecessor().await {
            if deletion(&self.client, &predecessor, |_| {}).await.is_err() {
                return;
            }
        }
    }

    /// Returns the path of the nearest conflicting contender ahead; `None` if none is known.
    async fn predecessor(&self) -> Option<String> {
        let listing = shared_listing(&self.client, &self.path, Some(&self.prefix), 1);
        let listing = listing.await.ok()?;
        let name = listing.names().find(|it| it.starts_with(&self.prefix))?;
        let view = QueueView::new(&self.path, self.naming, listing.names()).ok()?;
        let conflicts = view.conflicts_of(name, self.naming.sequence(name)?)?;
        let (_, nearest) = conflicts.ahead.into_iter().max()?;
        Some(join(&self.path, nearest))
    }
}
