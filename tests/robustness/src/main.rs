//! Runs the [robustness suite](quorate_robustness): random plans of overlapping faults
//! against real server processes. Needs root, `cc`, `ip`, `iptables`, `nft` and `unshare`.

use std::io::{self, Write as _};
use std::path::{self, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs, thread};

use clap::{Parser, ValueEnum};
use quorate_robustness::{OperatorPlan, Outcome, Plan, Sandbox, Scenario, run_inside};

/// Runs random plans of overlapping faults against real server processes. Needs root.
#[derive(Debug, Parser)]
struct Options {
    /// The directory that contains quorate-server.
    #[arg(long, default_value = "target/release")]
    programs: PathBuf,
    /// The first seed [default: derived from the clock].
    #[arg(long)]
    from: Option<u64>,
    /// How long to start new plans, such as 90s, 5m or 2h.
    #[arg(long, default_value = "5m", value_parser = duration)]
    duration: Duration,
    /// Run this number of seeds, however long they take.
    #[arg(long, conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// The number of voters [default: chosen by the seed].
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=7))]
    members: Option<u8>,
    /// The kind of plan [default: operator for every fifth seed].
    #[arg(long)]
    kind: Option<Kind>,
    /// The number of plans that run in parallel.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Replay this seed and print its events.
    #[arg(long, conflicts_with_all = ["from", "duration", "seeds"])]
    seed: Option<u64>,
    /// How often to replay the seed. The timing differs between runs.
    #[arg(long, default_value_t = 1, requires = "seed")]
    repeat: u64,
    /// Start no further plan after a failure.
    #[arg(long)]
    stop_on_failure: bool,
    /// The directory for the logs and data of failed plans.
    #[arg(long, default_value = "target/robustness")]
    output: PathBuf,
    /// Run one plan as the child in a sandbox.
    #[arg(long, hide = true, requires = "seed")]
    inside: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    /// Two or three overlapping faults.
    Faults,
    /// Operator actions and mistakes, overlapping with faults.
    Operator,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let seconds = [("s", 1), ("m", 60), ("h", 3600)]
        .iter()
        .find_map(|(unit, factor)| {
            let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
            Some(u64::from(count) * factor)
        });
    let duration = seconds
        .filter(|seconds| *seconds > 0)
        .map(Duration::from_secs);
    duration.ok_or("expected a positive number followed by s, m or h")
}

impl Options {
    fn plan(&self, seed: u64) -> Scenario {
        let voters = self.members.map(usize::from);
        // Operator plans take longer, so each kind gets about half of the time.
        match (self.kind, seed % 5) {
            (Some(Kind::Operator), _) | (None, 0) => {
                Scenario::Operator(OperatorPlan::generate(seed, voters))
            }
            _ => Scenario::Faults(Plan::generate(seed, voters)),
        }
    }

    fn server(&self) -> io::Result<PathBuf> {
        let path = self.programs.join("quorate-server");
        path.canonicalize().map_err(|error| {
            let path = path.display();
            io::Error::other(format!("{path}: {error}; build it or set --programs"))
        })
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    let result = options.server().and_then(|server| match options.seed {
        Some(seed) if options.inside => run_inside(&options.plan(seed), &server, &options.output),
        _ => Campaign::new(options)?.run(),
    });
    result.unwrap_or_else(|error| {
        eprintln!("robustness: {error}");
        ExitCode::from(2)
    })
}

/// The state that the jobs share.
struct Campaign {
    options: Options,
    sandbox: Sandbox,
    program: PathBuf,
    start: Instant,
    /// The Unix time of the start, which keeps the evidence of different campaigns apart.
    stamp: u64,
    started: AtomicU64,
    finished: AtomicU64,
    failed: Mutex<Vec<u64>>,
}

impl Campaign {
    fn new(options: Options) -> io::Result<Self> {
        let now = SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)?;
        Ok(Campaign {
            options,
            sandbox: Sandbox::new()?,
            program: env::current_exe()?,
            start: Instant::now(),
            stamp: now.as_secs(),
            started: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            failed: Mutex::default(),
        })
    }

    fn run(&self) -> io::Result<ExitCode> {
        thread::scope(|scope| {
            let jobs = (0..self.options.jobs).map(|_| scope.spawn(|| self.job()));
            let jobs: Vec<_> = jobs.collect();
            jobs.into_iter().try_for_each(|job| {
                job.join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })?;
        let (plans, failed) = (self.finished.load(Ordering::Relaxed), self.failed());
        let (elapsed, failures) = (self.start.elapsed(), failed.len());
        writeln!(
            io::stdout(),
            "{plans} plans in {elapsed:.0?}, {failures} failed {failed:?}"
        )?;
        Ok(ExitCode::from(u8::from(failures > 0)))
    }

    fn failed(&self) -> std::sync::MutexGuard<'_, Vec<u64>> {
        self.failed
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Returns the number and the seed of the next run, unless the campaign is over.
    fn next(&self) -> Option<(u64, u64)> {
        if self.options.stop_on_failure && !self.failed().is_empty() {
            return None;
        }
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        if let Some(seed) = self.options.seed {
            return (number < self.options.repeat).then_some((number, seed));
        }
        let has_more = match self.options.seeds {
            Some(seeds) => number < seeds,
            None => self.start.elapsed() < self.options.duration,
        };
        let first = self.options.from.unwrap_or(self.stamp * 1000);
        has_more.then(|| (number, first.wrapping_add(number)))
    }

    fn job(&self) -> io::Result<()> {
        while let Some((number, seed)) = self.next() {
            let plan = self.options.plan(seed);
            let name = format!("seed-{seed}-{}-{number}", self.stamp);
            let evidence = path::absolute(self.options.output.join(name))?;
            let mut command = Command::new(&self.program);
            command.arg("--programs").arg(&self.options.programs);
            command.args(self.options.members.map(|size| format!("--members={size}")));
            command.arg(match plan {
                Scenario::Faults(_) => "--kind=faults",
                Scenario::Operator(_) => "--kind=operator",
            });
            command.args(["--seed", &seed.to_string()]);
            let replay = format!("{command:?}").replace('"', "");
            command.arg("--inside").arg("--output").arg(&evidence);

            let Outcome { passed, output } = self.sandbox.run(&command)?;
            self.finished.fetch_add(1, Ordering::Relaxed);
            let elapsed = self.start.elapsed().as_secs();
            let report = if !passed {
                self.failed().push(seed);
                let report = format!(
                    "FAILED {plan}\n{output}replay: {replay} --repeat 8\nlogs: {}\n",
                    evidence.display()
                );
                fs::create_dir_all(&evidence)?;
                fs::write(evidence.join("report.txt"), &report)?;
                report
            } else if self.options.seed.is_some() {
                format!("passed {plan}\n{output}")
            } else {
                let summary = output.lines().last().unwrap_or_default();
                format!("passed seed {seed}: {summary}")
            };
            writeln!(io::stdout(), "[{elapsed:>4} s] {report}")?;
        }
        Ok(())
    }
}
