//! The program of the guide to workers: each process is a worker and a candidate for master.

use std::future::pending;
use std::io;
use std::time::Duration;

use quorate_recipes::Client;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use tokio::signal::unix::{SignalKind, signal};

use crate::Result;
use crate::events::{report, while_held};

const TASKS: u32 = 12;
/// The time that a task may take to load, and to flush.
const DEADLINE: Duration = Duration::from_secs(60);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the worker `id` until SIGTERM.
pub(crate) async fn work<F>(servers: &str, id: &str, handler: fn(ServedTask) -> F) -> Result
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let client = Client::connect(servers).await?;
    let cluster = Cluster::new(&client, "/store");
    for task in 0..TASKS {
        cluster.add_task(&format!("task-{task}")).await?;
    }
    let master = cluster.master(id);
    let master = tokio::spawn(async move { master.run().await });

    let mut terminated = signal(SignalKind::terminate())?;
    let worker = Worker::start(&cluster, &WorkerInfo::new(id), DEADLINE, handler).await?;
    report("started", id);
    tokio::select! {
        _ = terminated.recv() => worker.shutdown(DRAIN_TIMEOUT).await?,
        result = worker.stopped() => result?,
        error = master => return Err(error?.into()),
    }
    Ok(client.close().await?)
}

/// Serves a task until it is recalled.
pub(crate) async fn serve(task: ServedTask) -> io::Result<()> {
    task.ready();
    tokio::select! {
        () = task.revoked() => {}
        () = while_held(task.name(), task.fencing_token(), || task.state()) => {}
    }
    Ok(())
}

/// Never finishes loading a task, like a worker whose database is unreachable.
pub(crate) async fn load_forever(_task: ServedTask) -> io::Result<()> {
    pending().await
}

/// Splits the first task, and then adds one whose assignment shows that the master has seen the split.
#[cfg(feature = "splits")]
pub(crate) async fn split(servers: &str) -> Result {
    let client = Client::connect(servers).await?;
    let cluster = Cluster::new(&client, "/store");
    cluster.replace_tasks(["task-0"], ["left", "right"]).await?;
    cluster.add_task("later").await?;
    pending().await
}
