//! Holders on a slow network read a list that takes longer to transfer than the read timeout. The
//! list must still arrive.

use std::rc::Rc;

use quorate_recipes::{Client, Error, Lock, LostReason};
use quorate_simulation::FaultKind;
use quorate_simulation::world::Host;

use super::super::IN_ONE_PIECE;
use super::{Main, Recipe, Round, Scenario, rounds};

pub(super) const SLOW_NETWORK: Recipe = Recipe {
    name: "slow-network",
    bypasses: &[IN_ONE_PIECE],
    make: |_| Rc::new(Slow),
};

const LIST: &str = "/list";
/// Enough names that the transfer takes more than a second.
const NAMES: usize = 100;
const LENGTH: usize = 150;

struct Slow;

impl Scenario for Slow {
    fn slots(&self) -> usize {
        2
    }

    fn bears_only(&self) -> Option<&[FaultKind]> {
        Some(&[])
    }

    fn speed(&self) -> Option<usize> {
        Some(10)
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot == 0 {
            rounds(&self, host, 2_000, fill)
        } else {
            rounds(&self, host, 2_000, read)
        }
    }
}

async fn fill(_: &Slow, host: &Host, client: &Client) -> Round {
    host.prepare(client, LIST).await?;
    let names = client.retry(|| client.get_children(LIST)).await?;
    for number in names.len()..NAMES {
        let path = format!("{LIST}/{number:0LENGTH$}");
        host.prepare(client, &path).await?;
    }
    Ok(())
}

async fn read(_: &Slow, host: &Host, client: &Client) -> Round {
    host.prepare(client, LIST).await?;
    let guard = Lock::new(client, "/lock").acquire().await?;
    let list = || client.get_children(LIST);
    while client.retry(list).await?.len() < NAMES && host.is_over() {
        host.work(500).await;
    }
    match guard.release().await {
        // A session with a short timeout cannot be confirmed during the transfer.
        Ok(())
        | Err(Error::Lost {
            reason: LostReason::Unconfirmed,
            ..
        }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
