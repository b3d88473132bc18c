//! RAII guards for locks, permits, leaderships and claims.

use std::future::pending;
use std::mem::take;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_client::__private::time_to_stop;
use quorate_client::{Client, Error as ClientError, State};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::blocking::OwnRuntime;
use crate::error::{Error, LostReason};
use crate::fencing::{Fence, FencedTransaction, FencingToken, ToFence};
use crate::internal::grants::confirmation::{Confirmed, confirm_created};
use crate::internal::grants::hold::{Hold, HoldState, servers_unreachable};
use crate::internal::grants::role::Role;
use crate::internal::runtime::progress::finishing;
use crate::internal::writes::protect::Protected;

/// How long finished work waits for the reply to its release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a call waits for work that it has cancelled to drop its guards.
pub(crate) const CANCELLATION_TIME: Duration = Duration::from_millis(250);

/// An RAII guard for a distributed resource, such as a [`Lock`](crate::Lock).
///
/// [`run`](Guard::run) runs work while the guard is held, and then releases it. Dropping the guard
/// releases the resource in the background, and [`release`](Guard::release) waits until the next
/// contender can acquire it.
///
/// # Clones
///
/// Clones share one grant. The resource passes on when the last of them is dropped or released, or
/// when the guard is lost. Give one to every thread or task that uses the resource.
///
/// After a planned stop, such as [`Client::close`], every guard reports its loss immediately. The
/// resource passes on when the last of them is dropped, or after the
/// [time to stop](quorate_client::ClientBuilder::guard_margin).
///
/// # Fencing
///
/// A process can stall for longer than its session timeout between checking the guard and acting on
/// it. Protect critical writes with [`transaction`](Guard::transaction), which the servers reject
/// once the guard is lost, or pass the [`fencing_token`](Guard::fencing_token) to a store that
/// rejects stale tokens. Work that [`run`](Guard::run) does not cancel must stop when
/// [`lost`](Guard::lost) resolves:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// # async fn work() {}
/// # let lock = quorate_recipes::Lock::new(&client, "/locks/billing");
/// let guard = lock.acquire().await?;
/// tokio::select! {
///     biased;
///     reason = guard.lost() => eprintln!("stopped: {reason}"),
///     () = work() => guard.release().await?,
/// }
/// assert!(lock.contenders().await?.is_empty());
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "dropping a guard releases the resource"]
pub struct Guard {
    pub(crate) hold: Arc<Hold>,
    /// Whether this is one of the guards that keep the resource.
    is_counted: bool,
    /// Keeps the runtime of a blocking client.
    runtime: Option<Arc<OwnRuntime>>,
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
        Guard::of(hold, true)
    }

    fn of(hold: Arc<Hold>, is_counted: bool) -> Self {
        Guard {
            runtime: OwnRuntime::for_guard(&hold.client),
            hold,
            is_counted,
        }
    }

    /// Returns another guard of `hold`, unless its last guard is gone.
    pub(crate) fn upgrade(hold: &Weak<Hold>) -> Option<Self> {
        let hold = hold.upgrade()?;
        let is_counted = hold.add_guard();
        is_counted.then(|| Guard::of(hold, true))
    }

    /// Returns the guard for a background task, which must not keep a blocking client alive, and a
    /// view of it that keeps nothing. The clones of both are ordinary guards.
    pub(crate) fn with_view(mut self) -> (Self, Self) {
        self.runtime = None;
        let view = Guard {
            hold: Arc::clone(&self.hold),
            is_counted: false,
            runtime: None,
        };
        (self, view)
    }

    /// Returns a clone for the users of a background recipe. A stop waits for it, but it does not
    /// keep a blocking client alive.
    pub(crate) fn share(&self) -> Arc<Self> {
        Arc::new(Guard {
            hold: Arc::clone(&self.hold),
            is_counted: self.hold.add_guard(),
            runtime: None,
        })
    }

    /// Returns the fencing token, which increases with every grant for as long as the ensemble
    /// keeps its data.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let lock = quorate_recipes::Lock::new(&client, "/locks/billing");
    /// let first = lock.acquire().await?.fencing_token();
    /// let second = lock.acquire().await?.fencing_token();
    /// assert!(second > first);
    /// # Ok(()) }
    /// ```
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
    /// the guard is lost after 70 to 80 % of the session timeout, or 50 to 60 % with Apache
    /// ZooKeeper; see [`valid_until`](Guard::valid_until) and the
    /// [timeline](crate::guide#timeline-of-a-guard). The holder then has
    /// [time to stop](quorate_client::ClientBuilder::guard_margin), by default a fifth of the timeout.
    /// Dropping the guard ends that time early.
    ///
    /// # Apache ZooKeeper
    ///
    /// An Apache leader that is partitioned from its followers together with the holder detects the
    /// partition late. The guard may then be lost up to 1.5 ticks too late, if the session timeout
    /// is below six ticks (12 s by default). The session timeout must also be at least two ticks.
    /// `minSessionTimeout` can allow less, and the client logs a warning if that may be the case.
    pub fn state(&self) -> HoldState {
        self.hold.state()
    }

    /// Ends the guard and all its clones, and returns the znode without deleting it. Fails if the
    /// guard is lost. Work that runs on a clone continues, because it may be the caller.
    pub(crate) fn into_node(self) -> Result<Protected, Error> {
        self.check()?;
        self.hold.is_completed.store(true, SeqCst);
        self.take_node()
            .inspect_err(|_| self.hold.is_completed.store(false, SeqCst))
    }

    pub(crate) fn is_completed(&self) -> bool {
        self.hold.is_completed.load(SeqCst)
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

    /// Returns the error for a guard that was lost for `reason`.
    pub(crate) fn lost_as(&self, reason: LostReason) -> Error {
        self.hold.lost(reason)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.hold.client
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
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let lock = quorate_recipes::Lock::new(&client, "/locks/billing");
    /// use quorate_recipes::LostReason;
    ///
    /// let guard = lock.acquire().await?;
    /// // An operator deletes the holder's znode.
    /// client.delete(guard.node(), None).await?;
    /// assert_eq!(guard.lost().await, LostReason::NodeDeleted);
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. It can be called any number of times.
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        self.hold.until_lost()
    }

    /// Waits until another client requests a release, with a method such as
    /// [`Lock::revoke`](crate::Lock::revoke) or with Curator's `Revoker`. The holder may ignore the
    /// request. The future does not borrow the guard.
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
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let lock = quorate_recipes::Lock::new(&client, "/locks/billing");
    /// # client.create_with_parents("/billing/cursor", "", quorate_recipes::CreateMode::Persistent).await?;
    /// let guard = lock.acquire().await?;
    /// guard.transaction().set_data("/billing/cursor", "4711", None).commit().await?;
    /// assert_eq!(client.get_data("/billing/cursor").await?.0, "4711");
    /// # Ok(()) }
    /// ```
    pub fn transaction(&self) -> FencedTransaction {
        FencedTransaction::new(self.to_fence(), &self.hold.client)
    }

    /// Releases the guard, and waits until the next contender can acquire the resource. If the
    /// guard has other [clones](#clones), they keep the resource, and this returns immediately.
    ///
    /// Retries until a server responds. After two thirds of the session timeout without a response,
    /// the release continues in the background, which leaves an exiting program time to close its
    /// session.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let lock = quorate_recipes::Lock::new(&client, "/locks/billing");
    /// let guard = lock.acquire().await?;
    /// let clone = guard.clone();
    /// guard.release().await?;
    /// assert!(lock.try_acquire().await.is_err());
    /// clone.release().await?;
    /// assert!(lock.try_acquire().await.is_ok());
    /// # Ok(()) }
    /// ```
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
    pub async fn release(mut self) -> Result<(), Error> {
        if !self.stop_counting() {
            return self.check();
        }
        let node = self.take_node().inspect_err(|_| self.hold.finish());
        self.delete(node?).await
    }

    /// Releases the guard after its work has finished, and waits only briefly for the reply.
    pub(crate) async fn release_after_work(self) {
        if self.is_completed() {
            return;
        }
        // An enclosing timeout would discard the value of the work.
        let _finishing = finishing();
        let hold = Arc::clone(&self.hold);
        let mut connection = hold.client.watch_state();
        let disconnected = async { drop(connection.wait_for(|it| *it != State::Connected).await) };
        let path = &hold.path;
        // Dropping the release continues it in the background.
        tokio::select! {
            biased;
            released = self.release() => if let Err(error) = released {
                warn!(path, %error, "release failed after the work had finished");
            },
            () = disconnected => {
                warn!(path, "release continues in the background: the client is disconnected");
            }
            () = sleep(RELEASE_TIMEOUT) => {
                warn!(path, "release continues in the background: the server has not responded");
            }
        }
    }

    /// Stops keeping the resource, and returns whether this was the last guard that did.
    fn stop_counting(&mut self) -> bool {
        take(&mut self.is_counted) && self.hold.remove_guard()
    }

    /// Like [`release`](Guard::release), but the clones are lost, and keep the resource for at most
    /// the time to stop.
    pub(crate) async fn end(mut self) -> Result<(), Error> {
        self.check()?;
        let end = Instant::now() + time_to_stop(self.client());
        self.hold.stop(LostReason::Released, end);
        // A longer wait could be for the caller's own guard.
        drop(timeout(CANCELLATION_TIME, self.hold.until_guards(1)).await);
        match self.stop_counting().then(|| self.hold.take_node()) {
            Some(Some(node)) => self.delete(node).await,
            _ => Ok(()),
        }
    }

    /// Deletes the znode of a guard that has ended.
    async fn delete(&self, node: Protected) -> Result<(), Error> {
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

impl ToFence for Guard {
    fn to_fence(&self) -> Fence {
        Fence::new(vec![Arc::clone(&self.hold)])
    }
}

impl Clone for Guard {
    fn clone(&self) -> Self {
        Guard {
            hold: Arc::clone(&self.hold),
            is_counted: self.hold.add_guard(),
            runtime: self
                .runtime
                .clone()
                .or_else(|| OwnRuntime::for_guard(self.client())),
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.stop_counting() {
            self.hold.lose(LostReason::Released);
            self.hold.finish();
        }
    }
}
