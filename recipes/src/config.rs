//! Watched configuration (spec: recipes, section 3.15).

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use async_stream::stream;
use futures::{Stream, StreamExt};
use quorate_client::{Client, CreateMode, Error as ClientError, State, Transaction};
use tokio::sync::watch;
use tracing::warn;

use crate::error::Error;
use crate::exactly_once::ExactlyOnce;
use crate::internal::reads::node_values::{watch_node, watch_node_and_connection};
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::requests::{Found, Requests};
use crate::internal::runtime::background::RetryLoop;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::session::require_writable;
use crate::internal::settings::{Settings, setters};
use crate::internal::writes::if_version::IfVersion;
use crate::internal::writes::stored::{self, is_empty_parent};
use crate::payload::{Payload, decode, encode};

/// Backoff bounds for conflicting concurrent updates.
const INITIAL_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// A typed configuration value in a znode, with atomic updates and change notifications.
///
/// # Examples
///
/// ```no_run
/// # async fn demo(client: quorate_recipes::Client) -> Result<(), quorate_recipes::Error> {
/// use futures::StreamExt;
/// use quorate_recipes::{Config, Json};
///
/// #[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
/// struct Limits {
///     uploads: u32,
/// }
///
/// let limits: Config<Json<Limits>> = Config::new(&client, "/config/limits");
/// limits
///     .update(|now| {
///         let mut limits = now.unwrap_or_default();
///         limits.uploads += 1;
///         Some(limits)
///     })
///     .await?;
/// let mut versions = limits.watch();
/// while let Some(version) = versions.next().await {
///     println!("{:?}", version?);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a config does nothing until it is used"]
#[doc(alias = "DataWatch")]
#[doc(alias = "NodeCache")]
pub struct Config<T> {
    settings: Settings,
    receipts: ExactlyOnce,
    value: PhantomData<fn() -> T>,
}

impl<T> Clone for Config<T> {
    fn clone(&self) -> Self {
        Config {
            settings: self.settings.clone(),
            receipts: self.receipts.clone(),
            value: PhantomData,
        }
    }
}

/// A value and its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versioned<T> {
    /// The value.
    pub value: T,
    /// The version of the znode.
    pub version: i32,
    /// The zxid of the write. It increases with every write, even if the znode is deleted and
    /// re-created.
    pub zxid: i64,
}

/// A continuously updated configuration value, returned by [`Config::follow`].
///
/// It dereferences to a [`watch::Receiver`], and also reports whether the value is current.
///
/// # Examples
///
/// ```no_run
/// # async fn demo(limit: quorate_recipes::Followed<u32>) {
/// // Check first: a value read afterwards is at least as recent.
/// let is_current = limit.is_current();
/// println!("{} ({})", *limit.borrow(), if is_current { "current" } else { "stale" });
///
/// let plain: tokio::sync::watch::Receiver<u32> = limit.into();
/// # }
/// ```
#[derive(Debug, Clone)]
#[doc(alias = "ConfigWatch")]
pub struct Followed<T> {
    value: watch::Receiver<T>,
    /// The connection on which the value was read; `None` if decoding failed.
    as_of: watch::Receiver<Option<watch::Receiver<State>>>,
}

impl<T> Followed<T> {
    /// Returns whether the value is receiving updates. If not, the channel holds the last good
    /// value: the connection is lost, or the latest data cannot be read or decoded.
    pub fn is_current(&self) -> bool {
        let is_running = self.as_of.has_changed().is_ok();
        is_running && self.as_of.borrow().as_ref().is_some_and(is_unbroken)
    }
}

impl<T> Deref for Followed<T> {
    type Target = watch::Receiver<T>;

    fn deref(&self) -> &watch::Receiver<T> {
        &self.value
    }
}

impl<T> DerefMut for Followed<T> {
    fn deref_mut(&mut self) -> &mut watch::Receiver<T> {
        &mut self.value
    }
}

impl<T> From<Followed<T>> for watch::Receiver<T> {
    fn from(followed: Followed<T>) -> Self {
        followed.value
    }
}

impl<T: Payload> Config<T> {
    /// Creates a handle to the value in the znode at `path`.
    pub fn new(client: &Client, path: impl Into<String>) -> Self {
        Config {
            settings: Settings::new(client, path),
            receipts: ExactlyOnce::new(client),
            value: PhantomData,
        }
    }

