//! The FIFO, priority and delay queues, and their producer methods.

use std::ops::Deref;
use std::time::{Duration, SystemTime};

use quorate_client::Client;

use super::items::Items;
use super::order::{DEFAULT_RANK, Order, due_after, milliseconds};
use crate::error::Error;
use crate::internal::runtime::env::now;
use crate::layout::Layout;
use crate::payload::Payload;

/// A distributed FIFO queue with at-least-once delivery.
///
/// Each item is enqueued exactly once, even across a connection loss. [Taking](Items::take) an item
/// claims it for one consumer, and [`done`](crate::Item::done) deletes it. If the consumer drops
/// the item, crashes or loses its session first, the item becomes available again. Only then is it
/// delivered more than once.
///
/// A single consumer receives items in order. Concurrent consumers do not wait for each other: each
/// claims one of the first items, in no particular order. Consumers that find the queue empty wait
/// in FIFO order, and a new item wakes only the first, so there is no herd effect.
///
/// An item that a consumer cannot decode, such as one from another version of the application, is
/// logged and left for other consumers. Use [`try_take_unreadable`](Items::try_take_unreadable) to
/// delete such items or move them to a dead-letter queue.
///
/// A released item keeps its position, so an item whose processing always fails would block the
/// rest. [Requeue](crate::Item::requeue) it, or [move](crate::Item::move_to) it to a dead-letter
/// queue. A [`DelayQueue`] can also [retry it later](crate::Item::requeue_after).
///
/// # Znodes and permissions
///
/// Besides the path, consumers use two of its siblings: `PATH-locks` for [claims](Queue::claims_at),
/// and `PATH-consumers` while they wait for an item. They need permission to read all three, and to
/// create and delete their children. If they may not create the siblings, create those in advance.
/// kazoo's layout keeps its claims below the path.
///
/// Those siblings must not be the paths of other queues, whose items would look like claims.
/// Consumers then fail with [`Error::ForeignChild`]: as soon as they find no other item, and
/// otherwise within eight calls. With one queue per key, give each key a level of its own, as in
/// `/queues/KEY/items`.
///
/// # Backlog
///
/// A consumer lists the items once and keeps their names in memory, so **reuse the handle** or its
/// clones. The cost of an item then grows with the number of consumers, but not with the backlog.
/// The listing takes 20 to 35 bytes per item, and must fit the client's
/// [reply limit](quorate_client::ClientBuilder::max_reply).
///
/// Where a new item can overtake others, as in a [`PriorityQueue`], a [`DelayQueue`] or kazoo's
/// layout, each consumer of a long queue also receives two events per item. ZooKeeper before 3.6
/// cannot send those, so its consumers list such a queue again after each new item.
///
/// # Compatibility
///
/// With the default [`Layout::Curator`], the queue interoperates with Curator's `DistributedQueue`
/// on the same path. Claims are stored below the lock path, which is the queue's path with `-locks`
/// appended unless set with [`claims_at`](Queue::claims_at). Curator consumers must be given that
/// path (`QueueBuilder.lockPath`); otherwise they ignore claims, and items are processed twice.
/// They do not watch claims, so they notice a released item only when another is put or completed.
///
/// Each payload of Curator's `putMulti` is delivered like an item of its own, and a lone consumer
/// receives them in order. A consumer splits such a batch into items, which costs a small multiple of
/// its size. If it may not create them, it logs the cause, and skips the batch for a minute.
///
/// With [`Layout::Kazoo`], the queue interoperates with kazoo's `LockingQueue`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// use quorate_recipes::Queue;
///
/// let queue: Queue<String> = Queue::new(&client, "/queues/mail");
/// queue.put_str("hello").await?;
///
/// let item = queue.take().await?;
/// assert_eq!(item.payload(), "hello");
/// item.done().await?;
/// assert!(queue.is_empty().await?);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a queue does nothing until it is used"]
#[doc(alias = "DistributedQueue")]
#[doc(alias = "LockingQueue")]
pub struct Queue<T> {
    items: Items<T>,
}

/// A [`Queue`] with priorities. The item with the lowest number is taken first, and items of equal
/// priority are taken in FIFO order.
///
/// It interoperates with Curator's `DistributedPriorityQueue` or, for priorities from 0 to 999,
/// with kazoo's `LockingQueue`.
#[derive(Debug)]
#[must_use = "a queue does nothing until it is used"]
#[doc(alias = "DistributedPriorityQueue")]
pub struct PriorityQueue<T> {
    items: Items<T>,
}

/// A [`Queue`] whose items become available at a given time.
///
/// It interoperates with Curator's `DistributedDelayQueue`. Due times are based on the local clocks
/// of producers and consumers.
#[derive(Debug)]
#[must_use = "a queue does nothing until it is used"]
#[doc(alias = "DistributedDelayQueue")]
pub struct DelayQueue<T> {
    items: Items<T>,
}

