//! The scenarios for ZooKeeper-compatible servers, with `quorate-cli bench` as the load generator.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, thread};

use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::environment;
use quorate_testkit::eventually;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Program, ServerProcess, Settings, zxid};
use quorate_testkit::program::CommandOutput;
use serde_json::Value;

use crate::crowd::{self, SESSION_MILLIS};
use crate::load::{self, KEYS, Load, Outcome, VALUE_BYTES};
use crate::table::{Figure, thousands};
use crate::{Contender, Effort, Scenario, isolation};

/// The warm-up time for the JIT compiler.
pub(crate) const JAVA_WARM_UP_SECONDS: u16 = 20;
/// The period after an election in which the leader has a longer timeout.
pub(crate) const NEW_LEADER: Duration = Duration::from_secs(2);
/// More transactions than a workload's session setup produces.
const MANY_WRITES: u32 = 100;
/// The data size of each znode in the large tree.
const SMALL_VALUE_BYTES: usize = 100;

/// Quorate or Apache ZooKeeper.
#[derive(Clone)]
pub(crate) struct ZooKeeper {
    name: String,
    pub(crate) program: Arc<dyn Program>,
    pub(crate) is_java: bool,
    /// `quorate-cli`.
    pub(crate) cli: PathBuf,
    pub(crate) effort: Effort,
}

/// The cost of populating a tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Filled {
    pub(crate) per_second: f64,
    pub(crate) bytes_each: f64,
    /// The time from a restart after `kill -9` until the server serves.
    pub(crate) restart: Duration,
}

impl Contender for ZooKeeper {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn measure(&self, scenario: Scenario) -> Vec<Figure> {
        match scenario {
            Scenario::One => self.on_one(),
            Scenario::Three => self.on_three(),
            Scenario::Failover => vec![
                self.failover("killed", Cluster::kill, 6),
                // Apache's servers wait for syncLimit, which is ten seconds.
                self.failover("paused", Cluster::pause, if self.is_java { 30 } else { 6 }),
            ],
            Scenario::Sessions => self.sessions(),
            Scenario::Tree => self.tree(),
            Scenario::Isolation => isolation::measure(self),
            Scenario::Recipes => Vec::new(),
        }
    }
}

impl ZooKeeper {
    /// Returns the Quorate build in `programs`.
    pub(crate) fn quorate(programs: &Path, effort: Effort) -> Self {
        ZooKeeper {
            name: "Quorate".to_owned(),
            program: Arc::new(Quorate::in_directory(programs)),
            is_java: false,
            cli: programs.join("quorate-cli"),
            effort,
        }
    }

    /// Returns the build in another directory, with the same workload.
    pub(crate) fn other_build(&self, programs: &Path) -> Self {
        ZooKeeper {
            name: "the other build".to_owned(),
            program: Arc::new(Quorate::in_directory(programs)),
            ..self.clone()
        }
    }

    /// Returns Apache ZooKeeper with the same workload, if it is installed.
    pub(crate) fn apache(&self) -> Option<Self> {
        if env::var_os("QUORATE_APACHE_CLASSPATH").is_none() && !Apache::has_debian() {
            eprintln!("skipping Apache ZooKeeper: set QUORATE_APACHE_CLASSPATH to its jars");
            return None;
        }
        let mut apache = ZooKeeper {
            program: Arc::new(Apache::from_env()),
            is_java: true,
            ..self.clone()
        };
        apache.name = format!("ZooKeeper {}", apache.start().version());
        Some(apache)
    }

    /// Starts a standalone server.
    pub(crate) fn start(&self) -> ServerProcess {
        ServerProcess::start(Arc::clone(&self.program), settings())
    }

    /// Starts an ensemble.
    pub(crate) fn start_three(&self) -> Cluster {
        let seats = [(); 3].map(|()| Seat::voter(Arc::clone(&self.program)));
        Cluster::start(seats.into(), settings())
    }

    fn on_one(&self) -> Vec<Figure> {
        let server = self.start();
        let (servers, pids) = ([server.address()], [server.pid().unwrap()]);
        self.warm_up(&servers);
        let mut figures = load::on_one(|load| self.run(&servers, &pids, load));
        let watchers = format!("--watchers 1000 {}", self.timing());
        let told = number(&self.bench(&servers, &[], &watchers), "/all_told_median_ms");
        figures.push(Figure::new("1,000 watchers told: ms", told));
        figures
    }

    fn on_three(&self) -> Vec<Figure> {
        let cluster = self.start_three();
        let pids = cluster.ids().into_iter().map(|id| cluster.pid(id));
        let pids: Vec<u32> = pids.collect();
        // A single connection uses the first address. Make that a follower, the more common case.
        let mut servers = cluster.addresses();
        let leader = cluster.address(cluster.leader());
        servers.sort_by_key(|address| *address == leader);
        self.warm_up(&servers);
        load::on_three(|load| self.run(&servers, &pids, load))
    }

