//! Concurrent calls of one client to a semaphore, whose number of permits may change meanwhile.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Client, CreateMode, Error, Layout, Semaphore};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};

use super::calls::maybe_cancel;
use super::grants::Grants;
use super::lock_requests::{Held, PATH, Wait};
use super::locks::LIMIT;
use super::permit_order::PermitOrder;
use super::{Main, Round, Scenario, participants, parts, rounds};

pub(super) struct PermitBursts {
    slots: usize,
    layout: Layout,
    /// The largest number of permits.
    most: usize,
    /// Whether the number is stored at [`LIMIT`], and changes.
    is_stored: bool,
    /// Every number of permits so far, in commit order.
    limits: RefCell<Vec<usize>>,
    order: PermitOrder,
    held: Grants,
}

impl Scenario for PermitBursts {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 1_500, Self::round)
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        self.order.committed(entry);
        for part in parts(entry) {
            if let Txn::SetData(set) = part
                && set.path == LIMIT
            {
                let text = str::from_utf8(set.data.unwrap()).unwrap();
                self.limits.borrow_mut().push(text.parse().unwrap());
            }
        }
        Ok(())
    }
}

impl PermitBursts {
    /// Chooses a semaphore, based on the seed.
    pub(super) fn any() -> Rc<dyn Scenario> {
        let most = [1, 3, 4, 8][fastrand::usize(..4)];
        Rc::new(PermitBursts {
            slots: participants(1..=4),
            layout: [Layout::Curator, Layout::Kazoo][fastrand::usize(..2)],
            most,
            is_stored: fastrand::bool(),
            limits: RefCell::new(vec![most]),
            order: PermitOrder::default(),
            held: Grants::of(most),
        })
    }

    async fn round(&self, host: &Host, client: &Client) -> Round {
        let mut semaphore = Semaphore::new(client, PATH, self.most).layout(self.layout);
        if self.is_stored {
            self.create_limit(client).await?;
            semaphore = semaphore.permits_at(LIMIT);
        }
        let call = async |_| {
            host.work([0, 10, 100][fastrand::usize(..3)]).await;
            if self.is_stored && fastrand::u32(..8) == 0 {
                return self.change_limit(client).await;
            }
            self.use_permits(host, &semaphore).await
        };
        try_join_all((0..fastrand::usize(1..=6)).map(call)).await?;
        Ok(())
    }

    async fn create_limit(&self, client: &Client) -> Round {
        let text = self.most.to_string();
        let create = || client.create(LIMIT, &text, CreateMode::Persistent);
        match client.retry_idempotent(create).await {
            Ok(_) | Err(ClientError::NodeExists { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Never pauses the semaphore, because all processes might then wait for each other.
    async fn change_limit(&self, client: &Client) -> Round {
        let text = fastrand::usize(1..=self.most).to_string();
        let set = || client.set_data(LIMIT, &text, None);
        client.retry_idempotent(set).await?;
        Ok(())
    }

    async fn use_permits(&self, host: &Host, semaphore: &Semaphore) -> Round {
        let number = match fastrand::u32(..4) {
            0 => fastrand::usize(1..=self.most),
            _ => 1,
        };
        let current = self.limits.borrow().len() - 1;
        // The model of the order reads the size of a waiter's request from its data.
        let semaphore = semaphore.clone().data(number.to_string());
        let request = request(&semaphore, number, Wait::any());
        let held = match maybe_cancel(host, "acquire", request).await {
            None | Some(Err(Error::Busy { .. } | Error::TimedOut { .. })) => return Ok(()),
            Some(Err(Error::TooMany { .. })) if self.is_stored && number > 1 => return Ok(()),
            Some(held) => held?,
        };
        let limit = self.limits.borrow()[current..].iter().copied().max();
        self.granted(host, &held, limit.unwrap())?;
        host.work([20, 400][fastrand::usize(..2)]).await;
        if fastrand::bool() {
            held.release().await?;
        }
        Ok(())
    }

    /// Checks a grant. `limit` is the largest number of permits during its call.
    fn granted(&self, host: &Host, held: &Held, limit: usize) -> Checked {
        let guards = held.guards();
        let token = guards[0].fencing_token().get();
        for guard in &guards {
            self.held.granted(host, guard.node(), token, false)?;
        }
        if host.truth(|tree| tree.get(guards[0].node()).is_none()) {
            // The session has just ended, so others may have taken these permits.
            return Ok(());
        }
        let holders = self.held.holders(host);
        match limit.checked_sub(holders) {
            Some(free) => self.order.granted(token, free),
            None => broken(
                "exclusion",
                format!("{holders} of {limit} permits are held"),
            ),
        }
    }
}

async fn request(semaphore: &Semaphore, number: usize, wait: Wait) -> Result<Held, Error> {
    Ok(match (number, wait) {
        (1, Wait::Forever) => Held::One(semaphore.acquire().await?),
        (1, Wait::Never) => Held::One(semaphore.try_acquire().await?),
        (1, Wait::For(time)) => Held::One(semaphore.acquire_timeout(time).await?),
        (_, Wait::Forever) => Held::Several(semaphore.acquire_many(number).await?),
        (_, Wait::Never) => Held::Several(
            semaphore
                .acquire_many_timeout(number, Duration::ZERO)
                .await?,
        ),
        (_, Wait::For(time)) => Held::Several(semaphore.acquire_many_timeout(number, time).await?),
    })
}
