//! Exclusive locks, semaphores and read-write locks.

use std::rc::Rc;

use quorate_proto::TxnEntry;
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{
    Client, CreateMode, Error, Guard, HoldState, Layout, RwLock, Semaphore, State, WriteGuard,
};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::time::Instant;

use super::super::SYNCS_ALONE;
use super::calls::{cancel, maybe_cancel};
use super::grants::{Grants, WORK};
use super::lock_requests::{Contention, Held, Kind, OTHER, PATH, PERMITS, Wait};
use super::permit_bursts::PermitBursts;
use super::permit_order::PermitOrder;
use super::setups::{Place, Setup};
use super::short_timeouts::after_short_timeouts;
use super::{Bypass, Main, Recipe, Round, Scenario, participants, rounds};

const EXCLUSIVE: &[&str] = &["waits-for-nobody", "ignores-loss"];
const SHARED: &[&str] = &["waits-for-nobody"];

pub(super) const LOCK: Recipe = Recipe {
    name: "lock",
    bypasses: &[
        "waits-for-nobody",
        "ignores-loss",
        "writes-unfenced",
        "forgets-suspension",
        SYNCS_ALONE,
    ],
    make: |bypass| Locks::of(Kind::Lock, Setup::Plain, bypass),
};
pub(super) const MULTI_LOCK: Recipe = Recipe {
    name: "multi-lock",
    bypasses: EXCLUSIVE,
    make: |bypass| Locks::of(Kind::MultiLock, Setup::Plain, bypass),
};
pub(super) const REENTRANT_LOCK: Recipe = Recipe {
    name: "reentrant-lock",
    bypasses: EXCLUSIVE,
    make: |bypass| Locks::of(Kind::Reentrant, Setup::Plain, bypass),
};
pub(super) const SIMPLE_LOCK: Recipe = Recipe {
    name: "simple-lock",
    bypasses: EXCLUSIVE,
    make: |bypass| Locks::of(Kind::Simple, Setup::Plain, bypass),
};
pub(super) const RW_LOCK: Recipe = Recipe {
    name: "rw-lock",
    bypasses: SHARED,
    make: |bypass| Locks::of(Kind::ReadWrite, Setup::Plain, bypass),
};
pub(super) const SEMAPHORE: Recipe = Recipe {
    name: "semaphore",
    bypasses: SHARED,
    make: |bypass| match bypass {
        None if fastrand::u32(..3) > 0 => PermitBursts::any(),
        _ => Locks::of(Kind::Semaphore, Setup::Plain, bypass),
    },
};
pub(super) const ELECTION: Recipe = Recipe {
    name: "election",
    bypasses: EXCLUSIVE,
    make: |bypass| Locks::of(Kind::Election, Setup::Plain, bypass),
};
pub(super) const KAZOO_LAYOUT: Recipe = Recipe {
    name: "kazoo-layout",
    bypasses: EXCLUSIVE,
    make: |bypass| Locks::of_any_but(NOT_LAID_OUT, Setup::Kazoo, bypass),
};
pub(super) const MIXED_LAYOUTS: Recipe = Recipe {
    name: "mixed-layouts",
    bypasses: &["overlooks-others"],
    make: |bypass| Locks::of_any_but(NOT_MIXABLE, Setup::Mixed, bypass),
};
pub(super) const CHROOT: Recipe = Recipe {
    name: "chroot",
    bypasses: &["waits-for-nobody", "forgets-chroot"],
    make: |bypass| Locks::of_any_but(&[], Setup::Chroot, bypass),
};
pub(super) const READ_ONLY: Recipe = Recipe {
    name: "read-only",
    bypasses: EXCLUSIVE,
    make: |bypass| Locks::of_any_but(&[], Setup::Readers, bypass),
};

