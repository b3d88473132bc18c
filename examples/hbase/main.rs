//! Masters and region servers, as in HBase, that recover while processes are killed and paused.
//!
//!     cargo run -p quorate-hbase
//!
//! The active master assigns regions to the region servers. Each region server writes to its
//! regions continuously, in transactions that the ensemble rejects once the region is reassigned. A
//! script, or the user with `--interactive`, kills region servers, the active master and the
//! ensemble's leader, and pauses a region server until its session expires. The paused server
//! resumes as a zombie, and its writes are fenced off. The script starts with a rolling restart,
//! splits and merges a region during the faults, and ends with a failing region.
//!
//! Every region server keeps a journal. At the end, the demo verifies from the journals and the
//! ensemble's data that each key was served by at most one server at any time. `roles.rs`
//! implements the processes, `processes.rs` starts and kills them, `proof.rs` checks the journals,
//! and `view.rs` prints the output.

#[cfg_attr(not(feature = "tui"), path = "no_live.rs")]
mod live;
mod operations;
mod platform;
mod processes;
mod proof;
mod roles;
mod view;

use std::collections::BTreeMap;
use std::env;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use fastrand::Rng;
use quorate_examples::Failure;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, interval};

use crate::processes::{Kind, Monitor, Processes, RECOVERY, Status};
use crate::proof::{Event, Evidence};
use crate::view::{View, say, stamped};

/// Masters and region servers, as in HBase, that recover while processes are killed and paused.
#[derive(Parser)]
struct Args {
    /// Connect to this ensemble instead of starting three servers; its servers are never killed
    #[arg(long, value_name = "HOST:PORT[,…]")]
    connect: Option<String>,
    /// Number of region servers
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(2..=50))]
    region_servers: u16,
    /// Number of regions
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=200))]
    regions: u16,
    /// Number of masters, one of which is active
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=20))]
    masters: u16,
    /// Approximate duration of the scripted faults, one every five seconds (at least five)
    #[arg(long, value_name = "SECONDS", default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=86400))]
    seconds: u32,
    /// Kill and pause processes from the keyboard instead of running the script
    #[arg(long, visible_alias = "keys")]
    interactive: bool,
    /// Seed for choosing the victims; random by default
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Disable write fencing, to show that the final check detects the violation
    #[arg(long, hide = true)]
    without_fencing: bool,
}

/// The faults, in the order of the script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    KillRegionServer,
    KillMaster,
    KillLeader,
    PauseRegionServer,
    KillMasterAndRegionServer,
}

impl Fault {
    const SCRIPT: [Fault; 5] = [
        Fault::KillRegionServer,
        Fault::KillMaster,
        Fault::KillLeader,
        Fault::PauseRegionServer,
        Fault::KillMasterAndRegionServer,
    ];

    /// The description in the summary.
    fn name(self) -> &'static str {
        match self {
            Fault::KillRegionServer => "a region server is killed",
            Fault::KillMaster => "the active master is killed",
            Fault::KillLeader => "the leader of the ensemble is killed",
            Fault::PauseRegionServer => "a region server is paused",
            Fault::KillMasterAndRegionServer => "the active master and a region server are killed",
        }
    }
}

/// The time between two faults of the script.
const SECONDS_PER_FAULT: u32 = 5;
/// The keys pressed by the user.
type Keys = UnboundedReceiver<char>;

/// The time between two updates of the view.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);
const INTERACTIVE: &str = "kill: r region server, m master, l leader │ p pause a region server │ \
                           b restore all │ q stop and verify";
const SCRIPTED: &str = "Ctrl-C stops the demo";

