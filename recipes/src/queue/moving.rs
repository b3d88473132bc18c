//! Moving a claimed item to the tail of a queue.

use quorate_client::{Error as ClientError, path};

use super::completion::Fate;
use super::framing::convert;
use super::item::{Item, Source};
use super::kinds::Queue;
use super::order::{DEFAULT_RANK, Order, milliseconds};
use crate::error::Error;
use crate::internal::runtime::env::now;

impl<T> Item<T> {
    /// Moves the item to the tail of its queue, so that the items behind it are delivered first.
    /// The move is atomic, and happens exactly once even across a connection loss.
    ///
    /// In a [`DelayQueue`](crate::DelayQueue), the item becomes due now. In a
    /// [`PriorityQueue`](crate::PriorityQueue), it keeps its priority and so stays ahead of less
    /// urgent items; use [`move_to`](Self::move_to) if it keeps failing. The new znode has the
    /// [ACL](Queue::acl) of the handle that took the item.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let queue = quorate_recipes::Queue::<String>::new(&client, "/queues/mail");
    /// queue.put_str("first").await?;
    /// queue.put_str("second").await?;
    /// queue.take().await?.requeue().await?;
    /// assert_eq!(queue.pop().await?, "second");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`done`](Self::done), and [`Error::Client`] if the item was already deleted or a
    /// server rejects the new znode. No error loses or duplicates the item.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the item is either moved or returned to its position.
    pub async fn requeue(self) -> Result<(), Error> {
        let Source {
            znodes, rank, data, ..
        } = &*self.source;
        let rank = match znodes.order {
            Order::Delay => milliseconds(now(&znodes.settings.client)).max(*rank),
            Order::Arrival | Order::Priority => *rank,
        };
        let fate = Fate::move_to(znodes, rank, vec![data.clone()]);
        self.end(fate).await
    }

    /// Moves the item to the tail of another queue of the same ensemble, such as a dead-letter
    /// queue. The move is atomic, and happens exactly once even across a connection loss.
    ///
    /// The payloads keep their encoding. The consumer's session writes them, with the path, layout
    /// and ACL of `queue`.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # async fn send(_: &str) -> std::io::Result<()> { Err(ErrorKind::InvalidData.into()) }
    /// use std::io::ErrorKind;
    ///
    /// use quorate_recipes::Queue;
    ///
    /// let mail: Queue<String> = Queue::new(&client, "/queues/mail");
    /// let failed: Queue<String> = Queue::new(&client, "/queues/failed");
    /// mail.put_str("undeliverable").await?;
    ///
    /// let item = mail.take().await?;
    /// match send(item.payload()).await {
    ///     Ok(()) => item.done().await?,
    ///     Err(error) if error.kind() == ErrorKind::TimedOut => item.requeue().await?,
    ///     Err(_) => item.move_to(&failed).await?,
    /// }
    /// assert_eq!(failed.pop().await?, "undeliverable");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`requeue`](Self::requeue).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the item is either moved or returned to its position.
    #[doc(alias = "dead_letter")]
    pub async fn move_to(self, queue: &Queue<T>) -> Result<(), Error> {
        path::validate(&queue.znodes.settings.path).map_err(ClientError::from)?;
        let Source { znodes, data, .. } = &*self.source;
        let contents = convert(data, znodes.settings.layout, queue.znodes.settings.layout);
        let fate = Fate::move_to(&queue.znodes, DEFAULT_RANK, contents);
        self.end(fate).await
    }
}
