//! One contender of a wait queue, from the creation of its znode to its grant or withdrawal (spec:
//! recipes, section 3.1).

use futures::future::OptionFuture;
use quorate_client::__private::Listing;
use quorate_client::{SessionHold, State, path};
use tokio::sync::watch;
use tracing::warn;

use crate::error::Error;
use crate::guard::Guard;
use crate::internal::grants::confirmation::{Confirmed, confirm_created, reconfirm};
use crate::internal::grants::handover::{
    Ahead, Predecessor, announced_release, is_announced, proof,
};
use crate::internal::grants::role::Role;
use crate::internal::paths::join;
use crate::internal::reads::shared_listing::shared_listing;
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::requests::Requests;
use crate::internal::runtime::progress::report_blocked;
use crate::internal::runtime::timeout::Deadline;
use crate::internal::wait_log::WaitLog;
use crate::internal::writes::protect::{NodeSpec, Protected};
use crate::layout::Sequence;
use crate::waiting::parking::Parking;
use crate::waiting::queue_view::{Conflicts, QueueView};
use crate::waiting::withdrawal::{Withdrawal, withdraw_behind};

/// An entry in a wait queue, removed when dropped.
#[derive(Debug)]
pub(super) struct Waiter<'a> {
    spec: NodeSpec<'a>,
    role: Role,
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
pub(super) enum Position {
    /// There is no contender to wait for.
    First,
    Behind(Blockers),
    /// The server has assigned a number that precedes that of an older contender, which may be the
    /// holder. The waiter must leave the queue.
    Misplaced,
    /// The waiter's znode was deleted.
    Vanished,
}

/// The conflicting contenders ahead of a waiter.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Blockers {
    /// The path of the foremost one, which is usually the holder.
    pub(super) first: String,
    pub(super) nearest: Predecessor,
    /// How many of them the listing shows.
    pub(super) count: usize,
}

impl<'a> Waiter<'a> {
    /// Joins the back of the queue with a znode whose name starts with `prefix`, and determines its
    /// position, in which the contenders ahead are counted at least up to `counted`. In a crowd, a
    /// waiter with `parking` first waits until it is near the front, or times out at the `deadline`.
    pub(super) async fn enter(
        spec: NodeSpec<'a>,
        role: Role,
        prefix: String,
        counted: usize,
        parking: Option<&Parking>,
        deadline: Deadline<'_>,
        log: &WaitLog<'_>,
    ) -> Result<(Self, Position), Error> {
        // The guard needs a confirmed session; starting now overlaps that latency.
        let session = spec.client.hold_session();
        let connection = spec.client.watch_state();
        let parks = parking.is_some_and(Parking::is_crowded);
        // The list is requested right after the create, so it includes the new znode.
        let list = || shared_listing(spec.client, spec.path, Some(&prefix), counted);
        let list_unless_parked = || OptionFuture::from((!parks).then(list));
        let planned = spec.plan_named(prefix.clone(), spec.naming.mode());
        let (node, czxid, listing) = planned.create_and_read(spec, list_unless_parked).await?;
        // If the name was taken, the listing was abridged for another znode.
        let listing = listing.transpose()?.filter(|_| node.prefix() == prefix);
        let mut waiter = Waiter {
            spec,
            role,
            sequence: sequence_of(&node, spec)?,
            node,
            czxid,
            connection,
            _session: session,
        };
        if let Some(parking) = parking.filter(|_| !waiter.sequence.is_ambiguous()) {
            let near_front = parking.join(czxid, role != Role::Reader);
            if parks {
                log.waits_for("earlier calls of the same client");
                // A parked waiter cannot be first, so it needs no conditional withdrawal.
                deadline.wait(parking.park(spec.client, near_front)).await?;
            }
        }
        let listed = match listing {
            Some(listing) => Some(waiter.position(&listing).await?),
            None => None,
        };
        let position = match listed {
            // A listing can lack the znode if the create was sent more than once.
            None | Some(Position::Vanished) => waiter.refresh().await?,
            Some(position) => position,
        };
        Ok((waiter, position))
    }

    /// Lists the contenders and returns this waiter's position.
    async fn refresh(&mut self) -> Result<Position, Error> {
        self.connection.mark_unchanged();
        let NodeSpec { client, path, .. } = self.spec;
        let listing = shared_listing(client, path, Some(self.node.prefix()), 1).await?;
        self.position(&listing).await
    }

    /// Returns this waiter's position in a listing.
    async fn position(&self, listing: &Listing) -> Result<Position, Error> {
        let view = QueueView::new(self.spec.path, self.spec.naming, listing.names())?;
        let conflicts = view.conflicts_of(self.node.name(), self.sequence);
        let Some(Conflicts {
            mut ahead,
            undecided,
        }) = conflicts
        else {
            return Ok(Position::Vanished);
        };
        for (distance, name) in undecided {
            if !self.is_younger_than(name).await? {
                continue;
            }
            if distance > 0 {
                return Ok(Position::Misplaced);
            }
            ahead.push((distance, name));
        }
        let Some(((_, first), (_, nearest))) = ahead.iter().min().zip(ahead.iter().max()) else {
            return Ok(Position::First);
        };
        Ok(Position::Behind(Blockers {
            first: join(self.spec.path, first),
            nearest: self.predecessor(nearest, ahead.len() == 1),
            count: ahead.len(),
        }))
    }

