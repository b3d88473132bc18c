//! The wait queue behind locks and elections: ephemeral sequential children of one znode, each of
//! which watches its predecessor (spec: recipes, sections 3.1 and 3.2).

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use quorate_client::{Client, Error as ClientError, SessionHold, State, path};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::contender::{Contender, read_contenders};
use crate::error::Error;
use crate::guard::Guard;
use crate::internal::grants::handover::{
    Ahead, Predecessor, announced_release, deletion, is_announced, proof,
};
use crate::internal::grants::hold::{Confirmed, confirm_created, reconfirm};
use crate::internal::grants::poll_watchdog::with_watchdog;
use crate::internal::grants::role::Role;
use crate::internal::metrics::granted_after;
use crate::internal::paths::join;
use crate::internal::reads::shared_listing::shared_names;
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::requests::Requests;
use crate::internal::runtime::Boxed;
use crate::internal::runtime::background::{detaching, in_any_session};
use crate::internal::runtime::backoff::Backoff;
use crate::internal::runtime::env::unique;
use crate::internal::runtime::timeout::blocked;
use crate::internal::session::require_writable;
use crate::internal::writes::cleanup::after_cleanups;
use crate::internal::writes::protect::{NodeSpec, Protected, delete_planned};
use crate::layout::{Child, Sequence};

/// The queue of contenders below one path, as seen by contenders in one role.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WaitQueue<'a> {
    pub(crate) spec: NodeSpec<'a>,
    pub(crate) role: Role,
}

/// An entry in a wait queue, removed when dropped.
#[derive(Debug)]
struct Waiter<'a> {
    queue: WaitQueue<'a>,
    node: Protected,
    /// The zxid that created the znode.
    czxid: i64,
    sequence: Sequence,
    /// The state of the connection, marked as seen before the latest listing.
    connection: watch::Receiver<State>,
    /// Keeps the session confirmed, so that the grant does not have to wait for that.
    _session: SessionHold,
}

/// The position of a waiter relative to conflicting contenders.
#[derive(Debug, PartialEq, Eq)]
enum Position {
    /// There is no contender to wait for.
    First,
    Behind(Predecessor),
    /// The server has assigned a number that precedes that of an older contender, which may be the
    /// holder. The waiter must leave the queue.
    Misplaced,
    /// The waiter's znode was deleted.
    Vanished,
}

impl<'a> WaitQueue<'a> {
    /// Waits until all earlier contenders are gone, and returns a guard.
    pub(crate) async fn acquire(self) -> Result<Guard, Error> {
        self.acquire_notifying(|| {}).await
    }

    /// Like [`acquire`](WaitQueue::acquire), but calls `entered` each time it joins the queue.
    pub(crate) async fn acquire_notifying(
        self,
        entered: impl FnMut() + Send,
    ) -> Result<Guard, Error> {
        let entered = Mutex::new(entered);
        let enter = || (*entered.lock())();
        let started = Instant::now();
        let guard = in_any_session(self.spec.client, || self.acquire_in_session(&enter)).await?;
        granted_after(self.role, started);
        Ok(guard)
    }

    fn acquire_in_session(self, entered: &'a (dyn Fn() + Sync)) -> Boxed<'a, Result<Guard, Error>> {
        Box::pin(async move {
            let client = self.spec.client.this_session();
            let queue = self.with_client(&client);
            let stays = |_: &Position| {
                entered();
                true
            };
            let mut backoff = Backoff::default();
            loop {
                if let Some(guard) = queue.contend(stays).await? {
                    return Ok(guard);
                }
                backoff.wait().await;
            }
        })
    }

    /// Returns a guard if there is no contender to wait for; `None` otherwise.
    ///
    /// It joins only a queue that it has found free. Otherwise the znodes of failing attempts could
    /// keep the queue occupied forever, with no holder.
    pub(crate) fn try_acquire(self) -> Boxed<'a, Result<Option<Guard>, Error>> {
        Box::pin(async move {
            let client = self.spec.client.this_session();
            let queue = self.with_client(&client);
            let started = Instant::now();
            let mut backoff = Backoff::default();
            while queue.is_free().await? {
                let stays = |position: &Position| *position == Position::First;
                if let Some(guard) = queue.contend(stays).await? {
                    granted_after(self.role, started);
                    return Ok(Some(guard));
                }
                backoff.wait().await;
            }
            Ok(None)
        })
    }

