//! Produces the results in `docs/performance.md`: starts servers on this machine, runs the same
//! workload on each in turn, and prints a table.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a benchmark panics on failure and prints its results"
)]

mod chart;
mod crowd;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "experiments")]
mod experiments;
mod growth;
mod isolation;
mod load;
#[cfg(feature = "plot")]
mod plot;
#[cfg(feature = "experiments")]
mod recipes;
#[cfg(feature = "experiments")]
mod stalls;
mod table;
mod zookeeper;

use std::path::{self, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};

use table::{Figure, Table};
use zookeeper::ZooKeeper;

/// Benchmarks Quorate against Apache ZooKeeper and etcd, if they are installed.
///
/// Apache ZooKeeper is taken from QUORATE_APACHE_CLASSPATH, such as '/opt/zookeeper/lib/*', or from
/// Debian's package. etcd is taken from PATH, and needs the Cargo feature `etcd`. Data is written
/// to TMPDIR, which should be on a real disk.
#[derive(Debug, Parser)]
struct Cli {
    #[command(subcommand)]
    instead: Option<Instead>,
    #[command(flatten)]
    effort: Effort,
    /// Directory with quorate-server and quorate-cli; by default they are built from this checkout.
    #[arg(long, global = true, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Runs only these scenarios, separated by commas.
    #[arg(long, global = true, value_delimiter = ',', value_name = "SCENARIO")]
    only: Vec<Scenario>,
}

#[derive(Debug, Subcommand)]
enum Instead {
    /// Compares with another build of Quorate.
    Pair {
        /// Directory with the other build's quorate-server.
        other: PathBuf,
    },
    /// Measures how memory and restart time scale, with up to ten times --znodes znodes and
    /// watches, in one round.
    Growth(Plot),
    /// Measures the grants of one lock beside Curator's, at up to twice --clients requests per
    /// second, in one round.
    #[cfg(feature = "experiments")]
    Demand(Plot),
    /// Measures what a waiter costs in a crowd of up to five times --clients sessions, and with
    /// Curator of up to --clients. Needs `ss`.
    #[cfg(feature = "experiments")]
    Crowds(Plot),
    /// Measures the recipes with up to --clients tasks on one client, also on a slow disk. Needs `cc`.
    #[cfg(feature = "experiments")]
    Tasks,
    /// Measures what clients notice when the leader, its disk or the network stalls, in one round.
    /// Needs root.
    #[cfg(feature = "experiments")]
    Stalls,
    /// Measures masters and workers at scale.
    #[cfg(feature = "experiments")]
    #[command(subcommand)]
    Experiment(experiments::Experiment),
    /// The leader that the scenario `recipes` kills.
    #[cfg(feature = "experiments")]
    #[command(hide = true)]
    Victim(recipes::Victim),
}

#[derive(Debug, Args)]
struct Plot {
    /// Also plots the results to this SVG file. Needs the Cargo feature `plot`.
    #[arg(long = "plot", value_name = "FILE", value_parser = plot_file)]
    file: Option<PathBuf>,
}

fn plot_file(path: &str) -> Result<PathBuf, &'static str> {
    if cfg!(feature = "plot") {
        Ok(path.into())
    } else {
        Err("plots are not built in; add `--features plot` to the cargo command")
    }
}

/// The size and duration of the benchmark.
#[derive(Debug, Clone, Copy, Args)]
struct Effort {
    /// Number of rounds per server.
    #[arg(long, global = true, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each workload.
    #[arg(long, global = true, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Number of znodes in the large tree.
    #[arg(long, global = true, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(10_000..=1_000_000))]
    znodes: u32,
    /// Largest number of contenders and watchers in the scenario `recipes`. It also scales `demand`
    /// and `crowds`.
    #[cfg(feature = "experiments")]
    #[arg(long, global = true, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(10..=1000))]
    clients: u16,
}

/// A group of measurements on one set of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Reads, writes and watchers on one server.
    One,
    /// Reads and writes on three servers.
    Three,
    /// Failover after the leader of three servers is killed or paused.
    Failover,
    /// The memory of idle sessions.
    Sessions,
    /// A large tree: its memory, a restart, and writes during snapshots.
    Tree,
    /// The latency and the locks of quiet clients while others overload the leader.
    Isolation,
    /// The recipes under contention, in a table of their own. Needs the Cargo feature
    /// `experiments`, and is not part of `pair`.
    Recipes,
}

/// A server implementation under test.
trait Contender {
    /// Returns the heading of its column.
    fn name(&self) -> String;

