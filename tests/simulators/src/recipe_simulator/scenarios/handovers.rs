//! Hand-overs in a long queue, among waiters that give up, contenders that create no markers,
//! downgrades, and operators who delete znodes or revoke the permission to create.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::simulation::World;
use quorate_proto::TxnEntry;
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Acl, Client, CreateMode, Error, Guard, Lock, Perms, RwLock, WriteGuard};
use quorate_server::tree::Node;
use quorate_simulation::Checked;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::world::{Host, broken};
use tokio::time::timeout;

use super::calls::maybe_cancel;
use super::grants::{Grants, WORK};
use super::short_timeouts::after_short_timeouts;
use super::{Fail, Main, Recipe, Round, Scenario, attempted, participants, rounds};

pub(super) const HAND_OVER: Recipe = Recipe {
    name: "hand-over",
    bypasses: &[],
    make: |_| HandOvers::of(false),
};
pub(super) const RW_HAND_OVER: Recipe = Recipe {
    name: "rw-hand-over",
    bypasses: &[],
    make: |_| HandOvers::of(true),
};

const PATH: &str = "/held";
const READER: &str = "__READ__";

struct HandOvers {
    is_read_write: bool,
    /// The longest pause between rounds, which determines the contention.
    pause: Millis,
    slots: usize,
    /// Whether a holder has ever revoked the permission to create.
    has_revoked: Cell<bool>,
    grants: Grants,
}

impl Scenario for HandOvers {
    fn slots(&self) -> usize {
        self.slots
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, self.pause, Self::round)
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        self.grants.committed(entry)
    }
}

/// Returns `true` once in `times`, and never after the faults have healed.
fn one_in(host: &Host, times: u32) -> bool {
    !host.is_over() && fastrand::u32(..times) == 0
}

/// Sets the permissions on the lock's path, if it exists.
async fn permit(client: &Client, perms: Perms) -> Round {
    attempted(client.set_acl(PATH, &[Acl::world(perms)], None).await)
}

/// Deletes a holder's znode as an operator would, and checks that the holder notices.
async fn evict(host: &Host, client: &Client, guard: &Guard) -> Checked {
    let node = guard.node();
    if client.delete(node, None).await.is_err() {
        return Ok(());
    }
    // Several short waits, because a paused process would use up a single long one.
    for _ in 0..10 {
        let limit = Duration::from_millis(host.world.session / 4);
        if timeout(limit, guard.lost()).await.is_ok() {
            return Ok(());
        }
    }
    broken(
        "loss",
        format!("{host:?} has not heard that {node} is gone"),
    )
}

impl HandOvers {
    fn of(is_read_write: bool) -> Rc<dyn Scenario> {
        Rc::new(HandOvers {
            is_read_write,
            pause: [100, 100, 2_000][fastrand::usize(..3)],
            slots: participants(3..=7),
            has_revoked: Cell::default(),
            grants: Grants::of(if is_read_write { usize::MAX } else { 1 }),
        })
    }

    async fn round(&self, host: &Host, client: &Client) -> Round {
        if host.truth(|tree| tree.get(WORK).is_none()) {
            host.prepare(client, WORK).await?;
        }
        let is_exclusive = !self.is_read_write || fastrand::bool();
        if one_in(host, 6) {
            return self.as_other_library(host, client, is_exclusive).await;
        }
        if !self.is_read_write {
            let lock = Lock::new(client, PATH);
            let timed = |time| lock.acquire_timeout(time);
            let acquire = || after_short_timeouts(host, timed, lock.acquire());
            self.use_guard(host, client, acquire, true).await
        } else if is_exclusive {
            self.write(host, client).await
        } else {
            let lock = RwLock::new(client, PATH);
            let timed = |time| lock.read_timeout(time);
            let read = || after_short_timeouts(host, timed, lock.read());
            self.use_guard(host, client, read, false).await
        }
    }

    /// Returns the result of `acquire`; `None` if the process gives up. Restores a revoked
    /// permission, and retries.
    async fn acquired<T>(
        &self,
        host: &Host,
        client: &Client,
        acquire: impl AsyncFn() -> Result<T, Error>,
    ) -> Round<Option<T>> {
        loop {
            match maybe_cancel(host, "acquire", acquire()).await {
                Some(Err(Error::Client(ClientError::NoAuth { .. }))) if self.has_revoked.get() => {
                    permit(client, Perms::ALL).await?;
                }
                acquired => return Ok(acquired.transpose()?),
            }
        }
    }

    async fn use_guard(
        &self,
        host: &Host,
        client: &Client,
        acquire: impl AsyncFn() -> Result<Guard, Error>,
        is_exclusive: bool,
    ) -> Round {
        let Some(guard) = self.acquired(host, client, acquire).await? else {
            return Ok(());
        };
        self.hold(host, client, &guard, is_exclusive).await?;
        let is_alone = host.truth(|tree| tree.get(PATH).is_some_and(|it| it.child_count() == 1));
        if one_in(host, if is_alone { 3 } else { 20 }) {
            return Ok(evict(host, client, &guard).await?);
        }
        if one_in(host, 20) {
            self.has_revoked.set(true);
            permit(client, Perms(Perms::ALL.0 & !Perms::CREATE.0)).await?;
        }
        if one_in(host, 4) {
            // Dropping also releases.
            return Ok(());
        }
        Ok(guard.release().await?)
    }

