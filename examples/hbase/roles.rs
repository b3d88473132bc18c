//! The processes of the demo. The binary re-executes itself for each of them.

use std::fs;
use std::io::{Read, stderr, stdin};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use clap::{Args, Parser};
use quorate_examples::Failure;
use quorate_recipes::Client;
use quorate_recipes::client::{Error as ClientError, TransactionResult};
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_server::Server;
use quorate_server::config::Source;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing_subscriber::filter::LevelFilter;

use crate::platform::{Interruptions, exit_with_parent, restore_terminal};
use crate::proof::{Entry, Journal, Moment, What, now};
use crate::view::say;

/// The session timeout of masters and region servers.
pub(crate) const SESSION: Duration = Duration::from_secs(2);
/// The session timeout for writes to regions: longer, so that a zombie can still write.
const DATA_SESSION: Duration = Duration::from_secs(30);
/// Effectively infinite, so that processes wait for the ensemble.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The time limit for opening a region, for closing it, and for a drain.
const DEADLINE: Duration = Duration::from_secs(30);
/// The time between two reports of a region server's load.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The prefix of the log line for a rejected write.
pub(crate) const REFUSED: &str = "was fenced:";
/// Signals to the cleaner that the terminal has already been restored.
pub(crate) const FINISHED: &[u8] = b"finished";

/// The kind of a process.
#[derive(Parser)]
#[command(about = "A process started by the demo")]
pub(crate) enum Role {
    /// A server of the ensemble
    Server(RoleArgs),
    /// A master
    Master(RoleArgs),
    /// A region server
    RegionServer(RoleArgs),
    /// Cleans up after the demo
    Cleaner { home: PathBuf },
}

/// The arguments of servers, masters and region servers.
#[derive(Args)]
pub(crate) struct RoleArgs {
    parent: i32,
    id: String,
    /// The journal, which only a region server writes
    journal: PathBuf,
    /// The directory of the demo
    home: PathBuf,
    /// The ensemble
    connect: String,
    /// The znode of the cluster
    path: String,
    /// Pause between two writes to a region
    pause_ms: u64,
    /// Disables fencing
    #[arg(long)]
    without_fencing: bool,
}

/// Returns the keys of a region. `r01` has the keys `r01a` and `r01b`. Each half of a split region
/// has one key, and is named after it.
pub(crate) fn keys_of(region: &str) -> Vec<String> {
    if region.ends_with(['a', 'b']) {
        return vec![region.to_owned()];
    }
    vec![format!("{region}a"), format!("{region}b")]
}

/// Returns the path of a key's data.
pub(crate) fn key_path(cluster: &str, key: &str) -> String {
    format!("{cluster}/keys/{key}")
}

/// Returns the file that exists while a region is corrupt.
pub(crate) fn corruption_marker(home: &Path, region: &str) -> PathBuf {
    home.join(format!("{region}.corrupt"))
}

/// Runs a process until it is killed or fails.
pub(crate) fn run(role: Role) -> Result<(), Failure> {
    if let Role::Server(args) | Role::Master(args) | Role::RegionServer(args) = &role {
        exit_with_parent(args.parent)?;
    }
    // The demo shows this log if the process exits unexpectedly.
    let log = tracing_subscriber::fmt().with_writer(stderr);
    log.with_max_level(LevelFilter::WARN).init();
    match role {
        Role::Server(args) => Runtime::new()?.block_on(run_server(&args)),
        Role::Master(args) => run_on_this_thread(run_master(&args)),
        Role::RegionServer(args) => run_on_this_thread(run_region_server(args)),
        Role::Cleaner { home } => clean_up(&home),
    }
}

/// Runs a future and the tasks that it spawns on this thread.
pub(crate) fn run_on_this_thread<T>(
    role: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(role)
}

async fn run_server(args: &RoleArgs) -> Result<(), Failure> {
    let zoo_cfg = args.home.join(&args.id).join("zoo.cfg");
    let server = Server::start(Source::file(zoo_cfg).load()?.config).await?;
    Ok(server.stopped().await?)
}

async fn connect(args: &RoleArgs, session: Duration) -> Result<Client, Failure> {
    let client = Client::builder().session_timeout(session);
    Ok(client
        .connect_timeout(CONNECT_TIMEOUT)
        .connect(&args.connect)
        .await?)
}

/// Runs a master.
async fn run_master(args: &RoleArgs) -> Result<(), Failure> {
    let client = connect(args, SESSION).await?;
    let master = Cluster::new(&client, &args.path).master(&args.id);
    let mut active = master.watch_active();
    let tell = async {
        while active.changed().await.is_ok() {
            let now = *active.borrow_and_update();
            match now {
                Some(token) => say(&format!("is the active master, token {token}")),
                None => say("is no longer the active master"),
            }
        }
    };
    tokio::select! {
        error = master.run() => Err(error.into()),
        () = tell => Ok(()),
    }
}

