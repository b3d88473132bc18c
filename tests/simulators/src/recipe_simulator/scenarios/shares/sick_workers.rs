//! A worker or a task that stays sick, possibly during a deploy. The healthy tasks must be available
//! meanwhile, and no healthy worker may be overloaded. Once it is cured, the cluster must recover.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use fastrand::Rng;
use quorate_proto::TxnEntry;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::{Fault, Plan};
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, Scenario};
use tokio::time::{Instant, sleep, sleep_until};

use super::PATH;
use super::aftermath::{Aftermath, Placement};
use super::restrictions;
use super::trial::Trial;
use crate::recipe_simulator::recovery::FINISH_TIMEOUT;
use crate::recipe_simulator::scenarios::{Main, Round};

/// The workers take the first slots, and are followed by the observer.
const WORKERS: usize = 4;
const SICK_SLOT: usize = 0;
const TASKS: usize = 16;
const POISON: &str = "poison";
const DEADLINE: Duration = Duration::from_secs(20);
const MIN_READY: Duration = Duration::from_secs(30);
/// The time between the restarts of two workers in a deploy.
const DEPLOY_GAP: Duration = Duration::from_secs(10);
/// The seconds for which the absence of a worker may still raise the share of the others.
const REBALANCE_SECONDS: usize = 180;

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
            // The backoff grows with each crash, and each can take two minutes.
            Sickness::PoisonTask => 600..1200,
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
    min_ready: Duration,
    /// When a rolling restart of the healthy workers starts.
    deploy: Option<Duration>,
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
    /// Has one more owner for each worker that accepts tasks, except for a sick one.
    healthy: Arc<()>,
    start: OnceCell<Instant>,
    trial: RefCell<Trial>,
    aftermath: Aftermath,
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

    fn finish_timeout(&self) -> Millis {
        FINISH_TIMEOUT
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move { self.run(&host).await.map_err(|fail| fail.violation(&host)) })
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        self.trial.borrow_mut().committed(entry);
        Ok(())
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
        // Only `min_ready` protects from a crash loop whose ids change.
        let changes_ids = fastrand::bool();
        Self::with(Settings {
            sickness: sicknesses[fastrand::usize(..sicknesses.len())],
            fuse: [100, 2_000, 20_000][fastrand::usize(..3)],
            opens_before_crash: fastrand::bool(),
            restart_delay: [5_000, 30_000][fastrand::usize(..2)],
            changes_ids,
            min_ready: MIN_READY * u32::from(changes_ids || fastrand::bool()),
            deploy: fastrand::bool().then(|| Duration::from_secs(fastrand::u64(100..380))),
            workers_govern: fastrand::bool(),
            grace: Duration::from_secs([0, 5][fastrand::usize(..2)]),
            max_moves: [1, 4, usize::MAX][fastrand::usize(..3)],
        })
    }

    /// Returns a crash loop whose restarts are so slow that its backoffs end.
    pub(super) fn reaching_probation() -> Rc<dyn Scenario> {
        Self::with(Settings {
            sickness: Sickness::CrashesAfterJoining,
            fuse: 20_000,
            opens_before_crash: false,
            restart_delay: 150_000,
            changes_ids: false,
            min_ready: Duration::ZERO,
            deploy: None,
            workers_govern: fastrand::bool(),
            grace: Duration::from_secs([0, 5][fastrand::usize(..2)]),
            max_moves: [1, 4, usize::MAX][fastrand::usize(..3)],
        })
    }

    fn with(settings: Settings) -> Rc<dyn Scenario> {
        let masters = if settings.workers_govern { WORKERS } else { 1 };
        Rc::new(SickWorkers {
            settings,
            serving: Serving::default(),
            healthy: Arc::default(),
            start: OnceCell::new(),
            trial: RefCell::new(Trial::of_slot(SICK_SLOT)),
            aftermath: Aftermath::new(WORKERS, masters),
        })
    }

    async fn run(&self, host: &Host) -> Round {
        let (settings, is_worker) = (self.settings, host.process.slot < WORKERS);
        self.start.get_or_init(Instant::now);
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
            outcome = Box::pin(self.observe(host, &cluster)), if !is_worker => outcome,
            outcome = Box::pin(self.check_loads(host)), if !is_worker => outcome,
        }
    }

    async fn work(&self, host: &Host, cluster: &Cluster, id: &str) -> Round {
        let (settings, slot) = (self.settings, host.process.slot);
        let start = async |id: &str| {
            let (process, serving) = (host.clone(), Arc::clone(&self.serving));
            let handler = move |task| settings.serve(process, serving, task);
            let info = WorkerInfo::new(id).min_ready(settings.min_ready);
            let worker = Worker::start(cluster, &info, DEADLINE, handler).await?;
            let healthy = settings.is_healthy(slot).then(|| Arc::clone(&self.healthy));
            Ok::<_, quorate_recipes::Error>((worker, healthy))
        };
        let (worker, healthy) = start(id).await?;
        let turn = settings.deploy.zip(self.start.get());
        let turn = turn.map(|(at, start)| *start + at + DEPLOY_GAP * slot as u32);
        let _running = match turn.filter(|at| settings.is_healthy(slot) && *at > Instant::now()) {
            Some(turn) => {
                sleep_until(turn).await;
                drop(healthy);
                worker.shutdown(DEPLOY_GAP / 2).await?;
                sleep(DEPLOY_GAP / 5).await;
                let suffix = if settings.changes_ids { "-new" } else { "" };
                start(&format!("{id}{suffix}")).await?
            }
            None => (worker, healthy),
        };
        match settings.sickness {
            _ if host.process.slot != SICK_SLOT => {}
            Sickness::CrashesAfterJoining => settings.crash(host).await,
            Sickness::HangsWhileClosing => {
                host.work(60_000).await;
                cluster.drain_worker(id).await?;
            }
            _ => {}
        }
        self.stay(host, cluster, id).await
    }

    /// Keeps the worker `id` running until the cluster has recovered.
    async fn stay(&self, host: &Host, cluster: &Cluster, id: &str) -> Round {
        while !host.is_over() {
            sleep(Duration::from_secs(10)).await;
        }
        if self.settings.sickness == Sickness::HangsWhileClosing && host.process.slot == SICK_SLOT {
            cluster.undrain_worker(id).await?;
        }
        self.aftermath.stay(host);
        while !self.aftermath.has_recovered() {
            sleep(Duration::from_secs(10)).await;
        }
        Ok(())
    }

    /// Checks the cluster during the sickness, and after it.
    async fn observe(&self, host: &Host, cluster: &Cluster) -> Round {
        self.check_availability(host, cluster).await?;
        let tasks = cluster.tasks().await?;
        while !self.aftermath.has_recovered() {
            let slots = tasks.keys().map(|task| (task.clone(), self.slot_of(task)));
            let placement = Placement::from_iter(slots);
            let is_balanced = self.aftermath.is_even(&placement);
            self.aftermath.check(host, &placement, is_balanced)?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Returns the slot of the worker that serves a task.
    fn slot_of(&self, task: &str) -> Option<usize> {
        let slot = self.serving.lock().unwrap().get(task)?.upgrade()?;
        Some(*slot)
    }

    /// Returns the task of the sick worker's probation, if full availability is required. The lower
    /// requirements already allow for it.
    fn exempt_task(&self, host: &Host) -> Option<String> {
        if self.settings.min_percent() < 100 {
            return None;
        }
        let task = self.trial.borrow_mut().sample()?;
        host.note(|| format!("exempts the probation's task {task}"));
        Some(task)
    }

    /// Adds the tasks, and checks every second that they are open on healthy workers.
    async fn check_availability(&self, host: &Host, cluster: &Cluster) -> Round {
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
        // A trial that has ended before the checked seconds must not exempt its task in them.
        self.trial.borrow_mut().sample();
        let is_available = |task: &String| {
            let slot = self.slot_of(task);
            slot.is_some_and(|slot| settings.is_healthy(slot)) && owners.get(task).is_some()
        };
        let (mut total, mut previous) = (0, BTreeSet::new());
        for second in seconds.clone() {
            let names = (0..TASKS).map(|task| task.to_string());
            let mut current: BTreeSet<_> = names.filter(is_available).collect();
            current.extend(self.exempt_task(host));
            // A move between healthy workers takes less than a second.
            let available = current.union(&previous).count();
            if second > seconds.start && available < TASKS && settings.min_percent() == 100 {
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
        let percent = (100 * total).div_ceil(TASKS * seconds.count());
        host.note(|| format!("availability in percent: {percent}"));
        let poison = cluster.tasks().await?.remove(POISON).map(|it| it.failure);
        if percent < settings.min_percent() || poison == Some(None) {
            let what =
                format!("tasks were {percent} % available; poison has {poison:?}: {settings:?}");
            broken::<()>("availability", what)?;
        }
        Ok(())
    }

    /// Checks every second that no healthy worker serves more than twice its fair share, with two
    /// exceptions. In a run that can block the moves, a higher load must not rise, and
    /// [`Aftermath`] checks its end. While a poison task leaves few workers healthy, any load is
    /// excused, and its slot may have that load for another [`REBALANCE_SECONDS`].
    async fn check_loads(&self, host: &Host) -> Round {
        let sick = usize::from(!self.settings.is_healthy(SICK_SLOT));
        // A drained worker has no share.
        let sick_shares = sick - usize::from(self.settings.sickness == Sickness::HangsWhileClosing);
        let mut fleets = VecDeque::new();
        let mut tolerated = [0; WORKERS];
        let mut excused = VecDeque::new();
        let mut had_few_healthy = false;
        loop {
            fleets.push_front(Arc::strong_count(&self.healthy) - 1 + sick_shares);
            fleets.truncate(REBALANCE_SECONDS);
            let fleet = fleets.iter().min().map_or(1, |fleet| *fleet.max(&1));
            let limit = 2 * (TASKS + 1 - sick).div_ceil(fleet);
            let loads = self.healthy_loads();

            let has_few_healthy = self.has_poison_left_few_healthy(host);
            // A task may open a second after the master has assigned it.
            let is_excused = has_few_healthy || had_few_healthy;
            had_few_healthy = has_few_healthy;
            excused.push_front(if is_excused { loads } else { [0; WORKERS] });
            excused.truncate(REBALANCE_SECONDS);

            for slot in (0..WORKERS).filter(|slot| loads[*slot] > limit.max(tolerated[*slot])) {
                let what = format!("the loads of {fleet} workers are {loads:?}");
                if excused.iter().all(|earlier| loads[slot] > earlier[slot]) {
                    broken::<()>("overload", format!("{what}: {:?}", self.settings))?;
                }
                host.note(|| format!("excuses an overload: {what}"));
            }
            if self.settings.can_block_moves() {
                tolerated = loads;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns whether the crashes of a poison task have restricted so many workers that the others
    /// may get more than twice their share.
    fn has_poison_left_few_healthy(&self, host: &Host) -> bool {
        self.settings.sickness == Sickness::PoisonTask
            && host.truth(restrictions::has_few_healthy_workers)
    }

    /// Returns the number of tasks that each slot serves, or zero for a sick one.
    fn healthy_loads(&self) -> [usize; WORKERS] {
        let mut loads = [0; WORKERS];
        let serving = self.serving.lock().unwrap();
        for slot in serving.values().filter_map(Weak::upgrade) {
            if self.settings.is_healthy(*slot) {
                loads[*slot] += 1;
            }
        }
        loads
    }
}

impl Settings {
    /// Returns whether moves to the sick worker can use up the limit on moves for as long as it is
    /// sick. The master cannot recognize it, because each of its processes outlives `min_ready`.
    fn can_block_moves(self) -> bool {
        self.sickness == Sickness::CrashesWithAnyTask && self.changes_ids && self.max_moves < TASKS
    }

    fn is_healthy(self, slot: usize) -> bool {
        slot != SICK_SLOT || self.sickness == Sickness::PoisonTask
    }

    /// Returns the least average availability. At 100, only the task of a probation may be
    /// unavailable for a second.
    fn min_percent(self) -> usize {
        match self.sickness {
            // While a deploy leaves few workers healthy, the sick host's processes are stand-ins.
            Sickness::CrashesWithAnyTask if self.changes_ids && self.deploy.is_some() => 40,
            // Each process outlives `min_ready`, and then takes a share out of service.
            Sickness::CrashesWithAnyTask if self.changes_ids => 50,
            // After each backoff, a worker gets its share again, or the poison crashes a worker.
            Sickness::CrashesWithAnyTask | Sickness::FlappingLink => 90,
            Sickness::PoisonTask => 80,
            Sickness::HangsWhileOpening | Sickness::OpensSlowly => 95,
            // A sick worker may take drained tasks, and a drain may find no master.
            _ if self.deploy.is_some() && self.changes_ids => 80,
            _ if self.deploy.is_some() => 90,
            _ => 100,
        }
    }

    async fn serve(self, host: Host, serving: Serving, task: ServedTask) -> Result<(), String> {
        host.note(|| format!("opens {}", task.name()));
        host.work(300).await;
        let is_sick = match self.sickness {
            Sickness::PoisonTask => task.name() == POISON,
            _ => host.process.slot == SICK_SLOT,
        };
        match self.sickness {
            _ if !is_sick || host.is_over() => {}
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
        if is_sick && !host.is_over() && self.sickness == Sickness::HangsWhileClosing {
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
