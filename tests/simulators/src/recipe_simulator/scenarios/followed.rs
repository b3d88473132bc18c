//! A followed value: it never regresses, and is current only while it receives updates.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::{Client, Config, Followed, State};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};

use super::calls::maybe_cancel;
use super::{
    Main, Recipe, Round, Scenario, Through, check_open, participants, parts, rounds, written,
};

pub(super) const CONFIG_FOLLOW: Recipe = Recipe {
    name: "config-follow",
    bypasses: &[],
    make: |_| {
        Rc::new(Followers {
            followers: participants(1..=4),
            next: Cell::default(),
            history: RefCell::new(vec![String::new()]),
            writers: Through::default(),
        })
    },
};

const PATH: &str = "/limit";

struct Followers {
    followers: usize,
    /// The next unique value.
    next: Cell<u32>,
    /// The committed values in order; empty while the znode does not exist.
    history: RefCell<Vec<String>>,
    writers: Through,
}

impl Scenario for Followers {
    fn slots(&self) -> usize {
        1 + self.followers
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        match host.process.slot {
            0 => self.writers.count(rounds(&self, host, 400, Self::write)),
            _ => rounds(&self, host, 100, Self::follow),
        }
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let values = parts(entry)
            .iter()
            .filter_map(|part| match (part, written(part)) {
                (_, Some((PATH, data))) => Some(String::from_utf8_lossy(data).into_owned()),
                (Txn::Delete(delete), _) if delete.path == PATH => Some(String::new()),
                _ => None,
            });
        self.history.borrow_mut().extend(values);
        Ok(())
    }
}

impl Followers {
    async fn write(&self, host: &Host, client: &Client) -> Round {
        let config = Config::new(client, PATH);
        if fastrand::u32(..8) == 0 {
            maybe_cancel(host, "delete", config.delete())
                .await
                .transpose()?;
            return Ok(());
        }
        let value = self.next.replace(self.next.get() + 1).to_string();
        let set = maybe_cancel(host, "set", config.set(&value)).await;
        if set.transpose()?.is_some() && !self.history.borrow().contains(&value) {
            return Ok(broken(
                "lost",
                format!("{value} was set but not committed"),
            )?);
        }
        Ok(())
    }

    /// Follows the value until it is current and final, or drops it at random during the faults.
    async fn follow(&self, host: &Host, client: &Client) -> Round {
        let config = Config::new(client, PATH);
        let followed = maybe_cancel(host, "follow", config.follow(String::new())).await;
        let Some(mut followed) = followed.transpose()? else {
            return Ok(());
        };
        let mut position = 0;
        while host.is_over() || fastrand::u32(..200) != 0 {
            position = self.check(client, &followed, position)?;
            let is_latest = self.history.borrow().last() == Some(&*followed.borrow());
            if self.writers.get() == 1 && is_latest && followed.is_current() {
                break;
            }
            check_open(client)?;
            // A clone must outlive its original.
            followed = followed.clone();
            host.work(200).await;
        }
        Ok(())
    }

    /// Checks the status, and returns the value's first position in the history from `earliest` on.
    fn check(
        &self,
        client: &Client,
        followed: &Followed<String>,
        earliest: usize,
    ) -> Checked<usize> {
        if followed.is_current() && client.state() != State::Connected {
            return broken("current", format!("current while {}", client.state()));
        }
        let (history, value) = (self.history.borrow(), followed.borrow());
        match (earliest..history.len()).find(|at| history[*at] == *value) {
            Some(position) => Ok(position),
            None => broken("older", format!("{:?} follows a later value", *value)),
        }
    }
}
