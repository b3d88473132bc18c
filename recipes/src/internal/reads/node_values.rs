//! Follows the value of one znode (spec: recipes, section 3.15).

use async_stream::try_stream;
use bytes::Bytes;
use futures::future::OptionFuture;
use futures::{FutureExt, Stream, StreamExt};
use quorate_client::{
    Client, Error as ClientError, EventKind, OneshotWatch, PersistentWatch, Stat, State,
};
use quorate_proto::Extensions;
use tokio::sync::watch;

use super::watched_read::{changed, read_watched};
use crate::error::{Error, session_was_renewed};
use crate::internal::requests::{Found, Requests};

/// Returns a stream of the znode's current state and each change. It survives session expiry, and
/// ends after any other error.
pub(crate) fn watch_node(
    client: Client,
    path: String,
) -> impl Stream<Item = Result<Found, Error>> + Send + Unpin {
    Box::pin(try_stream! {
        let (mut follower, mut known, mut sent) = (Follower::new(client, path), None, None);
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
            let (mut connection, mut sent) = (client.watch_state(), None);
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

/// Reads a znode and waits for its changes. A server that sends values with its events gets a
/// persistent watch, so that a change needs no request.
struct Follower {
    client: Client,
    path: String,
    events: Option<PersistentWatch>,
    oneshot: Option<OneshotWatch>,
}

impl Follower {
    fn new(client: Client, path: String) -> Self {
        Follower {
            client,
            path,
            events: None,
            oneshot: None,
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
        let (client, path) = (&self.client, &self.path);
        if client.has_extension(Extensions::VALUES) {
            let watch = self.events.is_none().then(|| client.watch_for_values(path));
            let read = Requests::new(client).data_and_values(path);
            let (watch, found) = tokio::join!(biased; OptionFuture::from(watch), read);
            self.events = self.events.take().or(watch.and_then(Result::ok));
            // Only a one-shot watch reports the creation of a znode that the client may not read.
            if self.events.is_some()
                && let Some(found) = found?
            {
                self.oneshot = None;
                return Ok(Some(found));
            }
        }
        self.events = None;
        let (found, watch) = read_watched(client, path).await?;
        self.oneshot = Some(watch);
        Ok(found)
    }

    /// Waits until the znode may have changed, and returns its value if the server has sent that.
    /// After a cancellation, the caller must read again.
    async fn changed(&mut self) -> Result<Option<(Bytes, Stat)>, ClientError> {
        if let Some(watch) = self.oneshot.take() {
            return changed(&self.client, watch).await.map(|()| None);
        }
        let mut last = None;
        while let Some(events) = &mut self.events {
            // An event precedes every reply that reflects it, so only the last is certain to be no
            // older than the previous read.
            let next = match last {
                None => Some(events.next().await),
                Some(_) => events.next().now_or_never(),
            };
            match next {
                Some(Some(Ok(event))) if event.kind == EventKind::ChildrenChanged => {}
                Some(Some(Ok(event))) => last = Some(event),
                // The next read reports the cause, if it persists.
                Some(_) => self.events = None,
                None => {
                    let last = last.filter(|event| event.kind == EventKind::DataChanged);
                    return Ok(last.and_then(|event| events.value_at(event.zxid?)));
                }
            }
        }
        Ok(None)
    }
}
