//! A store whose processes split and merge ranges of keys, each on its own initiative.
//!
//! No task is assigned while another one with any of its keys has a worker, and the tokens of each
//! key increase. Every process adds the first tasks at each start, and never revives one, even
//! if the masters forget the other replaced names. In the end, each key that has not been removed is served.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::recipes::task::REPLACED;
use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::coordination::{
    self, Cluster, ServedTask, Task, TaskState, Worker, WorkerInfo,
};
use quorate_recipes::{Client, Error, Outcome};
use quorate_simulation::Checked;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::PATH;
use super::model::{Grant, Handle, Owners};
use crate::recipe_simulator::recovery::FINISH_TIMEOUT;
use crate::recipe_simulator::scenarios::calls::maybe_cancel;
use crate::recipe_simulator::scenarios::{
    LOOK, Main, Round, Scenario, is_tired, participants, parts, rounds, written,
};

const KEYS: RangeInclusive<u8> = 0..=3;
/// The tasks that every process adds.
const FIRST: [&str; 2] = ["0-1", "2-3"];

pub(super) struct Splits {
    /// The number of workers, which take the first slots.
    workers: usize,
    masters: usize,
    grace: Duration,
    max_moves: usize,
    /// Whether the masters forget replaced names.
    forgets: bool,
    /// The owner of each key.
    owners: Owners,
    /// The tasks, according to the committed transactions.
    tasks: RefCell<BTreeMap<String, Task>>,
    /// The keys of the tasks that a process may have removed.
    removed: RefCell<BTreeSet<u8>>,
    replacements: Replacements,
    /// Has one reference for each change in progress, because a removal may need the masters to stay.
    operations: Rc<()>,
    is_settled: Cell<bool>,
}

/// The calls of `replace_tasks`, and their transactions.
#[derive(Default)]
struct Replacements {
    succeeded: Cell<usize>,
    committed: Cell<usize>,
    /// The calls that have not denied their effect.
    possible: Cell<usize>,
}

impl Replacements {
    fn check(&self) -> Checked {
        let counts = [&self.succeeded, &self.committed, &self.possible].map(Cell::get);
        if !counts.is_sorted() {
            return broken(
                "outcome",
                format!("succeeded, committed, possible: {counts:?}"),
            );
        }
        Ok(())
    }
}

impl Scenario for Splits {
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

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let mut tasks = self.tasks.borrow_mut();
        let before = tasks.clone();
        for part in parts(entry) {
            let (path, data) = match part {
                Txn::Delete(delete) => (delete.path, REPLACED),
                part => written(part).unwrap_or_default(),
            };
            if let Some(name) = path.strip_prefix(&format!("{PATH}/tasks/")) {
                match serde_json::from_slice(data) {
                    Ok(task) => tasks.insert(name.to_owned(), task),
                    Err(_) => tasks.remove(name),
                };
            }
        }
        let (was, is) = (lasting(&before), lasting(&tasks));
        if !was.is_subset(&is) && !is.is_subset(&was) {
            self.replacements.committed.update(|count| count + 1);
        }
        check_disjoint("revival", is)?;
        check_disjoint("exclusion", assigned(&tasks))?;
        let deleted = before
            .iter()
            .filter(|(name, task)| task.state == TaskState::Removing && !tasks.contains_key(*name));
        for (name, _) in deleted {
            check_disjoint("removal", assigned(&tasks).chain([name]))?;
        }
        self.replacements.check()
    }
}

impl Splits {
    pub(super) fn scenario() -> Rc<dyn Scenario> {
        let workers = participants(1..=4);
        Rc::new(Splits {
            workers,
            masters: participants(1..=3),
            grace: Duration::from_millis([0, 0, 300, 2000][fastrand::usize(..4)]),
            max_moves: [1, 2, usize::MAX][fastrand::usize(..3)],
            forgets: fastrand::bool(),
            owners: Owners::new(workers, KEYS.len()),
            tasks: RefCell::default(),
            removed: RefCell::default(),
            replacements: Replacements::default(),
            operations: Rc::default(),
            is_settled: Cell::new(false),
        })
    }