const ALL: &[Kind] = &[
    Kind::Lock,
    Kind::MultiLock,
    Kind::Reentrant,
    Kind::Simple,
    Kind::ReadWrite,
    Kind::Semaphore,
    Kind::Election,
];
/// The kinds whose znode names do not follow another library's layout.
const NOT_LAID_OUT: &[Kind] = &[Kind::Simple];
/// The kinds that do not detect another library's znodes.
const NOT_MIXABLE: &[Kind] = &[Kind::Simple, Kind::Semaphore];

/// The znode that stores the semaphore's number of permits.
pub(super) const LIMIT: &str = "/limit";

struct Locks {
    kind: Kind,
    setup: Setup,
    bypass: Bypass,
    slots: usize,
    contention: Contention,
    permit_order: PermitOrder,
    /// The grants of [`PATH`] and of [`OTHER`].
    held: Grants,
    other: Grants,
}

impl Scenario for Locks {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 300, Self::round)
    }

    /// All holders of the simple lock use the same znode name.
    fn bears_operators(&self) -> bool {
        self.kind != Kind::Simple
    }

    fn meets_readers(&self) -> bool {
        self.setup == Setup::Readers
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        self.contention.committed(entry);
        if self.kind == Kind::Semaphore {
            self.permit_order.committed(entry);
        }
        self.held.committed(entry)
    }
}

impl Locks {
    /// Chooses a kind that is not in `unfit`, based on the seed.
    fn of_any_but(unfit: &[Kind], setup: Setup, bypass: Bypass) -> Rc<dyn Scenario> {
        let mut kinds = ALL.to_vec();
        kinds.retain(|kind| !unfit.contains(kind));
        Locks::of(kinds[fastrand::usize(..kinds.len())], setup, bypass)
    }

    fn of(kind: Kind, setup: Setup, bypass: Bypass) -> Rc<dyn Scenario> {
        let most = match kind {
            Kind::ReadWrite => usize::MAX,
            Kind::Semaphore => PERMITS,
            _ => 1,
        };
        let grants = || match kind {
            Kind::Simple => Grants::of(most).below(setup.root()).by_name(),
            _ => Grants::of(most).below(setup.root()),
        };
        Rc::new(Locks {
            kind,
            setup,
            bypass,
            slots: participants(1..=6),
            contention: Contention::default(),
            permit_order: PermitOrder::default(),
            held: grants(),
            other: grants(),
        })
    }

    /// Repeats one kind of request until it is granted; `None` if it is cancelled.
    async fn acquire(&self, host: &Host, place: &Place, layout: Layout) -> Round<Option<Held>> {
        let wait = Wait::any();
        let attempt = async |wait| match Box::pin(self.kind.request(place, layout, wait)).await {
            Err(Error::ForeignChild { .. }) if self.setup == Setup::Mixed => Ok(None),
            outcome => outcome,
        };
        let request = async || {
            // The cleanup of a cancelled request or a dropped guard must not deny the next request.
            if fastrand::u32(..3) == 0 {
                drop(
                    cancel(host, "acquire", attempt(Wait::Forever))
                        .await
                        .transpose()?,
                );
            }
            attempt(wait).await
        };
        let retries = async {
            loop {
                if let Some(held) = self
                    .contention
                    .check(host, &place.client, request())
                    .await?
                {
                    return Round::Ok(Some(held));
                }
                // Contenders of different layouts reject each other, so they have to back off.
                host.work(if self.setup == Setup::Mixed {
                    2_000
                } else {
                    50
                })
                .await;
            }
        };
        let timed = async |time| attempt(Wait::For(time)).await;
        let acquire = after_short_timeouts(host, timed, retries);
        maybe_cancel(host, "acquire", acquire)
            .await
            .unwrap_or(Ok(None))
    }

    /// Returns whether the grant is exclusive.
    fn is_exclusive(&self, held: &Held) -> bool {
        match self.kind {
            Kind::Semaphore => false,
            Kind::ReadWrite => matches!(held, Held::Writing(_)),
            _ => true,
        }
    }

    /// Returns the grants of the resource that a guard protects.
    fn grants(&self, guard: &Guard) -> &Grants {
        let is_other = guard.path().ends_with(OTHER);
        if is_other { &self.other } else { &self.held }
    }

