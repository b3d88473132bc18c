//! Values at paths that other recipes temporarily use as parents. The values must survive after
//! those recipes leave and the servers delete empty containers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Barrier, Client, Config, Counter, CreateMode, Encoding, Error, Group, Lock};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};

use super::calls::maybe_cancel;
use super::{Bypass, Main, Recipe, Round, Scenario, participants, parts, rounds};

pub(super) const NEIGHBOURS: Recipe = Recipe {
    name: "neighbours",
    bypasses: &["stores-in-containers"],
    make: |bypass| {
        let (processes, stored) = (participants(2..=5), RefCell::default());
        Rc::new(Neighbours {
            bypass,
            processes,
            stored,
        })
    },
};

const VALUE: &str = "/cluster";
const NUMBER: &str = "/orders";
const BARRIER: &str = "/migration";

struct Neighbours {
    bypass: Bypass,
    processes: usize,
    /// The paths of values that are never deleted.
    stored: RefCell<BTreeSet<&'static str>>,
}

impl Scenario for Neighbours {
    /// Operators may open a barrier.
    fn bears_operators(&self) -> bool {
        false
    }

    fn slots(&self) -> usize {
        self.processes
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot == 0 {
            rounds(&self, host, 2_000, Self::store)
        } else {
            rounds(&self, host, 2_000, Self::pass_by)
        }
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        for part in parts(entry) {
            if let Txn::Delete(delete) = part
                && self.stored.borrow().contains(delete.path)
            {
                let what = format!("{} is gone with what was stored there", delete.path);
                return broken("vanished", what);
            }
        }
        Ok(())
    }
}

impl Neighbours {
    async fn store(&self, host: &Host, client: &Client) -> Round {
        if self.bypass.is_some() {
            let create = || client.create(VALUE, "", CreateMode::Container);
            match client.retry_idempotent(create).await {
                Ok(_) | Err(ClientError::NodeExists { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            host.work(1_000).await;
            let set = || client.set_data(VALUE, "value", None);
            match client.retry_idempotent(set).await {
                Ok(_) => drop(self.stored.borrow_mut().insert(VALUE)),
                Err(ClientError::NoNode { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            return Ok(());
        }
        let setting: Config<String> = Config::new(client, VALUE);
        setting.set(&"value".to_owned()).await?;
        self.stored.borrow_mut().insert(VALUE);
        let orders = Counter::new(client, NUMBER).encoding(Encoding::Text);
        orders.add(1).await?;
        self.stored.borrow_mut().insert(NUMBER);
        let barrier = Barrier::new(client, BARRIER);
        barrier.close().await?;
        self.stored.borrow_mut().insert(BARRIER);
        host.work(2_000).await;
        self.stored.borrow_mut().remove(BARRIER);
        loop {
            match barrier.open().await {
                // The barrier can be opened only when it has no children.
                Err(Error::Client(ClientError::NotEmpty { .. })) => {
                    self.clear(client).await;
                    host.work(200).await;
                }
                opened => return Ok(opened?),
            }
        }
    }

    /// Deletes the empty znodes below the barrier, as an operator would. Servers keep containers
    /// that never had a child, which happens if their creator exits immediately.
    async fn clear(&self, client: &Client) {
        for name in client.get_children(BARRIER).await.unwrap_or_default() {
            // It may still be in use.
            drop(client.delete(&format!("{BARRIER}/{name}"), None).await);
        }
    }

    /// Temporarily uses a recipe below one of the values.
    async fn pass_by(&self, host: &Host, client: &Client) -> Round {
        let above = [VALUE, NUMBER, BARRIER][fastrand::usize(..3)];
        let member = async {
            let group: Group<String> = Group::new(client, format!("{above}/members"));
            let id = host.process.slot.to_string();
            let membership = group.join(&id, &id).await?;
            host.work(500).await;
            membership.leave().await
        };
        let holder = async {
            let guard = Lock::new(client, format!("{above}/lock")).acquire().await?;
            host.work(500).await;
            guard.release().await
        };
        let used = if fastrand::bool() {
            maybe_cancel(host, "Group", member).await
        } else {
            maybe_cancel(host, "Lock", holder).await
        };
        Ok(used.unwrap_or(Ok(()))?)
    }
}
