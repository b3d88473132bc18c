//! Starting, killing and watching the processes of the demo.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use quorate_examples::Failure;
use quorate_recipes::coordination::{Cluster, Overview, TaskState};
use quorate_recipes::{Client, CreateMode};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout};

use crate::Args;
use crate::platform;
use crate::proof::{Evidence, Last, Moment, Run, now};
use crate::roles::{REFUSED, SESSION, key_path, keys_of};

/// The time limit for every recovery.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which each server's state is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of one poll.
const SERVER_TIMEOUT: Duration = Duration::from_millis(300);
const SERVERS: usize = 3;
/// The description of a restart in the summary.
pub(crate) const RECOVERY: &str = "a process is restarted or resumed";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Server,
    Master,
    RegionServer,
}

/// The state of a process as the demo has set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Up,
    Paused,
    Stopped,
}

/// The status of all processes, as reported by the ensemble.
#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    /// All processes, in the order of their first start.
    pub(crate) processes: Vec<(String, Kind, State)>,
    /// The error that ends the demo.
    pub(crate) failure: Option<String>,
    pub(crate) overview: Overview,
    /// The mode that each running server reports, such as `leader`.
    pub(crate) servers: BTreeMap<String, String>,
    /// The number of rejected writes.
    pub(crate) refused: usize,
}

impl Status {
    /// Returns the processes of a kind in order.
    pub(crate) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&str, State)> {
        let processes = self.processes.iter().filter(move |(_, it, _)| *it == kind);
        processes.map(|(name, _, state)| (name.as_str(), *state))
    }

    /// Returns the running processes of a kind.
    pub(crate) fn up(&self, kind: Kind) -> Vec<&str> {
        let up = self.of_kind(kind).filter(|(_, state)| *state == State::Up);
        up.map(|(name, _)| name).collect()
    }

    fn is_stopped(&self, name: &str) -> bool {
        let mut processes = self.processes.iter();
        processes.any(|(it, _, state)| it == name && *state == State::Stopped)
    }

    /// Returns the leader of the ensemble.
    pub(crate) fn leader(&self) -> Option<&str> {
        let mut servers = self.servers.iter();
        let leader = servers.find(|(_, mode)| *mode == "leader" || *mode == "standalone");
        leader.map(|(name, _)| name.as_str())
    }

    pub(crate) fn active_master(&self) -> Option<&str> {
        self.overview.masters.first().map(String::as_str)
    }

    /// Returns whether every region is served.
    pub(crate) fn all_served(&self) -> bool {
        let Overview { tasks, .. } = &self.overview;
        let mut regions = tasks.iter();
        let served = regions.all(|(region, task)| {
            task.state == TaskState::Open && self.overview.worker_of(region).is_some()
        });
        served && !tasks.is_empty()
    }

    /// Returns the regions of a region server.
    pub(crate) fn regions_of(&self, server: &str) -> Vec<&str> {
        let regions = self.overview.tasks.keys().map(String::as_str);
        let is_its = |region: &&str| {
            let worker = self.overview.worker_of(region);
            worker.is_some_and(|worker| worker.id == server)
        };
        regions.filter(is_its).collect()
    }

    pub(crate) fn is_member(&self, server: &str) -> bool {
        let mut workers = self.overview.workers.values();
        workers.any(|worker| worker.id == server)
    }

    /// Returns whether all processes are up, and all regions are served and balanced.
    pub(crate) fn is_settled(&self) -> bool {
        let loads = self.of_kind(Kind::RegionServer);
        let loads: BTreeSet<_> = loads.map(|(name, _)| self.regions_of(name).len()).collect();
        let least = loads.first();
        let most = loads.last();
        let spread = most
            .zip(least)
            .is_some_and(|(most, least)| most - least <= 1);
        // The master does not rebalance right after a failure.
        let has_failure = self.overview.tasks.values().any(|it| it.failure.is_some());
        // It also backs off a server that keeps crashing.
        let is_backed_off = self.overview.backoffs.values().any(|it| it.crashes > 1);
        let mut region_servers = self.of_kind(Kind::RegionServer);
        self.servers.len() == self.of_kind(Kind::Server).count()
            && (self.servers.is_empty() || self.leader().is_some())
            && self.overview.masters.len() == self.of_kind(Kind::Master).count()
            && region_servers.all(|(name, _)| self.is_member(name))
            && self.all_served()
            && (spread || has_failure || is_backed_off)
    }

    /// Returns whether failover from the process `name` is complete.
    pub(crate) fn has_recovered_from(&self, name: &str) -> bool {
        let masters = &self.overview.masters;
        (self.servers.is_empty() || self.leader().is_some_and(|leader| leader != name))
            && !masters.is_empty()
            && !masters.iter().any(|master| master == name)
            && !self.is_member(name)
            && self.all_served()
    }
}

