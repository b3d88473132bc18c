//! Following a configuration value in the background.

use std::ops::{Deref, DerefMut};

use futures::StreamExt;
use quorate_client::{Error as ClientError, State};
use tokio::sync::watch;
use tracing::warn;

use super::value::{Config, Versioned};
use crate::error::Error;
use crate::internal::reads::node_values::watch_node_and_connection;
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::runtime::background::RetryLoop;
use crate::internal::settings::Settings;
use crate::payload::Payload;

impl<T: Payload> Config<T> {
    /// Returns a channel that always holds the latest value, or `default` while the znode does not
    /// exist. Reading the channel sends no request.
    ///
    /// The channel is updated across sessions until all receivers are dropped, and closes when the
    /// client is closed. While the client is disconnected it keeps the last value, and
    /// [`is_current`](Followed::is_current) returns `false`. Undecodable data is logged and
    /// ignored. Other errors, such as a missing permission, are logged and retried.
    ///
    /// If the znode changes while the session may not read it, the value is not current until the
    /// permission returns. Apache ZooKeeper does not report such a change, so
    /// `is_current` stays `true` until a [periodic check](quorate_client::OneshotWatch) can read the
    /// znode again and updates the value.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use quorate_recipes::Config;
    ///
    /// let config = Config::new(&client, "/config/limit");
    /// let mut limit = config.follow(100_u32).await?;
    /// // Reading the value sends no request.
    /// assert_eq!(*limit.borrow(), 100);
    ///
    /// config.set(&20).await?;
    /// limit.changed().await?;
    /// assert_eq!(*limit.borrow(), 20);
    /// # Ok(()) }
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
        let config = self.clone();
        let unused = value.clone();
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
}

/// A continuously updated configuration value, returned by [`Config::follow`].
///
/// It dereferences to a [`watch::Receiver`], and also reports whether the value is current.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// let limit = quorate_recipes::Config::new(&client, "/config/limit").follow(100_u32).await?;
/// // Check first: a value read afterwards is at least as recent.
/// assert!(limit.is_current());
/// assert_eq!(*limit.borrow(), 100);
///
/// let plain: tokio::sync::watch::Receiver<u32> = limit.into();
/// # Ok(()) }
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
