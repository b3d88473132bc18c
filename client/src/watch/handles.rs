//! The watches that applications hold: a future for one event, and a stream of events.

use std::fmt;
use std::pin::Pin;
#[cfg(test)]
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;

use crate::error::Error;
use crate::watch::event::WatchedEvent;
#[cfg(test)]
use crate::watch::mailbox::Mailbox;
use crate::watch::mailbox::Subscription;

/// A future for the next event on a znode, returned by
/// [`get_data_watched`](crate::Client::get_data_watched) and similar methods.
///
/// It resolves to the event, or to the error that ended the session. It survives reconnects: the
/// watch is restored, and a change in the meantime fires it.
///
/// Servers withhold the events of a znode that the session may not read. The watch then resolves to
/// [`EventKind::Missed`](crate::EventKind::Missed). Quorate servers report this
/// immediately, unless the recovery of lost replies is disabled. Otherwise the client detects the
/// change once the znode is readable again or deleted: it checks 256 watched znodes at least every
/// 10 seconds.
///
/// # Cancel safety
///
/// This future is cancel safe when polled by mutable reference: no event is lost. Dropping it
/// removes the watch.
///
/// # Examples
///
/// ```no_run
/// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// loop {
///     let (data, _, changed) = client.get_data_watched("/config").await?;
///     println!("{data:?}");
///     changed.await?;
/// }
/// # }
/// ```
#[doc(alias = "Watcher")]
#[must_use = "dropping a watch removes it"]
pub struct OneshotWatch(Subscription);

impl OneshotWatch {
    pub(crate) fn new(subscription: Subscription) -> Self {
        OneshotWatch(subscription)
    }

    /// Returns the path of the watched znode.
    pub fn path(&self) -> &str {
        self.0.path()
    }

    #[cfg(test)]
    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        self.0.mailbox()
    }
}

impl Future for OneshotWatch {
    type Output = Result<WatchedEvent, Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.mailbox().poll(cx).map(|event| {
            self.0.mailbox().finish();
            event.unwrap_or(Err(Error::Closed))
        })
    }
}

impl fmt::Debug for OneshotWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OneshotWatch").field(&self.path()).finish()
    }
}

/// A stream of the events on a znode or a subtree, returned by [`watch`](crate::Client::watch) and
/// [`watch_recursive`](crate::Client::watch_recursive).
///
/// It yields every change exactly once and in order. Quorate servers replay the events that occur
/// while the client is disconnected; with other servers, the stream yields
/// [`EventKind::Missed`](crate::EventKind::Missed) instead. After a session expiry, it continues in
/// the next session in the same way. If the client ends, the stream yields the error and ends.
///
/// An event is always queued on the stream before any reply that reflects its change.
///
/// # Cancel safety
///
/// Dropping the future returned by `next()` loses no event. Dropping the stream removes the watch.
///
/// # Examples
///
/// ```no_run
/// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use futures::StreamExt;
///
/// let mut changes = client.watch_recursive("/services").await?;
/// while let Some(event) = changes.next().await {
///     let event = event?;
///     println!("{:?} {}", event.kind, event.path);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping a watch removes it"]
pub struct PersistentWatch(Subscription);

impl PersistentWatch {
    pub(crate) fn new(subscription: Subscription) -> Self {
        PersistentWatch(subscription)
    }

    /// Returns the path of the watched znode.
    pub fn path(&self) -> &str {
        self.0.path()
    }
}

impl Stream for PersistentWatch {
    type Item = Result<WatchedEvent, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.mailbox().poll(cx)
    }
}

impl fmt::Debug for PersistentWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PersistentWatch")
            .field(&self.path())
            .finish()
    }
}
