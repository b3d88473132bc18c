//! The wait queue behind locks and elections: ephemeral sequential children of one znode, each of
//! which watches its predecessor (spec: recipes, sections 3.1 and 3.2).

use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_client::__private::Listing;
use quorate_client::{Client, Error as ClientError, path};
use tokio::time::Instant;

use crate::contender::{Contender, read_contenders};
use crate::error::Error;
use crate::guard::Guard;
use crate::internal::grants::poll_watchdog::with_watchdog;
use crate::internal::grants::role::Role;
use crate::internal::metrics::granted_after;
use crate::internal::paths::join;
use crate::internal::reads::shared_listing::shared_listing;
use crate::internal::requests::Requests;
use crate::internal::runtime::Boxed;
use crate::internal::runtime::background::{detaching, in_any_session};
use crate::internal::runtime::backoff::Backoff;
use crate::internal::runtime::env::unique;
use crate::internal::runtime::progress::has_timeout;
use crate::internal::runtime::timeout::Deadline;
use crate::internal::session::require_writable;
use crate::internal::wait_log::WaitLog;
use crate::internal::writes::cleanup::after_cleanups;
use crate::internal::writes::protect::NodeSpec;
use crate::layout::Sequence;
use crate::waiting::eviction::Eviction;
use crate::waiting::parking::Parking;
use crate::waiting::queue_view::QueueView;
use crate::waiting::waiter::{Position, Waiter};

/// The queue of contenders below one path, as seen by contenders in one role.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WaitQueue<'a> {
    pub(crate) spec: NodeSpec<'a>,
    pub(crate) role: Role,
}

impl<'a> WaitQueue<'a> {
    /// Waits until all earlier contenders are gone, and returns a guard. Times out if one of them
    /// remains at the `deadline`.
    pub(crate) async fn acquire(
        self,
        deadline: Deadline<'_>,
        log: &WaitLog<'_>,
    ) -> Result<Guard, Error> {
        self.acquire_notifying(deadline, log, || {}).await
    }

    /// Like [`acquire`](WaitQueue::acquire), but calls `entered` each time it joins the queue.
    pub(crate) async fn acquire_notifying(
        self,
        deadline: Deadline<'_>,
        log: &WaitLog<'_>,
        entered: impl FnMut() + Send,
    ) -> Result<Guard, Error> {
        let entered = Mutex::new(entered);
        let enter = || (*entered.lock())();
        let started = Instant::now();
        let attempt = || self.acquire_in_session(deadline, log, &enter);
        let guard = in_any_session(self.spec.client, attempt).await?;
        granted_after(self.role, started);
        Ok(guard)
    }

