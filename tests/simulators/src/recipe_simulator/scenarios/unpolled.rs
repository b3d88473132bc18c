//! A process that stops polling its acquire future, as in a `select!` loop while another branch
//! runs, must not block the others.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorate_recipes::{
    Client, CreateMode, Election, Error, Guard, Item, Leadership, Lock, Outcome, Queue, Semaphore,
};
use quorate_simulation::world::Host;
use tokio::time::timeout;

use super::calls::Period;
use super::short_timeouts::after_short_timeouts;
use super::{Bypass, Main, Recipe, Round, Scenario, Through, participants, rounds};

pub(super) const UNPOLLED: Recipe = Recipe {
    name: "unpolled",
    bypasses: &["keeps-its-place"],
    make: |bypass| {
        let kinds = [Kind::Lock, Kind::Semaphore, Kind::Election, Kind::Queue];
        let kind = match bypass {
            None => kinds[fastrand::usize(..kinds.len())],
            Some(_) => Kind::Lock,
        };
        Rc::new(Unpolled {
            bypass,
            kind,
            slots: participants(2..=5),
            through: Through::default(),
        })
    },
};

/// The longest time for which the idle process does not poll, except in its last round.
const IDLE_MILLIS: u64 = 10_000;

const PATH: &str = "/waited-for";

#[derive(Debug, Clone, Copy)]
enum Kind {
    Lock,
    Semaphore,
    Election,
    Queue,
}

struct Unpolled {
    bypass: Bypass,
    kind: Kind,
    slots: usize,
    /// Polling processes that have finished.
    through: Through,
}

/// An acquired resource.
enum Held {
    Guard(Guard),
    Leadership(Leadership),
    Item(Item<String>),
}

impl Scenario for Unpolled {
    fn slots(&self) -> usize {
        self.slots
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot == 0 {
            rounds(&self, host, 300, Self::idle)
        } else {
            let turns = rounds(&self, host, 300, Self::take_turn);
            self.through.count(turns)
        }
    }
}

impl Held {
    async fn release(self, host: &Host, client: &Client) -> Result<(), Error> {
        let period = Period::begin(host, client);
        match self {
            Held::Guard(guard) => guard.release().await,
            Held::Leadership(leadership) => leadership.release().await,
            // No server has responded for a long time, so the item may be delivered again.
            Held::Item(item) => match item.done().await {
                Err(error) if error.outcome() == Outcome::Unknown && !period.is_calm() => Ok(()),
                done => done,
            },
        }
    }
}

impl Unpolled {
    async fn take_turn(&self, host: &Host, client: &Client) -> Round {
        self.put(client).await?;
        let timed = |time| self.acquire_timeout(client, time);
        let held = after_short_timeouts(host, timed, Box::pin(self.acquire(client))).await?;
        host.work(50).await;
        Ok(held.release(host, client).await?)
    }

    /// Puts one item for each take.
    async fn put(&self, client: &Client) -> Result<(), Error> {
        match self.kind {
            Kind::Queue => Queue::new(client, PATH).put(&String::new()).await,
            _ => Ok(()),
        }
    }

    async fn acquire(&self, client: &Client) -> Result<Held, Error> {
        Ok(match self.kind {
            Kind::Lock => Held::Guard(Lock::new(client, PATH).acquire().await?),
            Kind::Semaphore => Held::Guard(Semaphore::new(client, PATH, 1).acquire().await?),
            Kind::Election => Held::Leadership(Election::new(client, PATH).campaign().await?),
            Kind::Queue => Held::Item(Queue::new(client, PATH).take().await?),
        })
    }

    async fn acquire_timeout(&self, client: &Client, time: Duration) -> Result<Held, Error> {
        Ok(match self.kind {
            Kind::Lock => Held::Guard(Lock::new(client, PATH).acquire_timeout(time).await?),
            Kind::Semaphore => Held::Guard(
                Semaphore::new(client, PATH, 1)
                    .acquire_timeout(time)
                    .await?,
            ),
            Kind::Election => {
                Held::Leadership(Election::new(client, PATH).campaign_timeout(time).await?)
            }
            Kind::Queue => Held::Item(Queue::new(client, PATH).take_timeout(time).await?),
        })
    }

    /// Waits for the resource. The first call may time out, also while it is not being polled.
    async fn acquire_with_retry(&self, client: &Client) -> Result<Held, Error> {
        let time = Duration::from_millis(fastrand::u64(1..600));
        match self.acquire_timeout(client, time).await {
            Err(Error::TimedOut { .. }) => self.acquire(client).await,
            outcome => outcome,
        }
    }

    /// Starts waiting, but polls only at the start and after the others have finished.
    async fn idle(&self, host: &Host, client: &Client) -> Round {
        let is_last = host.is_over();
        if self.bypass.is_some() {
            host.prepare(client, PATH).await?;
            let place = format!("{PATH}/lock-");
            let mode = CreateMode::EphemeralSequential;
            let place = client.retry(|| client.create(&place, "", mode)).await?;
            host.work(IDLE_MILLIS).await;
            self.wait_for_others(host, is_last).await;
            return Ok(client.delete(&place.path, None).await?);
        }
        let mut held = pin!(self.acquire_with_retry(client));
        let first = timeout(Duration::from_millis(fastrand::u64(..300)), &mut held).await;
        if let Ok(held) = first {
            // Another process put this item in order to take it.
            self.put(client).await?;
            return Ok(held?.release(host, client).await?);
        }
        host.work(IDLE_MILLIS).await;
        // The future may have claimed another process's item just before it was last polled.
        self.put(client).await?;
        self.wait_for_others(host, is_last).await;
        Ok(held.await?.release(host, client).await?)
    }

    async fn wait_for_others(&self, host: &Host, is_last: bool) {
        // A permit granted just as its process stops polling is held until the process polls again.
        if !is_last || matches!(self.kind, Kind::Semaphore) {
            return;
        }
        while self.through.get() < self.slots() - 1 {
            host.work(500).await;
        }
    }
}
