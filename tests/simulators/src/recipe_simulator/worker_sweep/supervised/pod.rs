//! One worker, and the supervisor that restarts its process as Kubernetes does.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Session;
use quorate_recipes::Error;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_simulation::world::Host;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep};

use crate::recipe_simulator::worker_sweep::fleet::{FATAL_TASK, PATH, close_dead_session};
use crate::recipe_simulator::worker_sweep::meter::{INTERVAL, Meter};

/// A process dies if it loads more tasks than this.
const MEMORY: usize = 25;
/// The time from the opening of a poison task until its process dies.
const FUSE: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(60);

/// The kubelet restarts a container immediately after its first crash. The delay then starts at
/// this value, and doubles with each crash.
const FIRST_DELAY: Duration = Duration::from_secs(10);
const LONGEST_DELAY: Duration = Duration::from_secs(300);
/// The kubelet forgets the crashes of a container that has run for this long.
const STABLE_RUN: Duration = Duration::from_secs(600);

/// How a worker is configured. It dies of more than 25 tasks in any case.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The number of tasks beyond which the handler rejects a task, if it has a limit.
    pub limit: Option<usize>,
    /// The worker's weight.
    pub capacity: u32,
}

pub(super) struct Pod {
    size: Size,
    /// When the next process may start; `None` if it need not wait.
    restart_at: Cell<Option<Instant>>,
    /// The delay after the next crash.
    delay: Cell<Duration>,
    /// Kills the running process; `None` while there is no such process.
    death: RefCell<Option<Arc<Notify>>>,
    /// The session of the last process that has died.
    dead_session: RefCell<Option<Session>>,
}

impl Pod {
    pub(super) fn new(size: Size) -> Self {
        Pod {
            size,
            restart_at: Cell::default(),
            delay: Cell::default(),
            death: RefCell::default(),
            dead_session: RefCell::default(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.death.borrow().is_some()
    }

    /// Kills the process, and starts the next one after `downtime`, without a record of crashes.
    pub(super) fn replace(&self, downtime: Duration) {
        self.restart_at.set(Some(Instant::now() + downtime));
        self.delay.set(Duration::ZERO);
        if let Some(death) = self.death.take() {
            death.notify_one();
        }
    }

    /// Waits for the supervisor, and then runs one process with the settings of the guide.
    pub(super) async fn run(
        &self,
        host: &Host,
        meter: &Meter,
        is_poisoned: watch::Receiver<bool>,
    ) -> Result<!, Error> {
        while self.restart_at.get().is_some_and(|at| Instant::now() < at) {
            sleep(INTERVAL).await;
        }
        let started = Instant::now();
        let death = Arc::new(Notify::new());
        self.death.replace(Some(Arc::clone(&death)));
        if let Some(session) = self.dead_session.take() {
            close_dead_session(host, session).await;
        }
        let handler = Handler {
            room: Arc::new(Semaphore::new(
                self.size.limit.unwrap_or(Semaphore::MAX_PERMITS),
            )),
            memory: Arc::new(Semaphore::new(MEMORY)),
            death: Arc::clone(&death),
            is_poisoned,
            slot: host.process.slot,
            meter: meter.clone(),
        };
        let client = host.lasting_client();
        let cluster = Cluster::new(&client, PATH);
        tokio::select! {
            biased;
            () = death.notified() => {
                // `replace` has already scheduled the restart of a process that it has killed.
                if self.death.take().is_some() {
                    meter.count_kill();
                    self.schedule_restart(started.elapsed());
                }
                self.dead_session.replace(client.session());
                host.fail();
                pending().await
            }
            never = self.work(&cluster, handler) => never,
        }
    }

    async fn work(&self, cluster: &Cluster, handler: Handler) -> Result<!, Error> {
        let id = handler.slot.to_string();
        let info = WorkerInfo::new(&id)
            .capacity(self.size.capacity)
            .min_ready(Duration::from_secs(30));
        let _worker = Worker::start(cluster, &info, DEADLINE, |task| handler.serve(task)).await?;
        let master = cluster
            .master(&id)
            .grace_period(Duration::from_secs(5))
            .max_moves(4);
        Err(master.run().await)
    }

    fn schedule_restart(&self, lifetime: Duration) {
        let delay = if lifetime < STABLE_RUN {
            self.delay.get()
        } else {
            Duration::ZERO
        };
        self.restart_at.set(Some(Instant::now() + delay));
        self.delay
            .set((2 * delay).clamp(FIRST_DELAY, LONGEST_DELAY));
    }
}

#[derive(Clone)]
struct Handler {
    /// Has a permit for each task that the handler still accepts.
    room: Arc<Semaphore>,
    /// Has a permit for each task that still fits into the process.
    memory: Arc<Semaphore>,
    /// Kills the process.
    death: Arc<Notify>,
    is_poisoned: watch::Receiver<bool>,
    slot: usize,
    meter: Meter,
}

impl Handler {
    async fn serve(self, task: ServedTask) -> Result<(), &'static str> {
        let _permit = self.room.try_acquire().map_err(|_| "the worker is full")?;
        let _held = self.meter.hold(self.slot);
        sleep(Duration::from_millis(fastrand::u64(500..1500))).await;
        let Ok(_loaded) = self.memory.try_acquire() else {
            return self.die().await;
        };
        let _served = self.meter.serve(task.name(), self.slot);
        task.ready();
        tokio::select! {
            biased;
            () = task.revoked() => Ok(()),
            () = self.poison_strikes(), if task.name() == FATAL_TASK => self.die().await,
        }
    }

    async fn poison_strikes(&self) {
        sleep(FUSE).await;
        while !*self.is_poisoned.borrow() {
            sleep(INTERVAL).await;
        }
    }

    async fn die<T>(&self) -> T {
        self.death.notify_one();
        pending().await
    }
}
