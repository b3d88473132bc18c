//! Masters and workers at scale: a cold start, failovers, rolling restarts and splits.
//!
//! Each master is a process. The workers share this one, each with its own session.

use std::collections::HashMap;
use std::env;
use std::io::{Read, stdin};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use clap::Args;
use futures::future::join_all;
use futures::{StreamExt, stream};
use quorate_client::Client;
use quorate_recipes::coordination::{Cluster, ServedTask, Task, TaskState, Worker, WorkerInfo};
use quorate_testkit::process::peak_memory;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const PATH: &str = "/store";
const SPLITS: usize = 51;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time after which a wait counts as hung.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The size of the cluster.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Size {
    /// Number of tasks.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1000..))]
    tasks: u32,
    /// Number of workers.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(2..=1000))]
    workers: u16,
}

/// Runs all phases, and prints a row for each.
#[tokio::main]
pub(super) async fn measure(servers: &str, programs: &Path, size: Size) {
    let mut fleet = Fleet::new(servers, size).await;
    println!(
        "| {} tasks, {} workers | Result |\n|---|---|",
        size.tasks, size.workers
    );
    let began = Instant::now();
    for id in 0..size.workers.into() {
        fleet.start(id).await;
    }
    let first = fleet.spawn_master(programs, "first", 0).await;
    let standby = fleet.spawn_master(programs, "standby", 0).await;
    fleet.settle().await;
    println!("| All open after a cold start | {:.2?} |", began.elapsed());
    // A master that has seen the cold start would apply its grace period to that as well.
    stop_master(standby).await;

    let began = Instant::now();
    fleet.stop(0).await;
    fleet.settle().await;
    println!(
        "| A worker's session ends: its tasks are open again | {:.2?} |",
        began.elapsed()
    );
    let second = fleet
        .spawn_master(programs, "second", TIMEOUT.as_secs())
        .await;
    fleet.start(0).await;
    fleet.settle().await;
    println!(
        "| Rolling restart with drains | {} |",
        fleet.restart_all(true).await
    );

    let memory = peak_memory(first.id());
    println!(
        "| Master failover, until a new task is open | {} |",
        fleet.fail_over(first).await
    );
    println!(
        "| Rolling restart with a grace period | {} |",
        fleet.restart_all(false).await
    );

    println!(
        "| Median time out of service | {} |",
        fleet.move_and_split().await
    );

    let megabytes = memory.max(peak_memory(second.id())) * 1024 / 1_000_000;
    println!("| Master's peak memory | {megabytes} MB |");
    stop_master(second).await;
    let stored = fleet.cluster.tasks().await.unwrap();
    assert!(
        stored
            .values()
            .all(|task| task.state == TaskState::Open && task.failure.is_none())
    );
}

/// Runs a master until its standard input is closed.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn master(servers: &str, id: &str, grace: Duration) {
    let client = Client::connect(servers).await.unwrap();
    let master = Cluster::new(&client, PATH).master(id).grace_period(grace);
    tokio::select! {
        error = master.run() => panic!("{error}"),
        _ = spawn_blocking(|| stdin().read_to_end(&mut Vec::new())) => {}
    }
    client.close().await.unwrap();
}

async fn stop_master(mut master: Child) {
    let status = spawn_blocking(move || master.wait()).await;
    assert!(status.unwrap().unwrap().success());
}

/// The workers, and what their handlers have seen.
struct Fleet {
    servers: String,
    client: Client,
    cluster: Cluster,
    tasks: usize,
    workers: HashMap<usize, (Client, Worker)>,
    history: Arc<Mutex<History>>,
}

#[derive(Clone, Default)]
struct History {
    /// The latest worker of each task.
    owners: HashMap<String, usize>,
    /// The task that each worker has started last, and so marks as open last.
    last: HashMap<usize, String>,
    moves: usize,
    /// When a task was last recalled or started. Only the comparison of splits and moves has entries.
    times: HashMap<String, Times>,
}

#[derive(Clone, Copy, Default)]
struct Times {
    recalled: Option<Instant>,
    started: Option<Instant>,
}

impl Fleet {
    async fn new(servers: &str, size: Size) -> Self {
        let client = Client::connect(servers).await.unwrap();
        let cluster = Cluster::new(&client, PATH);
        let add = async |n| cluster.add_task(&format!("task-{n}")).await.unwrap();
        stream::iter(0..size.tasks)
            .for_each_concurrent(500, add)
            .await;
        Fleet {
            servers: servers.to_owned(),
            client,
            cluster,
            tasks: size.tasks as usize,
            workers: HashMap::new(),
            history: Arc::default(),
        }
    }

    /// Starts a master, and waits until it is a candidate.
    async fn spawn_master(&self, programs: &Path, id: &str, grace_seconds: u64) -> Child {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .arg("--programs")
            .arg(programs)
            .stdin(Stdio::piped());
        command.args([
            "experiment",
            "master",
            &self.servers,
            id,
            &grace_seconds.to_string(),
        ]);
        let child = command.spawn().unwrap();
        until(async || {
            self.cluster
                .masters()
                .await
                .unwrap()
                .iter()
                .any(|it| it == id)
        })
        .await;
        child
    }