/// A line of the log.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) at: Moment,
    pub(crate) text: String,
    /// The fault that the line reports, and when it was complete.
    pub(crate) fault: Option<(&'static str, Moment)>,
}

/// The log and the current status, shared with the view.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) start: Moment,
    lines: Mutex<Vec<Line>>,
    status: watch::Sender<Status>,
}

impl Monitor {
    pub(crate) fn new() -> Arc<Monitor> {
        Arc::new(Monitor {
            start: now(),
            lines: Mutex::default(),
            status: watch::Sender::default(),
        })
    }

    pub(crate) fn log(&self, text: impl Display) {
        let at = now();
        let text = text.to_string();
        let fault = None;
        self.lines_mut().push(Line { at, text, fault });
    }

    /// Logs a fault that began at `at` and is complete now.
    pub(crate) fn log_fault(&self, at: Moment, text: impl Display, fault: &'static str) {
        let text = text.to_string();
        let fault = Some((fault, now()));
        self.lines_mut().push(Line { at, text, fault });
    }

    pub(crate) fn lines(&self) -> Vec<Line> {
        self.lines_mut().clone()
    }

    pub(crate) fn status(&self) -> watch::Ref<'_, Status> {
        self.status.borrow()
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_modify(change);
    }

    fn fail(&self, why: String) {
        self.change(|status| status.failure = Some(why));
    }

    fn set_state(&self, name: &str, kind: Kind, state: State) {
        self.change(|Status { processes, .. }| {
            match processes.iter_mut().find(|(it, ..)| it == name) {
                Some((.., known)) => *known = state,
                None => processes.push((name.to_owned(), kind, state)),
            }
        });
    }

    fn lines_mut(&self) -> MutexGuard<'_, Vec<Line>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running process, and the task that reads its output.
#[derive(Debug)]
struct Running {
    kind: Kind,
    child: Child,
    listener: JoinHandle<()>,
    journal: PathBuf,
}

/// All processes, and a client to watch them.
#[derive(Debug)]
pub(crate) struct Processes {
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) home: PathBuf,
    pub(crate) cluster: Cluster,
    client: Client,
    /// The znode of the cluster.
    path: String,
    /// The arguments that are the same for all processes.
    options: Vec<OsString>,
    running: BTreeMap<String, Running>,
    /// The name, the journal and the end of each finished run of a region server.
    runs: Vec<(String, PathBuf, Moment)>,
}

impl Processes {
    /// Starts all processes, and waits until every region is served.
    pub(crate) async fn start(
        args: &Args,
        home: PathBuf,
        monitor: Arc<Monitor>,
    ) -> Result<Processes, Failure> {
        let (addresses, connect) = match &args.connect {
            Some(connect) => (BTreeMap::new(), connect.clone()),
            None => {
                let addresses = configure_ensemble(&home)?;
                let connect: Vec<_> = addresses.values().cloned().collect();
                (addresses, connect.join(","))
            }
        };
        // Connect lazily, because the servers are not running yet.
        let client = Client::builder().session_timeout(TIMEOUT);
        let client = client.connect_lazy(&connect)?;
        let path = format!("/quorate/demo/hbase-{:016x}", now());
        // Aim for a few hundred writes per second across all regions.
        let pause = (2 * u64::from(args.regions)).max(20);
        let mut options = vec![OsString::from(&home)];
        options.extend([&connect, &path, &pause.to_string()].map(OsString::from));
        if args.without_fencing {
            options.push("--without-fencing".into());
        }
        let mut processes = Processes {
            monitor,
            home,
            cluster: Cluster::new(&client, &path),
            client,
            path,
            options,
            running: BTreeMap::new(),
            runs: Vec::new(),
        };
        for name in addresses.keys() {
            processes.spawn(name, Kind::Server)?;
        }
        let monitor = &processes.monitor;
        tokio::spawn(watch_servers(Arc::clone(monitor), addresses));
        timeout(TIMEOUT, processes.client.connected()).await??;
        monitor.log(format_args!("connected to the ensemble at {connect}"));
        processes.start_cluster(args).await?;
        Ok(processes)
    }

