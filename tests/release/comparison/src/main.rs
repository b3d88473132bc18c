//! Tests two builds: each on its own under the same faults, or both in one rolling upgrade.
//!
//! `tests/release/compare` and `tests/release/upgrade` make the builds and start this program.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a failed step panics, which fails its trial, and the report is the program's output"
)]

mod admission;
mod builds;
mod events;
mod faults;
mod incidents;
mod inspection;
mod outcomes;
mod pool;
mod processes;
mod programs;
mod proxy;
mod report;
mod rounds;
mod routes;
mod scenario;
mod stories;
mod topologies;
mod trials;
mod upgrade;
mod verdict;
mod waits;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser};
use quorate_testkit::file_limit;

use crate::admission::Admission;
use crate::builds::Build;
use crate::pool::Pool;
use crate::programs::Program;
use crate::rounds::Comparison;

#[derive(Parser)]
enum Test {
    /// Runs both builds under the same faults, and reports where the new one does worse.
    Compare(Options),
    /// Upgrades an ensemble and rolls it back, under programs of both builds.
    Upgrade(Directories),
}

#[derive(Args)]
struct Directories {
    /// The directory with the server and the programs of the base.
    base: PathBuf,
    /// The directory with those of the new build.
    new: PathBuf,
    /// The directory for the results and the logs.
    results: PathBuf,
}

#[derive(Args)]
struct Options {
    #[command(flatten)]
    directories: Directories,
    /// Runs only this program.
    #[arg(long)]
    program: Option<Program>,
    /// Runs only the trials whose names contain this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    trial: String,
    /// The most trials that run concurrently. Fewer do while the machine is busy.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    jobs: u32,
}

fn main() -> ExitCode {
    match Test::parse() {
        Test::Compare(options) => compare(options),
        Test::Upgrade(Directories { base, new, results }) => {
            // The events of an earlier run must not count.
            fs::create_dir(&results).unwrap();
            upgrade::run(&[Build(base), Build(new)], &results);
            ExitCode::SUCCESS
        }
    }
}

fn compare(options: Options) -> ExitCode {
    let Directories { base, new, results } = options.directories;
    let mut trials = trials::all(options.program);
    trials.retain(|trial| trial.to_string().contains(&options.trial));
    if trials.is_empty() {
        eprintln!("cannot compare: no trial matches the options");
        return ExitCode::from(report::INCOMPLETE);
    }

    file_limit::raise();
    fs::create_dir_all(&results).unwrap();
    let comparison = Comparison {
        base: Build(base),
        new: Build(new),
        pool: Pool::new(),
        admission: Admission::default(),
        logs: results.join("logs"),
    };
    let findings = comparison.run(&trials, options.jobs);
    report::write_all_rows(&findings, &results.join("rows.tsv"));
    report::conclude(&findings)
}