    /// Describes the nearest conflicting contender ahead, which may be the only one.
    fn predecessor(&self, name: &str, is_only: bool) -> Predecessor {
        let Waiter { spec, role, .. } = *self;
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
        let NodeSpec { client, path, .. } = self.spec;
        let path = join(path, name);
        let stat = Requests::new(client).stat(&path).await?;
        // If one transaction created both, compare names.
        Ok(stat.is_some_and(|stat| (stat.czxid, name) < (self.czxid, self.node.name())))
    }

    /// Waits until no conflicting predecessor remains, and converts the waiter into a guard; `None`
    /// if it has lost its place. Watches one contender at a time, so a release wakes one waiter.
    /// At the `deadline`, it times out unless it proves to be first.
    pub(super) async fn wait(
        mut self,
        mut position: Position,
        deadline: Deadline<'_>,
        log: &WaitLog<'_>,
    ) -> Result<Option<Guard>, Error> {
        let mut own = None;
        let has_waited = position != Position::First;
        loop {
            let blockers = match position {
                Position::First => break,
                Position::Behind(blockers) => blockers,
                Position::Misplaced => {
                    log.waits_for("an older contender with a higher sequence number");
                    report_blocked();
                    return Ok(None);
                }
                Position::Vanished => return Ok(None),
            };
            let ahead = path::name(&blockers.nearest.path);
            log.waits_for(format!("the znode ahead, {ahead}"));
            position = tokio::select! {
                biased;
                timeout = deadline.passed() => {
                    // Overtime requires this report, and `advance` may not have got that far.
                    report_blocked();
                    let guard = Box::pin(self.withdraw_unless_first(blockers)).await;
                    return guard.map(Some).ok_or_else(|| timeout.error());
                }
                position = self.advance(&blockers.nearest, &mut own) => position?,
            };
        }
        let confirmed = if has_waited && self.role.is_watched() {
            reconfirm(&self.node, own).await?
        } else {
            confirm_created(&self.node, self.connection.clone()).await?
        };
        Ok(confirmed.map(|confirmed| self.into_guard(confirmed, has_waited)))
    }

    /// Waits until the predecessor is gone, and returns the new position. Meanwhile it confirms the
    /// waiter's `own` znode, off the critical path.
    async fn advance(
        &mut self,
        predecessor: &Predecessor,
        own: &mut Option<Confirmed>,
    ) -> Result<Position, Error> {
        let confirmed = async {
            if self.role.is_watched() {
                *own = reconfirm(&self.node, own.take()).await?;
            }
            Ok(())
        };
        let departure = predecessor.departure(self.spec.client);
        let ((), is_first) = tokio::try_join!(biased; confirmed, departure)?;
        // Another server may have reported the deletion only because it is behind.
        if is_first && is_unbroken(&self.connection) {
            return Ok(Position::First);
        }
        self.refresh().await
    }

    /// Leaves the queue, or returns a guard if no conflicting contender is ahead. After any error,
    /// dropping the waiter deletes its znode unconditionally.
    async fn withdraw_unless_first(mut self, mut blockers: Blockers) -> Option<Guard> {
        while self.node.client().state() == State::Connected {
            let withdrawal = withdraw_behind(&self.node, &blockers.first, &blockers.nearest.path);
            // The listing follows in the same round trip, because the resource may be idle meanwhile.
            let position = async { Ok(self.refresh().await) };
            let stays = async {
                match withdrawal.await {
                    Withdrawal::Advanced => Ok(()),
                    ended => Err(ended),
                }
            };
            let outcome = tokio::try_join!(biased; stays, position);
            match outcome {
                Ok(((), Ok(Position::Behind(remaining)))) => blockers = remaining,
                Ok(((), Ok(Position::First))) => {
                    let confirmed = confirm_created(&self.node, self.connection.clone()).await;
                    return Some(self.into_guard(confirmed.ok()??, true));
                }
                Err(Withdrawal::Done) => {
                    self.node.mark_deleted();
                    break;
                }
                _ => break,
            }
        }
        None
    }

    fn into_guard(mut self, mut confirmed: Confirmed, has_waited: bool) -> Guard {
        let Waiter { spec, role, .. } = self;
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
        let release = announced_release(self.node.client(), self.node.path(), self.spec.acl);
        self.node.set_release(Some(release));
    }
}

/// Returns the sequence number of a new contender, and warns if the numbers are running out.
fn sequence_of(node: &Protected, spec: NodeSpec<'_>) -> Result<Sequence, Error> {
    let Some(sequence) = spec.naming.sequence(node.name()) else {
        let path = node.path().to_owned();
        return Err(Error::ForeignChild { path });
    };
    if sequence.is_soon_exhausted() {
        warn!(
            path = spec.path,
            ?sequence,
            "sequence numbers are nearly exhausted; switch to another path"
        );
    }
    Ok(sequence)
}