    /// Creates the regions, and starts the masters and region servers.
    async fn start_cluster(&mut self, args: &Args) -> Result<(), Failure> {
        let mut znodes = vec![format!("{}/keys", self.path)];
        for n in 1..=args.regions {
            let region = format!("r{n:02}");
            self.cluster.add_task(&region).await?;
            znodes.extend(keys_of(&region).iter().map(|key| key_path(&self.path, key)));
        }
        for path in &znodes {
            self.client.create(path, "", CreateMode::Persistent).await?;
        }
        tokio::spawn(watch_cluster(
            Arc::clone(&self.monitor),
            self.cluster.clone(),
        ));
        for n in 1..=args.masters {
            self.spawn(&format!("m{n}"), Kind::Master)?;
        }
        for n in 1..=args.region_servers {
            self.spawn(&format!("rs{n}"), Kind::RegionServer)?;
        }
        self.settled().await
    }

    /// Starts a new or stopped process.
    fn spawn(&mut self, name: &str, kind: Kind) -> Result<(), Failure> {
        let role = match kind {
            Kind::Server => "server",
            Kind::Master => "master",
            Kind::RegionServer => "region-server",
        };
        let journal = self.home.join(format!("{name}.{}.journal", now()));
        let mut command = Command::new(env::current_exe()?);
        command.args(["role", role, &std::process::id().to_string(), name]);
        command.arg(&journal).args(&self.options);
        let errors = self.home.join(format!("{name}.stderr"));
        // Signals from the terminal must reach only the demo itself.
        platform::use_own_process_group(&mut command);
        let spawned = command
            .kill_on_drop(true)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(&errors)?);
        let mut child = spawned.spawn()?;
        let stdout = child.stdout.take().ok_or("the child has no output pipe")?;
        let monitor = Arc::clone(&self.monitor);
        let heard = listen(monitor, name.to_owned(), stdout, errors);
        let listener = tokio::spawn(heard);
        let running = Running {
            kind,
            child,
            listener,
            journal,
        };
        self.running.insert(name.to_owned(), running);
        self.monitor.set_state(name, kind, State::Up);
        Ok(())
    }

    /// Kills a process with `SIGKILL`, and waits until it has ended.
    pub(crate) async fn kill(&mut self, name: &str, fault: &'static str) -> Result<(), Failure> {
        let began = now();
        let duties = self.duties(name);
        self.end(name).await?;
        let text = format_args!("killed {name}{duties}");
        self.monitor.log_fault(began, text, fault);
        Ok(())
    }

    async fn end(&mut self, name: &str) -> Result<(), Failure> {
        if let Some(mut running) = self.running.remove(name) {
            self.monitor.set_state(name, running.kind, State::Stopped);
            running.child.kill().await?;
            running.listener.await?;
            if running.kind == Kind::RegionServer {
                self.runs.push((name.to_owned(), running.journal, now()));
            }
        }
        Ok(())
    }

    async fn end_all(&mut self, kind: Kind) -> Result<(), Failure> {
        let status = self.monitor.status().clone();
        for (name, _) in status.of_kind(kind) {
            self.end(name).await?;
        }
        Ok(())
    }

    /// Pauses a process with `SIGSTOP`.
    pub(crate) fn pause(&mut self, name: &str, fault: &'static str) -> Result<(), Failure> {
        let began = now();
        let duties = self.duties(name);
        self.signal(name, platform::pause, State::Paused)?;
        let text = format_args!("paused {name}{duties}");
        self.monitor.log_fault(began, text, fault);
        Ok(())
    }

    fn signal(&self, name: &str, send: fn(u32) -> io::Result<()>, state: State) -> io::Result<()> {
        if let Some(running) = self.running.get(name)
            && let Some(pid) = running.child.id()
        {
            send(pid)?;
            self.monitor.set_state(name, running.kind, state);
        }
        Ok(())
    }

    /// Describes the role of a process for the log.
    fn duties(&self, name: &str) -> String {
        let status = self.monitor.status();
        if status.leader() == Some(name) {
            return ", the leader of the ensemble".to_owned();
        }
        if status.active_master() == Some(name) {
            return ", the active master".to_owned();
        }
        match status.regions_of(name) {
            regions if regions.is_empty() => String::new(),
            regions => format!(", which serves {}", regions.join(" ")),
        }
    }

    /// Restarts all stopped processes, and resumes the paused ones.
    pub(crate) fn restore(&mut self) -> Result<(), Failure> {
        let processes = self.monitor.status().processes.clone();
        for (name, kind, state) in processes {
            let log = |text: String| self.monitor.log_fault(now(), text, RECOVERY);
            match state {
                State::Up => {}
                State::Stopped => {
                    log(format!("restarted {name}"));
                    self.spawn(&name, kind)?;
                }
                State::Paused => {
                    log(format!("resumed {name}"));
                    self.signal(&name, platform::resume, State::Up)?;
                }
            }
        }
        Ok(())
    }

    /// Waits until `is_so` holds; `what` describes it for the error.
    pub(crate) async fn until(
        &self,
        what: &str,
        is_so: impl Fn(&Status) -> bool,
    ) -> Result<(), Failure> {
        let mut status = self.monitor.status.subscribe();
        match timeout(TIMEOUT, status.wait_for(is_so)).await {
            Ok(_) => Ok(()),
            Err(_) => Err(format!("timed out after {TIMEOUT:?} waiting until {what}").into()),
        }
    }

    /// Waits until all processes are up, and all regions are served and balanced.
    pub(crate) async fn settled(&self) -> Result<(), Failure> {
        self.until(
            "all processes are up, and the regions have settled",
            Status::is_settled,
        )
        .await
    }

    /// Waits until every region is served and has been written once more, stops the masters and
    /// region servers, and reads all journals.
    pub(crate) async fn stop_and_collect(&mut self) -> Result<Evidence, Failure> {
        let (checked_at, keys) = timeout(TIMEOUT, self.read_keys()).await??;
        self.end_all(Kind::Master).await?;
        self.end_all(Kind::RegionServer).await?;
        let mut runs = Vec::new();
        for (name, journal, ended) in &self.runs {
            runs.push(Run::read(name, journal, *ended)?);
        }
        Ok(Evidence {
            runs,
            keys,
            checked_at,
        })
    }

    /// Waits for a write to each key. Returns the time when the wait started, and the keys' data.
    async fn read_keys(&self) -> Result<(Moment, BTreeMap<String, Last>), Failure> {
        let owners = self.cluster.owners().await?;
        let (client, folder) = (&self.client, format!("{}/keys", self.path));
        loop {
            self.settled().await?;
            let checked_at = now();
            let mut keys = BTreeMap::new();
            for key in client.retry(|| client.get_children(&folder)).await? {
                let last = self.next_write(&key).await?;
                keys.insert(key, last);
            }
            // Retry if a region was reassigned in the meantime.
            let stays = owners.tasks().into_iter().all(|(region, owner)| {
                let token = owner.and_then(|owner| Some(owner.fencing_token?.get()));
                let written = keys_of(&region);
                written.iter().all(|key| Some(keys[key].token) == token)
            });
            if stays {
                return Ok((checked_at, keys));
            }
        }
    }

    async fn next_write(&self, key: &str) -> Result<Last, Failure> {
        let (client, path) = (&self.client, key_path(&self.path, key));
        let (_, _, written) = client.retry(|| client.get_data_watched(&path)).await?;
        written.await?;
        let (data, stat) = client.retry(|| client.get_data(&path)).await?;
        let text = String::from_utf8_lossy(&data);
        Ok(Last {
            token: text.split(' ').next().unwrap_or_default().parse()?,
            version: stat.version,
        })
    }

    /// Stops the ensemble or, with `--connect`, deletes the demo's znodes.
    pub(crate) async fn clear(mut self) -> Result<(), Failure> {
        if self.monitor.status().of_kind(Kind::Server).count() > 0 {
            return self.end_all(Kind::Server).await;
        }
        delete_subtree(&self.client, &self.path).await;
        Ok(self.client.close().await?)
    }
}

