//! The lease: whatever the hosts' clocks say, the holder has exclusive access until it expires.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use quorate_recipes::{Client, Error, Lease};
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};

use super::calls::maybe_cancel;
use super::{Bypass, Main, Recipe, Round, Scenario, participants, rounds};

pub(super) const LEASE: Recipe = Recipe {
    name: "lease",
    bypasses: &["asks-only", "ignores-end"],
    make: |bypass| {
        let terms = RefCell::default();
        Rc::new(Leases {
            bypass,
            slots: participants(1..=5),
            is_skewed: fastrand::bool(),
            terms,
        })
    },
};

const PATH: &str = "/lease";
const RECORD: &str = "/lease/lease_holder";

struct Leases {
    bypass: Bypass,
    slots: usize,
    /// Whether the hosts' clocks are wrong, and with them the results of `term`.
    is_skewed: bool,
    /// The guaranteed end of each holder's term, by slot.
    terms: RefCell<BTreeMap<usize, SystemTime>>,
}

/// Returns the time on the servers' clocks.
fn true_time(host: &Host) -> SystemTime {
    let millis = lock(&host.world.ensemble).time_of_day();
    SystemTime::UNIX_EPOCH + Duration::from_millis(millis)
}

impl Scenario for Leases {
    fn slots(&self) -> usize {
        self.slots
    }

    fn clock_error(&self) -> i64 {
        if self.is_skewed { 5_000 } else { 0 }
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 500, Self::round)
    }
}

impl Leases {
    async fn round(&self, host: &Host, client: &Client) -> Round {
        let holder = format!("holder-{}", host.process.slot);
        let lease = Lease::new(client, PATH, &holder);
        let last = host.is_over();
        let time = Duration::from_millis(fastrand::u64(1..3_000));
        let end = loop {
            // From now on, the term may be shortened.
            self.terms.borrow_mut().remove(&host.process.slot);
            let begun = true_time(host);
            let obtained = maybe_cancel(host, "obtain", self.obtain(host, &lease, time)).await;
            if obtained.transpose()? == Some(true) {
                break begun.max(true_time(host) - Duration::from_secs(1)) + time;
            }
            if !last {
                return Ok(());
            }
            host.work(500).await;
        };
        host.note(|| format!("has it until {end:?}"));
        self.terms.borrow_mut().insert(host.process.slot, end);
        for _ in 0..fastrand::u32(1..5) {
            if true_time(host) < end || self.bypass == Some("ignores-end") {
                self.use_it(host)?;
            }
            host.work(500).await;
        }
        let term = lease.term().await?;
        let is_own = term
            .as_ref()
            .is_some_and(|term| term.holder == holder && term.end >= end);
        if true_time(host) < end && !is_own && self.bypass.is_none() && !self.is_skewed {
            broken::<()>(
                "status",
                format!("{host:?} has the lease, but reads {term:?}"),
            )?;
        }
        if last || fastrand::bool() {
            // From now on, other processes may hold the lease.
            self.terms.borrow_mut().remove(&host.process.slot);
            maybe_cancel(host, "end", lease.end()).await.transpose()?;
        }
        Ok(())
    }

    /// Obtains the lease, and checks that it is denied only if a term may be running.
    async fn obtain(&self, host: &Host, lease: &Lease, time: Duration) -> Round<bool> {
        let written = || host.truth(|tree| Some(tree.get(RECORD)?.stat().mzxid));
        let before = written();
        let was_free = lease.term().await?.is_none();
        if self.bypass == Some("asks-only") {
            return Ok(was_free);
        }
        let is_obtained = match lease.obtain(time).await {
            Err(Error::Busy { .. }) => false,
            obtained => obtained.map(|()| true)?,
        };
        if !is_obtained && was_free && written() == before && !self.is_skewed {
            broken::<()>("status", format!("{host:?} was denied a free lease"))?;
        }
        Ok(is_obtained)
    }

    /// Checks that no other process holds the lease.
    fn use_it(&self, host: &Host) -> Checked {
        let now = true_time(host);
        let terms = self.terms.borrow();
        let mut others = terms.iter().filter(|(slot, _)| **slot != host.process.slot);
        if let Some((slot, end)) = others.find(|(_, end)| now < **end) {
            let what = format!("{host:?} uses at {now:?} what {slot} has until {end:?}");
            return broken("exclusion", what);
        }
        Ok(())
    }
}
