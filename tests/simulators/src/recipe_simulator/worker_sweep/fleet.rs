//! The workers of a cell. As in the guide, each is also a candidate for master.

use std::convert::Infallible;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{Client, Error};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::cell::{Cell, Fault, WORKERS};
use super::meter::Meter;

pub(super) const PATH: &str = "/store";
pub(super) const SERVERS: usize = 3;
pub(super) const SESSION_MILLIS: u64 = 10_000;
const LOAD_TIME: Duration = Duration::from_millis(300);
const DEADLINE: Duration = Duration::from_secs(20);

/// The time of the last fault of a worker.
type Strike = Option<Instant>;

pub(super) struct Fleet {
    cell: Cell,
    strikes: [watch::Sender<Strike>; WORKERS],
    pub(super) meter: Meter,
}

impl Fleet {
    pub(super) fn new(cell: Cell) -> Self {
        Fleet {
            cell,
            strikes: Default::default(),
            meter: Meter::default(),
        }
    }

    /// Inflicts the cell's fault on a worker, unless that worker is restarting.
    pub(super) fn strike(&self, slot: usize) {
        self.strikes[slot].send_replace(Some(Instant::now()));
    }

    /// Runs one process after another, until the run is over.
    pub(super) async fn supervise(&self, host: &Host) -> Result<(), Error> {
        let over = async {
            while !host.is_over() {
                sleep(Duration::from_secs(5)).await;
            }
        };
        tokio::select! {
            biased;
            () = over => Ok(()),
            Err(error) = self.keep_restarting(host) => Err(error),
        }
    }

    async fn keep_restarting(&self, host: &Host) -> Result<Infallible, Error> {
        loop {
            let mut id = host.process.slot.to_string();
            if self.cell.changes_ids {
                id = format!("{id}-{:x}", fastrand::u32(..));
            }
            self.run_process(host, &id).await?;
            sleep(self.cell.fault.downtime()).await;
        }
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
        let handler = Handler {
            fault: self.cell.fault,
            slot: host.process.slot,
            strikes: self.strikes[host.process.slot].subscribe(),
            meter: self.meter.clone(),
        };
        let worker = Worker::start(&cluster, &info, DEADLINE, |task| handler.serve(task)).await?;
        let campaign = async {
            // The master stops only because the process has closed its client.
            master.run().await;
            pending().await
        };
        tokio::select! {
            biased;
            ended = self.suffer(host, &client, worker) => ended,
            never = campaign => never,
        }
    }

    /// Suffers the faults of this worker, until one of them ends the process.
    async fn suffer(&self, host: &Host, client: &Client, worker: Worker) -> Result<(), Error> {
        let mut strikes = self.strikes[host.process.slot].subscribe();
        while strikes.changed().await.is_ok() {
            match self.cell.fault {
                Fault::Kill => host.fail(),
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
    fault: Fault,
    slot: usize,
    strikes: watch::Receiver<Strike>,
    meter: Meter,
}

impl Handler {
    async fn serve(mut self, task: ServedTask) -> Result<(), &'static str> {
        self.meter.count_move();
        sleep(LOAD_TIME).await;
        let strike = *self.strikes.borrow_and_update();
        let is_struck = strike.is_some_and(|at| at.elapsed() < self.fault.downtime());
        match self.fault {
            Fault::Fail if is_struck => return Err("the database refuses connections"),
            Fault::Hang if is_struck => pending().await,
            _ => {}
        }
        let _served = self.meter.serve(task.name(), self.slot);
        task.ready();
        let can_fail = matches!(self.fault, Fault::Fail | Fault::Hang);
        tokio::select! {
            biased;
            () = task.revoked() => Ok(()),
            _ = self.strikes.changed(), if can_fail => Err("the database connection broke"),
        }
    }
}