    setters!(acl);

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the current value, or `None` if the znode does not exist or is only an empty parent
    /// of other znodes. Syncs with the leader before reading.
    ///
    /// # Errors
    ///
    /// [`Error::Payload`] if the data cannot be decoded. [`Error::Client`] if the session ends or a
    /// server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn get(&self) -> Result<Option<Versioned<T>>, Error> {
        self.read(self.settings.requests().get(self.path()).await?)
    }

    /// Sets the value unconditionally.
    ///
    /// The write is executed exactly once, so a retry after a connection loss never overwrites a
    /// newer value.
    ///
    /// # Errors
    ///
    /// Same as [`update`](Self::update).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn set(&self, value: &T) -> Result<(), Error> {
        let data = encode(self.path(), value)?;
        // Other clients may delete and re-create the znode between the two steps.
        let mut backoff = Backoff::default();
        while !self.overwrite(None, &data).await? && !self.create(&data).await? {
            backoff.wait().await;
        }
        Ok(())
    }

    /// Updates the value atomically, and returns the resulting value.
    ///
    /// `change` receives the current value, or `None` if the znode does not exist, and returns the
    /// new value, or `None` to leave it unchanged. It is called again if another client writes
    /// first. The update is applied exactly once, even across a connection loss.
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get), and [`Error::Client`] if the
    /// [receipt](crate#exactly-once-writes) cannot be created. A failed update may have been
    /// applied only if [`Error::outcome`] is unknown.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn update(
        &self,
        mut change: impl FnMut(Option<T>) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        self.try_update(|value| Ok(change(value))).await
    }

    /// Like [`update`](Config::update), but with a fallible function.
    pub(crate) async fn try_update(
        &self,
        mut change: impl FnMut(Option<T>) -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let client = &self.settings.client;
        require_writable(client, self.path())?;
        let mut backoff = Backoff::between(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let found = Requests::new(client).get(self.path()).await?;
            let version = found.as_ref().map(|(_, stat)| stat.version);
            let value = self.read(found)?.map(|versioned| versioned.value);
            let Some(changed) = change(value)? else {
                return Ok(self.get().await?.map(|versioned| versioned.value));
            };
            if self.compare_and_set(version, &changed).await? {
                return Ok(Some(changed));
            }
            // Another client wrote first.
            backoff.wait().await;
        }
    }

    /// Writes `value` if `read` is still the current value, and returns whether it did. The result
    /// is accurate even across a connection loss.
    ///
    /// A re-created znode can have the same version as the old one, so this method checks the zxid
    /// just before writing. Servers compare only versions, so neither this method nor
    /// [`update`](Self::update) detects a re-creation in the short window between check and write.
    /// Overwrite such values instead of deleting them.
    ///
    /// # Errors
    ///
    /// Same as [`update`](Self::update).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn exchange(&self, read: &Versioned<T>, value: &T) -> Result<bool, Error> {
        let client = &self.settings.client;
        require_writable(client, self.path())?;
        let found = Requests::new(client).get(self.path()).await?;
        if found.is_none_or(|(_, stat)| stat.mzxid != read.zxid) {
            return Ok(false);
        }
        self.compare_and_set(read.version, value).await
    }

    /// Writes `value` if the znode has this version or, given `None`, if it does not exist. Returns
    /// whether it was written. The result is accurate even across a connection loss.
    ///
    /// Versions restart when a znode is deleted and re-created; use [`exchange`](Self::exchange) to
    /// detect that.
    ///
    /// # Errors
    ///
    /// Same as [`update`](Self::update).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn compare_and_set(
        &self,
        version: impl Into<Option<i32>>,
        value: &T,
    ) -> Result<bool, Error> {
        let data = encode(self.path(), value)?;
        match version.into() {
            Some(version) => self.overwrite(Some(version), &data).await,
            None => self.create(&data).await,
        }
    }

    /// Replaces the data exactly once, if the znode exists and has the version. Returns whether it
    /// did.
    async fn overwrite(&self, version: Option<i32>, data: &[u8]) -> Result<bool, Error> {
        let Settings {
            client, path, acl, ..
        } = &self.settings;
        let set = |transaction: Transaction| match version {
            Some(version) => transaction.set_data_if(path, data, version),
            None => transaction.set_data(path, data, None),
        };
        match self.receipts.write(path, set).await {
            Ok(written) => Ok(stored::keep_written(client, path, written.as_deref(), acl).await?),
            Err(ClientError::BadVersion { .. } | ClientError::NoNode { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates the value exactly once. Returns `false` if one already exists.
    async fn create(&self, data: &[u8]) -> Result<bool, Error> {
        let Settings {
            client, path, acl, ..
        } = &self.settings;
        let create = self
            .receipts
            .create(path, data, CreateMode::Persistent, acl);
        match create.await {
            Ok(()) => Ok(true),
            Err(ClientError::NodeExists { .. }) => {
                let found = Requests::new(client).stat(path).await?;
                match found.filter(is_empty_parent) {
                    Some(stat) => self.overwrite(Some(stat.version), data).await,
                    None => Ok(false),
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes the value, if there is one.
    ///
    /// A retry after a lost reply never deletes a value that was created in the meantime.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the session ends or a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn delete(&self) -> Result<(), Error> {
        let Settings { client, path, .. } = &self.settings;
        Ok(stored::delete(client, path).await?)
    }

    /// Returns a stream that yields the current value and then each change, with `None` while the
    /// znode does not exist.
    ///
    /// Rapid changes may coalesce, but the latest value is always delivered and values never move
    /// backwards. Undecodable data yields an [`Error::Payload`], and the stream continues. The
    /// stream survives session expiry, and ends after any other error.
    pub fn watch(
        &self,
    ) -> impl Stream<Item = Result<Option<Versioned<T>>, Error>> + Send + Unpin + use<T> {
        let mut found = watch_node(self.settings.client.clone(), self.path().to_owned());
        let config = self.clone();
        Box::pin(stream! {
            while let Some(found) = found.next().await {
                yield found.and_then(|found| config.read(found));
            }
        })
    }

    /// Returns a channel that always holds the latest value, or `default` while the znode does not
    /// exist. Reading the channel sends no request.
    ///
    /// The channel is updated across sessions until all receivers are dropped, and closes when the
    /// client is closed. While the client is disconnected it keeps the last value, and
    /// [`is_current`](Followed::is_current) returns `false`. Undecodable data is logged and
    /// ignored. Other errors, such as a missing permission, are logged and retried.
    ///
    /// If the znode changes while the session may not read it, the value is not current until the
    /// permission returns. Apache ZooKeeper and Quorate before 0.3 do not report such a change, so
    /// `is_current` stays `true` until a [periodic check](quorate_client::OneshotWatch) can read the
    /// znode again and updates the value.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_recipes::Client) -> Result<(), quorate_recipes::Error> {
    /// use quorate_recipes::Config;
    ///
    /// let limit = Config::new(&client, "/config/limit").follow(100_u32).await?;
    /// // Reading the value sends no request.
    /// println!("at most {} at once", *limit.borrow());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get), for the initial value. A typo that running processes ignore
    /// therefore fails the next one that starts, which has no good value to keep. Monitor
    /// [`is_current`](Followed::is_current) to notice it earlier.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn follow(&self, default: T) -> Result<Followed<T>, Error>
    where
        T: Clone + Sync,
    {
        let client = &self.settings.client;
        let mut changes = watch_node_and_connection(client.clone(), self.path().to_owned());
        let Some(first) = changes.next().await else {
            return Err(ClientError::Closed.into());
        };
        let (found, connection) = first?;
        let first = self.read(found)?;
        let mut known = first.as_ref().map(|found| found.zxid);
        let current = move |found: Option<Versioned<T>>| {
            found.map_or_else(|| default.clone(), |versioned| versioned.value)
        };
        let (value, receiver) = watch::channel(current(first));
        let (as_of, read_as_of) = watch::channel(Some(connection));
        let (config, unused) = (self.clone(), value.clone());
        let following = async move {
            let Settings { client, path, .. } = &config.settings;
            let mut retries = RetryLoop::new(client, "config watch", path);
            retries.mark_healthy();
            loop {
                let error = loop {
                    let (found, connection) = match changes.next().await {
                        Some(Ok(change)) => change,
                        Some(Err(error)) => break error,
                        None => return,
                    };
                    retries.mark_healthy();
                    match config.read(found) {
                        Ok(found) => {
                            let zxid = found.as_ref().map(|found| found.zxid);
                            if std::mem::replace(&mut known, zxid) != zxid {
                                value.send_replace(current(found));
                            }
                            as_of.send_replace(Some(connection));
                        }
                        Err(error) => {
                            warn!(%error, "cannot decode the config value; keeping the previous one");
                            as_of.send_replace(None);
                        }
                    }
                };
                as_of.send_replace(None);
                if retries.back_off(error).await.is_err() {
                    return;
                }
                changes = watch_node_and_connection(client.clone(), path.clone());
            }
        };
        client.spawn(async move {
            tokio::select! {
                biased;
                () = unused.closed() => {}
                () = following => {}
            }
        });
        Ok(Followed {
            value: receiver,
            as_of: read_as_of,
        })
    }

    fn read(&self, found: Found) -> Result<Option<Versioned<T>>, Error> {
        let Some((data, stat)) = found.filter(|(_, stat)| !is_empty_parent(stat)) else {
            return Ok(None);
        };
        Ok(Some(Versioned {
            value: decode(self.path(), &data)?,
            version: stat.version,
            zxid: stat.mzxid,
        }))
    }
}
