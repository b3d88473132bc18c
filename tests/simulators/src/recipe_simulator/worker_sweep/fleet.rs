//! The workers of a cell. As in the guide, each is also a candidate for master.

use std::cell::RefCell;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Session;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{Client, Error};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::cell::{Cell, Fault, Victim};
use super::meter::{INTERVAL, Meter};

pub(super) const PATH: &str = "/store";
pub(super) const SERVERS: usize = 3;
pub(super) const SESSION_MILLIS: u64 = 10_000;
/// The task whose worker is the victim of [`Victim::Owner`].
pub(super) const FATAL_TASK: &str = "0";
/// The time from the opening of a task until [`Fault::BadBuild`] dies.
const FUSE: Duration = Duration::from_secs(3);
const DEADLINE: Duration = Duration::from_secs(20);

/// The time of the last fault of a worker.
type Strike = Option<Instant>;

pub(super) struct Fleet {
    cell: Cell,
    strikes: Vec<watch::Sender<Strike>>,
    /// The session of the last process that was killed in each slot.
    killed: RefCell<Vec<Option<Session>>>,
    pub(super) meter: Meter,
}

impl Fleet {
    pub(super) fn new(cell: Cell) -> Self {
        Fleet {
            cell,
            strikes: (0..cell.workers)
                .map(|_| watch::Sender::default())
                .collect(),
            killed: RefCell::new(vec![None; cell.workers]),
            meter: Meter::default(),
        }
    }

    /// Inflicts the cell's fault on a worker, unless that worker is restarting.
    pub(super) fn strike(&self, slot: usize) {
        self.strikes[slot].send_replace(Some(Instant::now()));
    }

    /// Waits until the sessions of the processes that have been killed so far have ended.
    pub(super) async fn await_dead_sessions(&self, host: &Host) {
        let killed = self.killed.borrow().clone();
        for session in killed.into_iter().flatten() {
            while host.truth(|tree| tree.ephemerals(session.id()).next().is_some()) {
                sleep(INTERVAL).await;
            }
        }
    }

    /// Runs one process after another.
    pub(super) async fn supervise(&self, host: &Host) -> Result<!, Error> {
        let dead_session = self.killed.borrow()[host.process.slot].clone();
        if let Some(session) = dead_session.filter(|_| self.cell.has_session_file) {
            close_dead_session(host, session).await;
        }
        loop {
            let mut id = host.process.slot.to_string();
            if self.cell.changes_ids {
                id = format!("{id}-{:x}", fastrand::u32(..));
            }
            self.run_process(host, &id).await?;
            sleep(self.cell.fault.downtime()).await;
        }
    }

    fn kill(&self, host: &Host, client: &Client) {
        self.killed.borrow_mut()[host.process.slot] = client.session();
        self.meter.count_kill();
        host.fail();
    }

    /// Returns when the worker's build is rolled back, if that build is a bad one.
    fn rollback(&self, host: &Host) -> Option<Instant> {
        let strike = *self.strikes[host.process.slot].borrow();
        let end = strike? + self.cell.length();
        (self.cell.fault.is_build() && end > Instant::now()).then_some(end)
    }

    async fn run_process(&self, host: &Host, id: &str) -> Result<(), Error> {
        let client = host.lasting_client();
        let cluster = Cluster::new(&client, PATH);
        let mut master = cluster.master(id);
        let mut info = WorkerInfo::new(id);
        if self.cell.follows_guide {
            master = master.grace_period(Duration::from_secs(5)).max_moves(4);
            info = info.min_ready(Duration::from_secs(30));
        }
        let rollback = self.rollback(host);
        let death = Arc::new(Notify::new());
        let handler = Handler {
            cell: self.cell,
            is_bad_build: rollback.is_some(),
            memory: Arc::new(Semaphore::new(self.cell.memory_limit())),
            death: Arc::clone(&death),
            slot: host.process.slot,
            strikes: self.strikes[host.process.slot].subscribe(),
            meter: self.meter.clone(),
        };
        let worker = Worker::start(&cluster, &info, DEADLINE, |task| handler.serve(task)).await?;
        let campaign = async {
            // The master stops only because the process has closed its client.
            drop(master.run().await);
            pending().await
        };
        let dying = async {
            death.notified().await;
            self.kill(host, &client);
            pending().await
        };
        tokio::select! {
            biased;
            never = dying => never,
            ended = self.suffer(host, &client, worker, rollback) => ended,
            never = campaign => never,
        }
    }