    fn acquire_in_session(
        self,
        deadline: Deadline<'a>,
        log: &'a WaitLog<'a>,
        entered: &'a (dyn Fn() + Sync),
    ) -> Boxed<'a, Result<Guard, Error>> {
        Box::pin(async move {
            let client = self.spec.client.this_session();
            let queue = self.with_client(&client);
            let stays = |_: &Position| {
                entered();
                true
            };
            let mut backoff = Backoff::default();
            loop {
                // Parking saves the requests of waiters that will only time out.
                let parking = has_timeout().then(|| Parking::new(&client, self.spec.path));
                if let Some(guard) = queue.contend(1, stays, parking, deadline, log).await? {
                    return Ok(guard);
                }
                backoff.wait().await;
            }
        })
    }

    /// Returns a guard if there is no contender to wait for, and [`Error::Busy`] otherwise.
    ///
    /// It joins only a queue that it has found free. Otherwise the znodes of failing attempts could
    /// keep the queue occupied forever, with no holder.
    pub(crate) fn try_acquire(self) -> Boxed<'a, Result<Guard, Error>> {
        Box::pin(in_any_session(self.spec.client, move || {
            self.try_acquire_in_session()
        }))
    }

    fn try_acquire_in_session(self) -> Boxed<'a, Result<Guard, Error>> {
        Box::pin(async move {
            let client = self.spec.client.this_session();
            let queue = self.with_client(&client);
            let started = Instant::now();
            let mut backoff = Backoff::default();
            while queue.is_free().await? {
                let stays = |position: &Position| *position == Position::First;
                if let Some(guard) = queue.contend_briefly(1, stays).await? {
                    granted_after(self.role, started);
                    return Ok(guard);
                }
                backoff.wait().await;
            }
            Err(Error::busy(self.spec.path))
        })
    }

    /// Waits for the grant if fewer than `limit` contenders are ahead; returns `None` otherwise. The
    /// client must be bound to one session.
    pub(crate) fn acquire_among_first(
        self,
        limit: usize,
    ) -> Boxed<'a, Result<Option<Guard>, Error>> {
        Box::pin(async move {
            let mut backoff = Backoff::default();
            loop {
                let mut is_too_far = false;
                let stays = |position: &Position| {
                    is_too_far = matches!(position, Position::Behind(it) if it.count >= limit);
                    !is_too_far
                };
                let guard = self.contend_briefly(limit, stays).await?;
                if guard.is_some() || is_too_far {
                    return Ok(guard);
                }
                backoff.wait().await;
            }
        })
    }

    /// Returns whether a new contender would be first. Syncs with the leader before reading.
    async fn is_free(self) -> Result<bool, Error> {
        require_writable(self.spec.client, self.spec.path)?;
        let listing = self.synced_listing(1).await?;
        Ok(self.view(&listing)?.is_free())
    }

    /// Joins the queue once, and waits for the grant if it `stays` at its initial position. Returns
    /// `None` if the waiter has left or lost its place. That position counts the contenders ahead
    /// at least up to `counted`.
    async fn contend(
        self,
        counted: usize,
        stays: impl FnOnce(&Position) -> bool,
        parking: Option<Parking>,
        deadline: Deadline<'_>,
        log: &WaitLog<'_>,
    ) -> Result<Option<Guard>, Error> {
        let client = self.spec.client;
        let prefix = self.spec.naming.prefix(unique(client));
        let parking = parking.map(Arc::new);
        let eviction = Arc::new(Eviction::new(self.spec, &prefix, parking.as_ref()));
        let acquired = async {
            let cleanups = after_cleanups(client, self.spec.path);
            let parking = parking.as_deref();
            let (waiter, position) = Waiter::enter(
                self.spec, self.role, prefix, counted, parking, deadline, log,
            )
            .await?;
            if !stays(&position) {
                return Ok(None);
            }
            // The create need not wait, since it queues behind any leftover znode. A timeout, however,
            // must not mistake that znode for another client's.
            if position != Position::First {
                cleanups.await;
            }
            let granted = waiter.wait(position, deadline, log).await?;
            Ok(granted.filter(|_| eviction.claim()))
        };
        let acquired = pin!(acquired);
        let stalled = Arc::clone(&eviction);
        let on_stall = move || Arc::clone(&stalled).run();
        tokio::select! {
            biased;
            () = detaching(client) => Err(ClientError::Closed.into()),
            guard = with_watchdog(client, on_stall, acquired) => guard,
        }
    }

    /// Like [`contend`](Self::contend), for an attempt that never waits for a holder.
    async fn contend_briefly(
        self,
        counted: usize,
        stays: impl FnOnce(&Position) -> bool,
    ) -> Result<Option<Guard>, Error> {
        let log = WaitLog::quiet();
        self.contend(counted, stays, None, Deadline::NEVER, &log)
            .await
    }

    fn with_client<'b>(self, client: &'b Client) -> WaitQueue<'b>
    where
        'a: 'b,
    {
        let spec = NodeSpec {
            client,
            ..self.spec
        };
        WaitQueue {
            spec,
            role: self.role,
        }
    }

    /// Lists at least the first `count` contenders, after the client's cleanups and a sync.
    async fn synced_listing(self, count: usize) -> Result<Arc<Listing>, ClientError> {
        let NodeSpec { client, path, .. } = self.spec;
        after_cleanups(client, path).await;
        let read = || shared_listing(client, path, None, count);
        Requests::new(client).synced(path, read).await
    }

    fn view(self, listing: &Listing) -> Result<QueueView<'_>, Error> {
        QueueView::new(self.spec.path, self.spec.naming, listing.names())
    }

    fn paths<'n>(self, names: impl IntoIterator<Item = &'n str>) -> Vec<String> {
        let path = |name| join(self.spec.path, name);
        names.into_iter().map(path).collect()
    }

    /// Returns the paths of the first `count` contenders of a listing, in order. If only their age
    /// shows the order, returns those of all contenders.
    pub(super) async fn foremost(
        self,
        listing: &Listing,
        count: usize,
    ) -> Result<Vec<String>, Error> {
        let view = self.view(listing)?;
        if let Some(names) = view.foremost(count) {
            return Ok(self.paths(names));
        }
        let paths = self.paths(view.names());
        let contenders = self.read_in_order(paths).await?.into_iter();
        Ok(contenders.map(|contender| contender.node).collect())
    }

    /// Returns the first contender. Syncs with the leader before reading.
    pub(crate) async fn first(self) -> Result<Option<Contender>, Error> {
        let mut count = 2;
        loop {
            let listing = self.synced_listing(count).await?;
            let paths = self.foremost(&listing, count).await?;
            let is_whole_queue = paths.len() < count;
            let first = self.read_in_order(paths).await?.into_iter().next();
            if first.is_some() || is_whole_queue {
                return Ok(first);
            }
            // The queue advances by more than `count` contenders in a round trip.
            count = count.saturating_mul(8);
        }
    }

    /// Returns all contenders in order. Syncs with the leader before reading.
    pub(crate) async fn contenders(self) -> Result<Vec<Contender>, Error> {
        let listing = self.synced_listing(usize::MAX).await?;
        let paths = self.paths(self.view(&listing)?.names());
        self.read_in_order(paths).await
    }

    /// Reads contenders, and orders them by sequence number and then by age. Age alone would
    /// misplace a downgraded holder, whose znode is younger than those of its successors.
    async fn read_in_order(self, paths: Vec<String>) -> Result<Vec<Contender>, Error> {
        let mut contenders = read_contenders(self.spec.client, paths).await?;
        let rank = |contender: &Contender| {
            let sequence = self.spec.naming.sequence(path::name(&contender.node));
            sequence.map(Sequence::rank)
        };
        if let Some(oldest) = contenders.first().and_then(rank) {
            contenders.sort_by_cached_key(|it| rank(it).map(|rank| rank.distance_from(oldest)));
        }
        Ok(contenders)
    }
}
