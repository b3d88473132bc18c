//! The recipes that have a wait queue, behind one interface.

use std::any::Any;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_recipes::{
    Client, Election, Error, Guard, Lock, MultiLock, ReentrantLock, RwLock, Semaphore,
};

const PATH: &str = "/resource";
/// The second lock of the multi-lock.
const SECOND: &str = "/second";

/// A recipe, and the way in which it is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// A lock.
    Lock,
    /// A reentrant lock, with a new owner for each call.
    ReentrantLock,
    /// A read/write lock that has only writers.
    Writers,
    /// A read/write lock with 80 % readers.
    MostlyReaders,
    /// An election.
    Election,
    /// A semaphore with this number of permits.
    Semaphore(usize),
    /// A multi-lock of two locks.
    MultiLock,
}

/// An acquired resource, released when dropped.
pub struct Grant {
    pub(super) is_reader: bool,
    /// The zxid that created the holder's znode.
    pub(super) token: i64,
    _held: Box<dyn Any + Send>,
}

impl Grant {
    fn new<T: Send + 'static>(held: T, guard: fn(&T) -> &Guard) -> Self {
        Grant {
            is_reader: false,
            token: guard(&held).fencing_token().get(),
            _held: Box::new(held),
        }
    }
}

impl Resource {
    /// The resources of the sweep. The queue limits the grants of the larger semaphore, and the
    /// permit those of the smaller one.
    pub const ALL: [Resource; 8] = [
        Resource::Lock,
        Resource::ReentrantLock,
        Resource::Writers,
        Resource::MostlyReaders,
        Resource::Election,
        Resource::Semaphore(1),
        Resource::Semaphore(10),
        Resource::MultiLock,
    ];

    /// Returns how many callers other than readers may hold the resource concurrently.
    pub fn permits(self) -> usize {
        match self {
            Resource::Semaphore(permits) => permits,
            _ => 1,
        }
    }

    /// Acquires the resource with a timeout.
    pub fn acquire(self, client: &Client, time: Duration) -> BoxFuture<'_, Result<Grant, Error>> {
        Box::pin(async move {
            let is_reader = self == Resource::MostlyReaders && fastrand::u32(..5) > 0;
            let lock = Lock::new(client, PATH);
            let shared = RwLock::new(client, PATH);
            let grant = match self {
                Resource::Lock => Grant::new(lock.acquire_timeout(time).await?, |it| it),
                Resource::ReentrantLock => {
                    let lock = ReentrantLock::new(lock);
                    Grant::new(lock.acquire_timeout("me", time).await?, |it| it)
                }
                Resource::MostlyReaders if is_reader => {
                    Grant::new(shared.read_timeout(time).await?, |it| it)
                }
                Resource::Writers | Resource::MostlyReaders => {
                    Grant::new(shared.write_timeout(time).await?, |it| it)
                }
                Resource::Election => {
                    let election = Election::new(client, PATH);
                    Grant::new(election.campaign_timeout(time).await?, |it| it)
                }
                Resource::Semaphore(permits) => {
                    let semaphore = Semaphore::new(client, PATH, permits);
                    Grant::new(semaphore.acquire_timeout(time).await?, |it| it)
                }
                Resource::MultiLock => {
                    let both = MultiLock::new([lock, Lock::new(client, SECOND)]);
                    Grant::new(both.acquire_timeout(time).await?, |it| &it.guards()[0])
                }
            };
            Ok(Grant { is_reader, ..grant })
        })
    }

    /// Returns the znodes below which the recipe creates its own, parents first.
    pub fn parents(self) -> &'static [&'static str] {
        match self {
            Resource::Semaphore(_) => &[PATH, "/resource/locks", "/resource/leases"],
            Resource::MultiLock => &[PATH, SECOND],
            _ => &[PATH],
        }
    }
}
