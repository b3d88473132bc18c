//! Unique ids (spec: recipes, section 3.12).

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::counter::Counter;
use crate::error::Error;

/// Generates ids that are unique among all processes that use the same path.
///
/// Ids are reserved from a [`Counter`] in blocks, so most calls send no request. The unused part of
/// a block is lost when its process exits.
///
/// Curator applications that share the counter must use the `postValue()` of their
/// `CachedAtomicLong`, because `preValue()` can be the last id of the previous block.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// use quorate_recipes::{Counter, IdGenerator};
///
/// let counter = Counter::new(&client, "/ids/orders");
/// let here = IdGenerator::new(counter.clone(), 100);
/// let elsewhere = IdGenerator::new(counter, 100);
/// assert_eq!(here.next().await?, 1);
/// assert_eq!(elsewhere.next().await?, 101);
/// assert_eq!(here.next().await?, 2);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a generator does nothing until it is used"]
#[doc(alias = "CachedAtomicLong")]
pub struct IdGenerator {
    counter: Counter,
    block: i64,
    /// The last number used, and the last number of the block.
    block_left: Arc<Mutex<(i64, i64)>>,
}

impl IdGenerator {
    /// Creates a generator that reserves blocks of `block` numbers from `counter`.
    pub fn new(counter: Counter, block: u32) -> Self {
        IdGenerator {
            counter,
            block: i64::from(block.max(1)),
            block_left: Arc::default(),
        }
    }

    /// Returns the next unique id.
    ///
    /// # Errors
    ///
    /// Same as [`Counter::add`]. An error may skip ids, but never duplicates one.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&self) -> Result<i64, Error> {
        let mut left = self.block_left.lock().await;
        if left.0 == left.1 {
            let last = self.counter.add(self.block).await?;
            *left = (last - self.block, last);
        }
        left.0 += 1;
        Ok(left.0)
    }
}