    async fn round(&self, host: &Host, client: &Client) -> Round {
        let place = self.setup.place(host, client, self.bypass).await?;
        host.prepare(&place.client, &place.path(WORK)).await?;
        if matches!(self.bypass, Some("waits-for-nobody" | "overlooks-others")) {
            return self.push_in(host, &place).await;
        }
        let layout = self.setup.layout();
        if self.kind == Kind::Semaphore && fastrand::u32(..8) == 0 {
            request_too_many(host, &place, layout).await?;
        }
        let Some(held) = self.acquire(host, &place, layout).await? else {
            return Ok(());
        };
        if let (Kind::Semaphore, [first, second]) = (self.kind, &held.guards()[..])
            && first.fencing_token() != second.fencing_token()
        {
            broken::<()>("atomic", "the permits come from different transactions")?;
        }
        let exclusive = self.is_exclusive(&held);
        for guard in held.guards() {
            self.granted(host, &place, guard, exclusive)?;
        }
        let first = held.guards()[0];
        let exists = host.truth(|tree| tree.get(&place.full(first.node())).is_some());
        if self.kind == Kind::Semaphore && exists {
            let free = PERMITS - self.held.holders(host);
            self.permit_order
                .granted(first.fencing_token().get(), free)?;
        }
        // Long enough for the session to expire, in configurations where that could go undetected.
        let works = match self.setup {
            Setup::Readers => host.world.session,
            _ if !host.is_over() && fastrand::u32(..4) == 0 => 3 * host.world.session,
            _ => 400,
        };
        for _ in 0..fastrand::u32(1..4) {
            let until = held.guards()[0].valid_until();
            host.work(works).await;
            if !self.use_it(host, &place, &held, exclusive, until).await? {
                break;
            }
        }
        match held {
            Held::Writing(guard) if fastrand::bool() => {
                self.downgrade(host, &place, layout, guard).await
            }
            held => release(host, held).await,
        }
    }

    fn granted(&self, host: &Host, place: &Place, guard: &Guard, exclusive: bool) -> Checked {
        if place.client.state() == State::ConnectedReadOnly && guard.state() == HoldState::Held {
            let what = format!("{} was granted on a server that only reads", guard.node());
            return broken("read-only", what);
        }
        let (node, token) = (place.full(guard.node()), guard.fencing_token().get());
        self.grants(guard).granted(host, &node, token, exclusive)
    }

    /// Writes to the protected resource, and returns false if the lock was lost. `until` is the
    /// guard's validity as sampled earlier.
    async fn use_it(
        &self,
        host: &Host,
        place: &Place,
        held: &Held,
        exclusive: bool,
        until: Option<Instant>,
    ) -> Round<bool> {
        let guards = held.guards();
        let lost = match self.bypass {
            // The clock stops while the machine is suspended.
            Some("forgets-suspension") => until.is_none_or(|until| Instant::now() >= until),
            _ => guards.iter().any(|guard| guard.state().is_lost()),
        };
        if !lost {
            for guard in &guards {
                let node = place.full(guard.node());
                self.grants(guard).still_held(host, &node)?;
            }
        }
        if !exclusive {
            return Ok(!lost);
        }
        let main = place.path(PATH);
        let Some(guard) = guards.iter().find(|guard| guard.path() == main) else {
            return Ok(false);
        };
        let (grants, token) = (&self.held, guard.fencing_token().get());
        if !lost || self.bypass == Some("ignores-loss") {
            grants.write_outside(host, token)?;
        }
        let work = place.path(WORK);
        if self.bypass == Some("writes-unfenced") {
            let text = token.to_string();
            let _ = place.client.set_data(&work, &text, None).await;
            return Ok(true);
        }
        grants
            .write_inside(guard.transaction(), &work, token)
            .await?;
        Ok(true)
    }

