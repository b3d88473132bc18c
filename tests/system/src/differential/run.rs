//! Runs programs on two servers, compares the results, and shrinks failing programs.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::generate::{self, Generator};
use super::observe::{Seen, Side, What};
use super::program::{SLOTS, Step, op_name};
use super::rules::{Version, Versions, reason};
use super::tree::{self, Tree};
use quorate_proto::ReplyHeader;
use quorate_testkit::apache::Apache;
use quorate_testkit::files::copy;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{self, ServerProcess, Settings};

/// The time limit for shrinking. `QUORATE_DIFFERENTIAL_SHRINK` overrides it, in seconds.
const SHRINK_TIME: Duration = Duration::from_secs(120);

/// A server implementation.
#[derive(Debug, Clone)]
pub enum Kind {
    /// Apache ZooKeeper.
    Apache(Apache),
    /// Our server.
    Quorate(Quorate),
}

impl Kind {
    fn prepare(&self, settings: &Settings) -> ServerProcess {
        match self {
            Kind::Apache(apache) => ServerProcess::prepare(apache.clone(), settings.clone()),
            Kind::Quorate(ours) => ServerProcess::prepare(ours.clone(), settings.clone()),
        }
    }

    fn side(&self, settings: &Settings) -> Side {
        let mut server = self.prepare(settings);
        server.restart();
        Side::new(server, matches!(self, Kind::Apache(_)))
    }
}

/// The two servers that are compared: the reference first.
pub type Pair = [Kind; 2];

/// Coverage statistics of a comparison.
#[derive(Debug, Default, Clone)]
pub struct Report {
    /// Requests sent to each of the servers.
    pub requests: u64,
    /// Responses by opcode and error code.
    pub answers: BTreeMap<(String, i32), u64>,
    /// Events by type.
    pub events: BTreeMap<String, u64>,
    /// Permitted differences, by justification.
    pub explained: BTreeMap<&'static str, u64>,
}

impl Report {
    /// Adds up two reports.
    pub fn add(&mut self, other: Report) {
        self.requests += other.requests;
        for (key, n) in other.answers {
            *self.answers.entry(key).or_default() += n;
        }
        for (key, n) in other.events {
            *self.events.entry(key).or_default() += n;
        }
        for (key, n) in other.explained {
            *self.explained.entry(key).or_default() += n;
        }
    }

    fn count(&mut self, seen: &Seen) {
        match &seen.what {
            What::Reply(op, ReplyHeader { err, .. }, _) => {
                *self.answers.entry((op_name(*op), err.0)).or_default() += 1;
            }
            What::Event(_, kind, _) => *self.events.entry(format!("{kind:?}")).or_default() += 1,
            _ => {}
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} requests compared", self.requests)?;
        let mut last = "";
        for ((op, err), n) in &self.answers {
            if op != last {
                write!(f, "{}  {op}:", if last.is_empty() { "" } else { "\n" })?;
                last = op;
            }
            write!(f, " {err} × {n},")?;
        }
        writeln!(f, "\n  events: {:?}", self.events)?;
        for (why, n) in &self.explained {
            writeln!(f, "  explained: {why} × {n}")?;
        }
        Ok(())
    }
}

/// An unexplained difference between the servers.
struct Difference {
    /// The number of steps executed.
    steps: usize,
    /// The response of each server.
    what: String,
}

/// The version of a server.
pub fn version(kind: &Kind) -> Version {
    version_of(&kind.side(&Settings::default()).server)
}

fn version_of(server: &ServerProcess) -> Version {
    let text = server.version();
    text.parse()
        .unwrap_or_else(|_| panic!("{text:?} is no version"))
}

