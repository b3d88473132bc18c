//! The single-znode lock.

use std::time::Duration;

use quorate_client::{Client, path};
use tokio::time::Instant;
use tracing::instrument;

use crate::error::Error;
use crate::guard::Guard;
use crate::internal::grants::hold::{Hold, confirm_created};
use crate::internal::grants::role::Role;
use crate::internal::grants::wait_queue::deleted;
use crate::internal::metrics::granted_after;
use crate::internal::runtime::background::in_any_session;
use crate::internal::runtime::env::unique;
use crate::internal::runtime::timeout::within;
use crate::internal::settings::{Settings, setters};
use crate::internal::writes::cleanup::after_cleanups;
use crate::layout::Layout;

/// An unfair lock that consists of one ephemeral znode: its creator holds the lock until the znode
/// is deleted.
///
/// It is easy to inspect and to take by hand, from any client. Under contention it costs more than
/// a [`Lock`](crate::Lock), because of the herd effect: a release wakes all waiters, the fastest
/// wins, and the others may starve. Connection loss and cancellation are handled as for
/// [`Lock`](crate::Lock).
///
/// [Transactions](Guard::transaction) are fenced only by the znode's name. If an operator deletes
/// the znode and another client re-creates it, they are not fenced until the old guard notices its
/// loss.
///
/// # Examples
///
/// ```no_run
/// # async fn demo(client: quorate_recipes::Client) -> Result<(), quorate_recipes::Error> {
/// use quorate_recipes::SimpleLock;
///
/// let guard = SimpleLock::new(&client, "/maintenance").acquire().await?;
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a lock does nothing until it is acquired"]
#[doc(alias = "mutex")]
pub struct SimpleLock {
    settings: Settings,
}

impl SimpleLock {
    /// Creates a lock whose znode is `path` itself. A missing parent is created.
    pub fn new(client: &Client, path: impl Into<String>) -> Self {
        SimpleLock {
            settings: Settings::new(client, path),
        }
    }

    pub(crate) fn with_settings(settings: Settings) -> Self {
        SimpleLock { settings }
    }

    setters!(data, acl);

    /// Acquires the lock, waiting across reconnects and session expiry until the znode can be
    /// created.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the client is closed or a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future deletes any znode that it created.
    #[instrument(name = "SimpleLock::acquire", level = "debug", skip_all, fields(path = self.path()))]
    pub async fn acquire(&self) -> Result<Guard, Error> {
        let started = Instant::now();
        let guard = in_any_session(&self.settings.client, || self.acquire_in_session()).await?;
        granted_after(Role::SimpleLock, started);
        Ok(guard)
    }

    async fn acquire_in_session(&self) -> Result<Guard, Error> {
        let lock = SimpleLock::with_settings(self.settings.in_this_session());
        loop {
            if let Some(guard) = lock.attempt().await? {
                return Ok(guard);
            }
            deleted(&lock.settings.client, self.path()).await?;
        }
    }

    /// Like [`acquire`](Self::acquire), but times out after `time`.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if `time` elapses; otherwise the same as [`acquire`](Self::acquire).
    pub async fn acquire_timeout(&self, time: Duration) -> Result<Guard, Error> {
        within(&self.settings.client, self.path(), time, self.acquire()).await
    }

    /// Acquires the lock if the znode does not exist, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// Same as [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[instrument(name = "SimpleLock::try_acquire", level = "debug", skip_all, fields(path = self.path()))]
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        let started = Instant::now();
        let guard = self.attempt().await?;
        Ok(guard.inspect(|_| granted_after(Role::SimpleLock, started)))
    }

    async fn attempt(&self) -> Result<Option<Guard>, Error> {
        path::validate(self.path()).map_err(quorate_client::Error::from)?;
        after_cleanups(&self.settings.client, self.path()).await;
        let (parent, name) = self.path().rsplit_once('/').unwrap_or_default();
        // The unique id distinguishes tasks that share a session.
        let label = String::from_utf8_lossy(&self.settings.data);
        let mark = format!("{label} {}", unique(&self.settings.client));
        let settings = Settings {
            path: if parent.is_empty() { "/" } else { parent }.to_owned(),
            containers: 0,
            data: mark.trim_start().into(),
            ..self.settings.clone()
        };
        let node_spec = settings.node_spec(Layout::default().unique());
        let planned = node_spec.plan_shared(name);
        let _session = planned.client().hold_session();
        let connection = planned.client().watch_state();
        let created = planned.create_at(node_spec).await?;
        let Some((node, _)) = created else {
            return Ok(None);
        };
        let confirmed = confirm_created(&node, connection).await?;
        Ok(confirmed.map(|confirmed| {
            let confirmed = confirmed.watched(&node);
            Guard::new(Hold::in_role(
                Role::SimpleLock,
                self.path(),
                node,
                confirmed,
            ))
        }))
    }
}
