//! Every way to request a lock, a permit or leadership, and the model of when a request may fail.

use std::cell::RefCell;
use std::time::Duration;

use quorate_proto::{SessionId, TxnEntry};
use quorate_recipes::{
    Client, Election, Error, Guard, Layout, Leadership, Lock, MultiGuard, MultiLock,
    ReentrantGuard, ReentrantLock, RwLock, Semaphore, SimpleLock, WriteGuard,
};
use quorate_simulation::world::{Host, broken};
use tokio::time::Instant;

use super::Round;
use super::calls::Period;
use super::setups::Place;

pub(super) const PATH: &str = "/held";
pub(super) const OTHER: &str = "/other";
/// Permits of the semaphore.
pub(super) const PERMITS: usize = 2;

/// The time after which a timeout no longer waits for the servers.
const RESPONSE_TIME: Duration = Duration::from_secs(1);

/// The recipe that grants the resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Lock,
    MultiLock,
    Reentrant,
    Simple,
    ReadWrite,
    Semaphore,
    Election,
}

/// How long a request waits for other clients.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wait {
    Forever,
    Never,
    For(Duration),
}

impl Wait {
    /// Chooses one, based on the seed.
    pub(super) fn any() -> Self {
        match fastrand::u32(..8) {
            0 => Wait::Never,
            1 => Wait::For(Duration::ZERO),
            2 => Wait::For(Duration::from_millis(fastrand::u64(1..2_000))),
            _ => Wait::Forever,
        }
    }
}

/// Calls the one of a recipe's three methods that matches `$wait`.
macro_rules! request {
    ($wait:expr, $recipe:expr) => {
        request!($wait, $recipe, acquire, try_acquire, acquire_timeout)
    };
    ($wait:expr, $recipe:expr, $forever:ident, $never:ident, $timeout:ident) => {
        match $wait {
            Wait::Forever => Some($recipe.$forever().await?),
            Wait::Never => unless_busy($recipe.$never().await)?,
            Wait::For(time) => Some($recipe.$timeout(time).await?),
        }
    };
}

/// Turns [`Error::Busy`] into `None`.
pub(crate) fn unless_busy<T>(acquired: Result<T, Error>) -> Result<Option<T>, Error> {
    match acquired {
        Err(Error::Busy { .. }) => Ok(None),
        acquired => acquired.map(Some),
    }
}

impl Kind {
    /// Requests the resource. A recipe that has no method for `wait` waits forever.
    pub(super) async fn request(
        self,
        place: &Place,
        layout: Layout,
        wait: Wait,
    ) -> Result<Option<Held>, Error> {
        let (client, path) = (&place.client, &place.path(PATH));
        let lock = Lock::new(client, path).layout(layout);
        let shared = RwLock::new(client, path).layout(layout);
        let semaphore = Semaphore::new(client, path, PERMITS).layout(layout);
        let election = Election::new(client, path).layout(layout);
        Ok(match self {
            Kind::Lock => request!(wait, lock).map(Held::One),
            Kind::MultiLock => {
                let other = Lock::new(client, place.path(OTHER)).layout(layout);
                let mut locks = [other, lock];
                fastrand::shuffle(&mut locks);
                request!(wait, MultiLock::new(locks)).map(Held::Several)
            }
            Kind::Reentrant => {
                let lock = ReentrantLock::new(lock);
                let first = match wait {
                    Wait::For(time) => lock.acquire_timeout("me", time).await?,
                    Wait::Forever | Wait::Never => lock.acquire("me").await?,
                };
                let second = lock.acquire("me").await?;
                Some(Held::Share(lock, first, second))
            }
            Kind::Simple => request!(wait, SimpleLock::new(client, path)).map(Held::One),
            Kind::ReadWrite if fastrand::bool() => {
                request!(wait, shared, read, try_read, read_timeout).map(Held::One)
            }
            Kind::ReadWrite => {
                request!(wait, shared, write, try_write, write_timeout).map(Held::Writing)
            }
            Kind::Semaphore if fastrand::bool() => request!(wait, semaphore).map(Held::One),
            Kind::Semaphore => Some(Held::Several(match wait {
                Wait::For(time) => semaphore.acquire_many_timeout(PERMITS, time).await?,
                Wait::Forever | Wait::Never => semaphore.acquire_many(PERMITS).await?,
            })),
            Kind::Election => Some(Held::Leading(match wait {
                Wait::For(time) => election.campaign_timeout(time).await?,
                Wait::Forever | Wait::Never => election.campaign().await?,
            })),
        })
    }
}

/// An acquired lock or permit.
pub(super) enum Held {
    One(Guard),
    Several(MultiGuard),
    Writing(WriteGuard),
    Share(ReentrantLock, ReentrantGuard, ReentrantGuard),
    Leading(Leadership),
}

impl Held {
    pub(super) fn guards(&self) -> Vec<&Guard> {
        match self {
            Held::One(guard) => vec![guard],
            Held::Several(guards) => guards.guards().iter().collect(),
            Held::Writing(guard) => vec![guard],
            Held::Share(_, guard, _) => vec![guard],
            Held::Leading(leadership) => vec![leadership],
        }
    }

    pub(super) async fn release(self) -> Result<(), Error> {
        match self {
            Held::One(guard) => guard.release().await,
            Held::Several(guards) => guards.release().await,
            Held::Writing(guard) => guard.release().await,
            Held::Share(_, one, other) => one.release().await.and(other.release().await),
            Held::Leading(leadership) => leadership.release().await,
        }
    }
}

/// The session of each committed transaction, which shows whether a request had rivals.
#[derive(Default)]
pub(super) struct Contention(RefCell<Vec<SessionId>>);

impl Contention {
    pub(super) fn committed(&self, entry: &TxnEntry<'_>) {
        self.0.borrow_mut().push(entry.header.session_id);
    }

    /// Runs a request, and returns `None` if it is denied or times out. That is a violation before
    /// its timeout, or if it had no rival and the servers were healthy.
    pub(super) async fn check<T>(
        &self,
        host: &Host,
        client: &Client,
        request: impl Future<Output = Result<Option<T>, Error>>,
    ) -> Round<Option<T>> {
        let is_calm = Period::begin(host, client).is_calm();
        if is_calm {
            // The create of a cancelled request may be in flight.
            client.sync("/").await?;
        }
        let was_free = host.truth(|tree| tree.ephemeral_count() == 0);
        let (started, earlier) = (Instant::now(), self.0.borrow().len());
        match request.await {
            Err(error @ Error::TimedOut { within, .. }) if started.elapsed() < within => {
                return Err(error.into());
            }
            Err(Error::TimedOut { connected, .. })
                if !connected || started.elapsed() >= RESPONSE_TIME =>
            {
                return Ok(None);
            }
            Ok(None) | Err(Error::TimedOut { .. }) => {}
            outcome => return Ok(outcome?),
        }
        let own = client.session().map(|session| session.id());
        let was_alone = self.0.borrow()[earlier..].iter().all(|id| Some(*id) == own);
        if is_calm && was_free && was_alone {
            broken::<()>("status", format!("{host:?} was denied a free resource"))?;
        }
        Ok(None)
    }
}
