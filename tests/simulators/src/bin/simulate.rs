//! Simulates whole ensembles, one for each seed: `cargo run --profile simulation -p quorate-simulators --bin simulate`.
//!
//! `--seed S` replays one seed, and prints the end of its trace if it fails. `--mutants` injects
//! each known bug in turn, and reports how many seeds it took to detect it.

mod seeds;

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use quorate_simulators::ensemble_simulator::operator::{self, EditBug, MembershipBug};
use quorate_simulators::ensemble_simulator::plan::Severity;
use quorate_simulators::ensemble_simulator::{Counts, Mutant, Outcome, name_of, run};

use crate::seeds::{Total, progress, show_end};

/// Simulates ensembles under faults, and checks them.
#[derive(Debug, Parser)]
struct Options {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Inject this bug; an unknown name lists the valid ones.
    #[arg(long, value_parser = mutant)]
    mutant: Option<Mutant>,
    /// Inject each known bug in turn, and report how many seeds it took to detect it.
    #[arg(long)]
    mutants: bool,
    /// Run each seed for 1,000 seconds without any fault that should cause a leader change.
    #[arg(long, conflicts_with_all = ["mutant", "mutants"])]
    steady: bool,
    /// Inject only latency and short stalls, which must cost no request, connection or session.
    #[arg(long, conflicts_with_all = ["steady", "mutants"])]
    mild: bool,
    /// Run an operator's procedures: `recover`, `restore`, regenerated configurations and new disks.
    #[arg(long, conflicts_with_all = ["steady", "mild", "mutant", "mutants"])]
    operator: bool,
    /// With `--operator`: deploy embedded replicas with changing lists instead.
    #[arg(long, requires = "operator")]
    deploys: bool,
    /// With `--operator`: change the members of servers whose `zoo.cfg` comes from a template instead.
    #[arg(long, requires = "operator", conflicts_with = "deploys")]
    membership: bool,
    /// With `--membership`: plant this way of forgetting the members.
    #[arg(long, requires = "membership")]
    membership_bug: Option<MembershipBug>,
    /// With `--operator`: give any `server` lines to any server at any restart instead.
    #[arg(long, requires = "operator", conflicts_with_all = ["deploys", "membership"])]
    edits: bool,
    /// With `--edits`: disable this protection against the operator's mistakes.
    #[arg(long, requires = "edits")]
    edit_bug: Option<EditBug>,
    /// Print the trace even if the seed passes.
    #[arg(long)]
    trace: bool,
    /// Number of trace lines to print.
    #[arg(long, default_value_t = 200)]
    lines: usize,
    /// Number of seeds to run in parallel; defaults to the number of CPUs.
    #[arg(long)]
    threads: Option<usize>,
}

/// The first seeds that have detected the mutants that need many. A search starts there instead of at
/// 0, and continues as usual if a change of the code has given that seed another course.
const KNOWN_SEEDS: [(&str, u64); 6] = [
    ("disk-marks-unsynced", 724),
    ("disk-uncut-logs", 273),
    ("endless-patience", 601),
    ("lead-newer", 207),
    ("resubmit-by-xid", 63),
    ("sync-unconfirmed", 195),
];

fn mutant(name: &str) -> Result<Mutant, String> {
    let all = Mutant::all();
    let found = all.iter().find(|mutant| mutant.name() == name);
    found.copied().ok_or_else(|| {
        let names: Vec<String> = all.into_iter().map(Mutant::name).collect();
        format!("the known ones are {}", names.join(", "))
    })
}

