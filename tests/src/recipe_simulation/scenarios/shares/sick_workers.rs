//! A worker or a task that stays sick. The healthy tasks must be available meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use fastrand::Rng;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_simulation::Scenario;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::{Fault, Plan};
use quorate_simulation::world::{Host, broken};
use tokio::time::sleep;

use super::PATH;
use crate::recipe_simulation::scenarios::{Main, Round};

/// The workers take the first slots, and are followed by the observer.
const WORKERS: usize = 4;
const SICK_SLOT: usize = 0;
const TASKS: usize = 16;
const POISON: &str = "poison";
const DEADLINE: Duration = Duration::from_secs(20);
/// The number of tasks that may be probing the sick worker at any time.
const MAX_PROBES: usize = 1;
/// Each retry of a poison task crashes a healthy worker, so only the average can be bounded.
const MIN_PERCENT_WITH_POISON: usize = 90;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Sickness {
    CrashesAfterJoining,
    CrashesWithAnyTask,
    /// The worker keeps losing its session.
    FlappingLink,
    HangsWhileOpening,
    /// The handlers need longer than the deadline.
    OpensSlowly,
    /// An operator drains the worker.
    HangsWhileClosing,
    /// One task crashes any process.
    PoisonTask,
}

impl Sickness {
    /// Returns the seconds of a run in which the sickness must be contained.
    fn checked_seconds(self) -> Range<u64> {
        match self {
            // The long backoff starts with the seventh failure, and each can take two minutes.
            Sickness::PoisonTask => 1200..1800,
            Sickness::HangsWhileOpening | Sickness::OpensSlowly => 150..750,
            // With one move at a time, every task may take a deadline.
            Sickness::HangsWhileClosing => 420..440,
            _ => 300..600,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Settings {
    sickness: Sickness,
    /// The longest time from the cause of a crash to the crash.
    fuse: Millis,
    opens_before_crash: bool,
    restart_delay: Millis,
    changes_ids: bool,
    /// Whether the workers are the masters, instead of the observer.
    workers_govern: bool,
    grace: Duration,
    max_moves: usize,
}

/// The slot that has opened each task last. It expires with the handler.
type Serving = Arc<Mutex<BTreeMap<String, Weak<usize>>>>;

pub(super) struct SickWorkers {
    settings: Settings,
    serving: Serving,
}

impl Scenario for SickWorkers {
    fn slots(&self) -> usize {
        WORKERS + 1
    }

    fn plan(&self, rng: &mut Rng) -> Option<Plan> {
        let session = rng.u64(10_000..=30_000);
        let mut plan = Plan::draw_with_session(rng, self.slots(), session);
        (plan.profile, plan.trouble) = (
            plan.profile.calm(),
            self.settings.sickness.checked_seconds().end * 1000,
        );
        plan.faults.clear();
        if self.settings.sickness == Sickness::FlappingLink {
            let (down, up) = (session * 3 / 2, rng.u64(5_000..30_000));
            let starts = (up..plan.trouble - down).step_by((up + down) as usize);
            plan.faults
                .extend(starts.map(|at| (at, down, Fault::Expire(SICK_SLOT))));
        }
        Some(plan)
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move { self.run(&host).await.map_err(|fail| fail.violation(&host)) })
    }
}

impl SickWorkers {
    pub(super) fn scenario() -> Rc<dyn Scenario> {
        let sicknesses = [
            Sickness::CrashesAfterJoining,
            Sickness::CrashesWithAnyTask,
            Sickness::FlappingLink,
            Sickness::HangsWhileOpening,
            Sickness::OpensSlowly,
            Sickness::HangsWhileClosing,
            Sickness::PoisonTask,
        ];
        let settings = Settings {
            sickness: sicknesses[fastrand::usize(..sicknesses.len())],
            fuse: [100, 2_000, 20_000][fastrand::usize(..3)],
            opens_before_crash: fastrand::bool(),
            restart_delay: [5_000, 30_000][fastrand::usize(..2)],
            changes_ids: fastrand::bool(),
            workers_govern: fastrand::bool(),
            grace: Duration::from_secs([0, 5][fastrand::usize(..2)]),
            max_moves: [1, 4, usize::MAX][fastrand::usize(..3)],
        };
        Rc::new(SickWorkers {
            settings,
            serving: Serving::default(),
        })
    }

    async fn run(&self, host: &Host) -> Round {
        let (settings, is_worker) = (self.settings, host.process.slot < WORKERS);
        host.work(if host.process.life > 0 {
            settings.restart_delay
        } else {
            1_000
        })
        .await;
        let cluster = Cluster::new(&host.lasting_client(), PATH);
        let life = if settings.changes_ids {
            host.process.life
        } else {
            0
        };
        let id = format!("{}-{life}", host.process.slot);
        let master = cluster
            .master(&id)
            .grace_period(settings.grace)
            .max_moves(settings.max_moves);
        tokio::select! {
            biased;
            error = Box::pin(master.run()), if is_worker == settings.workers_govern => Err(error.into()),
            outcome = Box::pin(self.work(host, &cluster, &id)), if is_worker => outcome,
            outcome = Box::pin(self.observe(&cluster)), if !is_worker => outcome,
        }
    }

    async fn work(&self, host: &Host, cluster: &Cluster, id: &str) -> Round {
        let (settings, process, serving) = (self.settings, host.clone(), Arc::clone(&self.serving));
        let handler = move |task| settings.serve(process, serving, task);
        let _worker = Worker::start(cluster, &WorkerInfo::new(id), DEADLINE, handler).await?;
        match settings.sickness {
            _ if host.process.slot != SICK_SLOT => {}
            Sickness::CrashesAfterJoining => settings.crash(host).await,
            Sickness::HangsWhileClosing => {
                host.work(60_000).await;
                cluster.drain_worker(id).await?;
            }
            _ => {}
        }
        while !host.is_over() {
            sleep(Duration::from_secs(10)).await;
        }
        Ok(())
    }

    /// Adds the tasks, and checks every second that they are open on healthy workers.
    async fn observe(&self, cluster: &Cluster) -> Round {
        let (settings, owners) = (self.settings, cluster.owners().await?);
        let has_poison = settings.sickness == Sickness::PoisonTask;
        for task in 0..TASKS {
            cluster.add_task(&task.to_string()).await?;
        }
        if has_poison {
            cluster.add_task(POISON).await?;
        }
        let seconds = settings.sickness.checked_seconds();
        sleep(Duration::from_secs(seconds.start)).await;
        let is_available = |task: &String| {
            let slot = self
                .serving
                .lock()
                .unwrap()
                .get(task)
                .and_then(Weak::upgrade);
            slot.is_some_and(|slot| has_poison || *slot != SICK_SLOT) && owners.get(task).is_some()
        };
        let (mut total, mut previous) = (0, BTreeSet::new());
        for second in seconds.clone() {
            let names = (0..TASKS).map(|task| task.to_string());
            let current: BTreeSet<_> = names.filter(is_available).collect();
            // A move between healthy workers takes less than a second.
            let available = current.union(&previous).count();
            if !has_poison && second > seconds.start && available + MAX_PROBES < TASKS {
                broken::<()>(
                    "availability",
                    format!(
                        "{available} of {TASKS} tasks are available after {second} s: {settings:?}"
                    ),
                )?;
            }
            total += current.len();
            previous = current;
            sleep(Duration::from_secs(1)).await;
        }
        if has_poison {
            let percent = 100 * total / TASKS / seconds.count();
            let failure = &cluster.tasks().await?[POISON].failure;
            if percent < MIN_PERCENT_WITH_POISON || failure.is_none() {
                broken::<()>(
                    "availability",
                    format!(
                        "tasks were {percent} % available; poison has {failure:?}: {settings:?}"
                    ),
                )?;
            }
        }
        Ok(())
    }
}

impl Settings {
    async fn serve(self, host: Host, serving: Serving, task: ServedTask) -> Result<(), String> {
        host.note(|| format!("opens {}", task.name()));
        host.work(300).await;
        let is_sick = match self.sickness {
            Sickness::PoisonTask => task.name() == POISON,
            _ => host.process.slot == SICK_SLOT,
        };
        match self.sickness {
            _ if !is_sick => {}
            Sickness::CrashesWithAnyTask | Sickness::PoisonTask => {
                if self.opens_before_crash {
                    task.ready();
                }
                self.crash(&host).await;
            }
            Sickness::HangsWhileOpening => pending().await,
            Sickness::OpensSlowly => sleep(DEADLINE * 2).await,
            _ => {}
        }
        let slot = Arc::new(host.process.slot);
        serving
            .lock()
            .unwrap()
            .insert(task.name().to_owned(), Arc::downgrade(&slot));
        task.ready();
        task.revoked().await;
        if is_sick && self.sickness == Sickness::HangsWhileClosing {
            pending::<()>().await;
        }
        Ok(())
    }

    async fn crash(self, host: &Host) {
        host.work(self.fuse).await;
        if !host.is_over() {
            host.note(|| "crashes");
            host.fail();
            pending::<()>().await;
        }
    }
}