    /// Measures how long the followers' clients cannot write after `fault` hits the leader. The
    /// result is infinite if writes have not resumed within `seconds`.
    fn failover(&self, what: &str, fault: fn(&mut Cluster, usize), seconds: u16) -> Figure {
        let mut cluster = self.start_three();
        let leader = cluster.leader();
        let followers = cluster.followers().into_iter();
        let followers: Vec<_> = followers.map(|id| cluster.address(id)).collect();
        let load = format!(
            "--connections 6 --depth 1 --reads 0 --nodes 10 --warmup 0 --duration {seconds} --keep"
        );
        let zxid = |server| zxid(server).unwrap();
        let (began, epoch) = (Instant::now(), zxid(cluster.address(leader)).epoch());
        let report = thread::scope(|scope| {
            let report = scope.spawn(|| self.bench(&followers, &[], &load));
            let is_due =
                || began.elapsed() > NEW_LEADER && zxid(followers[0]).counter() > MANY_WRITES;
            eventually("writes", || is_due().then_some(()));
            fault(&mut cluster, leader);
            report.join().unwrap()
        });
        let end = zxid(followers[0]);
        let has_recovered = end.epoch() > epoch && end.counter() > MANY_WRITES;
        let gap = if has_recovered {
            number(&report, "/longest_write_gap_ms")
        } else {
            // The reported gap is truncated by the end of the run.
            f64::INFINITY
        };
        Figure::new(format!("leader {what}: ms without a write"), gap)
    }

    fn sessions(&self) -> Vec<Figure> {
        let most = (self.effort.znodes as usize / 50).min(crowd::most_sessions());
        let figure = |count: usize| {
            let bytes = crowd::bytes_per_session(&self.start(), count);
            let count = thousands(count as u64);
            Figure::new(format!("{count} idle sessions: bytes each"), bytes)
        };
        vec![figure(most / 4), figure(most)]
    }

    fn tree(&self) -> Vec<Figure> {
        let mut server = self.start();
        let filled = self.fill(&mut server, self.effort.znodes.into());
        // In the first case, the next snapshot is due long before the current one completes.
        let [during, without] = [20_000, i32::MAX].map(|transactions| {
            server.kill();
            *server.settings_mut() = settings().with("snapCount", transactions);
            server.restart();
            let servers = [server.address()];
            self.warm_up(&servers);
            let load = format!("--connections 4 --depth 4 --reads 0 {}", self.timing());
            number(&self.bench(&servers, &[], &load), "/writes/p99_us")
        });
        let znodes = thousands(self.effort.znodes.into());
        let figures = [
            ("creates a second", filled.per_second),
            ("bytes each", filled.bytes_each),
            ("restart in ms", filled.restart.as_secs_f64() * 1e3),
            ("p99 of writes in µs", without),
            ("the same during snapshots", during),
        ];
        let figure = |(what, value)| Figure::new(format!("{znodes} znodes: {what}"), value);
        figures.map(figure).into()
    }

    /// Creates znodes on a server, kills it, and starts it again.
    pub(crate) fn fill(&self, server: &mut ServerProcess, znodes: u64) -> Filled {
        let create = format!("--create {znodes} --value-size {SMALL_VALUE_BYTES} --keep");
        let report = self.bench(&[server.address()], &[server.pid().unwrap()], &create);
        server.kill();
        let began = Instant::now();
        server.restart();
        Filled {
            restart: began.elapsed(),
            per_second: number(&report, "/operations_per_s"),
            bytes_each: number(&report, "/server_bytes_per_znode"),
        }
    }

    fn warm_up(&self, servers: &[SocketAddr]) {
        if self.is_java {
            let load = format!("--reads 70 --warmup 0 --duration {JAVA_WARM_UP_SECONDS}");
            self.bench(servers, &[], &load);
        }
    }

    fn timing(&self) -> String {
        format!("--warmup 1 --duration {}", self.effort.seconds)
    }

    fn run(&self, servers: &[SocketAddr], pids: &[u32], load: Load) -> Outcome {
        let Load {
            connections,
            depth,
            reads,
        } = load;
        let load = format!(
            "--connections {connections} --depth {depth} --reads {reads} --nodes {KEYS} --value-size {VALUE_BYTES} {}",
            self.timing()
        );
        let report = self.bench(servers, pids, &load);
        let is_clean = report["unanswered"] == 0 && report["errors"] == serde_json::json!({});
        assert!(is_clean, "requests to {} have failed: {report}", self.name);
        let cpu = |n| {
            number(
                &report,
                &format!("/server_processes/{n}/cpu_us_per_operation"),
            )
        };
        Outcome {
            per_second: number(&report, "/operations_per_s"),
            cpu_micros: (0..pids.len()).map(cpu).sum(),
            write_micros: report["writes"]["p50_us"].as_f64(),
        }
    }

    /// Runs `quorate-cli bench`, and returns its report.
    fn bench(&self, servers: &[SocketAddr], pids: &[u32], arguments: &str) -> Value {
        let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
        let mut command = environment::command(&self.cli);
        command
            .args(["--server", &servers.join(","), "--output=json", "bench"])
            .args(arguments.split(' '))
            .args(pids.iter().map(|pid| format!("--server-pid={pid}")));
        serde_json::from_str(&CommandOutput::succeed(&mut command).out).unwrap()
    }
}

/// Returns the settings of ZooKeeper's sample file, with room for many clients.
pub(crate) fn settings() -> Settings {
    Settings::default()
        .with("initLimit", 10)
        .with("syncLimit", 5)
        .with("maxSessionTimeout", SESSION_MILLIS)
}

fn number(report: &Value, pointer: &str) -> f64 {
    let number = report.pointer(pointer).and_then(Value::as_f64);
    number.unwrap_or_else(|| panic!("{pointer} not found in {report}"))
}
