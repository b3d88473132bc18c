//! Measures the policy of `coordination` under every combination of a fault, its victims, its
//! frequency and a fleet. Each combination is a [`Cell`], and one simulated run.

mod cell;
mod fleet;
mod meter;

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures::future::LocalBoxFuture;
use quorate_recipes::Error;
use quorate_recipes::coordination::Cluster;
use quorate_simulation::faults::Plan;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, Scenario, run_plan};
use tokio::time::sleep;

pub use cell::{Cell, Fault, Frequency, Victim, WORKERS};
use fleet::{Fleet, PATH, SERVERS, SESSION_MILLIS};
pub use meter::Figures;

/// The time before the first fault, after which the master considers no task new.
const WARM_UP: Duration = Duration::from_secs(130);
/// The task whose worker is the victim of [`Victim::Owner`].
const FATAL_TASK: &str = "0";

/// Runs a cell, and returns what its users see from the first fault on.
pub fn measure(cell: Cell, seed: u64) -> Checked<Figures> {
    fastrand::seed(!seed);
    let mut rng = Rng::with_seed(seed);
    let mut plan = Plan::draw_with_session(&mut rng, WORKERS + 1, SESSION_MILLIS);
    plan.servers = SERVERS;
    plan.profile = plan.profile.calm();
    plan.profile.counts_syncs = true;
    plan.trouble = (WARM_UP + cell.duration()).as_secs() * 1000;
    plan.faults.clear();
    let run = Rc::new(Run {
        cell,
        fleet: Fleet::new(cell),
        figures: OnceCell::new(),
    });
    let outcome = run_plan(plan, rng, run.clone(), Box::new(()), false);
    match (outcome.violation, run.figures.get()) {
        (Some(violation), _) => Err(violation),
        (None, Some(figures)) => Ok(*figures),
        (None, None) => broken("progress", "the run ended without figures"),
    }
}

/// The workers take the first slots. The last process injects the faults and measures.
struct Run {
    cell: Cell,
    fleet: Fleet,
    figures: OnceCell<Figures>,
}

impl Scenario for Run {
    fn slots(&self) -> usize {
        WORKERS + 1
    }

    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked> {
        Box::pin(async move {
            let outcome = if host.process.slot < WORKERS {
                Box::pin(self.fleet.supervise(&host)).await
            } else {
                self.direct(&host).await
            };
            outcome.or_else(|error| broken("error", format!("{host:?} failed: {error}")))
        })
    }
}

impl Run {
    async fn direct(&self, host: &Host) -> Result<(), Error> {
        let client = host.lasting_client();
        let cluster = Cluster::new(&client, PATH);
        for task in 0..self.cell.tasks {
            cluster.add_task(&task.to_string()).await?;
        }
        client.close().await?;
        sleep(WARM_UP).await;
        let faults = async {
            for _ in 0..self.cell.frequency.rounds() {
                self.inject_round().await;
            }
            std::future::pending().await
        };
        let figures = tokio::select! {
            biased;
            figures = self.fleet.meter.measure(self.cell.tasks, self.cell.duration()) => figures,
            never = faults => never,
        };
        self.figures.get_or_init(|| figures);
        Ok(())
    }

    /// Strikes each victim once, and waits until the next round is due.
    async fn inject_round(&self) {
        let lifetime = self.cell.frequency.lifetime();
        let downtime = self.cell.fault.downtime();
        match self.cell.victim {
            Victim::One => {
                self.fleet.strike(0);
                sleep(downtime + lifetime).await;
            }
            Victim::InTurn => {
                for slot in 0..WORKERS {
                    self.fleet.strike(slot);
                    sleep((downtime + lifetime) / WORKERS as u32).await;
                }
            }
            Victim::All => {
                (0..WORKERS).for_each(|slot| self.fleet.strike(slot));
                sleep(downtime + lifetime).await;
            }
            Victim::Owner => {
                self.fleet.strike(self.fleet.meter.owner(FATAL_TASK).await);
                sleep(downtime).await;
                self.fleet.meter.owner(FATAL_TASK).await;
                sleep(lifetime).await;
            }
        }
    }
}
