//! Our library, our shell, Curator and kazoo contend for one lock on three servers, while holders,
//! waiters and servers are killed and waiters give up. There must never be two holders.
//!
//! The test itself keeps track of the holder: a contender holds the lock from when it reports the
//! grant until the test releases or kills it. `QUORATE_CONTENTION_SECONDS` sets the duration.
#![allow(
    clippy::print_stdout,
    reason = "a long run reports what it has covered"
)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use quorate_client::CreateMode;
use quorate_recipes::{Client, Error, Lock};
use quorate_system_tests::foreign::{self, Curator, Foreigner};
use quorate_system_tests::workload::connect_string;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::environment;
use quorate_testkit::ours::{Quorate, programs};
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::{soon, until};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio::{join, select};

const PATH: &str = "/contended";
/// A third-party client that waits this long is restarted: after a connection loss, it may be queued
/// behind a znode that it failed to delete.
const STUCK: Duration = Duration::from_secs(20);
/// The exit code of `quorate-cli lock` when `--wait` elapses.
const GAVE_UP: i32 = 124;

#[tokio::test]
async fn mixed_lock_never_has_two_holders() {
    let seconds = quorate_testkit::env_number("QUORATE_CONTENTION_SECONDS").unwrap_or(10);
    let curator = Curator::compile("CuratorLock");
    let cluster = Cluster::start(Seat::voters(3, Quorate::from_env), Cluster::settings());
    let arena = Arena::new(connect_string(&cluster.addresses()));
    // kazoo expects a parent that is never deleted.
    let client = arena.connect().await;
    let created = client.create(PATH, "", CreateMode::Persistent).await;
    created.unwrap();
    let contenders = [
        Contender::new("library", Kind::Library),
        Contender::new("library", Kind::Library),
        Contender::new("library", Kind::Library),
        Contender::new("shell", Kind::Shell(programs().join("quorate-cli"))),
        Contender::new("Curator", Kind::Curator(curator)),
        Contender::new("kazoo", Kind::Kazoo),
    ];
    let contend = join_all(contenders.iter().map(|one| one.contend(&arena, PATH)));
    let faults = inject_faults(&arena, &contenders, cluster, Duration::from_secs(seconds));
    let (_, _cluster) = join!(contend, faults);
    for ((who, what), count) in arena.counts.take() {
        println!("{who}: {count} {what}");
    }
}

#[tokio::test]
#[should_panic(expected = "two holders")]
async fn detector_reports_a_contender_on_another_path() {
    let server = ServerProcess::start(Quorate::from_env(), Settings::default());
    let arena = Arena::new(server.address().to_string());
    let one = Contender::new("library", Kind::Library);
    let other = Contender::new("shell", Kind::Shell(programs().join("quorate-cli")));
    let both = [one.contend(&arena, PATH), other.contend(&arena, "/other")];
    soon("an overlap", join_all(both)).await;
}

/// Repeatedly kills a holder, a waiter and a server at about the same time, and then waits until
/// every contender has held the lock again. Returns the cluster for the last attempts.
async fn inject_faults(
    arena: &Arena,
    all: &[Contender],
    mut cluster: Cluster,
    time: Duration,
) -> Cluster {
    let end = Instant::now() + time;
    let is_process = |one: &&Contender| !matches!(one.kind, Kind::Library);
    let mut processes: Vec<&Contender> = all.iter().filter(is_process).collect();
    all_hold_again(all).await;
    loop {
        fastrand::shuffle(&mut processes);
        let (holder, waiter) = (processes[0], processes[1]);
        waiter.kill_as.set(Some(Role::Waiter));
        pause(500).await;
        holder.kill_as.set(Some(Role::Holder));
        // Before, during or after the expiry of the killed sessions.
        pause(6_000).await;
        let (who, victim);
        (cluster, who, victim) = spawn_blocking(|| kill_server(cluster)).await.unwrap();
        arena.count(who, "kills");
        pause(1_000).await;
        let restart = move || {
            cluster.restart(victim);
            cluster.settle();
            cluster
        };
        cluster = spawn_blocking(restart).await.unwrap();
        until("a killed holder", async || holder.kill_as.get().is_none()).await;
        waiter.kill_as.set(None);
        all_hold_again(all).await;
        if Instant::now() >= end {
            break;
        }
        pause(3_000).await;
    }
    arena.is_over.set(true);
    cluster
}

fn kill_server(mut cluster: Cluster) -> (Cluster, &'static str, usize) {
    let (who, victim) = if fastrand::bool() {
        ("leader", cluster.leader())
    } else {
        ("follower", fastrand::choice(cluster.followers()).unwrap())
    };
    cluster.kill(victim);
    (cluster, who, victim)
}

async fn all_hold_again(all: &[Contender]) {
    all.iter().for_each(|one| one.has_held.set(false));
    for one in all {
        let what = format!("a grant to {}", one.name);
        until(&what, async || one.has_held.get()).await;
    }
}

/// Sleeps for a random time of less than `millis`.
async fn pause(millis: u64) {
    sleep(Duration::from_millis(fastrand::u64(..millis))).await;
}

/// The state that all contenders share.
struct Arena {
    servers: String,
    holder: Cell<Option<&'static str>>,
    is_over: Cell<bool>,
    counts: RefCell<BTreeMap<(&'static str, &'static str), usize>>,
}

impl Arena {
    fn new(servers: String) -> Self {
        Arena {
            servers,
            holder: Cell::default(),
            is_over: Cell::default(),
            counts: RefCell::default(),
        }
    }

