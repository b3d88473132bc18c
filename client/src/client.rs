//! The [`Client`] handle: its variants, its retry logic, and the queueing of requests.

use std::fmt;
use std::sync::{Arc, Weak};

use quorate_proto::{OpCode, SessionId, path};

use crate::chroot::Chroot;
use crate::error::{Error, is_read};
use crate::reply::{Decoder, Reply, RequestContext, Retry, RetryFuture};
use crate::session::command::Command;
use crate::session::expiry_fence::{ExpiryCheck, ReportedExpiry};
use crate::session::renewal::Scope;
use crate::session::request::{Request, WatchRequest};
use crate::session::shared::Shared;
use crate::state::State;
use crate::watch::event::WatchKind;
use crate::watch::mailbox::{Lifetime, Subscription};

/// The version number that matches any version.
pub(crate) const ANY_VERSION: i32 = -1;

/// A client of a ZooKeeper ensemble.
///
/// A `Client` is a handle that an application keeps for its whole lifetime. Clones are cheap and
/// share one session, whose connection is owned by a background task. When the session expires, the
/// client [opens a new one](crate#session-expiry).
///
/// The session is closed by [`close`](Client::close), in the background when the last handle is
/// dropped, or when the runtime [shuts down](crate#shutdown). A process leaves its session open only
/// if it is killed, or if it is disconnected or still holds the session when it exits.
///
/// # Ordering
///
/// An operation is queued when its method is called, not when its [`Reply`] is first polled, and
/// the ensemble executes the operations of a session in FIFO order. A read sees every write that
/// the session issued before it.
///
/// # Cancel safety
///
/// Every future in this crate may be dropped at any time. Dropping a [`Reply`] does not cancel the
/// request. Dropping a watch removes it.
///
/// # Connection loss
///
/// While the client is disconnected, new requests wait for the next connection. After every two
/// session timeouts without a server, the waiting requests fail with [`Error::ConnectionLoss`] and
/// are guaranteed never to execute.
///
/// The client keeps its session until a server reports that it has expired, however long the outage
/// lasts: if the ensemble itself was down, the ephemeral znodes still exist.
/// [`session_deadline`](Client::session_deadline) returns the time until which locks held through
/// the session are safe.
///
/// When a connection is lost, the requests in flight and those queued behind them fail with
/// [`Error::ConnectionLoss`]; [`Error::outcome`] reports whether each took effect.
///
/// Quorate servers can replay lost replies. With them, a write whose reply is lost does not fail
/// immediately. After the client has reconnected, the write completes with its original reply or
/// with an error whose outcome is `DidNotHappen`. This works even if the session has expired in the
/// meantime; requests of the next session wait until it is resolved. The outcome stays unknown only
/// if no server is reachable for two session timeouts, if the servers no longer have the history,
/// or if a transaction created ephemeral znodes that expired with its session.
/// [`ClientBuilder::recover_lost_replies`](crate::ClientBuilder::recover_lost_replies) turns this off.
///
/// # Examples
///
/// ```no_run
/// # async fn demo() -> Result<(), quorate_client::Error> {
/// use quorate_client::{Client, CreateMode};
///
/// let client = Client::connect("localhost:2181").await?;
/// client.create("/greeting", "hello", CreateMode::Ephemeral).await?;
/// let (data, stat) = client.get_data("/greeting").await?;
/// assert_eq!(&data[..], b"hello");
/// client.set_data("/greeting", "bye", stat.version).await?;
/// client.close().await?;
/// # Ok(())
/// # }
/// ```
#[doc(alias("ZooKeeper", "CuratorFramework"))]
pub struct Client {
    pub(crate) scope: Scope,
    pub(crate) chroot: Chroot,
    /// Whether a barrier precedes every read.
    pub(crate) linearizable: bool,
    /// Whether to retry requests that are known to have had no effect.
    pub(crate) retrying: bool,
    reported: ReportedExpiry,
}

impl Clone for Client {
    fn clone(&self) -> Self {
        let reported = match self.unreported_expiry() {
            // Share a pending fence. Otherwise a handle that is only ever cloned would never clear
            // it, and every clone would reject a write.
            Some(_) => self.reported.clone(),
            None => self.reported.separate(),
        };
        Client {
            reported,
            ..self.alias()
        }
    }
}

/// Deriving handles, and retrying operations.
impl Client {
    pub(crate) fn new(scope: Scope, chroot: Chroot) -> Self {
        Client {
            scope,
            chroot,
            linearizable: false,
            retrying: false,
            reported: ReportedExpiry::default(),
        }
    }