fn main() -> ExitCode {
    let outcome = match env::args_os().nth(1) {
        Some(word) if word == "role" => {
            roles::run(roles::Role::parse_from(env::args_os().skip(1))).map(|()| true)
        }
        // Single-threaded, because the kernel kills a child when the thread that spawned it exits.
        _ => roles::run_on_this_thread(run(Args::parse())),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // If standard error is closed, there is nowhere to report it.
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo; returns whether the final check passed.
async fn run(args: Args) -> Result<bool, Failure> {
    platform::require_support()?;
    if args.interactive && !live::has_terminal() {
        return Err("--interactive needs a terminal, and a build with `--features tui`".into());
    }
    let (cleaner, home) = Cleaner::start()?;
    let monitor = Monitor::new();
    let mut view = View::open(if args.interactive {
        INTERACTIVE
    } else {
        SCRIPTED
    })?;
    let keys = live::has_terminal().then(live::keys);
    let outcome = tokio::select! {
        outcome = run_processes(&args, home, &monitor, keys) => outcome,
        outcome = show(&mut view, &monitor) => outcome,
        outcome = interruption() => outcome,
    };
    view.close(&monitor);
    cleaner.finish()?;
    let evidence = outcome?;
    print_gaps(&monitor, &evidence);
    let (is_right, verdict) = match evidence.prove() {
        Ok(proof) => (true, format!("PASSED: {proof}")),
        Err(wrong) => (false, format!("FAILED: {wrong}")),
    };
    say(&stamped(monitor.start, proof::now(), &verdict));
    Ok(is_right)
}

/// Runs the processes, injects faults, and returns the journals.
async fn run_processes(
    args: &Args,
    home: PathBuf,
    monitor: &Arc<Monitor>,
    keys: Option<Keys>,
) -> Result<Evidence, Failure> {
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    let mut rng = Rng::with_seed(seed);
    monitor.log(format_args!("choosing processes with --seed {seed}"));
    let mut processes = Processes::start(args, home, Arc::clone(monitor)).await?;
    monitor.log("every region is served");
    match keys {
        Some(keys) if args.interactive => run_keys(&mut processes, keys, &mut rng).await?,
        _ => run_script(&mut processes, args, &mut rng).await?,
    }
    let evidence = processes.stop_and_collect().await?;
    monitor.log("stopped all processes and read their journals");
    processes.clear().await?;
    Ok(evidence)
}

/// Injects the scripted faults, and waits for recovery after each.
async fn run_script(processes: &mut Processes, args: &Args, rng: &mut Rng) -> Result<(), Failure> {
    operations::rolling_restart(processes).await?;
    let faults = (args.seconds / SECONDS_PER_FAULT).max(Fault::SCRIPT.len() as u32);
    let mut ticks = interval(Duration::from_secs(args.seconds.into()) / faults);
    let mut split_region = None;
    for fault in Fault::SCRIPT.into_iter().cycle().take(faults as usize) {
        if fault == Fault::KillLeader && args.connect.is_some() {
            continue;
        }
        ticks.tick().await;
        let began = Instant::now();
        let status = processes.monitor.status().clone();
        let victims = inject(processes, fault, rng).await?;
        // The worst moments: the region's server is a zombie, or there is no active master.
        if fault == Fault::PauseRegionServer {
            let mut regions = victims.iter().flat_map(|name| status.regions_of(name));
            if let Some(region) = regions.next() {
                operations::split(processes, region).await?;
                split_region = Some(region.to_owned());
            }
        } else if let Some(region) = split_region.take() {
            operations::merge(processes, &region).await?;
        }
        let are_replaced =
            |status: &Status| victims.iter().all(|name| status.has_recovered_from(name));
        operations::await_failover(processes, are_replaced).await?;
        let seconds = began.elapsed().as_secs_f64();
        let monitor = Arc::clone(&processes.monitor);
        monitor.log(format_args!("failover completed in {seconds:.2} s"));
        let before = monitor.status().refused;
        processes.restore()?;
        if fault == Fault::PauseRegionServer && !args.without_fencing {
            let is_refused = |status: &Status| status.refused > before;
            processes
                .until("the zombie's writes are rejected", is_refused)
                .await?;
        }
        processes.settled().await?;
        monitor.log("all processes are up, and the regions have settled");
    }
    operations::fail_region(processes).await
}

/// Injects faults on key presses until the user stops the demo.
async fn run_keys(processes: &mut Processes, mut keys: Keys, rng: &mut Rng) -> Result<(), Failure> {
    while let Some(key) = keys.recv().await {
        let fault = match key {
            'r' => Fault::KillRegionServer,
            'm' => Fault::KillMaster,
            'l' => Fault::KillLeader,
            'p' => Fault::PauseRegionServer,
            'b' => {
                processes.restore()?;
                continue;
            }
            'q' => break,
            _ => continue,
        };
        if inject(processes, fault, rng).await?.is_empty() {
            processes.monitor.log("no such process is running");
        }
    }
    processes.restore()
}

/// Injects a fault, and returns the names of the processes affected.
async fn inject(
    processes: &mut Processes,
    fault: Fault,
    rng: &mut Rng,
) -> Result<Vec<String>, Failure> {
    let victims = victims(&processes.monitor.status(), fault, rng);
    for name in &victims {
        match fault {
            Fault::PauseRegionServer => processes.pause(name, fault.name())?,
            _ => processes.kill(name, fault.name()).await?,
        }
    }
    Ok(victims)
}

/// Chooses the targets of a fault among the running processes.
fn victims(status: &Status, fault: Fault, rng: &mut Rng) -> Vec<String> {
    let is_up = |kind, name: &str| status.up(kind).contains(&name);
    let leader = status.leader().filter(|name| is_up(Kind::Server, name));
    let master = status.active_master();
    let master = master.filter(|name| is_up(Kind::Master, name));
    let mut servers = status.up(Kind::RegionServer);
    servers.retain(|name| !status.regions_of(name).is_empty());
    let server = rng.choice(servers);
    let victims = match fault {
        Fault::KillLeader => [leader, None],
        Fault::KillMaster => [master, None],
        Fault::KillRegionServer | Fault::PauseRegionServer => [server, None],
        Fault::KillMasterAndRegionServer => [master, server],
    };
    victims.into_iter().flatten().map(str::to_owned).collect()
}

/// Keeps the view up to date; returns only if the demo fails.
async fn show(view: &mut View, monitor: &Monitor) -> Result<Evidence, Failure> {
    let mut frames = interval(FRAME_INTERVAL);
    loop {
        frames.tick().await;
        view.show(monitor)?;
        if let Some(failure) = &monitor.status().failure {
            return Err(failure.clone().into());
        }
    }
}

/// Waits for a signal to end the demo.
async fn interruption() -> Result<Evidence, Failure> {
    platform::Interruptions::listen()?.next().await;
    Err("interrupted before the journals were verified".into())
}

/// Prints the longest time without a write to a key, for each kind of fault.
fn print_gaps(monitor: &Monitor, evidence: &Evidence) {
    let lines = monitor.lines().into_iter();
    let faults = lines.filter_map(|line| Some((line.at, line.fault?)));
    let event = |(begin, (fault, end))| {
        let harms = fault != RECOVERY;
        (Event { begin, end, harms }, fault)
    };
    let (events, faults): (Vec<_>, Vec<_>) = faults.map(event).unzip();
    let mut longest = BTreeMap::new();
    for (fault, gap) in faults.into_iter().zip(evidence.gaps(&events)) {
        let known = longest.entry(fault).or_insert_with(|| gap.clone());
        *known = gap.max(known.clone());
    }
    say("\nThe longest time without a write to a key when");
    for (fault, (nanos, key)) in longest {
        say(&format!("{:6.2} s  {fault} ({key})", nanos as f64 / 1e9));
    }
    say("");
}

/// A helper process that cleans up even if the demo is killed.
struct Cleaner(Child);

impl Cleaner {
    /// Creates the directory of the demo, and starts the process that will delete it.
    fn start() -> Result<(Cleaner, PathBuf), Failure> {
        let home = tempfile::Builder::new()
            .prefix("quorate-hbase-")
            .tempdir()?;
        let mut command = Command::new(env::current_exe()?);
        command.args(["role", "cleaner"]).arg(home.path());
        let process = command.stdin(Stdio::piped()).spawn()?;
        Ok((Cleaner(process), home.keep()))
    }

    /// Waits for the cleanup to finish.
    fn finish(mut self) -> Result<(), Failure> {
        if let Some(mut stdin) = self.0.stdin.take() {
            stdin.write_all(roles::FINISHED)?;
        }
        self.0.wait()?;
        Ok(())
    }
}