    async fn connect(&self) -> Client {
        Client::builder().connect(&self.servers).await.unwrap()
    }

    fn count(&self, who: &'static str, what: &'static str) {
        *self.counts.borrow_mut().entry((who, what)).or_default() += 1;
    }
}

enum Kind {
    /// Our recipe in this process, with one session throughout.
    Library,
    /// One run of `quorate-cli lock` per attempt.
    Shell(PathBuf),
    Curator(Curator),
    Kazoo,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Holder,
    Waiter,
}

struct Contender {
    name: &'static str,
    kind: Kind,
    /// The role in which it is to be killed next.
    kill_as: Cell<Option<Role>>,
    has_held: Cell<bool>,
}

impl Contender {
    fn new(name: &'static str, kind: Kind) -> Self {
        Contender {
            name,
            kind,
            kill_as: Cell::default(),
            has_held: Cell::default(),
        }
    }

    async fn contend(&self, arena: &Arena, path: &str) {
        while !arena.is_over.get() {
            match &self.kind {
                Kind::Library => Box::pin(self.library(arena, path)).await,
                Kind::Shell(program) => {
                    self.shell(arena, path, environment::command(program)).await
                }
                Kind::Curator(curator) => self.foreign(arena, path, curator.command()).await,
                Kind::Kazoo => {
                    let mut kazoo = foreign::python("kazoo_lock.py");
                    kazoo.env("QUORATE_CURATOR_NAMES", "1");
                    self.foreign(arena, path, kazoo).await;
                }
            }
        }
    }

    /// Is the holder for a short time. Returns whether to kill the process instead of releasing.
    async fn hold(&self, arena: &Arena) -> bool {
        if let Some(other) = arena.holder.replace(Some(self.name)) {
            panic!("two holders: {other} and {}", self.name);
        }
        arena.count(self.name, "grants");
        pause(50).await;
        arena.holder.set(None);
        self.has_held.set(true);
        self.is_killed_as(Role::Holder, arena)
    }

    /// Waits for the outcome of an attempt. Returns `None` if the process is to be killed first.
    async fn wait<T>(&self, arena: &Arena, outcome: impl Future<Output = T>) -> Option<T> {
        let killed = async {
            loop {
                // Long enough for most processes to have joined the queue.
                sleep(Duration::from_millis(300)).await;
                if self.is_killed_as(Role::Waiter, arena) {
                    break;
                }
            }
        };
        select! {
            outcome = outcome => Some(outcome),
            () = killed => None,
        }
    }

    fn is_killed_as(&self, role: Role, arena: &Arena) -> bool {
        let is_due = self.kill_as.get() == Some(role);
        if is_due {
            self.kill_as.set(None);
            let what = match role {
                Role::Holder => "kills as holder",
                Role::Waiter => "kills as waiter",
            };
            arena.count(self.name, what);
        }
        is_due
    }

    async fn library(&self, arena: &Arena, path: &str) {
        let client = arena.connect().await;
        let lock = Lock::new(&client, path);
        while !arena.is_over.get() {
            pause(100).await;
            let brief = Duration::from_millis(fastrand::u64(..200));
            let outcome = match fastrand::u8(..6) {
                0 => timeout(brief, lock.acquire()).await.ok(),
                1 => Some(lock.acquire_timeout(brief).await),
                _ => Some(soon("the lock", lock.acquire()).await),
            };
            match outcome {
                None | Some(Err(Error::TimedOut { .. })) => arena.count(self.name, "give-ups"),
                Some(guard) => {
                    let guard = guard.unwrap();
                    self.hold(arena).await;
                    guard.release().await.unwrap();
                }
            }
        }
    }

    /// Makes one attempt. The command ends with its input, so it cannot outlive a killed wrapper.
    async fn shell(&self, arena: &Arena, path: &str, mut cli: Command) {
        pause(200).await;
        cli.args(["--server", &arena.servers, "--timeout", "4000", "lock"]);
        if fastrand::u8(..3) == 0 {
            cli.args(["--wait", "1"]);
        }
        cli.args([path, "--", "sh", "-c", "echo held; read line; exit 0"]);
        let mut process = tokio::process::Command::from(cli)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let is_killed = match self.wait(arena, output.next_line()).await {
            Some(line) => line.unwrap().is_some() && self.hold(arena).await,
            None => true,
        };
        if is_killed {
            return process.kill().await.unwrap();
        }
        // Waiting closes the input.
        match soon("an exit", process.wait()).await.unwrap().code() {
            Some(0) => {}
            Some(GAVE_UP) => arena.count(self.name, "give-ups"),
            _ => arena.count(self.name, "errors"),
        }
    }

    /// Runs a third-party client until it is killed, fails or is stuck.
    async fn foreign(&self, arena: &Arena, path: &str, program: Command) {
        let mut process = Foreigner::start(program, &arena.servers, path).await;
        while !arena.is_over.get() {
            pause(100).await;
            let is_brief = fastrand::u8(..3) == 0;
            let attempt = process.ask(if is_brief { "briefly 0" } else { "acquire 0" });
            let Some(outcome) = self.wait(arena, timeout(STUCK, attempt)).await else {
                break;
            };
            let is_healthy = match outcome.as_deref() {
                Ok("held 0") => {
                    if self.hold(arena).await {
                        break;
                    }
                    process.ask("release 0").await == "released 0"
                }
                Ok("busy 0") => {
                    arena.count(self.name, "give-ups");
                    true
                }
                _ => false,
            };
            if !is_healthy {
                arena.count(self.name, "errors");
                break;
            }
        }
        process.kill().await;
    }
}
