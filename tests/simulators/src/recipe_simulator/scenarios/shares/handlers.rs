//! Handlers that fail, while an operator drains workers and moves tasks, and masters fail over.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use quorate_recipes::coordination::{self, Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{Client, Error, FencingToken};
use quorate_server::tree::Node;
use quorate_simulation::Checked;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::aftermath::{Aftermath, Placement, load};
use super::model::{Handle, Owners};
use super::{PATH, THINGS, exists};
use crate::recipe_simulator::recovery::FINISH_TIMEOUT;
use crate::recipe_simulator::scenarios::calls::{cancel, maybe_cancel};
use crate::recipe_simulator::scenarios::{
    Bypass, LOOK, Main, Round, Scenario, is_tired, participants, rounds,
};

/// A task whose handler always fails.
const BROKEN: &str = "broken";

/// A call of the handler, which returns what is sent here. A [`Host`] cannot move into a handler.
type Call = (ServedTask, oneshot::Sender<Result<(), &'static str>>);

pub(super) struct Handlers {
    /// The number of workers, which take the first slots.
    workers: usize,
    masters: usize,
    grace: Duration,
    max_moves: usize,
    owners: Owners,
    /// The tasks, with the epochs and tokens, whose handlers have declared readiness.
    ready: RefCell<BTreeSet<(String, u64, Option<FencingToken>)>>,
    aftermath: Aftermath,
    is_settled: Cell<bool>,
}

impl Scenario for Handlers {
    fn slots(&self) -> usize {
        self.workers + self.masters
    }

    /// All workers that serve a task use the same znode name for it.
    fn bears_operators(&self) -> bool {
        false
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn finish_timeout(&self) -> Millis {
        FINISH_TIMEOUT
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot < self.workers {
            rounds(&self, host, 200, Self::work)
        } else {
            rounds(&self, host, 100, Self::govern)
        }
    }
}

impl Handlers {
    pub(super) fn scenario(_: Bypass) -> Rc<dyn Scenario> {
        let workers = participants(1..=4);
        let masters = participants(1..=3);
        Rc::new(Handlers {
            workers,
            masters,
            grace: Duration::from_millis([0, 0, 300, 2000][fastrand::usize(..4)]),
            max_moves: [1, 2, usize::MAX][fastrand::usize(..3)],
            owners: Owners::new(workers, THINGS.len()),
            ready: RefCell::default(),
            aftermath: Aftermath::new(workers, masters),
            is_settled: Cell::new(false),
        })
    }

    /// Runs a master. It does not resign after the faults, since a takeover would hide a stall.
    async fn govern(&self, host: &Host, client: &Client) -> Round {
        let cluster = Cluster::new(client, PATH);
        let master = cluster.master(format!("master-{}", host.process.slot));
        let master = master.grace_period(self.grace).max_moves(self.max_moves);
        let observe = async {
            let view = cluster.owners().await?;
            while !self.is_settled.get() && !is_tired(host) {
                self.check(host, &view)?;
                sleep(LOOK).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            error = Box::pin(master.run()) => Err(error.into()),
            observed = observe => observed,
        }
    }

    /// Checks that only ready tasks have an owner. Ends the run once the view shows every healthy
    /// task with its actual user, and the master has followed the operator's requests.
    fn check(&self, host: &Host, view: &coordination::Owners) -> Checked {
        let placement = self.owners.placement(host);
        let is_balanced = self.is_balanced(host, &placement);
        self.aftermath.check(host, &placement, is_balanced)?;
        let mut settled = 0;
        for name in THINGS.into_iter().chain([BROKEN]) {
            let Some(owner) = view.get(name) else {
                continue;
            };
            if !self
                .ready
                .borrow()
                .contains(&(name.to_owned(), owner.epoch, owner.fencing_token))
            {
                return broken(
                    "status",
                    format!("{name} is open, but not ready: {owner:?}"),
                );
            }
            let is_settled = self.owners.is_in_use(host, name, owner.epoch.cast_signed())
                && !exists(host, &format!("drained/{}", owner.id))
                && !exists(host, &format!("moves/{name}"));
            settled += usize::from(is_settled);
        }
        self.is_settled
            .set(settled == THINGS.len() && self.aftermath.has_recovered());
        Ok(())
    }

    /// Returns whether only pins keep a worker above its share, in which [`BROKEN`] counts too.
    fn is_balanced(&self, host: &Host, placement: &Placement) -> bool {
        let is_accepting = |slot: &usize| !exists(host, &format!("drained/worker-{slot}"));
        let accepting = (0..self.workers).filter(is_accepting).count();
        let share = (THINGS.len() + 1).div_ceil(accepting.max(1));
        placement.iter().all(|(task, slot)| {
            slot.is_some_and(|slot| load(placement, slot) <= share) || is_pinned(host, task)
        })
    }

    async fn work(&self, host: &Host, client: &Client) -> Round {
        let cluster = Cluster::new(client, PATH);
        let info = WorkerInfo::new(format!("worker-{}", host.process.slot));
        let (started, mut calls) = mpsc::unbounded_channel();
        let handler = async move |task| {
            let (end, ended) = oneshot::channel();
            drop(started.send((task, end)));
            match ended.await {
                Ok(outcome) => outcome,
                Err(_) => pending().await,
            }
        };
        let start = Worker::start(&cluster, &info, Duration::MAX, handler);
        let Some(worker) = maybe_cancel(host, "start", start).await.transpose()? else {
            return Ok(());
        };
        let mut running = Vec::new();
        let violation = poll_fn(|cx| {
            while let Poll::Ready(Some(call)) = calls.poll_recv(cx) {
                running.push(self.handle(host, call).fuse().boxed_local());
            }
            let failed = running
                .iter_mut()
                .find_map(|call| match call.poll_unpin(cx) {
                    Poll::Ready(checked) => checked.err(),
                    Poll::Pending => None,
                });
            failed.map_or(Poll::Pending, Poll::Ready)
        });
        tokio::select! {
            biased;
            violation = violation => Err(violation.into()),
            stopped = worker.stopped() => Ok(stopped?),
            outcome = self.stay(host, &cluster, &worker) => outcome,
        }
    }

    /// Acts as an operator until the worker is to restart or the run has ended.
    async fn stay(&self, host: &Host, cluster: &Cluster, worker: &Worker) -> Round {
        while !self.is_settled.get() {
            match self.operate(host, cluster).await {
                None | Some(Err(Error::NotFound { .. } | Error::Mismatch { .. })) => {}
                Some(outcome) => outcome?,
            }
            sleep(LOOK).await;
            if host.is_over() {
                self.aftermath.stay(host);
            } else if fastrand::u8(..20) == 0 {
                let shutdown = worker.shutdown(Duration::from_secs(fastrand::u64(..3)));
                return Ok(maybe_cancel(host, "shutdown", shutdown)
                    .await
                    .unwrap_or(Ok(()))?);
            }
        }
        Ok(())
    }

    async fn operate(&self, host: &Host, cluster: &Cluster) -> Option<Result<(), Error>> {
        let task = THINGS
            .get(fastrand::usize(..=THINGS.len()))
            .unwrap_or(&BROKEN);
        let id = format!("worker-{}", fastrand::usize(..self.workers));
        match fastrand::u8(..if host.is_over() { 7 } else { 12 }) {
            0..6 if host.is_over() && exists(host, &format!("tasks/{task}")) => None,
            0..6 => maybe_cancel(host, "add_task", cluster.add_task(task)).await,
            // This would also end a backoff, but the cluster must recover unaided.
            6 if host.is_over() && !exists(host, "drained/worker-0") => None,
            // Some worker must accept the tasks in the end.
            6 => maybe_cancel(host, "undrain", cluster.undrain_worker("worker-0")).await,
            7 => cancel(host, "undrain", cluster.undrain_worker(&id)).await,
            8 => cancel(host, "drain_worker", cluster.drain_worker(&id)).await,
            9 => cancel(host, "remove_task", cluster.remove_task(task)).await,
            _ => maybe_cancel(host, "move_task", cluster.move_task(task, &id)).await,
        }
    }

    /// Owns a task for as long as its handler runs.
    async fn handle(&self, host: &Host, (task, mut end): Call) -> Checked {
        let (name, grant) = (task.name().to_owned(), task.grant());
        self.owners.take(host, &name, grant.clone())?;
        let membership = task.watch_state();
        let outcome = tokio::select! {
            biased;
            () = end.closed() => Ok(()),
            outcome = self.serve(host, task) => outcome,
        };
        self.owners.give_back(&name, &grant);
        if end.send(outcome).is_err() && !membership.borrow().is_lost() {
            return broken(
                "status",
                format!("the handler of {name} is cancelled without a loss"),
            );
        }
        Ok(())
    }

    async fn serve(&self, host: &Host, task: ServedTask) -> Result<(), &'static str> {
        let step = async |error| {
            host.work(300).await;
            if is_tired(host) { Err(error) } else { Ok(()) }
        };
        step("cannot open").await?;
        if task.name() == BROKEN {
            return Err("corrupt");
        }
        self.ready.borrow_mut().insert((
            task.name().to_owned(),
            task.epoch(),
            Some(task.fencing_token()),
        ));
        task.ready();
        step("cannot serve").await?;
        task.revoked().await;
        // From here on, only the running handler keeps the task.
        drop(task);
        step("cannot close").await
    }
}

fn is_pinned(host: &Host, task: &str) -> bool {
    host.truth(|tree| {
        let data = tree
            .get(&format!("{PATH}/tasks/{task}"))
            .and_then(Node::data);
        String::from_utf8_lossy(data.unwrap_or_default()).contains(r#""pinned":true"#)
    })
}
