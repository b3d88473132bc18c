//! Following a configuration value in the background.

use std::ops::{Deref, DerefMut};

use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_client::{Error as ClientError, State};
use tokio::sync::watch;
use tracing::warn;

use super::value::{Config, Versioned};
use crate::error::Error;
use crate::internal::reads::node_values::watch_node_and_connection;
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::requests::Found;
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
        let mut changes = self.changes();
        let Some(first) = changes.next().await else {
            return Err(ClientError::Closed.into());
        };
        let (found, connection) = first?;
        let first = self.read(found)?;
        let zxid = first.as_ref().map(|found| found.zxid);
        let (value, receiver) = watch::channel(value_or(first, &default));
        let (as_of, read_as_of) = watch::channel(Some(connection));
        let publisher = Publisher {
            config: self.clone(),
            default,
            zxid,
            value,
            as_of,
        };
        self.settings.client.spawn(publisher.run(changes));
        Ok(Followed {
            value: receiver,
            as_of: read_as_of,
        })
    }

    fn changes(&self) -> Changes {
        watch_node_and_connection(self.settings.client.clone(), self.path().to_owned()).boxed()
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

/// The background task that updates a [`Followed`].
struct Publisher<T> {
    config: Config<T>,
    default: T,
    /// The zxid of the published value; `None` for the default.
    zxid: Option<i64>,
    value: watch::Sender<T>,
    as_of: watch::Sender<Option<watch::Receiver<State>>>,
}

impl<T: Payload + Clone> Publisher<T> {
    /// Publishes the changes until all receivers are dropped, or the client is closed.
    async fn run(mut self, changes: Changes) {
        let value = self.value.clone();
        tokio::select! {
            biased;
            () = value.closed() => {}
            () = self.publish_with_retries(changes) => {}
        }
    }

    async fn publish_with_retries(&mut self, mut changes: Changes) {
        let Settings { client, path, .. } = self.config.settings.clone();
        let mut retries = RetryLoop::new(&client, "config watch", &path);
        retries.mark_healthy();
        while let Some(change) = changes.next().await {
            match change {
                Ok((found, connection)) => {
                    retries.mark_healthy();
                    self.publish(found, connection);
                }
                Err(error) => {
                    self.as_of.send_replace(None);
                    if retries.back_off(error).await.is_err() {
                        return;
                    }
                    changes = self.config.changes();
                }
            }
        }
    }

    /// Publishes what was read on `connection`. An unchanged value wakes no receiver.
    fn publish(&mut self, found: Found, connection: watch::Receiver<State>) {
        match self.config.read(found) {
            Ok(found) => {
                let zxid = found.as_ref().map(|found| found.zxid);
                if std::mem::replace(&mut self.zxid, zxid) != zxid {
                    self.value.send_replace(value_or(found, &self.default));
                }
                self.as_of.send_replace(Some(connection));
            }
            Err(error) => {
                warn!(%error, "cannot decode the config value; keeping the previous one");
                self.as_of.send_replace(None);
            }
        }
    }
}

/// The znode's state after each change or reconnect, with the connection on which it was read.
type Changes = BoxStream<'static, Result<(Found, watch::Receiver<State>), Error>>;

fn value_or<T: Clone>(found: Option<Versioned<T>>, default: &T) -> T {
    found.map_or_else(|| default.clone(), |found| found.value)
}