async fn delete_subtree(client: &Client, path: &str) {
    // Ephemeral znodes may be gone already.
    for child in client.get_children(path).await.unwrap_or_default() {
        Box::pin(delete_subtree(client, &format!("{path}/{child}"))).await;
    }
    drop(client.delete(path, None).await);
}

/// Writes the configuration of each server, and returns their client addresses by name.
fn configure_ensemble(home: &Path) -> Result<BTreeMap<String, String>, Failure> {
    // Outgoing connections use ephemeral ports on 127.0.0.1. With a different loopback address,
    // they cannot take the port of a stopped server.
    let octet = || fastrand::u8(1..255);
    let address = Ipv4Addr::new(127, octet(), octet(), octet());
    // Keep all ports bound until all are chosen.
    let mut held = Vec::new();
    let mut free_port = || -> Result<u16, Failure> {
        let listener = TcpListener::bind((address, 0))?;
        let port = listener.local_addr()?.port();
        held.push(listener);
        Ok(port)
    };
    let mut common = String::new();
    let mut clients = BTreeMap::new();
    for id in 1..=SERVERS {
        let quorum = free_port()?;
        let election = free_port()?;
        let client = free_port()?;
        common += &format!("server.{id}={address}:{quorum}:{election}\n");
        clients.insert(id, client);
    }
    for (id, client) in &clients {
        let home = home.join(format!("s{id}"));
        fs::create_dir(&home)?;
        fs::write(home.join("myid"), format!("{id}\n"))?;
        let tick = SESSION.as_millis() / 10;
        let mut zoo_cfg = File::create(home.join("zoo.cfg"))?;
        write!(
            zoo_cfg,
            "dataDir={}\nclientPort={client}\nclientPortAddress={address}\ntickTime={tick}\n\
             initLimit=20\nsyncLimit=5\nmaxSessionTimeout=60000\n{common}",
            home.display()
        )?;
    }
    let clients = clients.into_iter();
    Ok(clients
        .map(|(id, port)| (format!("s{id}"), format!("{address}:{port}")))
        .collect())
}