/// Runs the program of `seed` with about `requests` requests. `reference` is the [`version`] of the
/// reference server.
///
/// # Errors
///
/// Returns the first unexplained difference, with the smallest program found that reproduces it.
pub fn run_seed(
    pair: &Pair,
    seed: u64,
    requests: usize,
    reference: Version,
) -> Result<Report, String> {
    let settings = generate::settings(seed);
    let mut generator = Generator::new(seed, &settings, reference);
    let (mut steps, mut made) = (Vec::new(), 0);
    let outcome = execute(pair, &settings, |seen, connected| {
        generator.learn(seen);
        if made >= requests && generator.may_end() {
            return None;
        }
        let step = generator.step(connected);
        made += match &step {
            Step::Batch(_, requests) => requests.len(),
            _ => 1,
        };
        steps.push(step.clone());
        Some(step)
    });
    outcome.map_err(|found| {
        eprintln!(
            "seed {seed} after {} steps, to be shrunk:\n{}",
            found.steps, found.what
        );
        steps.truncate(found.steps);
        let found = shrink(pair, &settings, &mut steps, found);
        explain(seed, &settings, &steps, &found)
    })
}

/// Runs a program on fresh servers. For each step, `next` receives the reference's responses to the
/// previous step, and which connections are open.
fn execute(
    pair: &Pair,
    settings: &Settings,
    mut next: impl FnMut(&[Seen], [bool; SLOTS]) -> Option<Step>,
) -> Result<Report, Difference> {
    let mut left = pair[0].side(settings);
    let mut right = pair[1].side(settings);
    let versions = [&left, &right].map(|side| version_of(&side.server));
    let mut report = Report::default();
    let mut done = 0;
    let mut seen = [Vec::new(), Vec::new()];
    let mut last = (0..SLOTS).map(Step::HangUp);
    let connected = |side: &Side| std::array::from_fn(|slot| side.connected(slot));
    while let Some(step) = next(&seen[0], connected(&left)).or_else(|| last.next()) {
        done += 1;
        let differs = |what| Difference {
            steps: done,
            what: format!("{step}\n{what}"),
        };
        left.begin(&step);
        right.begin(&step);
        seen = [left.finish(&step), right.finish(&step)];
        if let Step::Word(_) = step {
            settle(&step, &mut seen, [&mut left, &mut right]);
        }
        compare(&versions, &seen, &mut report).map_err(differs)?;
        if let Step::Batch(_, requests) = &step {
            report.requests += requests.len() as u64;
        }
    }
    compare_trees(pair, settings, left, right).map_err(|what| Difference { steps: done, what })?;
    Ok(report)
}

/// Servers detect a disconnect with a delay, so this retries a four-letter word until the responses
/// agree or it times out.
fn settle(step: &Step, seen: &mut [Vec<Seen>; 2], mut sides: [&mut Side; 2]) {
    let deadline = Instant::now() + Duration::from_secs(3);
    while seen[0] != seen[1] && Instant::now() < deadline {
        for (seen, side) in seen.iter_mut().zip(&mut sides) {
            *seen = side.finish(step);
        }
        std::thread::yield_now();
    }
}

fn compare(
    versions: &Versions,
    [left, right]: &[Vec<Seen>; 2],
    report: &mut Report,
) -> Result<(), String> {
    for i in 0..left.len().max(right.len()) {
        let differs = || side_by_side(left, right, i);
        let (one, other) = left.get(i).zip(right.get(i)).ok_or_else(differs)?;
        if one != other {
            let rule = reason(versions, one, other).ok_or_else(differs)?;
            *report.explained.entry(rule.why).or_default() += 1;
        }
        report.count(one);
    }
    Ok(())
}

/// Formats the responses around the first difference.
fn side_by_side(left: &[Seen], right: &[Seen], at: usize) -> String {
    let mut text = String::new();
    for (name, seen) in [("reference", left), ("subject", right)] {
        text += &format!("{name}:\n");
        let from = at.saturating_sub(3);
        for (i, seen) in seen.iter().enumerate().skip(from).take(7) {
            let mark = if i == at { "→" } else { " " };
            text += &format!("  {mark} {seen}\n");
        }
        if seen.len() <= at {
            text += "  → nothing\n";
        }
    }
    text
}

