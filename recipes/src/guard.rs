//! RAII guards for locks, permits, leaderships and claims.

use std::future::pending;
use std::sync::Arc;

use futures::future::select_all;
use quorate_client::{Acl, Client, CreateMode, CreateOptions, Error as ClientError, State};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::{Error, LostReason};
use crate::fencing::{FencedTransaction, FencingToken};
use crate::internal::grants::hold::{
    Confirmed, Hold, HoldState, confirm_created, servers_unreachable,
};
use crate::internal::grants::poll_watchdog::with_watchdog;
use crate::internal::grants::role::Role;
use crate::internal::requests::Requests;
use crate::internal::writes::protect::Protected;

/// An RAII guard for a distributed resource, such as a [`Lock`](crate::Lock).
///
/// Dropping the guard releases the resource in the background. Call [`release`](Guard::release) to
/// wait until the next contender can acquire it.
///
/// # Fencing
///
/// A process can stall for longer than its session timeout between checking the guard and acting on
/// it. Protect critical writes with [`transaction`](Guard::transaction), which the servers reject
/// once the guard is lost, or pass the [`fencing_token`](Guard::fencing_token) to a store that
/// rejects stale tokens. Stop all other work when [`lost`](Guard::lost) resolves:
///
/// ```no_run
/// # async fn work() {}
/// # async fn demo(lock: quorate_recipes::Lock) -> Result<(), quorate_recipes::Error> {
/// let guard = lock.acquire().await?;
/// tokio::select! {
///     biased;
///     reason = guard.lost() => eprintln!("stopped: {reason}"),
///     () = work() => guard.release().await?,
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping a guard releases the resource"]
pub struct Guard {
    pub(crate) hold: Arc<Hold>,
}

impl Guard {
    /// Returns the guard of a znode whose create has just succeeded; `None` if the znode is gone.
    /// `connection` was marked as seen before that request.
    pub(crate) async fn of_created(
        role: Option<Role>,
        path: &str,
        node: Protected,
        connection: watch::Receiver<State>,
    ) -> Result<Option<Self>, ClientError> {
        let confirmed = confirm_created(&node, connection).await?;
        let confirmed = confirmed.map(|it| it.watched(&node));
        Ok(confirmed.map(|it| Guard::new(role, path, node, it)))
    }

    pub(crate) fn new(role: Option<Role>, path: &str, node: Protected, found: Confirmed) -> Self {
        let hold = Hold::new(role, path, node, found);
        Guard { hold }
    }

    /// Returns the fencing token, which increases with every grant for as long as the ensemble
    /// keeps its data.
    pub fn fencing_token(&self) -> FencingToken {
        FencingToken(self.hold.token)
    }

    /// Returns the path of the recipe.
    pub fn path(&self) -> &str {
        &self.hold.path
    }

    /// Returns the path of the znode that represents the holder.
    pub fn node(&self) -> &str {
        &self.hold.node
    }

    /// Returns whether the guard is held, suspect or lost.
    ///
    /// The guard becomes lost before the ensemble can expire the session and grant the resource to
    /// another client, even if this client receives nothing. Only heartbeats confirmed by the
    /// leader count, because the connected server may itself be partitioned. Without confirmation,
    /// the guard is lost after 70 to 80 % of the session timeout, or 30 to 40 % with Apache
    /// ZooKeeper and Quorate before 0.4; see [`valid_until`](Guard::valid_until) and the
    /// [timeline](crate::guide#timeline-of-a-guard). The holder then has the
    /// [guard margin](Client::guard_margin) to stop, by default a fifth of the timeout. Dropping the
    /// guard ends that time early.
    ///
    /// # Apache ZooKeeper
    ///
    /// An Apache leader that is partitioned from its followers together with the holder detects the
    /// partition late. The guard may then be lost up to 1.5 ticks too late, if the session timeout
    /// is below six ticks (12 s by default) or if the client connected to that leader after its
    /// followers had abandoned it. The session timeout must also be at least two ticks.
    /// `minSessionTimeout` can allow less, and the client logs a warning if that may be the case.
    pub fn state(&self) -> HoldState {
        self.hold.state()
    }

    /// Returns the znode without deleting it. Fails if the guard is lost.
    pub(crate) fn into_node(self) -> Result<Protected, Error> {
        self.take_node()
    }