/// Logs the output of a process, and fails the demo if the process exits unexpectedly.
async fn listen(monitor: Arc<Monitor>, name: String, stdout: ChildStdout, errors: PathBuf) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        monitor.log(format_args!("{name} {line}"));
        if line.starts_with(REFUSED) {
            monitor.change(|status| status.refused += 1);
        }
    }
    if !monitor.status().is_stopped(&name) {
        let errors = fs::read_to_string(errors).unwrap_or_default();
        monitor.fail(format!("{name} exited unexpectedly: {errors}"));
    }
}

/// Keeps the status of masters, region servers and regions up to date.
async fn watch_cluster(monitor: Arc<Monitor>, cluster: Cluster) {
    let mut changes = cluster.observe();
    while let Some(overview) = changes.next().await {
        match overview {
            Ok(overview) => monitor.change(|status| status.overview = overview),
            Err(error) => monitor.fail(format!("cannot watch the cluster: {error}")),
        }
    }
}

/// Keeps the status of the ensemble's servers up to date.
async fn watch_servers(monitor: Arc<Monitor>, addresses: BTreeMap<String, String>) {
    let mut looks = interval(POLL_INTERVAL);
    loop {
        looks.tick().await;
        for (name, address) in &addresses {
            let mode = timeout(SERVER_TIMEOUT, mode(address)).await.ok().flatten();
            monitor.status.send_if_modified(|status| {
                let before = match mode.clone() {
                    Some(mode) => status.servers.insert(name.clone(), mode),
                    None => status.servers.remove(name),
                };
                before != mode
            });
        }
    }
}

/// Returns the mode that a server reports, or `None` if it does not respond.
async fn mode(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"srvr").await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    let mode = answer.lines().find_map(|line| line.strip_prefix("Mode: "));
    mode.map(str::to_owned)
}