/// Compares the final trees: on both servers, after a restart of each, and after each has opened
/// the other's data directory.
fn compare_trees(
    pair: &Pair,
    settings: &Settings,
    mut left: Side,
    mut right: Side,
) -> Result<(), String> {
    let mut trees = [&left, &right].map(|side| tree::walk(side.server.address()));
    let lines = tree::difference(
        (&trees[0], Some(&mut left.masks)),
        (&trees[1], Some(&mut right.masks)),
    );
    told("the trees of reference and subject", &lines)?;
    for (side, tree) in [&mut left, &mut right].into_iter().zip(&mut trees) {
        side.server.kill();
        side.server.restart();
        tree::forget_usage(tree);
        let what = format!("the tree of {} after a restart", side.server.name());
        same(&side.server, tree, &what)?;
        side.server.stop();
    }
    for (kind, (origin, tree)) in pair.iter().zip([(&right, &trees[1]), (&left, &trees[0])]) {
        let mut server = kind.prepare(settings);
        copy(&origin.server.home().data_dir(), &server.home().data_dir());
        server.restart();
        let (name, origin) = (server.name(), origin.server.name());
        let what = format!("the tree of {name} in the directory of {origin}");
        same(&server, tree, &what)?;
    }
    Ok(())
}

fn same(server: &ServerProcess, before: &Tree, what: &str) -> Result<(), String> {
    let mut after = tree::walk(server.address());
    tree::forget_usage(&mut after);
    told(what, &tree::difference((before, None), (&after, None)))
}

fn told(what: &str, lines: &[String]) -> Result<(), String> {
    match lines.len() {
        0 => Ok(()),
        n => Err(format!(
            "{what}: {n} znodes differ\n{}",
            lines[..n.min(10)].join("\n")
        )),
    }
}

/// Shrinks a failing program, first by removing steps and then by removing requests.
fn shrink(
    pair: &Pair,
    settings: &Settings,
    program: &mut Vec<Step>,
    mut found: Difference,
) -> Difference {
    let seconds = std::env::var("QUORATE_DIFFERENTIAL_SHRINK").ok();
    let seconds = seconds.and_then(|text| text.parse().ok());
    let deadline = Instant::now() + seconds.map_or(SHRINK_TIME, Duration::from_secs);
    let mut try_steps = |program: &mut Vec<Step>, steps: Vec<Step>| -> bool {
        if Instant::now() > deadline {
            return false;
        }
        let mut recorded = steps.iter().cloned();
        let Err(difference) = execute(pair, settings, |_, _| recorded.next()) else {
            return false;
        };
        *program = steps;
        program.truncate(difference.steps);
        found = difference;
        true
    };
    let same = program.clone();
    if !try_steps(program, same) {
        found.what += "It does not repeat.\n";
        return found;
    }
    remove_parts(program.len(), |part| {
        let mut steps = program.clone();
        steps.drain(part);
        try_steps(program, steps).then_some(program.len())
    });
    for at in (0..program.len()).rev() {
        let Some(Step::Batch(_, requests)) = program.get(at) else {
            continue;
        };
        remove_parts(requests.len(), |part| {
            let mut steps = program.clone();
            let Some(Step::Batch(_, requests)) = steps.get_mut(at) else {
                return None;
            };
            requests.drain(part);
            let left = requests.len();
            try_steps(program, steps).then_some(left)
        });
    }
    found
}

/// Tries to remove progressively smaller ranges from a list of length `len`. `remove` returns the
/// new length on success.
fn remove_parts(mut len: usize, mut remove: impl FnMut(Range<usize>) -> Option<usize>) {
    let mut part = len.div_ceil(2);
    while part > 0 {
        let mut at = 0;
        while at < len {
            match remove(at..len.min(at + part)) {
                Some(left) => len = left,
                None => at += part,
            }
        }
        part = if part == 1 { 0 } else { part.div_ceil(2) };
    }
}

fn explain(seed: u64, settings: &Settings, program: &[Step], found: &Difference) -> String {
    let settings = process::lines(settings.iter()).replace('\n', " ");
    let shown = program.len().saturating_sub(60);
    let steps = program[shown..].iter();
    let steps: String = steps.map(|step| format!("{step}\n")).collect();
    format!(
        "seed {seed} shows a difference; replay it with QUORATE_DIFFERENTIAL_SEED={seed}\n\
         settings: {settings}\n{shown} steps, then:\n{steps}{}",
        found.what
    )
}