    fn take_node(&self) -> Result<Protected, Error> {
        self.check()?;
        let node = self.hold.end(LostReason::Released);
        node.ok_or_else(|| self.deleted())
    }

    /// Ends the guard after another request has deleted its znode.
    pub(crate) fn mark_deleted(&self) {
        if let Some(node) = self.hold.end(LostReason::Released) {
            node.mark_deleted();
        }
    }

    /// Runs `future`, which waits for a resource reserved for the holder of this guard. The guard
    /// is lost if the future is not polled after a wake-up.
    pub(crate) async fn with_watchdog<T>(&self, future: impl Future<Output = T>) -> T {
        let hold = Arc::clone(&self.hold);
        let on_stall = move || hold.lose(LostReason::Released);
        with_watchdog(self.client(), on_stall, Box::pin(future)).await
    }

    /// Runs `work`, and then releases the guard. Cancels `work` as soon as the guard is lost.
    pub(crate) async fn supervise<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        let done = tokio::select! {
            biased;
            reason = self.lost() => return Err(self.lost_as(reason)),
            done = work => done,
        };
        self.end().await.map(|()| done)
    }

    /// Returns the error for a guard that was lost for `reason`.
    pub(crate) fn lost_as(&self, reason: LostReason) -> Error {
        self.hold.lost(reason)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.hold.client
    }

    /// Sets the data of the znode that represents the holder.
    pub(crate) async fn set_data(&self, data: &[u8]) -> Result<(), Error> {
        self.check()?;
        let exists = Requests::new(self.client()).set(self.node(), data).await?;
        exists.then_some(()).ok_or_else(|| self.deleted())
    }

    /// Creates or overwrites a znode that only the holder of the guard writes. Retries after a lost
    /// reply.
    pub(crate) async fn write(
        &self,
        path: &str,
        data: &[u8],
        exists: bool,
        acl: &[Acl<'_>],
    ) -> Result<(), Error> {
        let transaction = if exists {
            self.transaction().set_data(path, data, None)
        } else {
            let options = CreateOptions::new(CreateMode::Persistent).acl(acl);
            self.transaction().create(path, data, options)
        };
        let commit = || async {
            match transaction.clone().commit().await {
                Err(Error::Client(error)) => Err(error),
                outcome => Ok(outcome),
            }
        };
        match Requests::new(self.client()).retry_idempotent(commit).await {
            Ok(outcome) => outcome.map(drop),
            // Only the holder creates it, so an earlier attempt succeeded.
            Err(ClientError::Transaction { source, .. })
                if matches!(*source, ClientError::NodeExists { .. }) =>
            {
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the error for a guard whose znode was deleted.
    pub(crate) fn deleted(&self) -> Error {
        self.lost_as(LostReason::NodeDeleted)
    }

    /// Fails if the guard is lost.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.state() {
            HoldState::Lost(reason) => Err(self.hold.lost(reason)),
            _ => Ok(()),
        }
    }

    /// Returns a channel that tracks the state.
    ///
    /// A borrowed state, such as the result of `wait_for`, locks the channel. Copy it before you
    /// release or drop a guard that is not lost, or the thread deadlocks.
    pub fn watch_state(&self) -> watch::Receiver<HoldState> {
        self.hold.subscribe()
    }

    /// Returns the deadline until which the guard stays valid without further contact with a
    /// server.
    ///
    /// It precedes [`Client::session_deadline`] by [`Client::guard_margin`], and advances whenever
    /// the leader confirms the session. For a lost guard, it is no later than the time of the loss.
    pub fn valid_until(&self) -> Option<Instant> {
        self.hold.valid_until()
    }

    /// Waits until the guard is lost, and returns the reason, which is [`LostReason::Released`]
    /// after a release. Resolves immediately if the guard is already lost.
    ///
    /// The future does not borrow the guard. It resolves on time on any Tokio runtime, even if the
    /// client's runtime is blocked or shut down.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. It can be called any number of times.
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        self.hold.until_lost()
    }

    /// Waits until another client requests a release, with [`Lock::revoke`](crate::Lock::revoke) or
    /// Curator's `Revoker`. The holder may ignore the request. The future does not borrow the
    /// guard.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. It can be called any number of times.
    pub fn revoked(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut revoked = self.hold.subscribe_to_revocation();
        async move {
            if revoked.wait_for(|revoked| *revoked).await.is_err() {
                pending::<()>().await;
            }
        }
    }

    /// Starts a fenced transaction, which the servers reject if the guard is lost by the time it is
    /// executed.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(guard: quorate_recipes::Guard) -> Result<(), quorate_recipes::Error> {
    /// guard.transaction().set_data("/billing/cursor", "4711", None).commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn transaction(&self) -> FencedTransaction {
        FencedTransaction::new(vec![Arc::clone(&self.hold)], &self.hold.client)
    }

    /// Releases the guard, and waits until the next contender can acquire the resource.
    ///
    /// Retries until a server responds. After two thirds of the session timeout without a response,
    /// the release continues in the background, which leaves an exiting program time to close its
    /// session.
    ///
    /// # Errors
    ///
    /// - [`Error::Lost`] if the guard was already lost, or if no server responded. In the latter
    ///   case the resource becomes free when the session expires.
    /// - [`Error::Client`] if a server rejects the delete, which is then retried in the background
    ///   for ten minutes.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the release continues in the
    /// background.
    pub async fn release(self) -> Result<(), Error> {
        self.end().await
    }

    /// Like [`release`](Guard::release), but for a guard that may still be shared.
    pub(crate) async fn end(&self) -> Result<(), Error> {
        let node = self.take_node()?;
        let deleted = tokio::select! {
            biased;
            deleted = node.delete() => deleted,
            // Dropping the delete continues it in the background.
            () = servers_unreachable(self.client()) => {
                return Err(self.lost_as(LostReason::Unconfirmed));
            }
        };
        match deleted {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.deleted()),
            Err(error) => match LostReason::of(&error) {
                Some(reason) => Err(self.lost_as(reason)),
                None => Err(error.into()),
            },
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.hold.lose(LostReason::Released);
        self.hold.release_session();
    }
}

