//! Concurrently updated values: exact counters, unique ids, and a history in which each update
//! builds on the previous one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use quorate_proto::TxnEntry;
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Client, Config, Counter, Encoding, IdGenerator, Outcome};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, SimWorld, broken};
use tokio::time::timeout;

use super::calls::{Period, cancel, maybe_cancel};
use super::{
    Bypass, Fail, Main, Recipe, Round, Scenario, Through, check_open, participants, parts, rounds,
    written,
};

pub(super) const COUNTER: Recipe = Recipe {
    name: "counter",
    bypasses: &["sets-blindly", "adds-again"],
    make: |bypass| {
        Rc::new(Counters {
            bypass,
            slots: participants(1..=6),
            has_cancellations: fastrand::bool(),
            ..Counters::default()
        })
    },
};
pub(super) const ID_GENERATOR: Recipe = Recipe {
    name: "id-generator",
    bypasses: &["sets-blindly"],
    make: |bypass| {
        let given = RefCell::default();
        let slots = participants(1..=6);
        Rc::new(Ids {
            bypass,
            slots,
            given,
        })
    },
};
pub(super) const SHARED_VALUE: Recipe = Recipe {
    name: "shared-value",
    bypasses: &["sets-blindly", "reads-anywhere"],
    make: |bypass| {
        Rc::new(Values {
            bypass,
            slots: participants(3..=6),
            ..Values::default()
        })
    },
};

const PATH: &str = "/number";
/// The number of processes that watch the shared value.
const FOLLOWERS: usize = 2;

fn counter(client: &Client) -> Counter {
    Counter::new(client, PATH).encoding(Encoding::Text)
}

/// Writes the value read plus one, without a version check.
async fn set_blindly(client: &Client) -> Result<i64, quorate_recipes::Error> {
    let counter = counter(client);
    let number = counter.get().await? + 1;
    counter.set(number).await?;
    Ok(number)
}

#[derive(Default)]
struct Counters {
    bypass: Bypass,
    slots: usize,
    /// The latest committed value.
    value: Cell<i64>,
    /// Whether additions are cancelled. Each cancelled one could hide a repeated one.
    has_cancellations: bool,
    /// The numbers of additions that may have taken effect, and that were acknowledged.
    begun: Cell<i64>,
    added: Cell<i64>,
    /// The results of the additions.
    seen: RefCell<BTreeSet<i64>>,
}

impl Scenario for Counters {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 50, Self::round)
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let writes = parts(entry).iter().filter_map(written);
        for (_, data) in writes.filter(|(path, _)| *path == PATH) {
            self.value
                .set(String::from_utf8_lossy(data).parse().unwrap_or(0));
        }
        Ok(())
    }

    fn finished(&self, _: &SimWorld) -> Checked {
        let number = self.value.get();
        let (added, begun) = (self.added.get(), self.begun.get());
        if !(added..=begun).contains(&number) {
            let what = format!("{number} after {added} of {begun} additions");
            return broken("exact", what);
        }
        Ok(())
    }
}

impl Counters {
    /// Runs concurrent additions, which share writes if they overlap.
    async fn round(&self, host: &Host, client: &Client) -> Round {
        let additions = (0..fastrand::u32(1..=4)).map(|_| self.addition(host, client));
        let failures = join_all(additions)
            .await
            .into_iter()
            .filter_map(Result::err);
        // An error that a fault explains must not hide a violation.
        let worst = failures.min_by_key(|fail| matches!(fail, Fail::Error(_)));
        worst.map_or(Ok(()), Err)
    }

    async fn addition(&self, host: &Host, client: &Client) -> Round {
        if fastrand::bool() {
            host.work(20).await;
        }
        let before = self.value.get();
        let read = host.waits_in("get", counter(client).get()).await?;
        if !(before..=self.value.get()).contains(&read) {
            return Ok(broken("status", format!("{read} is read after {before}"))?);
        }
        self.begun.set(self.begun.get() + 1);
        let adding = self.increment(host, client, read);
        let added = if self.has_cancellations {
            maybe_cancel(host, "add", adding).await
        } else {
            Some(host.waits_in("add", adding).await)
        };
        let number = match added {
            None => return Ok(()),
            Some(Ok(Some(number))) => number,
            Some(Err(Fail::Error(error))) if error.outcome() != Outcome::DidNotHappen => {
                return Err(error.into());
            }
            Some(unchanged) => {
                self.begun.set(self.begun.get() - 1);
                return unchanged.map(drop);
            }
        };
        self.added.set(self.added.get() + 1);
        host.note(|| format!("made it {number}"));
        if !(read + 1..=self.value.get()).contains(&number) {
            let what = format!("an addition after reading {read} made it {number}");
            return Ok(broken("exact", what)?);
        }
        if !self.seen.borrow_mut().insert(number) {
            return Ok(broken("exact", format!("two additions made it {number}"))?);
        }
        Ok(())
    }

    /// Adds one and returns the sum, or `None` if it compares with `read` and finds another value.
    async fn increment(&self, host: &Host, client: &Client, read: i64) -> Round<Option<i64>> {
        Ok(match self.bypass {
            Some("sets-blindly") => Some(set_blindly(client).await?),
            Some(_) => Some(self.add_again(host, client).await?),
            None if fastrand::bool() => Some(counter(client).add(1).await?),
            None if counter(client).compare_and_set(read, read + 1).await? => Some(read + 1),
            None if self.value.get() == read => {
                broken("status", format!("the comparison with {read} fails"))?
            }
            None => None,
        })
    }