    /// Returns whether a new contender would be first. Syncs with the leader before reading.
    async fn is_free(self) -> Result<bool, Error> {
        require_writable(self.spec.client, self.spec.path)?;
        let names = self.synced_names().await?;
        Ok(names
            .iter()
            .all(|(_, child)| matches!(child, Child::Compatible(_))))
    }

    /// Joins the queue once, and waits for the grant if it `stays` at its initial position. Returns
    /// `None` if the waiter has left or lost its place.
    async fn contend(self, stays: impl FnOnce(&Position) -> bool) -> Result<Option<Guard>, Error> {
        let client = self.spec.client;
        let prefix = self.spec.naming.prefix(unique(client));
        // The waiter and the watchdog race to take the name, and the winner decides whether the
        // znode becomes a guard or is deleted.
        let name = Arc::new(Mutex::new(Some(prefix.clone())));
        let acquired = async {
            let cleanups = after_cleanups(client, self.spec.path);
            let (waiter, position) = self.enter(prefix).await?;
            if !stays(&position) {
                return Ok(None);
            }
            // The create need not wait, since it queues behind any leftover znode. A timeout, however,
            // must not mistake that znode for another client's.
            if position != Position::First {
                cleanups.await;
            }
            let granted = waiter.wait(position).await?;
            Ok(name.lock().take().and(granted))
        };
        let acquired = pin!(acquired);
        let owner = client.clone();
        let path = self.spec.path.to_owned();
        let naming = self.spec.naming;
        let stalled = Arc::clone(&name);
        let on_stall = move || {
            let name: Option<String> = stalled.lock().take();
            if let Some(name) = name {
                warn!(
                    path,
                    "acquire future not polled for 5s after wake-up; removing the waiter from the queue"
                );
                delete_planned(&owner, &path, &name, naming.mode());
            }
        };
        tokio::select! {
            biased;
            () = detaching(client) => Err(ClientError::Closed.into()),
            guard = with_watchdog(client, on_stall, acquired) => guard,
        }
    }