/// A guard for several resources, such as the permits of a [`Semaphore`](crate::Semaphore) or the
/// locks of a [`MultiLock`](crate::MultiLock). It is lost as soon as any of them is.
///
/// Dropping it releases all of them in the background.
#[derive(Debug)]
#[must_use = "dropping a guard releases the resource"]
pub struct MultiGuard {
    guards: Vec<Guard>,
}

impl MultiGuard {
    pub(crate) fn new(guards: Vec<Guard>) -> Self {
        MultiGuard { guards }
    }

    /// Returns the guards in the order in which they were acquired.
    pub fn guards(&self) -> &[Guard] {
        &self.guards
    }

    /// Returns the worst state of all guards.
    pub fn state(&self) -> HoldState {
        let states = self.guards.iter().map(Guard::state);
        let badness = |state: &HoldState| match state {
            HoldState::Held => 0,
            HoldState::Suspect { .. } => 1,
            HoldState::Lost(_) => 2,
        };
        states.max_by_key(badness).unwrap_or(HoldState::Held)
    }

    /// Waits until one of the guards is lost; see [`Guard::lost`].
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        let losses: Vec<_> = self
            .guards
            .iter()
            .map(|guard| Box::pin(guard.lost()))
            .collect();
        async move {
            if losses.is_empty() {
                pending().await
            } else {
                select_all(losses).await.0
            }
        }
    }

    /// Starts a transaction that the servers reject if any guard is lost; see
    /// [`Guard::transaction`]. Returns `None` if there are no guards. Paths are relative to the
    /// chroot of the first guard's client.
    pub fn transaction(&self) -> Option<FencedTransaction> {
        let client = &self.guards.first()?.hold.client;
        let holds = self.guards.iter().map(|guard| Arc::clone(&guard.hold));
        Some(FencedTransaction::new(holds.collect(), client))
    }

    /// Releases all guards in reverse order, and waits until other clients can acquire the
    /// resources.
    ///
    /// # Errors
    ///
    /// Returns the first error of [`Guard::release`]. Nothing is held afterwards in any case.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the release continues in the
    /// background.
    pub async fn release(self) -> Result<(), Error> {
        let mut outcome = Ok(());
        for guard in self.guards.into_iter().rev() {
            outcome = outcome.and(guard.release().await);
        }
        outcome
    }
}