/// Defines the methods common to all queue types.
macro_rules! queue {
    ($queue:ident, $order:expr) => {
        impl<T: Payload> $queue<T> {
            /// Creates a queue on `path`. The znode is created on demand, and must have no children
            /// other than items.
            pub fn new(client: &Client, path: impl Into<String>) -> Self {
                $queue {
                    items: Items::new(client, path, $order),
                }
            }

            /// Sets the ACL of the znodes that are created; see [`Items::acl`].
            pub fn acl(mut self, acl: impl Into<Vec<crate::Acl<'static>>>) -> Self {
                self.items = self.items.acl(acl);
                self
            }

            /// Sets the data that identifies this consumer, such as its host name. It appears in
            /// [`waiters`](Items::waiters) and, followed by a space and a unique id, in
            /// [`claimed`](Items::claimed).
            pub fn data(mut self, data: impl Into<String>) -> Self {
                self.items.znodes.settings.data = data.into().into_bytes();
                self
            }

            /// Sets the path below which consumers claim items, which Curator calls the lock path.
            pub fn claims_at(mut self, path: impl Into<String>) -> Self {
                self.items.znodes.claims = Some(path.into());
                self
            }
        }

        impl<T> Clone for $queue<T> {
            fn clone(&self) -> Self {
                let items = self.items.clone();
                $queue { items }
            }
        }

        impl<T> Deref for $queue<T> {
            type Target = Items<T>;

            fn deref(&self) -> &Items<T> {
                &self.items
            }
        }
    };
}

queue!(Queue, Order::Arrival);
queue!(PriorityQueue, Order::Priority);
queue!(DelayQueue, Order::Delay);

impl<T: Payload> Queue<T> {
    /// Sets the znode layout, to interoperate with Curator or kazoo.
    pub fn layout(mut self, layout: Layout) -> Self {
        self.items.znodes.settings.share(layout);
        self
    }

    /// Appends an item, exactly once.
    ///
    /// # Errors
    ///
    /// [`Error::Payload`] if the payload cannot be encoded. [`Error::Client`] if the session ends
    /// or a server rejects the request. A failed call may have enqueued the item only if
    /// [`Error::outcome`] is unknown.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn put(&self, payload: &T) -> Result<(), Error> {
        self.items.put(DEFAULT_RANK, payload).await
    }
}

impl Queue<String> {
    /// Like [`put`](Self::put), but for a string slice.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub async fn put_str(&self, payload: &str) -> Result<(), Error> {
        self.items.put(DEFAULT_RANK, payload).await
    }
}

impl<T: Payload> PriorityQueue<T> {
    /// Sets the znode layout, to interoperate with Curator or kazoo.
    pub fn layout(mut self, layout: Layout) -> Self {
        self.items.znodes.settings.share(layout);
        self
    }

    /// Enqueues an item, exactly once, behind all items with the same or a lower priority number.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use quorate_recipes::PriorityQueue;
    ///
    /// let tickets = PriorityQueue::<u32>::new(&client, "/queues/tickets");
    /// tickets.put(&17, 5).await?;
    /// tickets.put(&18, 1).await?;
    /// assert_eq!(*tickets.take().await?.payload(), 18);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`Queue::put`], and [`Error::Overflow`] if the layout is kazoo's and the priority is
    /// outside 0 to 999.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn put(&self, payload: &T, priority: i32) -> Result<(), Error> {
        if self.items.znodes.settings.layout == Layout::Kazoo && !(0..=999).contains(&priority) {
            let path = self.items.path().to_owned();
            let value = 0;
            let delta = priority.into();
            return Err(Error::Overflow { path, value, delta });
        }
        self.items.put(priority.into(), payload).await
    }
}

impl<T: Payload> DelayQueue<T> {
    /// Enqueues an item that becomes available at `due`, exactly once.
    ///
    /// # Errors
    ///
    /// Same as [`Queue::put`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn put_at(&self, payload: &T, due: SystemTime) -> Result<(), Error> {
        self.items.put(milliseconds(due), payload).await
    }

    /// Enqueues an item that becomes available after `delay`, exactly once.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use std::time::Duration;
    ///
    /// use quorate_recipes::DelayQueue;
    ///
    /// let reminders = DelayQueue::<u32>::new(&client, "/queues/reminders");
    /// reminders.put_after(&17, Duration::from_secs(3600)).await?;
    /// reminders.put_after(&18, Duration::from_millis(10)).await?;
    /// let due = reminders.take().await?;
    /// assert_eq!(*due.payload(), 18);
    /// assert!(reminders.try_take().await?.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`Queue::put`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn put_after(&self, payload: &T, delay: Duration) -> Result<(), Error> {
        let due = due_after(now(self.items.client()), delay);
        self.items.put(due, payload).await
    }
}
