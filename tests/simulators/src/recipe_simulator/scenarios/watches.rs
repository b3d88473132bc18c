//! Processes that record the events of a recursive watch. They must see every change exactly once
//! and in order, across reconnects, session expiry and leader changes.

use std::cell::RefCell;
use std::rc::Rc;

use futures::StreamExt as _;
use quorate_proto::{EventType, TxnEntry};
use quorate_recipes::client::{EventKind, WatchedEvent};
use quorate_recipes::{Client, CreateMode};
use quorate_server::tree::{AclList, Observer, Tree};
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::world::{Host, broken};
use tokio::time::timeout;

use super::{LOOK, Main, Recipe, Round, Scenario, Through, attempted, participants, rounds};

pub(super) const WATCHES: Recipe = Recipe {
    name: "watches",
    bypasses: &[
        "looks-behind-the-reconnect",
        "reads-the-disk-only",
        "tells-an-earlier-end",
    ],
    make: |_| {
        Rc::new(Watches {
            watchers: participants(1..=4),
            ..Watches::default()
        })
    },
};

const PARENT: &str = "/quorate";
/// A subtree in which leftover ephemeral znodes are not checked.
const LIST: &str = "/quorate/list";
/// The number of writers. The other processes watch.
const WRITERS: usize = 2;

#[derive(Default)]
struct Watches {
    watchers: usize,
    tree: RefCell<Tree>,
    history: RefCell<History>,
    /// Writers that have finished.
    through: Through,
}

/// The zxid, event kind and path of a change.
type Change = (i64, EventKind, String);

/// All changes in the list's subtree.
#[derive(Default)]
struct History {
    changes: Vec<Change>,
    /// The transaction that is being applied.
    zxid: i64,
}

impl Observer for History {
    fn changed(&mut self, event: EventType, path: &str, _: &AclList) {
        let kind = match event {
            EventType::NodeCreated => EventKind::Created,
            EventType::NodeDeleted => EventKind::Deleted,
            EventType::NodeDataChanged => EventKind::DataChanged,
            _ => return,
        };
        if path.starts_with(LIST) {
            self.changes.push((self.zxid, kind, path.to_owned()));
        }
    }
}

impl Scenario for Watches {
    fn slots(&self) -> usize {
        WRITERS + self.watchers
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot < WRITERS {
            self.through.count(rounds(&self, host, 100, write))
        } else {
            Box::pin(async move { self.watch(&host).await })
        }
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let mut history = self.history.borrow_mut();
        history.zxid = entry.header.zxid.0;
        let mut tree = self.tree.borrow_mut();
        tree.apply(&entry.header, &entry.txn, &mut *history);
        Ok(())
    }
}

async fn write(_: &Watches, host: &Host, client: &Client) -> Round {
    host.prepare(client, PARENT).await?;
    host.prepare(client, LIST).await?;
    for _ in 0..fastrand::u32(1..6) {
        let path = format!("{LIST}/{}", fastrand::u32(..10));
        match fastrand::u32(..5) {
            0 => attempted(client.create(&path, "", CreateMode::Ephemeral).await)?,
            1 => attempted(client.create(&path, "", CreateMode::Persistent).await)?,
            2 => attempted(client.set_data(&path, "", None).await)?,
            3 => attempted(client.delete(&path, None).await)?,
            _ => {
                let multi = client.transaction();
                let multi = multi.create(&path, "", CreateMode::Persistent);
                let multi = multi.set_data(&path, "", None).delete(&path, None);
                attempted(multi.commit().await)?;
            }
        }
    }
    Ok(())
}

impl Watches {
    /// Watches the list until every change has been delivered.
    async fn watch(&self, host: &Host) -> Checked {
        let client = host.lasting_client();
        let mut events = loop {
            match client.retry(|| client.watch_recursive(LIST)).await {
                Ok(events) => break events,
                Err(error) if error.is_transient() || error.is_session_over() => {
                    host.work(100).await;
                }
                Err(error) => return broken("error", format!("{host:?}: {error}")),
            }
        };
        // The number of changes delivered, once the position in the history is known.
        let mut told = None;
        loop {
            match timeout(LOOK, events.next()).await {
                Ok(Some(Ok(event))) => told = self.follow(host, told, &event)?,
                Ok(end) => return broken("stream", format!("{host:?}: {end:?}")),
                Err(_) => {
                    let all = self.history.borrow().changes.len();
                    let is_quiet = host.is_over() && self.through.get() == WRITERS;
                    if is_quiet && told.is_none_or(|told| told == all) {
                        return host.leave(client).await;
                    }
                }
            }
        }
    }

    /// Compares an event with the history, and returns the number of changes delivered so far.
    fn follow(
        &self,
        host: &Host,
        told: Option<usize>,
        event: &WatchedEvent,
    ) -> Checked<Option<usize>> {
        if event.kind == EventKind::Missed {
            let repeats = lock(&host.world.ensemble).profile.repeats_replies;
            if repeats {
                return broken("gap", format!("{host:?} has missed something"));
            }
            return Ok(None);
        }
        // Without a zxid, an event may match any of several identical changes.
        let Some(now) = event.zxid else {
            return Ok(None);
        };
        let changes = &self.history.borrow().changes;
        let is_it =
            |(zxid, kind, path): &Change| (*zxid, *kind, path) == (now, event.kind, &event.path);
        let at = match told {
            Some(told) => Some(told).filter(|told| changes.get(*told).is_some_and(is_it)),
            None => changes.iter().rposition(is_it),
        };
        let Some(at) = at else {
            let next = told.and_then(|told| changes.get(told));
            let what = format!("{host:?} received {event:?} instead of {next:?}");
            return broken("order", what);
        };
        Ok(Some(at + 1))
    }
}