/// Runs a region server: one writer for each region that is assigned to it.
async fn run_region_server(args: RoleArgs) -> Result<(), Failure> {
    let data = connect(&args, DATA_SESSION).await?;
    let client = connect(&args, SESSION).await?;
    let cluster = Cluster::new(&client, &args.path);
    let info = WorkerInfo::new(&args.id);
    let mut interruptions = Interruptions::listen()?;
    let server = Arc::new(RegionServer {
        journal: Journal::create(&args.journal)?,
        args,
        data,
        writes: AtomicU64::new(0),
    });
    let reporter = Arc::clone(&server);
    // Spawning lets the writer outlive a cancelled handler, as the zombie that fencing must stop.
    let handler = async move |task| tokio::spawn(server.serve(task)).await?;
    let worker = Worker::start(&cluster, &info, DEADLINE, handler).await?;
    tokio::spawn(reporter.report_load(worker.clone()));
    tokio::select! {
        stopped = worker.stopped() => stopped?,
        () = interruptions.next() => worker.shutdown(DEADLINE).await?,
    }
    Ok(client.close().await?)
}

/// The state shared by the writers of a region server, one for each region.
struct RegionServer {
    args: RoleArgs,
    data: Client,
    journal: Journal,
    /// The number of writes since the last report.
    writes: AtomicU64,
}

impl RegionServer {
    async fn report_load(self: Arc<Self>, worker: Worker) {
        let mut reports = interval(REPORT_INTERVAL);
        loop {
            reports.tick().await;
            let writes = self.writes.swap(0, Ordering::Relaxed);
            worker.report(writes * 1000 / REPORT_INTERVAL.as_millis() as u64);
        }
    }

    /// Writes to a region until it is revoked or a write is rejected. If the region was lost while
    /// the process was paused, this deliberately still sends the next write.
    async fn serve(self: Arc<Self>, task: ServedTask) -> Result<(), Failure> {
        let region = task.name();
        let task = &task;
        let keys = keys_of(region);
        let note = |at, what: What| {
            let mut keys = keys.iter();
            keys.try_for_each(|key| self.note(task, key, at, what.clone()))
        };
        let mut lease = lease(task, now());
        note(now(), What::Granted { lease })?;
        let mut ticks = interval(Duration::from_millis(self.args.pause_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if corruption_marker(&self.args.home, region).exists() {
                say(&format!("cannot serve {region}"));
                note(now().min(lease), What::Ended)?;
                return Err("the region is corrupt".into());
            }
            task.ready();
            ticks.tick().await;
            lease = self::lease(task, lease);
            let was_lost = task.state().is_lost();
            let asked = now();
            match self.write(&keys, task).await {
                Ok(versions) => {
                    let answered = now();
                    for (key, version) in keys.iter().zip(versions) {
                        let wrote = What::Wrote {
                            version,
                            answered,
                            lease,
                        };
                        self.note(task, key, asked, wrote)?;
                    }
                    self.writes.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) if error.is_transient() => note(asked, What::Unknown)?,
                Err(error) => {
                    note(asked, What::Refused)?;
                    report_rejection(task, &error);
                    break;
                }
            }
            if was_lost {
                break;
            }
        }
        let end = if task.state().is_lost() {
            now().min(lease)
        } else {
            now()
        };
        note(end, What::Ended)
    }

    fn note(&self, task: &ServedTask, key: &str, at: Moment, what: What) -> Result<(), Failure> {
        self.journal.note(&Entry {
            key: key.to_owned(),
            token: task.fencing_token().get(),
            at,
            what,
        })
    }

    /// Writes to the keys of a region, which the ensemble accepts only while the region is assigned
    /// to this server. Returns their versions.
    async fn write(&self, keys: &[String], task: &ServedTask) -> Result<Vec<i32>, ClientError> {
        let mut write = self.data.transaction();
        if !self.args.without_fencing {
            for fence in task.fences() {
                write = write.check(fence, None);
            }
        }
        let text = format!("{} {}", task.fencing_token().get(), self.args.id);
        for key in keys {
            write = write.set_data(&key_path(&self.args.path, key), &text, None);
        }
        let results = write.commit().await?.into_iter();
        let versions = results.filter_map(|result| match result {
            TransactionResult::DataSet(stat) => Some(stat.version),
            _ => None,
        });
        Ok(versions.collect())
    }
}

fn report_rejection(task: &ServedTask, error: &ClientError) {
    let why = match error {
        ClientError::Transaction { index: 0, .. } => "its session has expired",
        ClientError::Transaction { index: 1, .. } => "the region was reassigned",
        error => &error.to_string(),
    };
    let region = task.name();
    let token = task.fencing_token().get();
    say(&format!(
        "{REFUSED} write to {region} with token {token} rejected because {why}"
    ));
}

/// Returns the expiry of the task's lease, before which no other server can serve it. Returns
/// `before` if the expiry is no longer known.
fn lease(task: &ServedTask, before: Moment) -> Moment {
    let Some(until) = task.valid_until() else {
        return before;
    };
    let from_now = until - Instant::now();
    let ago = Instant::now() - until;
    let nanos = |time: Duration| Moment::try_from(time.as_nanos()).unwrap_or(Moment::MAX / 2);
    now() + nanos(from_now) - nanos(ago)
}

/// Waits for the demo to exit, and deletes its directory. After an abnormal exit, also restores the
/// terminal.
fn clean_up(home: &Path) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let _runtime = runtime.enter();
    // Signals from the terminal must not end this process before the demo.
    let _handlers = Interruptions::listen()?;
    let mut said = Vec::new();
    stdin().read_to_end(&mut said)?;
    if said != FINISHED {
        restore_terminal();
    }
    // Processes that are being killed may still create files.
    for _ in 0..100 {
        if fs::remove_dir_all(home).is_ok() || !home.exists() {
            break;
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
