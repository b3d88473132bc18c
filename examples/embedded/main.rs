//! Three replicas of a service that coordinate with nothing else installed.
//!
//!     cargo run -p quorate-examples --example embedded
//!
//! Each replica is a process that runs one member of the ensemble; `replica.rs` is its program. This
//! file starts them, restarts them in turn, and kills the one that leads.
//!
//! With `--serve`, it runs one replica of the service that `kubernetes.yaml` deploys instead.

mod replica;
mod service;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::Parser;
use quorate_examples::{Failure, Output};

const IDS: [u8; 3] = [1, 2, 3];
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The writes that the demo waits for between two restarts.
const WRITES_PER_STEP: u64 = 100;

/// Three replicas of a service, each with an embedded member of the ensemble.
#[derive(Parser)]
struct Args {
    /// Number of rolling deploys
    #[arg(long, default_value_t = 2)]
    deploys: u16,
    /// Number of times that the service's leader is killed
    #[arg(long, default_value_t = 1)]
    kills: u16,
    /// Run one replica of the service in kubernetes.yaml, with the variables HOSTS, DATA, PASSWORD and optionally ADDRESS
    #[arg(long, exclusive = true)]
    serve: bool,
    #[arg(long, hide = true, requires = "home")]
    replica: Option<u8>,
    #[arg(long, hide = true)]
    home: Option<PathBuf>,
    #[arg(long, hide = true)]
    member: Vec<String>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = if args.serve {
        service::run()
    } else if let Some((id, home)) = args.replica.zip(args.home.as_ref()) {
        replica::run(id, &args.member, home)
    } else {
        let output = Output::default();
        let outcome = Demo::new(output.clone()).map(|mut demo| demo.run(&args));
        return output.finish(outcome.map(|it| it.map_err(|problem| problem.to_string())));
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the replica has failed: {error}");
            ExitCode::FAILURE
        }
    }
}

/// A line of a replica's output, or `None` for its end.
type Report = (u8, Option<String>);

struct Demo {
    output: Output,
    members: Vec<String>,
    processes: BTreeMap<u8, Child>,
    reports: (Sender<Report>, Receiver<Report>),
    serving: Vec<u8>,
    /// The replica that leads the service, and when it has reported that.
    leader: Option<(u8, Instant)>,
    tokens: Vec<i64>,
    writes: u64,
    home: tempfile::TempDir,
}

impl Demo {
    fn new(output: Output) -> Result<Self, Failure> {
        Ok(Demo {
            output,
            members: free_addresses()?,
            processes: BTreeMap::new(),
            reports: channel(),
            serving: Vec::new(),
            leader: None,
            tokens: Vec::new(),
            writes: 0,
            home: tempfile::tempdir()?,
        })
    }

    fn run(&mut self, args: &Args) -> Result<String, Failure> {
        IDS.into_iter().try_for_each(|id| self.start(id))?;
        self.settle()?;
        let mut handover = Duration::ZERO;
        let mut failover = Duration::ZERO;
        for deploy in 1..=args.deploys {
            self.output.log(format_args!("rolling deploy {deploy}"));
            for id in IDS {
                handover = handover.max(self.restart(id, false)?);
            }
        }
        for _ in 0..args.kills {
            let (id, _) = self.leader.ok_or("no replica leads")?;
            failover = failover.max(self.restart(id, true)?);
        }
        let terms = self.tokens.len();
        let writes = self.writes;
        Ok(format!(
            "{terms} terms without overlap, and {writes} writes without a failure; the longest \
             handover took {handover:.0?}, and the longest failover {failover:.2?}"
        ))
    }

