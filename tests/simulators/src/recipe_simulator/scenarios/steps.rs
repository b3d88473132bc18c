//! A job that loops over one double barrier: no process starts a step before all have arrived at it,
//! however they end their steps, and even if they restart while they wait. A call that a round has counted
//! ends by itself, with an admission or an error.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Client, DoubleBarrier, Error, Inside, Layout};
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::select;
use tokio::time::sleep;

use super::calls::{Period, maybe_cancel};
use super::{
    Bypass, LOOK, Main, Recipe, Round, Scenario, Through, any_layout, participants, rounds_of,
};

pub(super) const STEPS: Recipe = Recipe {
    name: "barrier-steps",
    bypasses: &["same-step", "anonymous"],
    make: |bypass| {
        let slots = participants(2..=5);
        Rc::new(Steps {
            bypass,
            layout: any_layout(),
            names: fastrand::usize(1..=2 * slots).min(slots),
            paces: Vec::from_iter((0..slots).map(|_| [20, 200, 3_000][fastrand::usize(..3)])),
            arrived: RefCell::new(vec![0; slots]),
            entered: RefCell::new(vec![0; slots]),
            repeated: RefCell::default(),
            through: Through::default(),
        })
    },
};

const PATH: &str = "/job";

struct Steps {
    bypass: Bypass,
    layout: Layout,
    /// The number of distinct names. With fewer than there are processes, some share their data.
    names: usize,
    /// The longest time that each process works or pauses, in milliseconds.
    paces: Vec<u64>,
    /// The last step that each process has tried to enter, and the last that it has entered. Both
    /// survive its crashes.
    arrived: RefCell<Vec<u64>>,
    entered: RefCell<Vec<u64>>,
    /// The steps for which a process has called `enter` more than once.
    repeated: RefCell<BTreeSet<u64>>,
    through: Through,
}

impl Scenario for Steps {
    fn slots(&self) -> usize {
        self.paces.len()
    }

    /// A member whose znode an operator deletes takes that for a roll call.
    fn bears_operators(&self) -> bool {
        false
    }

    /// A member that may not write the records cannot call the roll.
    fn rejections(&self) -> &[Rejection] {
        &[Rejection::Quota]
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        let connect = [Host::client, Host::lasting_client][fastrand::usize(..2)];
        let this = Rc::clone(&self);
        self.through.count(Box::pin(async move {
            let round = async |client: &Client| {
                // All processes then take part in several steps without faults.
                for _ in 0..if host.is_over() { 4 } else { 1 } {
                    this.step(&host, client).await?;
                }
                Ok(())
            };
            rounds_of(&host, connect, this.paces[host.process.slot], round).await
        }))
    }
}

impl Steps {
    async fn step(&self, host: &Host, client: &Client) -> Round {
        let slot = host.process.slot;
        let step = self.latest().max(self.entered.borrow()[slot] + 1);
        if self.arrived.borrow()[slot] == step {
            self.repeated.borrow_mut().insert(step);
        }
        self.arrived.borrow_mut()[slot] = step;
        let mut barrier = DoubleBarrier::new(client, PATH, self.slots()).layout(self.layout);
        if self.bypass != Some("anonymous") {
            barrier = barrier.data(format!("host-{}", slot % self.names));
        }
        let number = if self.bypass == Some("same-step") {
            0
        } else {
            step
        };
        let enter = async {
            let mut time = Duration::from_millis(fastrand::u64(1..=self.paces[slot]));
            // Half of the calls retry timeouts, which grow until all processes are present together.
            if fastrand::bool() {
                return barrier.enter(number).await;
            }
            loop {
                let period = Period::begin(host, client);
                match barrier.enter_timeout(number, time).await {
                    // Only a fault lets a round count a call that times out.
                    Err(Error::TimedOut { .. }) if period.is_calm() => {}
                    Err(Error::TimedOut { .. }) => drop(self.repeated.borrow_mut().insert(step)),
                    entered => return entered,
                }
                time *= 2;
            }
        };
        let inside = select! {
            biased;
            inside = maybe_cancel(host, "enter", enter) => inside.transpose()?,
            () = self.missed(step) => None,
        };
        let Some(inside) = inside else {
            return Ok(());
        };
        if let Some(late) = self.arrived.borrow().iter().position(|it| *it < step) {
            broken(
                "early",
                format!("{host:?} starts step {step} without process {late}"),
            )?;
        }
        self.entered.borrow_mut()[slot] = step;
        host.work(self.paces[slot]).await;
        end_step(host, client, inside).await
    }

    /// Returns the latest step at which a process has arrived.
    fn latest(&self) -> u64 {
        self.arrived.borrow().iter().copied().max().unwrap_or(0)
    }

    /// Waits until the others have moved on from `step`, or one has finished. Before any has
    /// entered, only the barrier can end the wait, so a hang of it is detected.
    async fn missed(&self, step: u64) {
        loop {
            sleep(LOOK).await;
            // A round has counted this very call, unless a process has called for the step before.
            let is_counted = self.entered.borrow().iter().any(|it| *it >= step)
                && !self.repeated.borrow().contains(&step);
            if !is_counted && (self.latest() > step || self.through.get() > 0) {
                return;
            }
        }
    }
}

/// Ends a step in one of the ways that a program can.
async fn end_step(host: &Host, client: &Client, inside: Inside) -> Round {
    let period = Period::begin(host, client);
    let over_quota = ClientError::QuotaExceeded { path: PATH.into() }.into();
    match fastrand::u32(..3) {
        0 => drop(inside),
        1 => match inside
            .leave_timeout(Duration::from_millis(fastrand::u64(..300)))
            .await
        {
            Ok(_) | Err(Error::TimedOut { .. }) => {}
            // A round whose report exceeds a quota ends without one.
            Err(Error::Payload { .. }) if period.explains(&over_quota) => {}
            Err(error) => return Err(error.into()),
        },
        _ => {
            let left = maybe_cancel(host, "leave", inside.leave_without_report());
            left.await.transpose()?;
        }
    }
    Ok(())
}