    async fn write(&self, host: &Host, client: &Client) -> Round {
        let lock = RwLock::new(client, PATH);
        let write = || after_short_timeouts(host, |time| lock.write_timeout(time), lock.write());
        let acquired: Option<WriteGuard> = self.acquired(host, client, write).await?;
        let Some(guard) = acquired else {
            return Ok(());
        };
        self.hold(host, client, &guard, true).await?;
        if fastrand::bool() {
            return Ok(guard.release().await?);
        }
        match maybe_cancel(host, "downgrade", guard.downgrade()).await {
            None => Ok(()),
            Some(Err(Error::Client(ClientError::Transaction { source, .. })))
                if self.has_revoked.get() && matches!(*source, ClientError::NoAuth { .. }) =>
            {
                Ok(())
            }
            Some(reading) => {
                let reading = reading?;
                self.hold(host, client, &reading, false).await?;
                Ok(reading.release().await?)
            }
        }
    }

    /// Checks a new grant, and works under it.
    async fn hold(&self, host: &Host, client: &Client, guard: &Guard, is_exclusive: bool) -> Round {
        let (node, token) = (guard.node(), guard.fencing_token().get());
        self.grants.granted(host, node, token, is_exclusive)?;
        // The client connects only to servers that have reached this zxid.
        let seen = client.session().map_or(0, |session| session.last_zxid());
        let written = host.truth(|tree| tree.get(node).and(tree.get(WORK)).map(Node::stat));
        if written.is_some_and(|stat| stat.version > 0 && stat.mzxid > seen) {
            let what = format!("{node} could read {WORK} as it was at {seen:x}");
            return Ok(broken("stale", what)?);
        }
        host.work(100).await;
        if is_exclusive {
            let fenced = guard.transaction();
            self.grants.write_inside(fenced, WORK, token).await?;
        }
        Ok(())
    }

    /// Takes the lock as Curator and kazoo do: by listing the queue after every
    /// deletion, and without a marker. Closes the session after any error, to remove the znode.
    async fn as_other_library(&self, host: &Host, client: &Client, is_exclusive: bool) -> Round {
        match self.by_listing(host, client, is_exclusive).await {
            Err(Fail::Error(_)) => {
                let _ = client.close().await;
                Err(ClientError::Closed.into())
            }
            outcome => outcome,
        }
    }

    async fn by_listing(&self, host: &Host, client: &Client, is_exclusive: bool) -> Round {
        let marker = match (self.is_read_write, is_exclusive) {
            (false, _) => "lock-",
            (true, true) => "__WRIT__",
            (true, false) => READER,
        };
        let prefix = format!("{PATH}/_c_{:x}-", World::unique(host));
        let (name, mode) = (format!("{prefix}{marker}"), CreateMode::EphemeralSequential);
        let created = match client.create(&name, "", mode).await {
            Err(ClientError::NoNode { .. } | ClientError::NoAuth { .. }) => return Ok(()),
            created => created?,
        };
        let (mut node, token) = (created.path, created.stat.czxid);
        let first = maybe_cancel(host, "listing", until_first(client, &node, is_exclusive)).await;
        if first.transpose()? == Some(true) {
            self.grants.granted(host, &node, token, is_exclusive)?;
            host.work(100).await;
            if self.is_read_write && is_exclusive && fastrand::bool() {
                let reader = format!("{prefix}{READER}{}", number(&node));
                let fenced = client.transaction().check(&node, None);
                fenced
                    .create(&reader, "", CreateMode::Ephemeral)
                    .commit()
                    .await?;
                client.delete(&node, None).await?;
                node = reader;
                self.grants.granted(host, &node, token, false)?;
                host.work(100).await;
            }
        }
        Ok(client.delete(&node, None).await?)
    }
}

/// Returns the sequence number at the end of a name.
fn number(name: &str) -> &str {
    &name[name.len() - 10..]
}

/// Waits until `node` has no conflicting predecessor. Returns `false` if it is gone itself.
async fn until_first(client: &Client, node: &str, is_exclusive: bool) -> Round<bool> {
    loop {
        let names = client.get_children(PATH).await?;
        if let Some(marker) = names.iter().find(|name| name.ends_with("-released")) {
            broken::<()>("marker", format!("a listing contains {marker}"))?;
        }
        if !names.iter().any(|name| node.ends_with(name)) {
            return Ok(false);
        }
        let ahead = names.iter().filter(|name| number(name) < number(node));
        let conflicting = ahead.filter(|name| is_exclusive || !name.contains(READER));
        let Some(nearest) = conflicting.max_by_key(|name| (number(name), *name)) else {
            return Ok(true);
        };
        match client.get_data_watched(&format!("{PATH}/{nearest}")).await {
            Ok((_, _, watch)) => drop(watch.await?),
            Err(ClientError::NoNode { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