    async fn downgrade(
        &self,
        host: &Host,
        place: &Place,
        layout: Layout,
        guard: WriteGuard,
    ) -> Round {
        let writers = self.held.exclusive_count();
        let downgraded = maybe_cancel(host, "downgrade", guard.downgrade()).await;
        let Some(reading) = downgraded.transpose()? else {
            return Ok(());
        };
        let is_reading = host.truth(|tree| tree.get(&place.full(reading.node())).is_some());
        if is_reading && self.held.exclusive_count() > writers {
            broken::<()>("atomic", "another writer was admitted during a downgrade")?;
        }
        self.granted(host, place, &reading, false)?;
        host.work(300).await;
        if self.setup != Setup::Mixed {
            let lock = RwLock::new(&place.client, reading.path()).layout(layout);
            let listed = lock.contenders().await?;
            if listed
                .iter()
                .skip(1)
                .any(|(_, it)| it.node == reading.node())
            {
                broken::<()>("status", format!("the holder is not first in {listed:?}"))?;
            }
        }
        release(host, Held::One(reading)).await
    }

    /// Enqueues and acquires without the recipe, considering only contenders with the same layout.
    async fn push_in(&self, host: &Host, place: &Place) -> Round {
        let (client, path) = (&place.client, place.path(PATH));
        host.prepare(client, &path).await?;
        let marker = ["lock-", "__lock__"][host.process.slot % 2];
        let (name, mode) = (format!("{path}/{marker}"), CreateMode::EphemeralSequential);
        let Ok(created) = client.create(&name, "", mode).await else {
            return Ok(());
        };
        let node = place.full(&created.path);
        let number = node.rsplit(marker).next().unwrap_or_default();
        let in_front = |name: &String| {
            let other = name.rsplit_once(marker);
            other.is_some_and(|(_, other)| other < number)
        };
        let first = match client.get_children(&path).await {
            _ if self.bypass == Some("waits-for-nobody") => true,
            Ok(names) => !names.iter().any(in_front),
            Err(_) => false,
        };
        if first {
            let exclusive = self.kind != Kind::Semaphore;
            let token = created.stat.czxid;
            self.held.granted(host, &node, token, exclusive)?;
            host.work(400).await;
        }
        let _ = client.delete(&created.path, None).await;
        Ok(())
    }
}

/// Releases or drops the guards, and checks that their channels report it.
async fn release(host: &Host, held: Held) -> Round {
    let guards = held.guards();
    let was_lost = guards.iter().any(|guard| guard.state().is_lost());
    let states: Vec<_> = guards.into_iter().map(Guard::watch_state).collect();
    if let Held::Share(lock, ..) = &held
        && was_lost
        && Box::pin(lock.acquire("me")).await.is_ok()
    {
        broken::<()>("status", format!("{host:?} has re-entered a lost lock"))?;
    }
    let released = if fastrand::u32(..4) == 0 {
        drop(held);
        None
    } else {
        maybe_cancel(host, "release", held.release()).await
    };
    if !states.iter().all(|state| state.borrow().is_lost()) {
        broken::<()>("status", format!("{host:?} still holds after a release"))?;
    }
    if released.transpose()?.is_some() && was_lost {
        broken::<()>("status", format!("{host:?} has released a lost guard"))?;
    }
    Ok(())
}

/// Checks that a request for more than the stored number of permits fails.
async fn request_too_many(host: &Host, place: &Place, layout: Layout) -> Round {
    let (client, limit) = (&place.client, place.path(LIMIT));
    let permits = (PERMITS as u32).to_be_bytes();
    let create = || client.create(&limit, &permits, CreateMode::Persistent);
    match client.retry_idempotent(create).await {
        Ok(_) | Err(ClientError::NodeExists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let semaphore = Semaphore::new(client, place.path(PATH), PERMITS);
    let semaphore = semaphore.layout(layout).permits_at(limit);
    match maybe_cancel(host, "acquire_many", semaphore.acquire_many(PERMITS + 1)).await {
        None | Some(Err(Error::TooMany { .. })) => Ok(()),
        Some(Err(error)) => Err(error.into()),
        Some(Ok(_)) => Ok(broken("exclusion", "too many permits were granted")?),
    }
}
