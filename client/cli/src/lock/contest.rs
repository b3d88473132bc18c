//! Acquires a lock, a permit or leadership within a time limit.

use std::future::pending;
use std::ops::Deref;
use std::time::Duration;

use futures::future::try_join;
use quorate_client::{Client, path};
use quorate_proto::SessionId;
use quorate_proto::recipes::names;
use quorate_recipes::{
    Election, Error, Guard, Layout, Leadership, Lock, RwLock, Semaphore, WriteGuard,
};
use tokio::time::{sleep, timeout};

use super::args::{LockArgs, RESPONSE_TIME, Resource};
use super::enclosing::{self, is_reader};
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

/// A holder in another session.
struct Rival {
    name: String,
    /// Whether the resource is certainly unavailable to this client.
    excludes: bool,
}

impl Contest<'_> {
    /// Acquires the resource, unless other clients hold it after `limit`.
    ///
    /// The timeouts of the recipes would give slow servers less than [`RESPONSE_TIME`].
    pub(super) async fn enter(&self, limit: Option<Duration>) -> Result<Attempt, Failure> {
        // Like `Lock::try_acquire`, stay out of an occupied queue, or retries could keep it occupied.
        if limit == Some(Duration::ZERO) {
            let rival = timeout(RESPONSE_TIME, self.rival()).await;
            if let Some(rival) = rival.map_err(|_| self.unreachable())?
                && rival.excludes
            {
                return Ok(Attempt::HeldBy(rival.name));
            }
        }
        let expired = async {
            match limit {
                Some(limit) => sleep(limit).await,
                None => pending().await,
            }
            self.await_exclusion().await
        };
        tokio::select! {
            biased;
            held = self.acquire_or_explain() => held.map(Attempt::Won),
            holder = expired => holder.map(Attempt::HeldBy).ok_or_else(|| self.unreachable()),
            never = self.explain_wait() => never,
        }
    }

    async fn acquire_or_explain(&self) -> Result<Held, Failure> {
        use quorate_client::Error::{HiddenAcl, NoAuth};

        let Contest { client, args, .. } = *self;
        if matches!(self.resource, Resource::Permit(_)) && args.layout() == Layout::Curator {
            check_semaphore_path(client, args).await?;
        }
        let enclosing = enclosing::holders_in(client, &self.holders_directory()).await;
        // With `--try`, nothing waits, and the usual exit code applies.
        let is_nested = !enclosing.is_empty() && args.time_limit() != Some(Duration::ZERO);
        let acquired = match self.resource {
            _ if !is_nested => self.acquire().await,
            Resource::Permit(permits) if enclosing.len() < permits => self.acquire().await,
            // A writer that is ahead of this reader waits for the enclosing one.
            Resource::Read if enclosing.iter().all(|name| is_reader(name)) => {
                match self.rw_lock().try_read().await {
                    Err(Error::Busy { .. }) => {
                        return Err(self.deadlock(", and a writer waits for that"));
                    }
                    acquired => acquired.map(Held::Guard),
                }
            }
            _ => return Err(self.deadlock("")),
        };
        match acquired {
            Ok(held) => Ok(held),
            Err(Error::ForeignChild { path: child, .. }) => {
                Err(explain_foreign_child(client, args, self.resource.kind(), &child).await)
            }
            // The client's own texts name remedies for programmers.
            Err(Error::Client(source @ (HiddenAcl { .. } | NoAuth { .. }))) => {
                let command = "lock";
                Err(Failure::Operation { command, source })
            }
            Err(error) => Err(Failure::Refused(error.to_string())),
        }
    }

    async fn acquire(&self) -> Result<Held, Error> {
        let Contest { client, args, .. } = *self;
        let (path, name, layout) = (&args.path, args.holder(), args.layout());
        Ok(match self.resource {
            Resource::Lock => {
                let lock = Lock::new(client, path).data(name).layout(layout);
                Held::Guard(lock.acquire().await?)
            }
            Resource::Leadership => Held::Leadership(self.election().campaign().await?),
            Resource::Read => Held::Guard(self.rw_lock().read().await?),
            Resource::Write => Held::Write(self.rw_lock().write().await?),
            Resource::Permit(permits) => {
                let semaphore = Semaphore::new(client, path, permits);
                Held::Guard(semaphore.data(name).layout(layout).acquire().await?)
            }
        })
    }

    fn rw_lock(&self) -> RwLock {
        let lock = RwLock::new(self.client, &self.args.path);
        lock.data(self.args.holder()).layout(self.args.layout())
    }

    /// Returns the parent of the holders' znodes.
    fn holders_directory(&self) -> String {
        match (self.resource, self.args.layout()) {
            (Resource::Permit(_), Layout::Curator) => path::join(&self.args.path, names::LEASES),
            _ => self.args.path.clone(),
        }
    }

    fn deadlock(&self, obstacle: &str) -> Failure {
        Failure::Refused(format!(
            "cannot acquire {}: an enclosing command holds it until this one has exited{obstacle}",
            self.args.path
        ))
    }

    fn election(&self) -> Election {
        let election = Election::new(self.client, &self.args.path);
        election.data(self.args.holder()).layout(self.args.layout())
    }

    /// Waits until other clients are known to exclude this one, for at most [`RESPONSE_TIME`].
    /// Returns the name of a holder.
    async fn await_exclusion(&self) -> Option<String> {
        const PAUSE: Duration = Duration::from_millis(100);
        let mut last = None;
        let poll = async {
            loop {
                last = self.rival().await;
                if last.as_ref().is_some_and(|rival| rival.excludes) {
                    return;
                }
                sleep(PAUSE).await;
            }
        };
        // Free permits do not help while an earlier request waits for more of them.
        let _ = timeout(RESPONSE_TIME, poll).await;
        last.map(|rival| rival.name)
    }

    /// Reports a holder if the wait takes long. Never returns.
    async fn explain_wait<T>(&self) -> T {
        loop {
            sleep(SOON).await;
            if let Some(Rival { name, .. }) = self.rival().await {
                let path = &self.args.path;
                note_in_background(format!("waiting for {path}, held by {name}")).await;
                return pending().await;
            }
        }
    }

    /// Returns the first holder, if that is another session. It reads none of the waiters, and
    /// leaves errors for [`acquire`](Self::acquire) to report.
    async fn rival(&self) -> Option<Rival> {
        let leader = async |election: Election| {
            let leader = election.leader().await.ok()??;
            Some((leader.session, leader.data, true))
        };
        let (session, data, excludes) = match self.resource {
            // This election has the same znodes as the lock.
            Resource::Lock => leader(self.election().like_selector()).await?,
            Resource::Leadership => leader(self.election()).await?,
            _ => {
                let (first, excludes) = self.first_of_shared_resource().await?;
                let (data, stat) = self.client.get_data(&first).await.ok()?;
                (SessionId(stat.ephemeral_owner), data, excludes)
            }
        };
        let name = match String::from_utf8_lossy(&data) {
            name if name.is_empty() => format!("session {session}"),
            name => name.escape_debug().collect(),
        };
        let own = self.client.session().map(|session| session.id());
        (Some(session) != own).then_some(Rival { name, excludes })
    }

    /// Returns the path of a holder of the read/write lock or the semaphore, and whether the listing
    /// leaves no room for this client.
    async fn first_of_shared_resource(&self) -> Option<(String, bool)> {
        let is_kazoo = self.args.layout() == Layout::Kazoo;
        let parent = self.holders_directory();
        let listing = try_join(self.client.sync(&parent), self.client.get_children(&parent));
        let ((), mut children) = listing.await.ok()?;
        let (reader, writer) = if is_kazoo {
            (names::KAZOO_READER, names::KAZOO_LOCK)
        } else {
            (names::READER, names::WRITER)
        };
        children.retain(|name| match self.resource {
            Resource::Permit(_) => {
                !is_kazoo || names::sequence(name).is_none() && names::is_kazoo(name)
            }
            _ => name.contains(reader) || name.contains(writer),
        });
        let excludes = match self.resource {
            Resource::Permit(permits) => children.len() >= permits,
            Resource::Read => children.iter().any(|name| name.contains(writer)),
            _ => true,
        };
        let first = children.iter().min_by_key(|name| names::sequence(name))?;
        Some((path::join(&parent, first), excludes))
    }

    fn unreachable(&self) -> Failure {
        let path = &self.args.path;
        Failure::Unreachable(format!("cannot acquire {path}: the servers do not respond"))
    }
}