fn main() -> io::Result<ExitCode> {
    let options = Options::parse();
    if options.seed.is_none() {
        // Panics are reported like any other violation; a replay shows their location.
        std::panic::set_hook(Box::new(|_| {}));
    }
    let passed = match (options.seed, options.mutants) {
        (Some(seed), _) => replay(&options, seed)?,
        (None, true) => all_mutants(&options)?,
        (None, false) => many(&options)?,
    };
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn run_one(options: &Options, seed: u64, mutant: Option<Mutant>, traced: bool) -> Outcome {
    if options.edits {
        return operator::run_edits(seed, options.edit_bug, traced);
    }
    if options.membership {
        return operator::run_membership(seed, options.membership_bug, traced);
    }
    if options.deploys {
        return operator::run_deploys(seed, traced);
    }
    if options.operator {
        return operator::run(seed, traced);
    }
    let severity = match (options.steady, options.mild) {
        (true, _) => Severity::Steady,
        (_, true) => Severity::Mild,
        _ => Severity::Severe,
    };
    run(seed, severity, mutant, traced)
}

/// Runs seeds until all are done or one fails. Calls `tick` for each seed.
fn run_all(
    options: &Options,
    from: u64,
    mutant: Option<Mutant>,
    tick: impl Fn() + Sync,
) -> Total<Counts> {
    let run = |seed| {
        let outcome = run_one(options, seed, mutant, false);
        tick();
        (outcome.counts, outcome.violation)
    };
    let seeds = from..from + options.seeds;
    seeds::run_all(seeds, options.threads, run, Counts::add)
}

fn many(options: &Options) -> io::Result<bool> {
    let bar = progress("{elapsed}", options.seeds);
    let begin = Instant::now();
    let total = run_all(options, options.from, options.mutant, || bar.inc(1));
    let seconds = begin.elapsed().as_secs_f64();
    bar.finish_and_clear();
    let mut out = io::stdout();
    let Counts {
        steps,
        leaders,
        writes,
        reads,
        crashes,
        rewrites,
    } = total.counts;
    writeln!(
        out,
        "{} seeds from {} on in {seconds:.1} s: {:.0} seeds and {:.1} million steps a minute",
        total.seeds,
        options.from,
        total.seeds as f64 / seconds * 60.0,
        steps as f64 / seconds * 60.0 / 1e6,
    )?;
    writeln!(
        out,
        "{leaders} leaders, {writes} writes and {reads} reads answered, {crashes} crashes, \
         {rewrites} histories cut or replaced"
    )?;
    let Some((seed, violation)) = total.failed else {
        writeln!(out, "no violation")?;
        return Ok(true);
    };
    writeln!(out, "seed {seed} fails: {violation}")?;
    if replay(options, seed)? {
        writeln!(out, "the replay differs: the run is not deterministic")?;
    }
    Ok(false)
}

/// Runs a seed with its trace.
fn replay(options: &Options, seed: u64) -> io::Result<bool> {
    let outcome = run_one(options, seed, options.mutant, true);
    let mut out = io::stdout();
    if outcome.violation.is_some() || options.trace {
        show_end(&outcome.trace, options.lines)?;
    }
    writeln!(
        out,
        "seed {seed}: trace {:016x}, {:?}",
        outcome.hash, outcome.counts
    )?;
    let Some(violation) = outcome.violation else {
        writeln!(out, "no violation")?;
        return Ok(true);
    };
    writeln!(out, "violation of {violation}")?;
    writeln!(
        out,
        "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed}{}",
        replay_flags(options)
    )?;
    Ok(false)
}

/// Returns the flags that select the kind of run, each after a space.
fn replay_flags(options: &Options) -> String {
    let mut flags = String::new();
    if let Some(mutant) = options.mutant {
        flags += &format!(" --mutant {}", mutant.name());
    }
    for (is_set, flag) in [
        (options.steady, " --steady"),
        (options.mild, " --mild"),
        (options.operator, " --operator"),
        (options.deploys, " --deploys"),
        (options.membership, " --membership"),
        (options.edits, " --edits"),
    ] {
        if is_set {
            flags += flag;
        }
    }
    if let Some(bug) = options.membership_bug {
        flags += &format!(" --membership-bug {}", name_of(&bug));
    }
    if let Some(bug) = options.edit_bug {
        flags += &format!(" --edit-bug {}", name_of(&bug));
    }
    flags
}

fn all_mutants(options: &Options) -> io::Result<bool> {
    let mut out = io::stdout();
    let mut all_noticed = true;
    writeln!(out, "{:<28} {:>7}  noticed as", "mutant", "seeds")?;
    for mutant in Mutant::all() {
        let known = KNOWN_SEEDS.iter().find(|(name, _)| *name == mutant.name());
        let from = options.from + known.map_or(0, |(_, seed)| *seed);
        let total = run_all(options, from, Some(mutant), || {});
        let noticed = match total.failed {
            None => Err("NOT NOTICED".to_owned()),
            Some((seed, _)) if run_one(options, seed, None, false).violation.is_some() => {
                Err(format!("SEED {seed} ALSO FAILS WITHOUT THE MUTANT"))
            }
            Some((_, violation)) => Ok(violation.to_string()),
        };
        all_noticed &= noticed.is_ok();
        let (Ok(what) | Err(what)) = noticed;
        writeln!(out, "{:<28} {:>7}  {what:.100}", mutant.name(), total.seeds)?;
    }
    Ok(all_noticed)
}
