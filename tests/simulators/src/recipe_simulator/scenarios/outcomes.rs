//! Plain writes without a recipe. Each write's outcome matches the result that its client received.
//! If the servers replay lost replies, no outcome is unknown, even after session expiry.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::join;
use quorate_proto::TxnEntry;
use quorate_recipes::Client;
use quorate_recipes::client::{CreateMode, Error, Outcome};
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, SimWorld, broken};

use super::calls::{Period, maybe_cancel};
use super::{Main, Recipe, Round, Scenario, parts, rounds_of, written};

pub(super) const OUTCOMES: Recipe = Recipe {
    name: "outcomes",
    bypasses: &[
        "looks-behind-the-reconnect",
        "looks-behind-the-end",
        "asks-without-transaction",
        "syncs-before-asking",
        "numbers-anew",
        "reads-the-disk-only",
    ],
    make: |_| Rc::new(Outcomes::default()),
};

const LIST: &str = "/list";
const VALUE: &str = "/value";

/// Every write has a unique mark in its data.
#[derive(Default)]
struct Outcomes {
    next: Cell<u32>,
    /// The number of times each mark was committed.
    committed: RefCell<BTreeMap<String, u32>>,
    told: RefCell<BTreeMap<String, Option<bool>>>,
}

impl Scenario for Outcomes {
    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move {
            let round = async |client: &Client| self.round(&host, client).await;
            rounds_of(&host, Host::lasting_client, 400, round).await
        })
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        for (_, data) in parts(entry).iter().filter_map(written) {
            let mark = String::from_utf8_lossy(data);
            if mark.starts_with('<') {
                *self.committed.borrow_mut().entry(mark.into()).or_default() += 1;
            }
        }
        Ok(())
    }

    fn finished(&self, _: &SimWorld) -> Checked {
        let committed = self.committed.borrow();
        for (mark, told) in self.told.borrow().iter() {
            let times = committed.get(mark).copied().unwrap_or(0);
            let may_be = match told {
                Some(happened) => times == u32::from(*happened),
                None => times <= 1,
            };
            if !may_be {
                return broken("exact", format!("{mark} is there {times} times: {told:?}"));
            }
        }
        Ok(())
    }
}

impl Outcomes {
    async fn round(&self, host: &Host, client: &Client) -> Round {
        host.prepare(client, LIST).await?;
        host.prepare(client, VALUE).await?;
        let (_, stat) = client.retry(|| client.get_data(VALUE)).await?;
        let period = Period::begin(host, client);
        let marks = [(); 3].map(|()| self.mark());
        let path = format!("{LIST}/n-");
        let append = client.create(&path, &marks[0], CreateMode::PersistentSequential);
        let set = client.set_data(VALUE, &marks[1], stat.version);
        let multi = client.transaction();
        let multi = multi.create(&path, &marks[2], CreateMode::PersistentSequential);
        let multi = multi.check(LIST, None).commit();
        let times_neglected = host.times_neglected();
        let writes = join(join(append, set), multi);
        let Some(((append, set), multi)) = maybe_cancel(host, "writes", writes).await else {
            self.told
                .borrow_mut()
                .extend(marks.map(|mark| (mark, None)));
            return Ok(());
        };
        // A client that is partitioned for long gives up, because no server accepts its next
        // session. A task that was not polled may see that result only after the reconnect.
        let may_give_up =
            !client.state().is_connected() || host.times_neglected() > times_neglected;
        self.tell(host, may_give_up, &marks[0], &append)?;
        self.tell(host, may_give_up, &marks[1], &set)?;
        self.tell(host, may_give_up, &marks[2], &multi)?;
        // Without faults, a write fails only if another process has set the value first.
        let conflict = |error: &Error| matches!(error, Error::BadVersion { .. });
        let set = set.err().filter(|error| !conflict(error));
        match append.err().or(set).or(multi.err()) {
            Some(error) if period.is_calm() => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn mark(&self) -> String {
        self.next.set(self.next.get() + 1);
        format!("<{}>", self.next.get())
    }

    /// Records the result that a client received for a write.
    fn tell<T>(
        &self,
        host: &Host,
        may_give_up: bool,
        mark: &str,
        told: &Result<T, Error>,
    ) -> Checked {
        let error = told.as_ref().err();
        let outcome = error.map_or(Outcome::Happened, Error::outcome);
        host.note(|| format!("{mark}: {outcome:?}"));
        let happened = match outcome {
            Outcome::Happened => Some(true),
            Outcome::DidNotHappen => Some(false),
            Outcome::Unknown => None,
        };
        self.told.borrow_mut().insert(mark.to_owned(), happened);
        let repeats = lock(&host.world.ensemble).profile.repeats_replies;
        if happened.is_none() && repeats && !may_give_up {
            let what = format!("{host:?} does not know what became of {mark}");
            return broken("known", what);
        }
        Ok(())
    }
}
