//! Workers that die of too many tasks, under a supervisor that restarts them slowly. A script
//! injects the faults and checks their effect.

mod pod;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use quorate_simulation::ensemble::Millis;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, Scenario};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::meter::{INTERVAL, Meter};
use super::{CALM, WARM_UP, add_tasks, failed, run_on_calm_servers};
use crate::recipe_simulator::recovery::{FINISH_TIMEOUT, Recovery, Sample};
use pod::Pod;
pub use pod::Size;

/// The number of tasks in the cluster.
pub const TASKS: usize = 30;

/// Starts a worker of each size, and runs `script` once the cluster has settled.
pub fn run_supervised<T: 'static>(
    sizes: &[Size],
    seed: u64,
    script: impl AsyncFn(&Deployment) -> Checked<T> + 'static,
) -> Checked<T> {
    let run = Rc::new(Run {
        deployment: Deployment {
            pods: sizes.iter().copied().map(Pod::new).collect(),
            is_poisoned: watch::Sender::new(false),
            meter: Meter::default(),
        },
        script,
        output: Cell::new(None),
        is_over: watch::Sender::new(false),
    });
    run_on_calm_servers(run.clone(), seed, WARM_UP)?;
    match run.output.take() {
        Some(output) => Ok(output),
        None => broken("progress", "the run ended before its script"),
    }
}

/// The workers, as a script sees them.
pub struct Deployment {
    pods: Vec<Pod>,
    is_poisoned: watch::Sender<bool>,
    meter: Meter,
}

/// What a cluster has done during a period.
#[derive(Debug, PartialEq, Eq)]
pub struct Service {
    /// The fewest tasks that were served concurrently.
    pub fewest_served: usize,
    /// How often a worker started to load a task.
    pub moves: usize,
}

impl Deployment {
    /// Makes one task crash each process that serves it, and cures the task after `length`.
    pub async fn poison(&self, length: Duration) {
        self.is_poisoned.send_replace(true);
        sleep(length).await;
        self.is_poisoned.send_replace(false);
    }

    /// Kills the worker in `slot`. It returns after `downtime`, with the shortest restart delay.
    pub fn replace(&self, slot: usize, downtime: Duration) {
        self.pods[slot].replace(downtime);
    }

    /// Returns how often a process has died of a poison task or of too many tasks.
    pub fn crashes(&self) -> usize {
        self.meter.kills()
    }

    /// Waits until each worker that is down has returned once, and then checks the recovery from
    /// faults that have lasted for this long.
    pub async fn check_recovery(&self, faults_lasted: Duration) -> Checked {
        let returns = self.pods.iter().map(async |pod| {
            while !pod.is_running() {
                sleep(INTERVAL).await;
            }
        });
        join_all(returns).await;
        let mut recovery = Recovery::start(faults_lasted);
        let mut calm_since = Instant::now();
        while calm_since.elapsed() < CALM {
            let crashes = self.crashes();
            sleep(INTERVAL).await;
            let has_recovered = recovery.check(Sample {
                tasks: self.meter.tasks(),
                has_crashed: self.crashes() > crashes,
                is_balanced: self.is_balanced(),
            })?;
            if !has_recovered {
                calm_since = Instant::now();
            }
        }
        Ok(())
    }

    /// Samples the cluster for `length`.
    pub async fn observe(&self, length: Duration) -> Service {
        let start = Instant::now();
        let earlier_moves = self.meter.moves();
        let mut fewest_served = TASKS;
        while start.elapsed() < length {
            sleep(INTERVAL).await;
            fewest_served = fewest_served.min(self.loads().iter().sum());
        }
        Service {
            fewest_served,
            moves: self.meter.moves() - earlier_moves,
        }
    }

    fn is_balanced(&self) -> bool {
        let share = TASKS / self.pods.len();
        self.loads().iter().all(|load| *load == share)
    }

    fn loads(&self) -> Vec<usize> {
        self.meter.loads(self.pods.len())
    }
}

/// The workers take the first slots, and the last process runs the script.
struct Run<F, T> {
    deployment: Deployment,
    script: F,
    output: Cell<Option<T>>,
    is_over: watch::Sender<bool>,
}

impl<T: 'static, F: AsyncFn(&Deployment) -> Checked<T> + 'static> Scenario for Run<F, T> {
    fn slots(&self) -> usize {
        self.deployment.pods.len() + 1
    }

    fn finish_timeout(&self) -> Millis {
        FINISH_TIMEOUT
    }

    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked> {
        Box::pin(async move {
            match self.deployment.pods.get(host.process.slot) {
                Some(pod) => Box::pin(self.work(&host, pod)).await,
                None => self.direct(&host).await,
            }
        })
    }
}

impl<T, F: AsyncFn(&Deployment) -> Checked<T>> Run<F, T> {
    /// Runs a worker until the script has ended.
    async fn work(&self, host: &Host, pod: &Pod) -> Checked {
        let mut is_over = self.is_over.subscribe();
        let is_poisoned = self.deployment.is_poisoned.subscribe();
        tokio::select! {
            biased;
            _ = is_over.wait_for(|it| *it) => Ok(()),
            Err(error) = pod.run(host, &self.deployment.meter, is_poisoned) => failed(host, &error),
        }
    }

    async fn direct(&self, host: &Host) -> Checked {
        add_tasks(host, TASKS)
            .await
            .or_else(|error| failed(host, &error))?;
        sleep(WARM_UP).await;
        let output = (self.script)(&self.deployment).await?;
        self.output.set(Some(output));
        self.is_over.send_replace(true);
        Ok(())
    }
}
