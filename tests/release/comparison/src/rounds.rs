//! Runs the trials concurrently, and repeats each until its rows are decided.

use std::any::Any;
use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Instant;

use crate::admission::Admission;
use crate::builds::Build;
use crate::outcomes::Measurement;
use crate::pool::Pool;
use crate::trials::Trial;
use crate::verdict::Rows;

/// A trial is given up when this many of its rounds could not be carried out.
const MAX_FAILED_ROUNDS: usize = 4;

pub(crate) struct Comparison {
    pub(crate) base: Build,
    pub(crate) new: Build,
    pub(crate) pool: Pool,
    pub(crate) admission: Admission,
    /// The directory for the logs of each trial's last round.
    pub(crate) logs: PathBuf,
}

/// The result of a trial.
pub(crate) struct Finding {
    pub(crate) trial: String,
    pub(crate) rows: Rows,
    /// The reason for each round that could not be carried out.
    pub(crate) failures: Vec<String>,
}

impl Comparison {
    /// Returns the findings, sorted by the names of their trials.
    pub(crate) fn run(&self, trials: &[Trial], jobs: u32) -> Vec<Finding> {
        let started = Instant::now();
        let next = AtomicUsize::new(0);
        let findings = Mutex::new(Vec::new());
        let job = || {
            while let Some(trial) = trials.get(next.fetch_add(1, Relaxed)) {
                let finding = self.decide(trial);
                let mut findings = findings.lock().unwrap();
                eprintln!(
                    "[{}/{}, {} s] {trial} (rounds: {}, worse rows: {})",
                    findings.len() + 1,
                    trials.len(),
                    started.elapsed().as_secs(),
                    finding.rows.rounds(),
                    finding.rows.worse().count()
                );
                findings.push(finding);
            }
        };
        thread::scope(|scope| {
            for _ in (0..jobs).take(trials.len()) {
                scope.spawn(job);
            }
        });
        let mut findings = findings.into_inner().unwrap();
        findings.sort_by(|a, b| a.trial.cmp(&b.trial));
        findings
    }

    fn decide(&self, trial: &Trial) -> Finding {
        let mut rows = Rows::default();
        let mut failures = Vec::new();
        while !rows.is_decided() && failures.len() < MAX_FAILED_ROUNDS {
            match self.admission.run(|| self.round(trial)) {
                Ok([base, new]) => rows.add_round(&base, &new),
                Err(reason) => {
                    eprintln!("{trial}: a round does not count: {reason}");
                    failures.push(reason);
                }
            }
        }
        Finding {
            trial: trial.to_string(),
            rows,
            failures,
        }
    }

    /// Runs a trial on both builds concurrently, so that other load affects them alike. Each gets a
    /// new thread, because a thread enters the network of its servers.
    fn round(&self, trial: &Trial) -> Result<[Vec<Measurement>; 2], String> {
        let [base, new] = thread::scope(|scope| {
            let runs = [("base", &self.base), ("new", &self.new)].map(|(side, build)| {
                let logs = self.logs.join(directory_name(trial)).join(side);
                fs::create_dir_all(&logs).unwrap();
                let thread = thread::Builder::new().name(format!("{trial} ({side})"));
                let run = thread.spawn_scoped(scope, move || trial.run(build, &self.pool, &logs));
                (side, run.unwrap())
            });
            runs.map(|(side, run)| {
                let describe = |panic: Box<dyn Any + Send>| {
                    format!("on the {side} build, {}", message(&*panic))
                };
                run.join().map_err(describe)
            })
        });
        Ok([base?, new?])
    }
}

/// Returns the words of a trial's name, joined by hyphens.
fn directory_name(trial: &Trial) -> String {
    let name = trial.to_string();
    let words = name.split(|character: char| !character.is_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    words.join("-")
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let literal = panic.downcast_ref::<&str>().copied();
    formatted.or(literal).unwrap_or("the trial panicked")
}