    fn with_client<'b>(self, client: &'b Client) -> WaitQueue<'b>
    where
        'a: 'b,
    {
        let spec = NodeSpec {
            client,
            ..self.spec
        };
        WaitQueue {
            spec,
            role: self.role,
        }
    }

    /// Joins the back of the queue with a znode whose name starts with `prefix`, and determines its
    /// position.
    async fn enter(self, prefix: String) -> Result<(Waiter<'a>, Position), Error> {
        // The guard needs a confirmed session; starting now overlaps that latency.
        let session = self.spec.client.hold_session();
        let connection = self.spec.client.watch_state();
        // The list is requested right after the create, so it includes the new znode.
        let planned = self.spec.plan_named(prefix, self.spec.naming.mode());
        let create = planned.create_and_read(self.spec, || self.shared_names());
        let (node, czxid, names) = create.await?;
        let Some(sequence) = self.spec.naming.sequence(node.name()) else {
            let path = node.path().to_owned();
            return Err(Error::ForeignChild { path });
        };
        if sequence.is_soon_exhausted() {
            warn!(
                path = self.spec.path,
                ?sequence,
                "sequence numbers are nearly exhausted; switch to another path"
            );
        }
        let mut waiter = Waiter {
            queue: self,
            node,
            czxid,
            sequence,
            connection,
            _session: session,
        };
        let position = match waiter.position(names?).await? {
            // The create was sent more than once.
            Position::Vanished => waiter.refresh().await?,
            position => position,
        };
        Ok((waiter, position))
    }

    /// Returns all contenders in no particular order; none if the path does not exist.
    async fn names(self) -> Result<Vec<(String, Child)>, Error> {
        let NodeSpec { client, path, .. } = self.spec;
        self.contending(Requests::new(client).names(path).await?)
    }

    /// Like [`names`](Self::names), but shares the listing if many tasks request it concurrently.
    async fn shared_names(self) -> Result<Vec<(String, Child)>, Error> {
        let names = shared_names(self.spec.client, self.spec.path).await?;
        self.contending(names.to_vec())
    }

    /// Like [`shared_names`](Self::shared_names), but after the client's cleanups, and synced.
    async fn synced_names(self) -> Result<Vec<(String, Child)>, Error> {
        let NodeSpec { client, path, .. } = self.spec;
        after_cleanups(client, path).await;
        let read = || self.shared_names().map(Ok);
        Requests::new(client).synced(path, read).await?
    }

    /// Returns the contenders among the children.
    fn contending(self, names: Vec<String>) -> Result<Vec<(String, Child)>, Error> {
        let mut contenders = Vec::with_capacity(names.len());
        for name in names {
            match self.spec.naming.read(&name) {
                Child::Unrelated => {}
                Child::Foreign => {
                    let path = join(self.spec.path, &name);
                    return Err(Error::ForeignChild { path });
                }
                contender => contenders.push((name, contender)),
            }
        }
        Ok(contenders)
    }

    /// Returns the paths of all contenders in order.
    pub(crate) async fn in_order(self) -> Result<Vec<String>, Error> {
        let names = self.names().await?.into_iter();
        let numbered = names.filter_map(|(name, contender)| match contender {
            Child::Conflicting(sequence) | Child::Compatible(sequence) => Some((sequence, name)),
            Child::Foreign | Child::Unrelated => None,
        });
        let mut numbered: Vec<_> = numbered.collect();
        if let Some(&(any, _)) = numbered.first() {
            numbered.sort_by_key(|(sequence, _)| sequence.distance_from(any));
        }
        let paths = numbered.iter().map(|(_, name)| join(self.spec.path, name));
        let paths = paths.collect();
        if !numbered.iter().any(|(sequence, _)| sequence.is_ambiguous()) {
            return Ok(paths);
        }
        let contenders = self.read_in_order(paths).await?.into_iter();
        Ok(contenders.map(|contender| contender.node).collect())
    }

    /// Returns all contenders in order. Syncs with the leader before reading.
    pub(crate) async fn contenders(self) -> Result<Vec<Contender>, Error> {
        let names = self.synced_names().await?;
        let paths = names.iter().map(|(name, _)| join(self.spec.path, name));
        self.read_in_order(paths.collect()).await
    }

    /// Reads contenders, and orders them by sequence number and then by age. Age alone would
    /// misplace a downgraded holder, whose znode is younger than those of its successors.
    async fn read_in_order(self, paths: Vec<String>) -> Result<Vec<Contender>, Error> {
        let mut contenders = read_contenders(self.spec.client, paths).await?;
        let rank = |contender: &Contender| {
            let sequence = self.spec.naming.sequence(path::name(&contender.node));
            sequence.map(Sequence::rank)
        };
        if let Some(oldest) = contenders.first().and_then(rank) {
            contenders.sort_by_cached_key(|it| rank(it).map(|rank| rank.distance_from(oldest)));
        }
        Ok(contenders)
    }
}