    async fn start(&mut self, id: usize) {
        let client = Client::connect(&self.servers).await.unwrap();
        let (cluster, info) = (
            Cluster::new(&client, PATH),
            WorkerInfo::new(format!("worker-{id}")),
        );
        let history = Arc::clone(&self.history);
        let handler = async move |task| {
            history.lock().unwrap().record(&task, id);
            task.ready();
            task.revoked().await;
            if let Some(times) = history.lock().unwrap().times.get_mut(task.name()) {
                times.recalled = Some(Instant::now());
            }
            Ok::<_, !>(())
        };
        let worker = Worker::start(&cluster, &info, TIMEOUT, handler)
            .await
            .unwrap();
        self.workers.insert(id, (client, worker));
    }

    async fn stop(&mut self, id: usize) {
        let (client, _worker) = self.workers.remove(&id).unwrap();
        client.close().await.unwrap();
    }

    /// Waits until the workers serve all tasks in equal shares, and the servers know it.
    async fn settle(&self) {
        let shares = self
            .workers
            .values()
            .map(|(_, worker)| worker.tasks().len());
        let least = self.tasks / self.workers.len();
        until(async || {
            shares
                .clone()
                .all(|share| (least..=least + 1).contains(&share))
                && shares.clone().sum::<usize>() == self.tasks
        })
        .await;
        let last = self.history.lock().unwrap().last.clone();
        let is_open = async |name: &str| {
            let (data, _) = self
                .client
                .get_data(&format!("{PATH}/tasks/{name}"))
                .await
                .unwrap();
            serde_json::from_slice::<Task>(&data).unwrap().state == TaskState::Open
        };
        let opened = last
            .values()
            .map(|name| until(async || is_open(name).await));
        join_all(opened).await;
    }

    async fn fail_over(&mut self, active: Child) -> String {
        let (moves, began) = (self.history.lock().unwrap().moves, Instant::now());
        stop_master(active).await;
        self.cluster.add_task("probe").await.unwrap();
        self.tasks += 1;
        self.settle().await;
        let moves = self.history.lock().unwrap().moves - moves;
        format!("{:.2?}, {moves} moves", began.elapsed())
    }

    /// Alternates between moving a task and splitting it.
    async fn move_and_split(&mut self) -> String {
        let (mut moves, mut splits) = (Vec::new(), Vec::new());
        for n in 0..SPLITS {
            let task = format!("task-{n}");
            let owner = self.history.lock().unwrap().owners[&task];
            let target = format!("worker-{}", (owner + 1) % self.workers.len());
            let moving = self.cluster.move_task(&task, &target);
            moves.push(self.outage(&task, &[&task], moving).await);
            self.settle().await;

            let halves = [&format!("{task}a"), &format!("{task}b")];
            let splitting = self.cluster.replace_tasks([&task], halves);
            splits.push(self.outage(&task, &halves, splitting).await);
            self.tasks += 1;
            self.history
                .lock()
                .unwrap()
                .last
                .retain(|_, it| *it != task);
            self.settle().await;
        }
        let [moving, splitting] = [moves, splits].map(|mut times| {
            times.sort();
            times[SPLITS / 2]
        });
        format!("{moving:.2?} for a move, {splitting:.2?} for a split")
    }

    /// Returns the time from the recall of `old` until all of `new` have started.
    async fn outage(
        &self,
        old: &String,
        new: &[&String],
        change: impl Future<Output = quorate_recipes::Result<()>>,
    ) -> Duration {
        let names = new.iter().copied().chain([old]);
        self.history.lock().unwrap().times =
            names.map(|it| (it.clone(), Times::default())).collect();
        change.await.unwrap();
        let times = |name: &String| self.history.lock().unwrap().times[name];
        until(async || new.iter().all(|name| times(name).started.is_some())).await;
        let started = new.iter().filter_map(|name| times(name).started).max();
        started.unwrap() - times(old).recalled.unwrap()
    }

    async fn restart_all(&mut self, drains: bool) -> String {
        let (before, began) = (self.history.lock().unwrap().clone(), Instant::now());
        for id in 0..self.workers.len() {
            if drains {
                timeout(TIMEOUT, self.workers[&id].1.drain())
                    .await
                    .unwrap()
                    .unwrap();
                // A real restart takes longer than the other workers need to open the tasks.
                self.stop(id).await;
                self.settle().await;
            } else {
                self.stop(id).await;
            }
            self.start(id).await;
            self.settle().await;
        }
        let (after, time) = (self.history.lock().unwrap(), began.elapsed());
        let back = before
            .owners
            .iter()
            .filter(|(task, id)| after.owners[*task] == **id);
        let percent = 100.0 * back.count() as f64 / self.tasks as f64;
        let moves = (after.moves - before.moves) as f64 / self.tasks as f64;
        format!("{percent:.1} % back on their worker, {moves:.2} moves per task, {time:.1?}")
    }
}

impl History {
    fn record(&mut self, task: &ServedTask, worker: usize) {
        if let Some(times) = self.times.get_mut(task.name()) {
            times.started = Some(Instant::now());
        }
        self.last.insert(worker, task.name().to_owned());
        let previous = self.owners.insert(task.name().to_owned(), worker);
        self.moves += usize::from(previous.is_some_and(|previous| previous != worker));
    }
}

async fn until(holds: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < TIMEOUT, "the cluster has not settled");
        sleep(POLL_INTERVAL).await;
    }
}
