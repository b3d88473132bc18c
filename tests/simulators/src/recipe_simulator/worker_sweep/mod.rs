//! Measures the policy of `coordination` under every combination of a fault, its victims, its
//! frequency and a fleet. Each combination is a [`Cell`], and one simulated run. If its faults end,
//! the cluster must recover. In a deploy, no worker may get more than twice its share.
//!
//! The workers of a cell restart within a second. Those of [`supervised`] wait for minutes.

mod cell;
mod fleet;
mod meter;
pub mod supervised;

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, try_join};
use quorate_recipes::Error;
use quorate_recipes::coordination::Cluster;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::Plan;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, Scenario, run_plan};
use tokio::time::{Instant, sleep};

use cell::SLOW_LOAD;
pub use cell::{Cell, Fault, Frequency, Victim};
use fleet::{FATAL_TASK, Fleet, PATH, SERVERS, SESSION_MILLIS};
pub use meter::Figures;
use meter::INTERVAL;

use super::recovery::{FINISH_TIMEOUT, Recovery, Sample};

/// The time before the first fault, after which the master considers no task new.
const WARM_UP: Duration = Duration::from_secs(130);
/// Exceeds the time for which a task or a worker has to prove itself.
const CALM: Duration = Duration::from_secs(45);

/// Runs a cell, and returns what its users see from the first fault on.
pub fn measure(cell: Cell, seed: u64) -> Checked<Figures> {
    let run = Rc::new(Run {
        cell,
        fleet: Fleet::new(cell),
        figures: OnceCell::new(),
    });
    run_on_calm_servers(run.clone(), seed, WARM_UP + cell.duration())?;
    match run.figures.get() {
        Some(figures) => Ok(*figures),
        None => broken("progress", "the run ended without figures"),
    }
}

/// Runs a scenario that injects its own faults during `trouble`.
fn run_on_calm_servers(scenario: Rc<dyn Scenario>, seed: u64, trouble: Duration) -> Checked {
    fastrand::seed(!seed);
    let mut rng = Rng::with_seed(seed);
    let mut plan = Plan::draw_with_session(&mut rng, scenario.slots(), SESSION_MILLIS);
    plan.servers = SERVERS;
    plan.profile = plan.profile.calm();
    plan.profile.counts_syncs = true;
    plan.trouble = trouble.as_secs() * 1000;
    plan.faults.clear();
    let outcome = run_plan(plan, rng, scenario, Box::new(()), false);
    outcome.violation.map_or(Ok(()), Err)
}

/// The workers take the first slots. The last process injects the faults and measures.
struct Run {
    cell: Cell,
    fleet: Fleet,
    figures: OnceCell<Figures>,
}

impl Scenario for Run {
    fn slots(&self) -> usize {
        self.cell.workers + 1
    }

    fn finish_timeout(&self) -> Millis {
        FINISH_TIMEOUT
    }

    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked> {
        Box::pin(async move {
            if host.process.slot < self.cell.workers {
                Box::pin(self.work(&host)).await
            } else {
                self.direct(&host).await
            }
        })
    }
}

impl Run {
    /// Runs a worker until the figures are complete.
    async fn work(&self, host: &Host) -> Checked {
        let over = async {
            while self.figures.get().is_none() {
                sleep(Duration::from_secs(5)).await;
            }
        };
        tokio::select! {
            biased;
            () = over => Ok(()),
            Err(error) = self.fleet.supervise(host) => failed(host, &error),
        }
    }

    async fn direct(&self, host: &Host) -> Checked {
        add_tasks(host, self.cell.tasks)
            .await
            .or_else(|error| failed(host, &error))?;
        sleep(WARM_UP).await;
        let measured = self.fleet.meter.measure(self.cell);
        let figures = if let Frequency::Forever(_) = self.cell.frequency {
            tokio::select! {
                biased;
                figures = measured => figures,
                () = self.inject() => unreachable!("the faults never end"),
            }
        } else {
            let (figures, time) = try_join(measured.map(Ok), self.inject_and_recover(host)).await?;
            Figures {
                recovered_after: Some(time),
                ..figures
            }
        };
        if self.cell.is_deploy() && figures.most_held > 2 * self.cell.share_during_restart() {
            let what = format!("a worker got more than twice its share: {figures:?}");
            return broken("overload", what);
        }
        self.figures.get_or_init(|| figures);
        Ok(())
    }

    /// Injects the faults, checks the recovery, and returns how long it took. The check continues to
    /// the end of the measured time, in case of a relapse.
    async fn inject_and_recover(&self, host: &Host) -> Checked<Duration> {
        let meter = &self.fleet.meter;
        let start = Instant::now();
        self.inject().await;
        let faults_lasted = start.elapsed();
        self.fleet.await_dead_sessions(host).await;
        let mut recovery = Recovery::start(faults_lasted);
        if self.cell.is_deploy() {
            recovery.extend_moves(SLOW_LOAD);
        }
        let mut calm_since = Instant::now();
        loop {
            let kills = meter.kills();
            sleep(INTERVAL).await;
            let has_recovered = recovery.check(Sample {
                tasks: meter.tasks(),
                has_crashed: meter.kills() > kills,
                is_balanced: meter.is_balanced(self.cell),
            })?;
            if !has_recovered {
                calm_since = Instant::now();
            }
            if calm_since.elapsed() >= CALM && start.elapsed() >= self.cell.duration() {
                return Ok(recovery.time);
            }
        }
    }

    /// Injects all faults, and waits until the last has ended.
    async fn inject(&self) {
        self.strike_victims().await;
        for _ in 1..self.cell.frequency.rounds() {
            self.await_next_round().await;
            self.strike_victims().await;
        }
        sleep(self.cell.length()).await;
    }

    async fn strike_victims(&self) {
        let strike = |slot| self.fleet.strike(slot);
        match self.cell.victim {
            Victim::One => strike(0),
            Victim::InTurn => {
                strike(0);
                for slot in 1..self.cell.workers {
                    sleep(self.gap()).await;
                    strike(slot);
                }
            }
            Victim::Most => (0..self.cell.workers - 1).for_each(strike),
            Victim::Owner if !self.cell.fault.is_build() => {
                strike(self.fleet.meter.owner(FATAL_TASK).await);
            }
            // A build that dies of one task reaches all workers.
            Victim::All | Victim::Owner => (0..self.cell.workers).for_each(strike),
        }
    }

    async fn await_next_round(&self) {
        match self.cell.victim {
            Victim::One | Victim::Most | Victim::All => sleep(self.period()).await,
            Victim::InTurn => sleep(self.gap()).await,
            Victim::Owner => {
                sleep(self.cell.length()).await;
                self.fleet.meter.owner(FATAL_TASK).await;
                sleep(self.cell.frequency.lifetime()).await;
            }
        }
    }

    /// Returns the time between the strikes of two workers in turn.
    fn gap(&self) -> Duration {
        if self.cell.is_deploy() {
            self.cell.frequency.lifetime()
        } else {
            self.period() / self.cell.workers as u32
        }
    }

    /// Returns the time from one strike of a worker to the next.
    fn period(&self) -> Duration {
        self.cell.length() + self.cell.frequency.lifetime()
    }
}

async fn add_tasks(host: &Host, count: usize) -> Result<(), Error> {
    let client = host.lasting_client();
    let cluster = Cluster::new(&client, PATH);
    for task in 0..count {
        cluster.add_task(&task.to_string()).await?;
    }
    Ok(client.close().await?)
}

fn failed(host: &Host, error: &Error) -> Checked {
    broken("error", format!("{host:?} failed: {error}"))
}
