//! Acquires a lock, a permit or leadership within a time limit.

use std::future::pending;
use std::ops::Deref;
use std::time::Duration;

use quorate_client::{Client, path};
use quorate_proto::SessionId;
use quorate_proto::recipes::names;
use quorate_recipes::{
    Election, Error, Guard, Layout, Leadership, Lock, RwLock, Semaphore, WriteGuard,
};
use tokio::time::{Instant, sleep, timeout};

use super::args::{LockArgs, RESPONSE_TIME, Resource};
use super::occupant::{check_semaphore_path, explain_foreign_child};
use crate::output::console::note_in_background;
use crate::output::result::Failure;

/// The current holder is reported after waiting this long.
const SOON: Duration = Duration::from_secs(1);

/// The result of a contest.
pub(super) enum Attempt {
    Won(Held),
    /// The time limit has expired. Contains the name of a holder.
    HeldBy(String),
}

/// The acquired resource.
pub(super) enum Held {
    Guard(Guard),
    Write(WriteGuard),
    Leadership(Leadership),
}

impl Deref for Held {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        match self {
            Held::Guard(guard) => guard,
            Held::Write(guard) => guard,
            Held::Leadership(leadership) => leadership,
        }
    }
}

impl Held {
    pub(super) async fn release(self) -> Result<(), Error> {
        match self {
            Held::Guard(guard) => guard.release().await,
            Held::Write(guard) => guard.release().await,
            Held::Leadership(leadership) => leadership.release().await,
        }
    }
}

/// The resource to compete for.
pub(super) struct Contest<'a> {
    pub(super) client: &'a Client,
    pub(super) args: &'a LockArgs,
    pub(super) resource: Resource,
}

impl Contest<'_> {
    /// Acquires the resource, unless other clients hold it after `limit`.
    pub(super) async fn enter(&self, limit: Option<Duration>) -> Result<Attempt, Failure> {
        let limit = limit.unwrap_or(Duration::MAX);
        let started = Instant::now();
        if matches!(self.resource, Resource::Permit(_)) && self.args.layout() == Layout::Curator {
            let check = check_semaphore_path(self.client, self.args);
            let check = timeout(limit.max(RESPONSE_TIME), check);
            check.await.map_err(|_| self.unreachable())??;
        }
        let acquired = tokio::select! {
            biased;
            acquired = self.acquire_patiently(limit.saturating_sub(started.elapsed())) => acquired,
            never = self.explain_wait() => never,
        };
        match acquired {
            Ok(held) => Ok(Attempt::Won(held)),
            Err(error) if is_held_by_others(&error) => {
                let holder = timeout(RESPONSE_TIME, self.holder()).await;
                let holder = holder.map_err(|_| self.unreachable())?;
                Ok(Attempt::HeldBy(holder.unwrap_or("another client".into())))
            }
            Err(Error::TimedOut { .. }) => Err(self.unreachable()),
            Err(Error::ForeignChild { path: child, .. }) => {
                let requested = self.resource.kind();
                Err(explain_foreign_child(self.client, self.args, requested, &child).await)
            }
            // The client's own text names remedies for programmers.
            Err(Error::Client(source @ quorate_client::Error::HiddenAcl { .. })) => {
                let command = "lock";
                Err(Failure::Operation { command, source })
            }
            Err(error) => Err(Failure::Refused(error.to_string())),
        }
    }

    /// Waits for other clients for `limit`, and for the servers for [`RESPONSE_TIME`] more.
    async fn acquire_patiently(&self, limit: Duration) -> Result<Held, Error> {
        let started = Instant::now();
        match self.acquire(limit).await {
            Err(error @ Error::TimedOut { .. }) if !is_held_by_others(&error) => {
                let overtime = started.elapsed().saturating_sub(limit);
                self.acquire(RESPONSE_TIME.saturating_sub(overtime)).await
            }
            acquired => acquired,
        }
    }

    async fn acquire(&self, limit: Duration) -> Result<Held, Error> {
        let Contest { client, args, .. } = *self;
        let (path, name, layout) = (&args.path, args.holder(), args.layout());
        let rw_lock = || RwLock::new(client, path).data(name).layout(layout);
        Ok(match self.resource {
            Resource::Lock => {
                let lock = Lock::new(client, path).data(name).layout(layout);
                Held::Guard(lock.acquire_timeout(limit).await?)
            }
            Resource::Leadership => {
                Held::Leadership(self.election().campaign_timeout(limit).await?)
            }
            Resource::Read => Held::Guard(rw_lock().read_timeout(limit).await?),
            Resource::Write => Held::Write(rw_lock().write_timeout(limit).await?),
            Resource::Permit(permits) => {
                let semaphore = Semaphore::new(client, path, permits);
                let semaphore = semaphore.data(name).layout(layout);
                Held::Guard(semaphore.acquire_timeout(limit).await?)
            }
        })
    }

    fn election(&self) -> Election {
        let election = Election::new(self.client, &self.args.path);
        election.data(self.args.holder()).layout(self.args.layout())
    }

    /// Returns the name of a holder in another session, without reading the waiters. Errors are
    /// left for [`acquire`](Self::acquire) to report.
    async fn holder(&self) -> Option<String> {
        let leader = async |election: Election| {
            let leader = election.leader().await.ok()??;
            Some((leader.session, leader.data.to_vec()))
        };
        let path = &self.args.path;
        let (session, data) = match (self.resource, self.args.layout()) {
            // This election has the same znodes as the lock.
            (Resource::Lock, _) => leader(self.election().like_selector()).await?,
            (Resource::Leadership, _) => leader(self.election()).await?,
            (Resource::Permit(_), Layout::Curator) => {
                self.first_child(&path::join(path, names::LEASES)).await?
            }
            _ => self.first_child(path).await?,
        };
        let own = self.client.session().map(|session| session.id());
        (Some(session) != own).then(|| match String::from_utf8_lossy(&data) {
            name if name.is_empty() => format!("session {session}"),
            name => name.escape_debug().collect(),
        })
    }

    /// Returns the owner and the data of the child with the lowest sequence number, or of any child
    /// if they have none.
    async fn first_child(&self, parent: &str) -> Option<(SessionId, Vec<u8>)> {
        let children = self.client.get_children(parent).await.ok()?;
        let rank = |name: &&String| names::sequence(name).unwrap_or(i32::MAX);
        let first = path::join(parent, children.iter().min_by_key(rank)?);
        let (data, stat) = self.client.get_data(&first).await.ok()?;
        Some((SessionId(stat.ephemeral_owner), data.into()))
    }

    /// Reports a holder if the wait takes long. Never returns.
    async fn explain_wait<T>(&self) -> T {
        loop {
            sleep(SOON).await;
            if let Some(holder) = self.holder().await {
                let path = &self.args.path;
                note_in_background(format!("waiting for {path}, held by {holder}")).await;
                return pending().await;
            }
        }
    }

    fn unreachable(&self) -> Failure {
        let path = &self.args.path;
        Failure::Unreachable(format!("cannot acquire {path}: the servers do not respond"))
    }
}

fn is_held_by_others(error: &Error) -> bool {
    matches!(
        error,
        Error::TimedOut {
            busy: true,
            connected: true,
            ..
        }
    )
}