    /// Runs a master. It does not resign after the faults, since a takeover would hide a stall.
    async fn govern(&self, host: &Host, client: &Client) -> Round {
        let cluster = Cluster::new(client, PATH);
        let master = cluster.master(format!("master-{}", host.process.slot));
        let mut master = master.grace_period(self.grace).max_moves(self.max_moves);
        if self.forgets {
            master = master.forget_replaced_except(FIRST);
        }
        let route = async {
            let view = cluster.owners().await?;
            while !self.is_settled.get() && !is_tired(host) {
                sleep(LOOK).await;
                let is_quiet = host.is_over() && Rc::strong_count(&self.operations) == 1;
                if is_quiet && self.routes_all_keys(host, &view) {
                    self.is_settled.set(true);
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            error = Box::pin(master.run()) => Err(error.into()),
            routed = route => routed,
        }
    }

    /// Returns whether the view shows all tasks, and each key with its actual user.
    fn routes_all_keys(&self, host: &Host, view: &coordination::Owners) -> bool {
        let routes = view.tasks();
        let is_routed = |key: u8| {
            let tasks = routes.iter().filter(|(name, _)| keys(name).contains(&key));
            let mut tokens = tasks.filter_map(|(_, owner)| owner.as_ref()?.fencing_token);
            tokens.any(|token| self.owners.is_in_use(host, &key.to_string(), token.get()))
        };
        let mut all_keys = KEYS;
        routes.keys().eq(self.tasks.borrow().keys())
            && routes.values().all(Option::is_some)
            && all_keys.all(|key| is_routed(key) || self.removed.borrow().contains(&key))
    }

    async fn work(&self, host: &Host, client: &Client) -> Round {
        let cluster = Cluster::new(client, PATH);
        for name in FIRST {
            let added = maybe_cancel(host, "add_task", cluster.add_task(name)).await;
            let Some(()) = added.transpose()? else {
                return Ok(());
            };
        }
        let info = WorkerInfo::new(format!("worker-{}", host.process.slot));
        // A `Host` cannot move into a handler, so the users of a task run here, and outlast it.
        let (started, mut served) = mpsc::unbounded_channel();
        let handler = async move |task: ServedTask| {
            drop(started.send(task.clone()));
            task.revoked().await;
            Ok::<_, !>(())
        };
        let start = Worker::start(&cluster, &info, Duration::MAX, handler);
        let Some(worker) = maybe_cancel(host, "start", start).await.transpose()? else {
            return Ok(());
        };
        let mut users = FuturesUnordered::new();
        let mut stay = Box::pin(self.stay(host, &cluster, &worker));
        let outcome = loop {
            tokio::select! {
                biased;
                Some(used) = users.next() => used?,
                Some(task) = served.recv() => users.push(self.serve(host, task)),
                stopped = worker.stopped() => break stopped.map_err(Into::into),
                outcome = &mut stay => break outcome,
            }
        };
        drop(stay);
        drop((worker, served));
        while let Some(used) = host.waits_in("users", users.next()).await {
            used?;
        }
        outcome
    }

    /// Owns the keys of a task until shortly after its recall.
    async fn serve(&self, host: &Host, task: ServedTask) -> Checked {
        let grant = Grant {
            node: task.node().to_owned(),
            tokens: vec![task.fencing_token().get()],
        };
        for key in keys(task.name()) {
            self.owners.take(host, &key.to_string(), grant.clone())?;
        }
        host.work(100).await;
        task.ready();
        task.stopped().await;
        host.work(600).await;
        for key in keys(task.name()) {
            self.owners.give_back(&key.to_string(), &grant);
        }
        Ok(())
    }

    /// Changes the tasks until the faults end, and stays until the worker is to restart or the run
    /// has ended.
    async fn stay(&self, host: &Host, cluster: &Cluster, worker: &Worker) -> Round {
        while !self.is_settled.get() {
            if host.is_over() {
                sleep(LOOK).await;
            } else if fastrand::u8(..15) == 0 {
                let shutdown = worker.shutdown(Duration::from_secs(fastrand::u64(..3)));
                let stopped = maybe_cancel(host, "shutdown", shutdown).await;
                return Ok(stopped.unwrap_or(Ok(()))?);
            } else {
                match self.operate(host, cluster).await {
                    None | Some(Err(Error::NotFound { .. } | Error::Mismatch { .. })) => {}
                    Some(outcome) => outcome?,
                }
            }
        }
        Ok(())
    }

    /// Decides on a change, and attempts it when the decision may be out of date.
    async fn operate(&self, host: &Host, cluster: &Cluster) -> Option<Result<(), Error>> {
        let _in_progress = Rc::clone(&self.operations);
        let names = Vec::from_iter(self.tasks.borrow().keys().cloned());
        host.work(800).await;
        let at = fastrand::choice(0..names.len())?;
        let name = &names[at];
        match fastrand::u8(..40) {
            // A process would add a first task again, and some key must remain.
            0 if !FIRST.contains(&&**name) && !keys(name).contains(KEYS.start()) => {
                self.removed.borrow_mut().extend(keys(name));
                maybe_cancel(host, "remove_task", cluster.remove_task(name)).await
            }
            0..5 => {
                let id = format!("worker-{}", fastrand::usize(..self.workers));
                maybe_cancel(host, "move_task", cluster.move_task(name, &id)).await
            }
            _ => {
                let neighbour = names
                    .get(at + 1)
                    .filter(|next| *keys(next).start() == keys(name).end() + 1 && fastrand::bool());
                self.replace(host, cluster, name, neighbour).await
            }
        }
    }

    /// Divides the keys of one task, or of two neighbours, in a random way.
    async fn replace(
        &self,
        host: &Host,
        cluster: &Cluster,
        name: &String,
        neighbour: Option<&String>,
    ) -> Option<Result<(), Error>> {
        let (first, last) = (*keys(name).start(), *keys(neighbour.unwrap_or(name)).end());
        let cut = fastrand::u8(first..=last);
        let ranges = [(first, cut), (cut + 1, last)].into_iter();
        let new = ranges
            .filter(|(from, to)| from <= to)
            .map(|(from, to)| format!("{from}-{to}"));
        let old = [name].into_iter().chain(neighbour);
        let Replacements {
            succeeded,
            possible,
            ..
        } = &self.replacements;
        possible.update(|count| count + 1);
        let outcome = maybe_cancel(host, "replace_tasks", cluster.replace_tasks(old, new)).await?;
        match outcome.as_ref().map_err(Error::outcome) {
            Ok(()) => succeeded.update(|count| count + 1),
            Err(Outcome::DidNotHappen) => possible.update(|count| count - 1),
            Err(_) => {}
        }
        Some(outcome)
    }
}

/// Returns the keys of the task with this name.
fn keys(name: &str) -> RangeInclusive<u8> {
    let digit = |at: usize| name.as_bytes()[at] - b'0';
    digit(0)..=digit(2)
}

/// Returns the names of the tasks that are not being removed.
fn lasting(tasks: &BTreeMap<String, Task>) -> BTreeSet<&String> {
    let lasting = tasks
        .iter()
        .filter(|(_, task)| task.state != TaskState::Removing);
    lasting.map(|(name, _)| name).collect()
}

/// Returns the names of the tasks that have a worker.
fn assigned(tasks: &BTreeMap<String, Task>) -> impl Iterator<Item = &String> {
    let assigned = tasks.iter().filter(|(_, task)| task.worker.is_some());
    assigned.map(|(name, _)| name)
}

fn check_disjoint<'a>(rule: &'static str, names: impl IntoIterator<Item = &'a String>) -> Checked {
    let mut tasks = BTreeMap::new();
    for name in names {
        for key in keys(name) {
            if let Some(other) = tasks.insert(key, name) {
                return broken(rule, format!("{other} and {name} both have the key {key}"));
            }
        }
    }
    Ok(())
}
