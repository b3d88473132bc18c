//! The receiving end of a followed configuration value.

use std::ops::{Deref, DerefMut};

use quorate_client::State;
use tokio::sync::watch;

use crate::internal::reads::watched_read::is_unbroken;

/// A continuously updated configuration value, returned by [`Config::follow`](crate::Config::follow).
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
    pub(crate) value: watch::Receiver<T>,
    /// The connection on which the value was read; `None` if decoding failed.
    pub(crate) as_of: watch::Receiver<Option<watch::Receiver<State>>>,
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
