//! A replica with an election, a lock, a watched config, a worker and a load of writes.
//!
//! Usage: `test-service ID ADDRESS HOST…`, in a directory that all replicas share. It prints one line
//! for each event.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs::File;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, io, process, thread};

use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{
    Client, Config, CreateMode, Election, Error, Lock, Replica, ReplicaError, Security,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The longest that the members allow, so that a busy machine costs no guard.
const SESSION_TIMEOUT: Duration = Duration::from_secs(40);
const BLOCKING_STEP: Duration = Duration::from_millis(200);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), ReplicaError> {
    let mut terminated = signal(SignalKind::terminate()).unwrap();
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let mut arguments = env::args().skip(1);
    let id = arguments.next().unwrap();
    let address = arguments.next().unwrap();
    Replica::builder(arguments, format!("data-{id}"), Security::none())
        .address(address)
        .client(|client| client.session_timeout(SESSION_TIMEOUT))
        .run(terminated.recv(), async |replica| {
            work(replica.client(), &id).await
        })
        .await
}

async fn work(client: &Client, id: &str) -> Result<(), Error> {
    let cluster = Cluster::new(client, "/store");
    let worker = Worker::start(&cluster, &WorkerInfo::new(id), Duration::MAX, serve).await?;
    // Spawned tasks outlive the work. Neither they nor an idle handle may delay the stop.
    tokio::spawn(cluster.master(id).run());
    let locking = tokio::spawn(take_turns(Lock::new(client, "/lock")));
    if id == "0" {
        std::mem::forget(worker.clone());
    }
    tokio::select! {
        failed = locking => failed.unwrap(),
        failed = lead(client) => failed,
        failed = follow(client, id) => failed,
        failed = worker.stopped() => failed,
        () = write(client) => Ok(()),
    }
}

async fn lead(client: &Client) -> Result<(), Error> {
    let election = Election::new(client, "/leader");
    let leading = election.lead(async |leadership| {
        loop {
            step("leadership", leadership.clone()).await;
        }
    });
    leading.await
}

async fn take_turns(lock: Lock) -> Result<(), Error> {
    loop {
        let guard = lock.acquire().await?;
        step("lock", guard.clone()).await;
    }
}

async fn serve(task: ServedTask) -> Result<(), Error> {
    task.ready();
    while !task.state().is_lost() {
        step(task.name(), task.clone()).await;
    }
    Ok(())
}

/// Blocks a thread under `guard`. A file lock lets the kernel detect a second holder.
async fn step(resource: &str, guard: impl Send + 'static) {
    let resource = resource.to_owned();
    let blocking = spawn_blocking(move || {
        let file = File::create(&resource).unwrap();
        if file.try_lock().is_err() {
            report(format!("overlap {resource}"));
        }
        let start = now_millis();
        thread::sleep(BLOCKING_STEP);
        report(format!("step {resource} {start} {}", now_millis()));
        drop(file);
        drop(guard);
    });
    blocking.await.unwrap();
}

async fn follow(client: &Client, id: &str) -> Result<(), Error> {
    let mut version = Config::new(client, "/version").follow(0_u32).await?;
    loop {
        report(format!("config {id} {}", *version.borrow_and_update()));
        version.changed().await.unwrap();
    }
}

async fn write(client: &Client) {
    for number in 0..=u64::MAX {
        let name = format!("{}-{number}", process::id());
        let path = format!("/writes/{name}");
        if client
            .create(&path, "", CreateMode::Persistent)
            .await
            .is_ok()
        {
            let now = now_millis();
            report(format!("wrote {name}"));
            report(format!("step writes {now} {now}"));
        }
        sleep(WRITE_INTERVAL).await;
    }
}

fn now_millis() -> u128 {
    UNIX_EPOCH.elapsed().unwrap().as_millis()
}

/// Prints a line with a single write, because all replicas append to the same file.
fn report(mut event: String) {
    event.push('\n');
    io::stdout().write_all(event.as_bytes()).unwrap();
}