    /// Starts servers, measures, and stops them. Returns no figures if the scenario does not apply.
    fn measure(&self, scenario: Scenario) -> Vec<Figure>;
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    #[cfg(feature = "experiments")]
    if let Some(Instead::Victim(victim)) = cli.instead {
        victim.lead();
        return ExitCode::SUCCESS;
    }
    let programs = cli.programs.unwrap_or_else(release_programs);
    let mut needed = vec![
        programs.join("quorate-server"),
        programs.join("quorate-cli"),
    ];
    if let Some(Instead::Pair { other }) = &cli.instead {
        needed.push(other.join("quorate-server"));
    }
    if let Some(missing) = needed.iter().find(|program| !program.is_file()) {
        let missing = missing.display();
        eprintln!("{missing} not found; `cargo build --release` builds it in target/release");
        return ExitCode::from(2);
    }
    quorate_testkit::file_limit::raise();
    let programs = path::absolute(programs).unwrap();
    let ours = ZooKeeper::quorate(&programs, cli.effort);
    match cli.instead {
        None => compare_with_installed(&ours, &cli.only),
        Some(Instead::Pair { other }) => {
            let other = ours.other_build(&path::absolute(other).unwrap());
            print!(
                "{}",
                compare(&[&ours, &other], &cli.only, cli.effort.rounds)
            );
        }
        Some(Instead::Growth(plot)) => growth::report(&ours, plot.file.as_deref()),
        #[cfg(feature = "experiments")]
        Some(Instead::Demand(plot)) => recipes::scaling::demand(&ours, plot.file.as_deref()),
        #[cfg(feature = "experiments")]
        Some(Instead::Crowds(plot)) => recipes::scaling::crowds(&ours, plot.file.as_deref()),
        #[cfg(feature = "experiments")]
        Some(Instead::Tasks) => {
            if let Err(error) = recipes::tasks::report(&ours) {
                eprintln!("cannot delay fsyncs: {error}");
                return ExitCode::from(2);
            }
        }
        #[cfg(feature = "experiments")]
        Some(Instead::Stalls) => {
            if let Err(error) = stalls::report(&ours) {
                eprintln!(
                    "cannot inject faults: {error}; this needs root, cc, ip, iptables and nft"
                );
                return ExitCode::from(2);
            }
        }
        #[cfg(feature = "experiments")]
        Some(Instead::Experiment(experiment)) => experiment.run(&programs),
        #[cfg(feature = "experiments")]
        Some(Instead::Victim(_)) => unreachable!("it needs no servers, so it has already run"),
    }
    ExitCode::SUCCESS
}

/// Prints the comparison with Apache ZooKeeper and etcd.
fn compare_with_installed(ours: &ZooKeeper, only: &[Scenario]) {
    let mut contenders: Vec<&dyn Contender> = vec![ours];
    let apache = ours.apache();
    contenders.extend(apache.iter().map(|apache| apache as &dyn Contender));
    #[cfg(feature = "etcd")]
    let etcd = etcd::Etcd::installed(ours.effort);
    #[cfg(feature = "etcd")]
    contenders.extend(etcd.iter().map(|etcd| etcd as &dyn Contender));
    #[cfg(not(feature = "etcd"))]
    eprintln!("skipping etcd: add `--features etcd` to the cargo command");
    if only != [Scenario::Recipes] {
        println!("{}", compare(&contenders, only, ours.effort.rounds));
    }
    if only.is_empty() || only.contains(&Scenario::Recipes) {
        #[cfg(feature = "experiments")]
        print!("{}", recipes::compare(ours, apache.as_ref(), etcd.as_ref()));
        #[cfg(not(feature = "experiments"))]
        eprintln!("skipping the recipes: add `--features experiments` to the cargo command");
    }
}

/// Interleaves the contenders' rounds, so that background noise affects all equally.
fn compare(contenders: &[&dyn Contender], only: &[Scenario], rounds: u16) -> Table {
    let mut table = Table::new(contenders.iter().map(|one| one.name()).collect());
    let is_wanted = |scenario: &&Scenario| only.is_empty() || only.contains(scenario);
    for scenario in Scenario::value_variants().iter().filter(is_wanted) {
        let mut order: Vec<usize> = (0..contenders.len()).collect();
        for round in 1..=rounds {
            for &column in &order {
                let figures = contenders[column].measure(*scenario);
                let name = contenders[column].name();
                for figure in figures {
                    eprintln!("round {round}, {name}: {figure}");
                    table.add(column, figure);
                }
            }
            // Alternate the order, because a later contender finds the disk still busy.
            order.reverse();
        }
    }
    table
}

/// Runs `cargo build --release` and returns the directory of its binaries.
fn release_programs() -> PathBuf {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    // Some build scripts read these variables, so inheriting them would rebuild dependencies.
    let of_package =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(of_package) {
            cargo.env_remove(name);
        }
    }
    // target/PROFILE/PROGRAM
    let program = std::env::current_exe().unwrap();
    let target = program.ancestors().nth(2).unwrap();
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.toml");
    cargo.args(["build", "--release", "--manifest-path", manifest]);
    let status = cargo.arg("--target-dir").arg(target).status().unwrap();
    assert!(status.success(), "cargo build --release failed: {status}");
    target.join("release")
}
