//! Follows the value of one znode (spec: recipes, section 3.15).

use async_stream::try_stream;
use bytes::Bytes;
use futures::{FutureExt, Stream};
use quorate_client::__private::{ValueChange, ValueWatch};
use quorate_client::{Client, Error as ClientError, OneshotWatch, Stat, State};
use tokio::sync::watch;

use super::watched_read::changed;
use crate::error::{Error, session_was_renewed};
use crate::internal::requests::{Found, Requests, optional};

/// Returns a stream of the znode's current state and each change. It survives session expiry, and
/// ends after any other error.
pub(crate) fn watch_node(
    client: Client,
    path: String,
) -> impl Stream<Item = Result<Found, Error>> + Send + Unpin {
    Box::pin(try_stream! {
        let mut follower = Follower::new(client, path);
        let mut known = None;
        let mut sent = None;
        loop {
            let found = follower.read(sent).await?;
            // A re-created znode may have the same version.
            let seen = found.as_ref().map(|(_, stat)| (stat.czxid, stat.mzxid));
            if known != Some(seen) {
                known = Some(seen);
                yield found;
            }
            sent = follower.changed().await?;
        }
    })
}

/// Returns a stream of the znode's state after each change or reconnect, with the connection on
/// which it was read. It survives session expiry, and ends after any other error.
pub(crate) fn watch_node_and_connection(
    client: Client,
    path: String,
) -> impl Stream<Item = Result<(Found, watch::Receiver<State>), Error>> + Send + Unpin {
    Box::pin(try_stream! {
        let mut follower = Follower::new(client.clone(), path);
        loop {
            client.connected().await?;
            let mut connection = client.watch_state();
            let mut sent = None;
            loop {
                yield (follower.read(sent).await?, connection.clone());
                let changed = tokio::select! {
                    biased;
                    _ = connection.changed() => break,
                    changed = follower.changed() => changed,
                };
                sent = changed?;
            }
        }
    })
}

/// Reads a znode and waits for its changes. It requests values only while the consumer waits, and
/// a few kilobytes at a time, so the server cannot get far ahead of the consumer.
struct Follower {
    client: Client,
    path: String,
    /// The watch of the last read.
    watch: Option<Watch>,
    /// Whether a value was outdated before the consumer took it, and the consumer has not had to wait
    /// since. A value that is requested in advance would then be wasted as well.
    is_behind: bool,
}

enum Watch {
    Creation(OneshotWatch),
    Value(ValueWatch),
}

impl Follower {
    fn new(client: Client, path: String) -> Self {
        Follower {
            client,
            path,
            watch: None,
            is_behind: false,
        }
    }

    /// Returns the value that the server has `sent`, or else reads it.
    async fn read(&mut self, sent: Option<(Bytes, Stat)>) -> Result<Found, ClientError> {
        if sent.is_some() {
            return Ok(sent);
        }
        loop {
            match self.try_read().await {
                Err(error) if session_was_renewed(&self.client, &error) => {}
                found => return found,
            }
        }
    }

    async fn try_read(&mut self) -> Result<Found, ClientError> {
        let requests = Requests::new(&self.client);
        let read = || ValueWatch::read(&self.client, &self.path, !self.is_behind);
        loop {
            if let Some((data, stat, watch)) = optional(requests.retry(read).await)? {
                self.watch = Some(Watch::Value(watch));
                return Ok(Some((data, stat)));
            }
            if let (None, watch) = requests.stat_watched(&self.path).await? {
                self.watch = Some(Watch::Creation(watch));
                return Ok(None);
            }
        }
    }

    /// Waits until the znode may have changed, and returns its value if the server has sent that.
    /// After a cancellation, the caller must read again.
    async fn changed(&mut self) -> Result<Option<(Bytes, Stat)>, ClientError> {
        match self.watch.take() {
            Some(Watch::Value(watch)) => self.value_changed(watch).await,
            Some(Watch::Creation(watch)) => changed(&self.client, watch).await.map(|()| None),
            None => Ok(None),
        }
    }

    async fn value_changed(&mut self, mut watch: ValueWatch) -> Result<Found, ClientError> {
        let change = if let Some(change) = watch.changed().now_or_never() {
            change
        } else {
            self.is_behind = false;
            watch.request_values(&self.client);
            watch.changed().await
        };
        match change {
            Ok(ValueChange::Value(data, stat)) => {
                self.watch = Some(Watch::Value(watch));
                Ok(Some((data, stat)))
            }
            Ok(ValueChange::Event(_)) => {
                self.is_behind |= watch.has_unused_value();
                Ok(None)
            }
            Err(error) if session_was_renewed(&self.client, &error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
