//! A cached tree of configuration values (spec: recipes, section 3.15).

use std::collections::BTreeMap;
use std::future::ready;
use std::marker::PhantomData;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use quorate_client::{Client, path};
use tracing::warn;

use crate::cache::{Cache, CacheEvent};
use crate::error::{Error, KEEPER};
use crate::internal::paths::join;
use crate::payload::{Payload, decode};

/// A locally cached tree of configuration values, one per znode.
///
/// Values become visible in commit order, and those of one transaction together; see
/// [`Cache`](Cache#consistency). A value that cannot be decoded is logged, and its key keeps the
/// last good value. Clones share one cache.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// use quorate_recipes::{Config, ConfigTree};
///
/// Config::new(&client, "/config/database/port").set(&5432_u16).await?;
///
/// let tree: ConfigTree<u16> = ConfigTree::new(&client, "/config").await?;
/// assert_eq!(tree.get("database/port")?, Some(5432));
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the cache stops when it is dropped"]
#[doc(alias = "ConfigCache")]
pub struct ConfigTree<T> {
    cache: Cache,
    value: PhantomData<fn() -> T>,
}

impl<T: Payload> ConfigTree<T> {
    /// Loads the values below `path`, and keeps them up to date.
    ///
    /// # Errors
    ///
    /// Same as [`Cache::new`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn new(client: &Client, path: impl Into<String>) -> Result<Self, Error> {
        let is_valid = |path: &str, data: &Bytes| {
            let decoded = (!data.is_empty()).then(|| decode::<T>(path, data));
            let Some(Err(error)) = decoded else {
                return true;
            };
            warn!(%error, "cannot decode the config value; keeping the previous one");
            false
        };
        Ok(ConfigTree {
            cache: Cache::validated(client, path.into(), is_valid).await?,
            value: PhantomData,
        })
    }

    /// Returns whether the values are receiving updates, as for [`Cache::is_current`], and the
    /// latest data of every key can be decoded.
    pub fn is_current(&self) -> bool {
        self.cache.is_current()
    }

    /// Returns the value of a key such as `database/url`; `None` if the znode does not exist or is
    /// empty.
    ///
    /// # Errors
    ///
    /// [`Error::Payload`] if the data cannot be decoded and the key has no earlier value.
    /// [`NoAuth`](quorate_client::Error::NoAuth) if the client [may not read](Cache#permissions) the
    /// key or one of its ancestors.
    pub fn get(&self, key: &str) -> Result<Option<T>, Error> {
        let path = join(self.cache.path(), key);
        let found = self
            .cache
            .valid_data(&path)?
            .filter(|data| !data.is_empty());
        found.map(|data| decode(&path, &data)).transpose()
    }

    /// Returns all values by key, as of one point in time. Omits the keys for which
    /// [`get`](Self::get) fails.
    pub fn values(&self) -> BTreeMap<String, T> {
        let nodes = self.cache.all_valid_data().into_iter();
        let values = nodes.filter_map(|(path, data)| {
            let value = T::decode(&data).ok()?;
            (!data.is_empty()).then_some((key(&self.cache, &path)?, value))
        });
        values.collect()
    }

    /// Returns a stream of keys with their new values, or `None` for a deleted key, in the order of
    /// [`Cache::events`]. It starts with all current values. Undecodable data, or a key that becomes
    /// unreadable, yields an error, and the stream continues. The stream keeps the cache running.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use futures::StreamExt;
    /// use quorate_recipes::{Config, ConfigTree};
    ///
    /// let mut changes = ConfigTree::<u16>::new(&client, "/config").await?.changes();
    /// Config::new(&client, "/config/port").set(&5432_u16).await?;
    /// assert_eq!(changes.next().await.transpose()?, Some(("port".to_owned(), Some(5432))));
    /// # Ok(()) }
    /// ```
    pub fn changes(
        &self,
    ) -> impl Stream<Item = Result<(String, Option<T>), Error>> + Send + Unpin + use<T> {
        let cache = self.cache.clone();
        let events = cache.events();
        Box::pin(events.filter_map(move |event| ready(Self::change(&cache, event))))
    }

    fn change(
        cache: &Cache,
        event: Result<CacheEvent, Error>,
    ) -> Option<Result<(String, Option<T>), Error>> {
        match event {
            Ok(CacheEvent::Added { path, node } | CacheEvent::Changed { path, node }) => {
                let key = key(cache, &path)?;
                let value = (!node.data.is_empty()).then(|| decode(&path, &node.data));
                Some(value.transpose().map(|value| (key, value)))
            }
            Ok(CacheEvent::Removed { path }) => {
                let key = key(cache, &path)?;
                let readable = cache.valid_data(&path).map_err(Error::from);
                Some(readable.map(|_| (key, None)))
            }
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        }
    }
}

impl<T> Clone for ConfigTree<T> {
    fn clone(&self) -> Self {
        ConfigTree {
            cache: self.cache.clone(),
            value: PhantomData,
        }
    }
}

/// Returns the key of the znode at `path`, if it can hold a value.
fn key(cache: &Cache, path: &str) -> Option<String> {
    let key = path.strip_prefix(cache.path().trim_end_matches('/'))?;
    let key = key.strip_prefix('/')?;
    (path::name(path) != KEEPER).then(|| key.to_owned())
}