    /// Returns a copy of this handle that shares its expiry fence.
    pub(crate) fn alias(&self) -> Self {
        Client {
            scope: self.scope.clone(),
            chroot: self.chroot.clone(),
            linearizable: self.linearizable,
            retrying: self.retrying,
            reported: self.reported.clone(),
        }
    }

    /// Creates a handle without a chroot that is bound to a session, unless all handles of that
    /// session have been dropped.
    pub(crate) fn of(shared: &Weak<Shared>) -> Option<Self> {
        let scope = Scope::Session(shared.upgrade()?);
        Some(Client::new(scope, Chroot::default()))
    }

    /// Returns the current session.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.scope.session()
    }

    /// Returns the path that this handle uses as its root; `/` without a chroot.
    pub fn chroot(&self) -> &str {
        self.chroot.as_str()
    }

    /// Returns a handle to the same session whose root is `path`, relative to this handle's chroot.
    ///
    /// All paths are then relative to the new root, including those in events and errors. Any
    /// number of such handles share one connection, and recipes accept them like any other.
    ///
    /// The znode at `path` is not created. The session lives until all its handles are dropped;
    /// [`close`](Client::close) closes it for all of them.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidPath`] if `path` is invalid.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let billing = client.with_chroot("/apps/billing")?;
    /// let archive = billing.with_chroot("/archive")?;
    /// assert_eq!(archive.chroot(), "/apps/billing/archive");
    /// let mut changes = archive.watch_recursive("/").await?;
    /// # let _ = &mut changes;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "usingNamespace")]
    pub fn with_chroot(&self, path: &str) -> Result<Client, Error> {
        path::validate(path)?;
        Ok(Client {
            chroot: self.chroot.enter(path),
            ..self.clone()
        })
    }

    /// Returns a handle to the same session without a chroot.
    pub fn at_root(&self) -> Client {
        Client {
            chroot: Chroot::default(),
            ..self.clone()
        }
    }

    /// Returns a handle to the same session whose reads are linearizable: each read sees every
    /// write that was acknowledged to any client before the read was issued. Writes are unaffected.
    ///
    /// Reads through other handles see all earlier writes of their own session, but may miss recent
    /// writes of other sessions.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let (data, _) = client.linearizable().get_data("/balance").await?;
    /// # let _ = data;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cost
    ///
    /// The client pipelines a barrier directly before the read, so the two share one round trip: to
    /// the server, on to the leader and its quorum, and back. The server responds in order, so the
    /// read sees the state after the barrier. Reads that are sent in one batch share a barrier.
    ///
    /// On Quorate, the barrier is a [`sync`](Client::sync), which needs no disk write: the leader
    /// responds once a quorum has confirmed its leadership. An Apache ZooKeeper leader responds to
    /// a sync without that check, even after it has been deposed. There the barrier is an empty
    /// transaction, which costs as much as a write. The first barrier on a connection is always an
    /// empty transaction.
    ///
    /// # Failures
    ///
    /// If the connection is lost, the read fails even if its barrier succeeded;
    /// [`retry`](Client::retry) retries both. If the barrier fails, for example with
    /// [`Error::ReadOnly`], the read fails with the same error.
    ///
    /// A leader that is partitioned from its followers completes no barrier. The read then waits
    /// until the server has a new leader, or fails with the connection.
    pub fn linearizable(&self) -> Client {
        Client {
            linearizable: true,
            ..self.clone()
        }
    }

    /// Returns a handle to the same session that retries a request after a transient error if the
    /// request is known to have had no effect: reads always, and writes that were not executed.
    ///
    /// Reads then survive both connection loss and session expiry. Writes fail on either only if
    /// their [`outcome`](Error::outcome) is unknown or the handle is
    /// [fenced](crate#fencing-after-session-expiry).
    ///
    /// [`ClientBuilder::retry_policy`](crate::ClientBuilder::retry_policy) sets the backoff and the
    /// time limit. A request is retried only while its [`Reply`] is polled, and the retry is
    /// ordered after any requests issued in the meantime. [`retry`](Client::retry) retries several
    /// operations as a unit, and [`retry_idempotent`](Client::retry_idempotent) also retries after
    /// an unknown outcome.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let client = client.retrying();
    /// let (data, _) = client.get_data("/config").await?;
    /// let names = client.linearizable().get_children("/workers").await?;
    /// # let _ = (data, names);
    /// # Ok(())
    /// # }
    /// ```
    pub fn retrying(&self) -> Client {
        Client {
            retrying: true,
            ..self.clone()
        }
    }

    /// Returns a handle that is bound to the current session, for steps that must happen in one
    /// session. After that session expires, its requests fail with [`Error::SessionExpired`]
    /// instead of using the next one.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::CreateMode;
    ///
    /// let session = client.this_session();
    /// session.create("/owner", "host-7", CreateMode::Ephemeral).await?;
    /// // Fails if the session, and with it the znode above, has expired.
    /// session.set_data("/report", "by host-7", None).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn this_session(&self) -> Client {
        Client {
            scope: Scope::Session(self.shared()),
            ..self.clone()
        }
    }

    /// Returns whether the client has ended, so that no session follows.
    pub(crate) fn is_over(&self) -> bool {
        // The next session is installed before the previous one reaches its final state.
        self.state().is_over()
    }

    /// Returns the state of the current session. It is [final](State::is_over) only if no other
    /// session follows.
    #[doc(alias = "getState")]
    pub fn state(&self) -> State {
        self.shared().status.state()
    }

    /// Runs an operation, and retries it after a transient error if it is known to have had no
    /// effect; see [`RetryPolicy::run`](crate::RetryPolicy::run).
    ///
    /// If the session expires, the operation is retried in the next one, unless it is bound to the
    /// old session or the client [had ephemeral znodes](crate#fencing-after-session-expiry) there.
    ///
    /// # Errors
    ///
    /// The first error that cannot be retried, or the last error once the policy's time limit is
    /// reached.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the retries, but does not cancel a request that is already queued.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let (data, _) = client.retry(|| client.get_data("/config")).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "RetryLoop")]
    pub async fn retry<T, F>(&self, operation: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.retry_while(operation, Error::permits_retry, false)
            .await
    }

    /// Runs an operation, and retries it after a transient error even if it may have been executed,
    /// in the next session if necessary; see
    /// [`RetryPolicy::run_idempotent`](crate::RetryPolicy::run_idempotent).
    ///
    /// # Errors
    ///
    /// The first error that cannot be retried, or the last error once the policy's time limit is
    /// reached.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the retries, but does not cancel a request that is already queued.
    pub async fn retry_idempotent<T, F>(&self, operation: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.retry_while(operation, Error::is_transient, false)
            .await
    }

    async fn retry_while<T, F>(
        &self,
        operation: impl FnMut() -> F,
        permits: fn(&Error) -> bool,
        is_read: bool,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let common = Arc::clone(&self.shared().common);
        let again = self.retry_predicate(permits, is_read);
        common.retry.run_while(operation, again).await
    }

    /// Returns a predicate that decides whether to retry after an error: if `permits` accepts the
    /// error, or if the session expired and there is a next one. A write is not retried in the next
    /// session if the expired one had ephemeral znodes.
    fn retry_predicate(
        &self,
        permits: fn(&Error) -> bool,
        is_read: bool,
    ) -> impl FnMut(&Error) -> bool {
        let mut left = None;
        move |error| match error {
            Error::SessionExpired { session }
                if !is_read && self.scope.has_lost_ephemerals(*session) =>
            {
                false
            }
            Error::SessionExpired { .. } if !self.scope.outlives_sessions() => false,
            Error::SessionExpired { session } => {
                // The leader rejects a session before the client learns of its expiry. Once the
                // client has moved on, only an operation bound to the old session fails this way a
                // second time.
                let has_left = self.shared().status.session_id() != *session;
                let fails_again = has_left && left.replace(*session) == Some(*session);
                !self.is_over() && !fails_again
            }
            error => permits(error),
        }
    }
}

