//! The barrier (spec: recipes, section 3.5).

use std::iter::repeat;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_client::__private::has_confirmed_syncs;
use quorate_client::{
    Client, CreateMode, Error as ClientError, HandleKey, Outcome, SessionId, Transaction,
};
use tracing::instrument;

use crate::error::Error;
use crate::exactly_once::ExactlyOnce;
use crate::guard::Guard;
use crate::internal::paths::join;
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::requests::Requests;
use crate::internal::runtime::background::in_any_session;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::runtime::batches::{Batches, Call};
use crate::internal::runtime::timeout::Timeout;
use crate::internal::settings::{Settings, setters};
use crate::internal::writes::cleanup::{after_all_cleanups, after_cleanups};
use crate::internal::writes::stored::{self, is_empty_parent};
use crate::lock::SimpleLock;

/// A barrier that blocks all waiters until it is opened.
///
/// The barrier is closed while its znode exists, which is compatible with Curator's
/// `DistributedBarrier` and kazoo's `Barrier`. Opening it wakes all waiters. A waiter that is
/// disconnected while the barrier opens and closes again may miss the opening.
///
/// Do not create znodes below the barrier's path: that creates the barrier's znode as their parent,
/// which closes the barrier.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// use quorate_recipes::Barrier;
///
/// let migration = Barrier::new(&client, "/barriers/migration");
/// migration.close().await?;
/// assert!(migration.is_closed().await?);
///
/// let elsewhere = migration.clone();
/// let waiter = tokio::spawn(async move { elsewhere.wait().await });
/// migration.open().await?;
/// waiter.await??;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a barrier does nothing until it is used"]
#[doc(alias = "DistributedBarrier")]
pub struct Barrier {
    settings: Settings,
    receipts: ExactlyOnce,
}

impl Barrier {
    /// Creates a barrier whose znode is `path` itself. Missing parents are created.
    pub fn new(client: &Client, path: impl Into<String>) -> Self {
        Barrier {
            settings: Settings::new(client, path),
            receipts: ExactlyOnce::new(client),
        }
    }

    setters!(data, acl);