    /// Retries an addition whose response was lost.
    async fn add_again(&self, host: &Host, client: &Client) -> Round<i64> {
        host.prepare(client, PATH).await?;
        loop {
            let (data, stat) = client.retry(|| client.get_data(PATH)).await?;
            let text = String::from_utf8_lossy(&data).into_owned();
            let number = text.parse().unwrap_or(0) + 1;
            let text = number.to_string();
            let set = || client.set_data(PATH, &text, stat.version);
            match client.retry_idempotent(set).await {
                Ok(_) => return Ok(number),
                Err(ClientError::BadVersion { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

struct Ids {
    bypass: Bypass,
    slots: usize,
    given: RefCell<BTreeSet<i64>>,
}

impl Scenario for Ids {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 100, Self::round)
    }
}

impl Ids {
    async fn round(&self, host: &Host, client: &Client) -> Round {
        let ids = IdGenerator::new(counter(client), fastrand::u32(1..5));
        for _ in 0..fastrand::u32(1..10) {
            let period = Period::begin(host, client);
            let id = match self.bypass {
                Some(_) => Some(set_blindly(client).await),
                None => maybe_cancel(host, "next", ids.next()).await,
            };
            // The generator stays in use after an error or a cancellation.
            let Some(id) = id.filter(|id| !id.as_ref().is_err_and(|error| period.explains(error)))
            else {
                check_open(client)?;
                continue;
            };
            let id = id?;
            if !self.given.borrow_mut().insert(id) {
                return Ok(broken("unique", format!("{id} was given out twice"))?);
            }
        }
        Ok(())
    }
}

#[derive(Default)]
struct Values {
    bypass: Bypass,
    slots: usize,
    /// The latest committed value.
    last: RefCell<Vec<u8>>,
    /// The marks with a known outcome, and how often each must have been appended.
    reported: RefCell<Vec<(String, usize)>>,
    next: Cell<u32>,
    writers: Through,
}

impl Scenario for Values {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot < FOLLOWERS {
            rounds(&self, host, 100, Self::follow)
        } else {
            self.writers.count(rounds(&self, host, 100, Self::change))
        }
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let writes = parts(entry).iter().filter_map(written);
        for (_, data) in writes.filter(|(path, _)| *path == PATH) {
            let mut last = self.last.borrow_mut();
            if !data.starts_with(&last) {
                let (data, last) = (data.escape_ascii(), last.escape_ascii());
                return broken("linear", format!("{data} was made of {last}"));
            }
            *last = data.to_vec();
        }
        Ok(())
    }

    fn finished(&self, _: &SimWorld) -> Checked {
        let last = String::from_utf8_lossy(&self.last.borrow()).into_owned();
        for (mark, expected) in self.reported.borrow().iter() {
            let times = last.matches(mark.as_str()).count();
            if times != *expected {
                return broken("exact", format!("{mark} is {times} times in {last}"));
            }
        }
        Ok(())
    }
}

impl Values {
    /// Appends up to three marks concurrently, sometimes while an earlier call is not polled.
    async fn change(&self, host: &Host, client: &Client) -> Round {
        let mut unpolled = Box::pin(self.append(host, client));
        let is_started = fastrand::u32(..4) == 0;
        if is_started && let Some(round) = cancel(host, "polling", &mut unpolled).await {
            return round;
        }
        let calls = (0..fastrand::u32(1..=3)).map(|_| self.append(host, client));
        join_all(calls).await.into_iter().collect::<Round>()?;
        if is_started {
            unpolled.await?;
        }
        Ok(())
    }

    /// Appends a mark.
    async fn append(&self, host: &Host, client: &Client) -> Round {
        let config: Config<String> = Config::new(client, PATH);
        self.next.set(self.next.get() + 1);
        let mark = format!("<{}>", self.next.get());
        if self.bypass == Some("sets-blindly") {
            let found = config.get().await?.map(|found| found.value);
            config.set(&(found.unwrap_or_default() + &mark)).await?;
        } else {
            let append = |found: Option<String>| Some(found.unwrap_or_default() + &mark);
            let Some(updated) = maybe_cancel(host, "update", config.update(append)).await else {
                return Ok(());
            };
            if updated
                .as_ref()
                .is_err_and(|error| error.outcome() == Outcome::DidNotHappen)
            {
                self.reported.borrow_mut().push((mark.clone(), 0));
            }
            updated?;
        }
        self.reported.borrow_mut().push((mark, 1));
        Ok(())
    }

    /// Consumes updates until they match the final state.
    async fn follow(&self, host: &Host, client: &Client) -> Round {
        let config: Config<String> = Config::new(client, PATH);
        let mut values = config.watch();
        let mut seen = 0;
        loop {
            let elsewhere = self.bypass == Some("reads-anywhere") && !host.is_over();
            let length = if elsewhere {
                let other = host.client();
                let found = other.get_data(PATH).await;
                host.work(200).await;
                found.map_or(0, |(data, _)| data.len())
            } else {
                match timeout(Duration::from_millis(500), values.next()).await {
                    Ok(Some(value)) => value?.map_or(0, |found| found.value.len()),
                    Ok(None) => broken("stream", "the values end without an error")?,
                    Err(_) => seen,
                }
            };
            if length < seen {
                return Ok(broken("older", format!("{length} bytes after {seen}"))?);
            }
            seen = length;
            if self.writers.get() == self.slots - FOLLOWERS && seen == self.last.borrow().len() {
                return Ok(());
            }
        }
    }
}