/// Queueing requests.
impl Client {
    /// Returns the context for an operation in `session`.
    pub(crate) fn context(
        &self,
        session: &Shared,
        operation: OpCode,
        path: &str,
    ) -> RequestContext {
        RequestContext {
            operation,
            path: path.to_owned(),
            chroot: self.chroot.clone(),
            status: Arc::clone(&session.status),
            is_ephemeral: false,
            expiry_check: None,
            needs_check: false,
            retraction: None,
        }
    }

    /// Returns the expired session that has not yet been reported through this handle, if any.
    fn unreported_expiry(&self) -> Option<SessionId> {
        let missed = self.scope.missed()?;
        (!self.reported.covers(missed)).then_some(missed)
    }

    /// Applies the expiry fence to a request. Fails with the expired session if the request is a
    /// write that must be rejected; otherwise returns the check to run on its outcome, if one is
    /// needed.
    fn expiry_check(
        &self,
        session: &Shared,
        context: &RequestContext,
    ) -> Result<Option<ExpiryCheck>, SessionId> {
        if !self.scope.outlives_sessions() || is_read(context.operation) {
            return Ok(None);
        }
        let creates = context.is_ephemeral;
        let unreported_expiry = self.unreported_expiry();
        if let Some(session) = unreported_expiry.filter(|_| !creates) {
            self.reported.report(session);
            return Err(session);
        }
        let matters = creates || session.status.has_ephemerals();
        Ok(matters.then(|| ExpiryCheck {
            creates,
            unreported_expiry,
            reported: self.reported.clone(),
        }))
    }