impl Waiter<'_> {
    /// Lists the contenders and returns this waiter's position.
    async fn refresh(&mut self) -> Result<Position, Error> {
        self.connection.mark_unchanged();
        self.position(self.queue.shared_names().await?).await
    }

    /// Returns this waiter's position among `contenders`.
    async fn position(&self, contenders: Vec<(String, Child)>) -> Result<Position, Error> {
        let mut last = None;
        let mut in_front = 0;
        let mut present = false;
        let own_name = self.node.name();
        for (name, contender) in contenders {
            if name == own_name {
                present = true;
                continue;
            }
            let Child::Conflicting(sequence) = contender else {
                continue;
            };
            let distance = sequence.distance_from(self.sequence);
            let is_ambiguous = self.sequence.is_ambiguous() && sequence.is_ambiguous();
            if distance > 0 && is_ambiguous && self.is_younger_than(&name).await? {
                return Ok(Position::Misplaced);
            }
            if distance > 0 || (distance == 0 && !self.is_younger_than(&name).await?) {
                continue;
            }
            in_front += 1;
            if last.as_ref().is_none_or(|(nearest, _)| *nearest < distance) {
                last = Some((distance, name));
            }
        }
        Ok(match last {
            _ if !present => Position::Vanished,
            None => Position::First,
            Some((_, name)) => Position::Behind(self.predecessor(&name, in_front == 1)),
        })
    }

    /// Describes the nearest conflicting contender ahead, which may be the only one.
    fn predecessor(&self, name: &str, is_only: bool) -> Predecessor {
        let WaitQueue { spec, role } = self.queue;
        let has_same_role = spec.naming.own_sequence(name).is_some();
        let ahead = Ahead {
            is_only,
            has_same_role,
        };
        Predecessor {
            path: join(spec.path, name),
            proof: proof(role, self.sequence, ahead),
        }
    }

    /// Returns whether this contender was created after `name`. This breaks ties between equal
    /// sequence numbers, which servers assign once their counter is exhausted.
    async fn is_younger_than(&self, name: &str) -> Result<bool, Error> {
        let NodeSpec { client, path, .. } = self.queue.spec;
        let path = join(path, name);
        let stat = Requests::new(client).stat(&path).await?;
        // If one transaction created both, compare names.
        Ok(stat.is_some_and(|stat| (stat.czxid, name) < (self.czxid, self.node.name())))
    }

    /// Waits until no conflicting predecessor remains, and converts the waiter into a guard; `None`
    /// if it has lost its place. Watches one contender at a time, so a release wakes one waiter.
    async fn wait(mut self, mut position: Position) -> Result<Option<Guard>, Error> {
        let client = self.queue.spec.client;
        let mut own = None;
        let mut has_waited = false;
        let is_watched = self.queue.role.is_watched();
        loop {
            let predecessor = match position {
                Position::First => break,
                Position::Behind(predecessor) => predecessor,
                Position::Misplaced => {
                    blocked();
                    return Ok(None);
                }
                Position::Vanished => return Ok(None),
            };
            // Confirm the znode now, off the critical path.
            let confirmed = async {
                if is_watched {
                    own = reconfirm(&self.node, own.take()).await?;
                }
                Ok(())
            };
            let ((), is_first) =
                tokio::try_join!(biased; confirmed, predecessor.departure(client))?;
            has_waited = true;
            // Another server may have reported the deletion only because it is behind.
            position = if is_first && is_unbroken(&self.connection) {
                Position::First
            } else {
                self.refresh().await?
            };
        }
        let confirmed = if has_waited && is_watched {
            reconfirm(&self.node, own).await?
        } else {
            confirm_created(&self.node, self.connection.clone()).await?
        };
        Ok(confirmed.map(|confirmed| self.into_guard(confirmed, has_waited)))
    }

    fn into_guard(mut self, mut confirmed: Confirmed, has_waited: bool) -> Guard {
        let WaitQueue { spec, role } = self.queue;
        if is_announced(role, self.sequence, has_waited) {
            self.announce_release();
        }
        if role.is_watched() {
            confirmed = confirmed.watched(&self.node);
        }
        Guard::new(Some(role), spec.path, self.node, confirmed)
    }

    /// Makes the deletion of the znode tell the successors that they are first.
    fn announce_release(&mut self) {
        let release = announced_release(self.node.client(), self.node.path(), self.queue.spec.acl);
        self.node.set_release(Some(release));
    }
}

/// Waits until a znode is deleted, ignoring changes of its data.
pub(crate) async fn deleted(client: &Client, path: &str) -> Result<(), ClientError> {
    deletion(client, path, |_| {}).await.map(drop)
}