    fn start(&mut self, id: u8) -> Result<(), Failure> {
        let mut command = Command::new(env::current_exe()?);
        command.arg(format!("--replica={id}"));
        command.arg("--home").arg(self.home.path());
        command.args(self.members.iter().map(|it| format!("--member={it}")));
        let mut child = (command.stdin(Stdio::piped()).stdout(Stdio::piped())).spawn()?;
        let stdout = child.stdout.take();
        let reports = self.reports.0.clone();
        let lines = BufReader::new(stdout.ok_or("the replica has no output")?).lines();
        let lines = lines.map_while(Result::ok).map(Some).chain([None]);
        thread::spawn(move || {
            lines
                .map(|line| (id, line))
                .try_for_each(|it| reports.send(it))
        });
        self.processes.insert(id, child);
        Ok(())
    }

    /// Stops a replica and starts it again. Returns for how long the service had no leader.
    fn restart(&mut self, id: u8, is_killed: bool) -> Result<Duration, Failure> {
        let mut child = self.processes.remove(&id).ok_or("no such replica")?;
        let stopped = Instant::now();
        let action = if is_killed { "kill -9" } else { "stop" };
        self.output.log(format_args!("{action} replica {id}"));
        if is_killed {
            child.kill()?;
        }
        drop(child.stdin.take());
        self.wait("the exit", |demo| !demo.serving.contains(&id))?;
        if !child.wait()?.success() && !is_killed {
            return Err(format!("replica {id} failed to shut down").into());
        }
        self.leader.take_if(|(leader, _)| *leader == id);
        // The restart closes the session of a killed replica.
        self.start(id)?;
        self.wait("a leader", |demo| demo.leader.is_some())?;
        let gap = self.leader.map(|(_, since)| since.duration_since(stopped));
        self.settle()?;
        Ok(gap.unwrap_or_default())
    }

    /// Waits until all replicas serve, one leads, and the load is running.
    fn settle(&mut self) -> Result<(), Failure> {
        self.wait("all replicas", |demo| demo.serving.len() == IDS.len())?;
        self.wait("a leader", |demo| demo.leader.is_some())?;
        let enough = self.writes + WRITES_PER_STEP;
        self.wait("writes", |demo| demo.writes >= enough)
    }

    /// Handles the replicas' reports until `holds` is true.
    fn wait(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !holds(self) {
            let left = deadline.checked_duration_since(Instant::now());
            let report = left.and_then(|left| self.reports.1.recv_timeout(left).ok());
            let (id, line) = report.ok_or_else(|| format!("timed out waiting for {what}"))?;
            self.handle(id, line.as_deref())?;
        }
        Ok(())
    }

    fn handle(&mut self, id: u8, line: Option<&str>) -> Result<(), Failure> {
        match line.map(|line| line.split_once(' ').unwrap_or((line, ""))) {
            None if self.processes.contains_key(&id) => {
                return Err(format!("replica {id} has failed").into());
            }
            None => self.serving.retain(|other| *other != id),
            Some(("serving", _)) => {
                self.serving.push(id);
                self.output.log(format_args!("replica {id} is ready"));
            }
            Some(("leading", token)) => {
                let token = token.parse()?;
                if self.tokens.last() >= Some(&token) {
                    return Err(format!("replica {id} leads with the stale token {token}").into());
                }
                self.tokens.push(token);
                self.leader = Some((id, Instant::now()));
                let line = format_args!("replica {id} leads the service, token {token}");
                self.output.log(line);
            }
            Some(_) => self.writes += 1,
        }
        Ok(())
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        for child in self.processes.values_mut() {
            // It may have exited already.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Returns an address with three free ports for each member.
fn free_addresses() -> Result<Vec<String>, Failure> {
    // Outgoing connections use ports of 127.0.0.1, and could take those of a stopped replica. Only
    // Linux has other loopback addresses by default.
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let own = Ipv4Addr::new(127, high, low, 2);
    let host = TcpListener::bind((own, 0)).map_or(Ipv4Addr::LOCALHOST, |_| own);
    let mut held = Vec::new();
    let mut port = || -> Result<u16, Failure> {
        let listener = TcpListener::bind((host, 0))?;
        let port = listener.local_addr()?.port();
        held.push(listener);
        Ok(port)
    };
    let address = |_| Ok(format!("{host}:{}:{};{}", port()?, port()?, port()?));
    IDS.into_iter().map(address).collect()
}
