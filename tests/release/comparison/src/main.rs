//! Runs two builds under the same faults, and reports where the newer one does worse.
//!
//! `tests/release/compare` makes the builds and starts this program.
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
mod verdict;
mod waits;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use quorate_testkit::file_limit;

use crate::admission::Admission;
use crate::builds::Build;
use crate::pool::Pool;
use crate::programs::Program;
use crate::rounds::Comparison;

#[derive(Parser)]
struct Options {
    /// The directory with the server and the programs of the base.
    base: PathBuf,
    /// The directory with those of the new build.
    new: PathBuf,
    /// The directory for all rows and the logs.
    results: PathBuf,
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
    let options = Options::parse();
    let mut trials = trials::all(options.program);
    trials.retain(|trial| trial.to_string().contains(&options.trial));
    if trials.is_empty() {
        eprintln!("cannot compare: no trial matches the options");
        return ExitCode::from(report::INCOMPLETE);
    }

    file_limit::raise();
    fs::create_dir_all(&options.results).unwrap();
    let comparison = Comparison {
        base: Build(options.base),
        new: Build(options.new),
        pool: Pool::new(),
        admission: Admission::default(),
        logs: options.results.join("logs"),
    };
    let findings = comparison.run(&trials, options.jobs);
    report::write_all_rows(&findings, &options.results.join("rows.tsv"));
    report::conclude(&findings)
}
