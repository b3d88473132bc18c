//! Masters that resign, and workers that drain or are dropped, while tasks are added and removed.

use std::rc::Rc;
use std::time::Duration;

use futures::future::select;
use futures::{FutureExt, StreamExt};
use quorate_recipes::Client;
use quorate_recipes::coordination::{Cluster, Overview, ServedTask, Worker, WorkerInfo};
use quorate_server::tree::Node;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::time::timeout;

use super::aftermath::Aftermath;
use super::model::{Grant, Handle, Owners, Users};
use super::{PATH, THINGS, end_backoffs, exists};
use crate::recipe_simulator::recovery::FINISH_TIMEOUT;
use crate::recipe_simulator::scenarios::calls::{cancel, maybe_cancel};
use crate::recipe_simulator::scenarios::{
    Bypass, LOOK, Main, Round, Scenario, Through, is_tired, participants, rounds,
};

pub(super) struct Clusters {
    bypass: Bypass,
    /// The number of workers, which take the first slots.
    workers: usize,
    masters: usize,
    owners: Owners,
    aftermath: Aftermath,
    /// Workers that have finished.
    through: Through,
}

impl Scenario for Clusters {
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
            self.through.count(rounds(&self, host, 200, Self::work))
        } else {
            rounds(&self, host, 100, Self::govern)
        }
    }
}

impl Clusters {
    pub(super) fn scenario(bypass: Bypass) -> Rc<dyn Scenario> {
        let workers = participants(1..=5);
        let masters = participants(1..=2);
        Rc::new(Clusters {
            bypass,
            workers,
            masters,
            aftermath: Aftermath::new(workers, masters),
            owners: Owners::new(workers, 1),
            through: Through::default(),
        })
    }

    /// Runs a master. It does not resign after the faults, since a takeover would hide a stall.
    async fn govern(&self, host: &Host, client: &Client) -> Round {
        let (cluster, id) = (
            Cluster::new(client, PATH),
            format!("master-{}", host.process.slot),
        );
        let master = cluster.master(&id);
        let outcome = tokio::select! {
            biased;
            error = maybe_cancel(host, "run", master.run()) => {
                error.map_or(Ok(()), |error| Err(error.into()))
            }
            observed = self.observe(host, &cluster, &id) => observed,
        };
        let mut active = master.watch_active();
        drop(
            host.waits_in("inactive", active.wait_for(Option::is_none))
                .await,
        );
        outcome
    }

    /// Observes until the overview shows the master `id`, and that all workers have finished.
    async fn observe(&self, host: &Host, cluster: &Cluster, id: &str) -> Round {
        let is_final = |seen: &Overview| {
            self.through.get() == self.workers
                && seen.masters.iter().any(|master| master == id)
                && seen.workers.is_empty()
                && seen.tasks.values().all(|task| task.worker.is_none())
        };
        let (mut overviews, mut seen) = (cluster.observe(), Overview::default());
        while !is_final(&seen) {
            let placement = self.owners.placement(host);
            let is_balanced = self.aftermath.is_even(&placement);
            self.aftermath.check(host, &placement, is_balanced)?;
            match timeout(LOOK, overviews.next()).await {
                Ok(Some(overview)) => seen = overview?,
                Ok(None) => broken("status", "the overviews end without an error")?,
                Err(_) if is_tired(host) => break,
                Err(_) => {}
            }
        }
        Ok(())
    }

    async fn work(&self, host: &Host, client: &Client) -> Round {
        let mut users = Users::new(host, &self.owners);
        users.serves_on = self.bypass.is_some();
        let outcome = self.serve(host, client, &mut users).await;
        users.finish().await?;
        outcome
    }

    async fn serve(
        &self,
        host: &Host,
        client: &Client,
        users: &mut Users<'_, ServedTask>,
    ) -> Round {
        let (last, slot) = (host.is_over(), host.process.slot);
        let cluster = Cluster::new(client, PATH);
        let info = WorkerInfo::new(format!("worker-{slot}"));
        let start = Worker::start(&cluster, &info, Duration::MAX, keep_open);
        let Some(worker) = maybe_cancel(host, "start", start).await.transpose()? else {
            return Ok(());
        };
        if last {
            self.aftermath.stay(host);
        }
        // The first worker stays to take the tasks of all others.
        let is_needed = || slot == 0 && self.through.get() + 1 < self.workers;
        let may_leave =
            || self.aftermath.has_recovered() && self.owners.may_leave(host) && !is_needed();
        loop {
            users.update(&worker.tasks())?;
            if (last && may_leave()) || (!last && fastrand::u8(..12) == 0) {
                break;
            }
            users
                .during(administer(host, &cluster, &worker, &self.aftermath))
                .await?;
            if let Ok(stopped) = users.during(timeout(LOOK, worker.stopped())).await {
                return Ok(stopped?);
            }
        }
        if fastrand::bool() {
            return Ok(());
        }
        let drained = users.during(drain(host, &worker));
        if slot > 0 && last {
            host.waits_in("drain", drained).await
        } else {
            // There may be no other worker to take the tasks.
            cancel(host, "drain", drained).await.unwrap_or(Ok(()))
        }
    }
}

/// Keeps a task open. Its users find it in [`Worker::tasks`], and outlast this handler.
async fn keep_open(task: ServedTask) -> Result<(), !> {
    task.ready();
    task.revoked().await;
    Ok(())
}

/// Adds a task or, until the faults end, sometimes removes one or reports a load. Once the cluster
/// has recovered unaided, it sometimes ends the backoffs, which shortens the run.
async fn administer(
    host: &Host,
    cluster: &Cluster,
    worker: &Worker,
    aftermath: &Aftermath,
) -> Round {
    let thing = THINGS[fastrand::usize(..THINGS.len())];
    let outcome = match fastrand::u8(..12) {
        0 if !host.is_over() => maybe_cancel(host, "remove_task", cluster.remove_task(thing)).await,
        1 if !host.is_over() => {
            worker.report(fastrand::u64(..100));
            None
        }
        2 if aftermath.has_recovered() => Some(end_backoffs(cluster).await),
        _ if host.is_over() && exists(host, &format!("tasks/{thing}")) => None,
        _ => maybe_cancel(host, "add_task", cluster.add_task(thing)).await,
    };
    Ok(outcome.unwrap_or(Ok(()))?)
}

/// Hands off a worker's tasks, and checks that it gets no more.
async fn drain(host: &Host, worker: &Worker) -> Round {
    worker.drain().await?;
    host.work(200).await;
    let name = worker.name();
    let assignments = format!("{PATH}/assign/{name}");
    let tasks = host.truth(|tree| tree.get(&assignments).map(Node::child_count));
    if tasks.is_some_and(|tasks| tasks > 0) || !worker.tasks().is_empty() {
        return Ok(broken("drained", format!("{name} has got another task"))?);
    }
    Ok(())
}

impl Handle for ServedTask {
    fn grant(&self) -> Grant {
        Grant {
            node: self.node().to_owned(),
            tokens: vec![self.epoch().cast_signed(), self.fencing_token().get()],
        }
    }

    fn stopped(&self) -> impl Future<Output = ()> + 'static {
        select(self.revoked().boxed(), self.ended().boxed()).map(drop)
    }
}