    /// Closes the barrier until [`open`](Self::open) is called. Does nothing if it is already
    /// closed.
    ///
    /// The write is executed exactly once, so a retry never closes a barrier that was opened in the
    /// meantime. If a server has rejected the delete of this client's
    /// [guard](Self::close_while_held), this waits while that is retried, for up to ten minutes.
    ///
    /// # Errors
    ///
    /// [`Error::Busy`] if a [guard](Self::close_while_held) has closed the barrier, because dropping
    /// that guard would open it. Call [`wait`](Self::wait), and close it afterwards.
    /// [`Error::Client`] if the session ends or a server rejects the request. See also
    /// [exactly-once writes](crate#exactly-once-writes).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn close(&self) -> Result<(), Error> {
        let Settings {
            client,
            path,
            data,
            acl,
            ..
        } = &self.settings;
        after_all_cleanups(client, path).await;
        let mut backoff = Backoff::default();
        loop {
            let acl = acl.as_deref();
            let create = self
                .receipts
                .create(path, data, CreateMode::Persistent, acl);
            match create.await {
                Err(Error::Client(ClientError::NodeExists { .. })) => {}
                created => return created,
            }
            match Requests::new(client).stat(path).await? {
                Some(stat) if stat.ephemeral_owner != 0 => return Err(Error::busy(path)),
                Some(stat)
                    if !is_empty_parent(&stat) || stored::keep(client, path, acl).await? =>
                {
                    return Ok(());
                }
                // The znode may have been a guard's, or an empty container.
                _ => {}
            }
            backoff.wait().await;
        }
    }

    /// Closes the barrier for the lifetime of the returned guard, so that it opens automatically if
    /// this process crashes. A unique id is appended
    /// to the znode's [data](Self::data).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let migration = quorate_recipes::Barrier::new(&client, "/barriers/migration");
    /// let guard = migration.close_while_held().await?;
    /// assert!(guard.run(async |_| migration.is_closed().await).await??);
    /// assert!(!migration.is_closed().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Busy`] if the barrier is already closed. [`Error::Client`] if the client is closed
    /// or a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future leaves the barrier unchanged.
    pub async fn close_while_held(&self) -> Result<Guard, Error> {
        let Settings {
            client, data, acl, ..
        } = &self.settings;
        let mut lock = SimpleLock::new(client, self.path());
        if let Some(acl) = acl {
            lock = lock.acl(acl.clone());
        }
        lock.payload(data)?.try_acquire().await
    }

    /// Opens the barrier. Does nothing if it is already open.
    ///
    /// A retry after a lost reply never opens a barrier that was closed again in the meantime.
    ///
    /// # Errors
    ///
    /// [`Error::Busy`] if a [guard](Self::close_while_held) has closed the barrier. To open it
    /// regardless, which ends that guard, run `quorate-cli delete PATH`.
    /// [`Error::Client`] if the session ends or a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn open(&self) -> Result<(), Error> {
        let Settings { client, path, .. } = &self.settings;
        after_cleanups(client, path).await;
        // A receipt makes the delete safe to retry without a read before it.
        if self.receipts.has_idle_receipt() {
            // Only a persistent znode accepts a child, so this never deletes that of a guard.
            let probe = join(path, "open");
            let delete = |it: Transaction| {
                let it = it.create(&probe, "", CreateMode::Persistent);
                it.delete(&probe, None).delete(path, None)
            };
            match self.receipts.write(path, delete).await {
                Ok(_) | Err(Error::Client(ClientError::NoNode { .. })) => return Ok(()),
                // The znode may belong to a guard, forbid children, or have been pinned with one.
                Err(error) if error.outcome() == Outcome::DidNotHappen => {}
                Err(error) => return Err(error),
            }
        }
        match self.settings.requests().synced_stat(path).await? {
            None => Ok(()),
            Some(stat) if stat.ephemeral_owner != 0 => Err(Error::busy(path)),
            // A later znode may belong to a guard.
            Some(stat) => stored::delete(client, path, Some(stat.czxid)).await,
        }
    }

    /// Returns whether the barrier is closed. Syncs with the leader before reading.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the session ends or a server rejects the request.
    pub async fn is_closed(&self) -> Result<bool, Error> {
        let found = self.settings.requests().synced_stat(self.path()).await?;
        Ok(found.is_some())
    }

    /// Waits until the barrier is open, across reconnects and session expiry. Returns immediately
    /// if it is already open. On Apache ZooKeeper, confirming that costs a write, which the concurrent
    /// waits of a client share.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the client is closed or a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[instrument(name = "Barrier::wait", level = "debug", skip_all, fields(path = self.path()))]
    pub async fn wait(&self) -> Result<(), Error> {
        let client = &self.settings.client;
        let log = self.settings.wait_log("barrier");
        loop {
            let connection = client.watch_state();
            let was_closed = AtomicBool::new(false);
            let opened = self.settings.requests().wait_until(self.path(), |znode| {
                match znode.map(|(_, stat)| SessionId(stat.ephemeral_owner)) {
                    None => return Some(()),
                    Some(SessionId(0)) => log.waits_for("any client to open the barrier"),
                    Some(owner) => log.waits_for(format!("session {owner} to open the barrier")),
                }
                was_closed.store(true, Ordering::Relaxed);
                None
            });
            opened.await?;
            // A deposed leader of Apache ZooKeeper responds to a sync, but may have missed the close.
            let is_certain = has_confirmed_syncs(client) && is_unbroken(&connection);
            if is_certain || was_closed.into_inner() || Box::pin(self.confirm_open()).await? {
                return Ok(());
            }
        }
    }

    /// Returns whether the barrier is open, by a linearizable read that concurrent calls share.
    async fn confirm_open(&self) -> Result<bool, Error> {
        let Settings { client, path, .. } = &self.settings;
        let batches = client.attachment::<Batches<(HandleKey, String), (), bool>>();
        let (call, is_open) = Call::new(());
        if let Some(executor) = batches.submit((client.handle_key(), path.clone()), call) {
            let (reader, path) = (client.linearizable(), path.clone());
            client.spawn(async move {
                let read = || async { Ok(Requests::new(&reader).stat(&path).await?.is_none()) };
                for batch in executor {
                    tokio::select! {
                        biased;
                        () = batch.abandoned() => {}
                        is_open = in_any_session(&reader, read) => batch.complete(repeat(is_open)),
                    }
                }
            });
        }
        is_open.await.map_err(|_| ClientError::Closed)?
    }

    /// Like [`wait`](Self::wait), but times out after `time`.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if `time` elapses; otherwise the same as [`wait`](Self::wait).
    pub async fn wait_timeout(&self, time: Duration) -> Result<(), Error> {
        let timeout = Timeout::start(&self.settings.client, self.path(), time);
        timeout.run(self.wait()).await
    }
}