    /// Queues a request in `session`, optionally with a watch on a server-side path. On a retrying
    /// handle, the reply resubmits the request when that is safe.
    pub(crate) fn enqueue<T: 'static>(
        &self,
        session: &Shared,
        context: RequestContext,
        frame: Vec<u8>,
        watch: Option<(WatchKind, &str)>,
        decode: Decoder<T>,
    ) -> Reply<T> {
        let retry = self.retrying.then(|| {
            Box::new(RetryState {
                client: Client {
                    retrying: false,
                    ..self.alias()
                },
                frame: frame.clone(),
                watch: watch.map(|(kind, path)| (kind, path.to_owned())),
            }) as Box<dyn Retry<T>>
        });
        let reply = self.enqueue_once(session, context, frame, watch, decode);
        reply.with_retry(retry)
    }

    fn enqueue_once<T>(
        &self,
        session: &Shared,
        mut context: RequestContext,
        frame: Vec<u8>,
        watch: Option<(WatchKind, &str)>,
        decode: Decoder<T>,
    ) -> Reply<T> {
        if let Err(error) = session.check_size(&frame, &context.path) {
            return Reply::refused(error, context, decode);
        }
        match self.expiry_check(session, &context) {
            Ok(expiry_check) => context.expiry_check = expiry_check,
            Err(session) => {
                return Reply::refused(Error::SessionExpired { session }, context, decode);
            }
        }
        let (mut request, receiver) = Request::new(context.operation, frame);
        request.synced = self.linearizable && context.operation.reads_tree();
        request.needs_check = context.needs_check;
        request.retraction = context.retraction.clone();
        let subscription = watch.map(|(kind, path)| {
            let on_drop = Arc::clone(&session.on_watch_drop);
            let (kind, lifetime) = match kind {
                WatchKind::Value => (
                    WatchKind::Data { absent: false },
                    Lifetime::WhileValuesArrive,
                ),
                _ if self.scope.outlives_sessions() => (kind, Lifetime::Client),
                _ => (kind, Lifetime::Session),
            };
            let subscription = Subscription::new(path, self.chroot.clone(), on_drop, lifetime);
            let mailbox = Arc::clone(subscription.mailbox());
            request.watch = Some(WatchRequest { kind, mailbox });
            subscription
        });
        match session.submit(Command::Request(request), &context.path) {
            Ok(()) => Reply::waiting(receiver, context, subscription, decode),
            Err(error) => Reply::refused(error, context, decode),
        }
    }
}

/// The state needed to resubmit a request.
struct RetryState {
    client: Client,
    frame: Vec<u8>,
    watch: Option<(WatchKind, String)>,
}

impl<T: 'static> Retry<T> for RetryState {
    fn should_retry(&self, operation: OpCode, error: &Error) -> bool {
        let mut helps = self
            .client
            .retry_predicate(Error::permits_retry, is_read(operation));
        helps(error)
    }

    fn run(
        self: Box<Self>,
        error: Error,
        context: RequestContext,
        decode: Decoder<T>,
    ) -> RetryFuture<T> {
        Box::pin(self.resubmit(error, context, decode))
    }
}

impl RetryState {
    /// Retries a request that failed with `error` for as long as the client's policy permits.
    async fn resubmit<T: 'static>(
        self,
        error: Error,
        context: RequestContext,
        decode: Decoder<T>,
    ) -> Result<T, Error> {
        let RetryState {
            client,
            frame,
            watch,
        } = self;
        let operation = context.operation;
        let mut failed = Some(error);
        let repeat = || {
            let reply = match failed.take() {
                Some(error) => Err(error),
                None => {
                    let session = client.shared();
                    let context = RequestContext {
                        is_ephemeral: context.is_ephemeral,
                        needs_check: context.needs_check,
                        retraction: context.retraction.clone(),
                        ..client.context(&session, operation, &context.path)
                    };
                    let watch = watch.as_ref().map(|(kind, path)| (*kind, &**path));
                    Ok(client.enqueue_once(&session, context, frame.clone(), watch, decode))
                }
            };
            async { reply?.await }
        };
        client
            .retry_while(repeat, Error::permits_retry, is_read(operation))
            .await
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("session", &self.shared().status.session_id())
            .field("state", &self.state())
            .field("chroot", &self.chroot())
            .finish()
    }
}
