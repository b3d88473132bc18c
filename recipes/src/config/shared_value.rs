//! Shared values (spec: recipes, section 3.12).

use quorate_client::{Acl, Client};

use super::value::{Config, Versioned};
use crate::error::Error;
use crate::fencing::ToFence;
use crate::internal::runtime::backoff::Backoff;
use crate::payload::Payload;

/// A versioned value with compare-and-set, like Curator's `SharedValue`. Unlike a [`Config`], it
/// always has a value.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// use quorate_recipes::SharedValue;
///
/// let colour = SharedValue::new(&client, "/values/colour", "red".to_owned());
/// let red = colour.get().await?;
/// assert!(colour.compare_and_set(&red, &"blue".to_owned()).await?);
/// assert!(!colour.compare_and_set(&red, &"green".to_owned()).await?);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a shared value does nothing until it is used"]
#[doc(alias = "VersionedValue")]
pub struct SharedValue<T> {
    config: Config<T>,
    seed: T,
}

impl<T: Payload + Clone> SharedValue<T> {
    /// Creates a handle to the value in the znode at `path`, which is created with `seed` if it is
    /// missing.
    pub fn new(client: &Client, path: impl Into<String>, seed: T) -> Self {
        SharedValue {
            config: Config::new(client, path),
            seed,
        }
    }

    /// Sets the ACL of the znodes that are created; see [`Config::acl`].
    pub fn acl(mut self, acl: impl Into<Vec<Acl<'static>>>) -> Self {
        self.config = self.config.acl(acl);
        self
    }

    /// Returns a handle whose writes succeed only while `guard` is held; see [`Config::fenced_by`].
    /// That includes the write with which [`get`](Self::get) creates a missing value.
    pub fn fenced_by(&self, guard: &impl ToFence) -> Self {
        SharedValue {
            config: self.config.fenced_by(guard),
            seed: self.seed.clone(),
        }
    }

    /// Returns the underlying [`Config`], for instance to watch the value.
    pub fn config(&self) -> &Config<T> {
        &self.config
    }

    /// Returns the value and its version.
    ///
    /// # Errors
    ///
    /// Same as [`Config::get`].
    pub async fn get(&self) -> Result<Versioned<T>, Error> {
        let mut backoff = Backoff::default();
        loop {
            if let Some(value) = self.config.get().await? {
                return Ok(value);
            }
            self.config.compare_and_set(None, &self.seed).await?;
            backoff.wait().await;
        }
    }

    /// Writes `value` if `read` is still the current value, and returns whether it did. The result
    /// is accurate even across a connection loss. Like [`Config::update`], it keeps the fields that
    /// `T` does not know.
    ///
    /// A value that was deleted and re-created counts as changed, even if its version is the same;
    /// see [`Config::exchange`] for the one exception.
    ///
    /// # Errors
    ///
    /// Same as [`Config::update`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn compare_and_set(&self, read: &Versioned<T>, value: &T) -> Result<bool, Error> {
        self.config.exchange(read, value).await
    }
}
