//! A worker with the guide's settings, a database and limited memory.
//!
//! A fault lasts while a file exists in the working directory: `ID.outage` or `ID.bad-build`.

use std::path::Path;
use std::process;
use std::time::Duration;

use quorate_recipes::Client;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::Result;
use crate::events::{report, while_held};

const TASKS: u32 = 24;
const DEADLINE: Duration = Duration::from_secs(60);
const LOAD_TIME: Duration = Duration::from_millis(300);
/// The time from the opening of a task until a bad build dies.
const FUSE: Duration = Duration::from_secs(3);

/// Has a permit for each task that still fits into the process. The share of a worker is eight.
static MEMORY: Semaphore = Semaphore::const_new(18);

/// Runs the worker `id`, which is also a candidate for master.
pub(crate) async fn work(servers: &str, id: &str) -> Result {
    let builder = Client::builder().session_file(format!("{id}.session"));
    let client = builder.connect(servers).await?;
    let cluster = Cluster::new(&client, "/store");
    for task in 0..TASKS {
        cluster.add_task(&format!("task-{task}")).await?;
    }
    let master = cluster
        .master(id)
        .grace_period(Duration::from_secs(5))
        .max_moves(4);
    let info = WorkerInfo::new(id).min_ready(Duration::from_secs(30));
    let own_id = id.to_owned();
    let worker = Worker::start(&cluster, &info, DEADLINE, |task| serve(own_id, task)).await?;
    report("started", id);
    tokio::select! {
        result = worker.stopped() => Ok(result?),
        error = master.run() => Err(error.into()),
    }
}

async fn serve(id: String, task: ServedTask) -> std::result::Result<(), &'static str> {
    let has_fault = |kind| Path::new(&format!("{id}.{kind}")).exists();
    sleep(LOAD_TIME).await;
    if has_fault("outage") {
        return Err("the database refuses connections");
    }
    let Ok(_loaded) = MEMORY.try_acquire() else {
        process::exit(1)
    };
    task.ready();
    let outage = async {
        while !has_fault("outage") {
            sleep(LOAD_TIME).await;
        }
    };
    tokio::select! {
        () = task.revoked() => Ok(()),
        () = while_held(task.name(), task.fencing_token(), || task.state()) => Ok(()),
        () = outage => Err("the database connection broke"),
        () = sleep(FUSE), if has_fault("bad-build") => process::exit(1),
    }
}

/// Ignores the settings that an old base lacks. A type's own method takes precedence.
#[allow(dead_code, reason = "releases from 0.6.0 on have both settings")]
trait MissingSettings: Sized {
    fn session_file(self, _: String) -> Self {
        self
    }

    fn min_ready(self, _: Duration) -> Self {
        self
    }
}

impl<T> MissingSettings for T {}