    /// Suffers the faults of this worker, until one of them ends the process.
    async fn suffer(
        &self,
        host: &Host,
        client: &Client,
        worker: Worker,
        rollback: Option<Instant>,
    ) -> Result<(), Error> {
        if let Some(rollback) = rollback {
            sleep_until(rollback).await;
            return worker.shutdown(Duration::ZERO).await;
        }
        let mut strikes = self.strikes[host.process.slot].subscribe();
        while strikes.changed().await.is_ok() {
            match self.cell.fault {
                Fault::Kill => self.kill(host, client),
                Fault::BadLoad | Fault::BadBuild => return worker.shutdown(Duration::ZERO).await,
                Fault::Panic => {
                    drop_in_panic(worker);
                    break;
                }
                Fault::Error => break,
                Fault::Drop => {
                    drop(worker);
                    return Ok(client.close().await?);
                }
                Fault::Close => return Ok(client.close().await?),
                Fault::Shutdown => return worker.shutdown(DEADLINE).await,
                Fault::Outage => partition(host),
                Fault::Fail | Fault::Hang => {}
            }
        }
        Ok(())
    }
}

/// Does what a session file does, since simulated processes have no files.
pub(super) async fn close_dead_session(host: &Host, session: Session) {
    let resumed = host.builder().renew_session(false).session(session);
    // If either step fails, the session expires instead.
    if let Ok(client) = resumed.connect(&host.servers()).await {
        drop(client.close().await);
    }
}

fn drop_in_panic(worker: Worker) {
    let panics = AssertUnwindSafe(move || {
        let _dropped = worker;
        resume_unwind(Box::new(()))
    });
    drop(catch_unwind::<_, ()>(panics));
}

fn partition(host: &Host) {
    let millis = Fault::Outage.downtime().as_secs() * 1000;
    for server in 0..SERVERS {
        lock(&host.world.ensemble).block(host.process, server, millis, millis);
    }
}

#[derive(Clone)]
struct Handler {
    cell: Cell,
    is_bad_build: bool,
    /// Has a permit for each task that still fits into the process.
    memory: Arc<Semaphore>,
    /// Kills the process.
    death: Arc<Notify>,
    slot: usize,
    strikes: watch::Receiver<Strike>,
    meter: Meter,
}

impl Handler {
    async fn serve(mut self, task: ServedTask) -> Result<(), &'static str> {
        let _held = self.meter.hold(self.slot);
        sleep(self.cell.load_time()).await;
        let strike = *self.strikes.borrow_and_update();
        let is_struck = strike.is_some_and(|at| at.elapsed() < self.cell.length());
        let is_fatal =
            self.is_bad_build && (self.cell.victim != Victim::Owner || task.name() == FATAL_TASK);
        match self.cell.fault {
            Fault::BadLoad if is_fatal => return self.die().await,
            Fault::Fail if is_struck => return Err("the database refuses connections"),
            Fault::Hang if is_struck => pending().await,
            _ => {}
        }
        let Ok(_loaded) = self.memory.try_acquire() else {
            return self.die().await;
        };
        let _served = self.meter.serve(task.name(), self.slot);
        task.ready();
        let can_fail = matches!(self.cell.fault, Fault::Fail | Fault::Hang);
        tokio::select! {
            biased;
            () = task.revoked() => Ok(()),
            _ = self.strikes.changed(), if can_fail => Err("the database connection broke"),
            () = sleep(FUSE), if is_fatal => self.die().await,
        }
    }

    async fn die<T>(&self) -> T {
        self.death.notify_one();
        pending().await
    }
}
