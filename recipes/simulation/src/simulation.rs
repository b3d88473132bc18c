//! Runs a test under many seeds, and shrinks and reports a failing one.

use std::env;
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use crate::faults::{FaultKind, Plan};
use crate::run::{Outcome, Scenario as _, run_plan};
use crate::setup::Setup;
use crate::violation::Violation;

/// The default number of seeds.
const SEEDS: u64 = 100;
/// The longest session timeout, in milliseconds: 14 days.
const MAX_SESSION: u64 = 14 * 24 * 3_600_000;
/// One seed in this many is rerun to check determinism.
const RERUN_EVERY: u64 = 25;
/// The number of trace lines in a report: by default, and when a single seed was selected.
const LINES: [usize; 2] = [40, 1_000];

/// Runs a test under many seeds with the default settings; see [`Simulation::check`].
#[track_caller]
pub fn check(test: impl Fn(&mut Setup)) {
    Simulation::new().check(test);
}

/// The settings of a simulation.
#[derive(Debug, Clone)]
pub struct Simulation {
    seeds: u64,
    session_timeout: Option<Duration>,
    faults: Vec<FaultKind>,
    replaces_watches: bool,
}

impl Default for Simulation {
    fn default() -> Self {
        Simulation::new()
    }
}

impl Simulation {
    /// Creates the default settings: 100 seeds with the faults of [`FaultKind::DEFAULT`].
    pub fn new() -> Self {
        Simulation {
            seeds: SEEDS,
            session_timeout: None,
            faults: FaultKind::DEFAULT.to_vec(),
            replaces_watches: false,
        }
    }

    /// Sets the number of seeds. The environment variable `QUORATE_SEEDS` overrides it.
    #[must_use]
    pub fn seeds(mut self, seeds: u64) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets the clients' session timeout, up to 14 days. By default, each seed draws one between one and
    /// four seconds.
    ///
    /// The whole run scales with it. Faults last long enough for some sessions to expire, and afterwards
    /// the processes have 30 timeouts to finish, or at least two minutes. A timeout of 14 days thus
    /// lets a test cover a year of a job's schedule.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = Some(timeout);
        self
    }

    /// Sets the kinds of faults to inject. An empty `kinds` disables faults.
    #[must_use]
    pub fn faults(mut self, kinds: impl IntoIterator<Item = FaultKind>) -> Self {
        self.faults = kinds.into_iter().collect();
        self
    }

    /// Adds kinds of faults, such as those of [`FaultKind::MORE`].
    #[must_use]
    pub fn and_faults(mut self, kinds: impl IntoIterator<Item = FaultKind>) -> Self {
        self.faults.extend(kinds);
        self
    }

    /// Emulates the watches of ZooKeeper 3.6 to 3.8, which keep one watch per znode and connection,
    /// so that a one-shot watch replaces a persistent one. Off by default.
    #[must_use]
    pub fn old_watches(mut self, old: bool) -> Self {
        self.replaces_watches = old;
        self
    }

    /// Runs the simulation once per seed. `test` describes each run, which starts when it returns.
    ///
    /// # Panics
    ///
    /// Panics if a seed fails. The message shows the violation, a minimal set of faults that causes
    /// it, the end of the trace, and the command that replays the seed. Also panics if two runs of
    /// a seed differ, or if it is called from async code, as in a `#[tokio::test]`.
    #[track_caller]
    pub fn check(&self, test: impl Fn(&mut Setup)) {
        assert_can_block();
        let only = variable("QUORATE_SEED");
        let seeds = match only {
            Some(seed) => seed..seed.saturating_add(1),
            None => 0..variable("QUORATE_SEEDS").unwrap_or(self.seeds),
        };
        let lines = LINES[usize::from(only.is_some())];
        for seed in seeds {
            let (_, outcome) = self.run(&test, seed, None, false);
            if (outcome.violation.is_some() || seed % RERUN_EVERY == 0)
                && let Some(report) = self.examine(&test, seed, outcome.violation.as_ref(), lines)
            {
                panic!("{report}");
            }
        }
    }

    /// Reruns a seed that ended with `violation`, and returns a report if it fails or is
    /// nondeterministic.
    fn examine(
        &self,
        test: impl Fn(&mut Setup),
        seed: u64,
        violation: Option<&Violation>,
        lines: usize,
    ) -> Option<String> {
        let (plan, first) = self.run(&test, seed, None, true);
        let (_, second) = self.run(&test, seed, None, true);
        let is_same = |outcome: &Outcome| outcome.violation.as_ref() == violation;
        if first.hash != second.hash || !is_same(&first) || !is_same(&second) {
            return Some(different(seed, &first, &second));
        }
        let rule = violation?.rule;
        let fails = |plan: &Plan| {
            let (_, outcome) = self.run(&test, seed, Some(plan), false);
            outcome.violation.is_some_and(|now| now.rule == rule)
        };
        let fewest = shrink(&plan, fails);
        let (_, outcome) = self.run(&test, seed, Some(&fewest), true);
        Some(report(seed, &plan, &fewest, &outcome, lines))
    }

    /// Runs a seed, optionally overriding its plan.
    fn run(
        &self,
        test: impl Fn(&mut Setup),
        seed: u64,
        plan: Option<&Plan>,
        traced: bool,
    ) -> (Plan, Outcome) {
        fastrand::seed(seed);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut setup = Setup::default();
        test(&mut setup);
        assert!(
            setup.slots() > 0,
            "the simulation has no processes: add some with `Setup::processes`"
        );
        let mut drawn = match self.session_timeout {
            None => Plan::draw(&mut rng, setup.slots()),
            Some(timeout) => {
                let session = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
                let session = session.clamp(100, MAX_SESSION);
                Plan::draw_with_session(&mut rng, setup.slots(), session)
            }
        };
        drawn.limit(&mut rng, setup.slots(), &self.faults);
        if self.replaces_watches {
            drawn.profile = drawn.profile.clone().with_old_watches();
        }
        let plan = plan.cloned().unwrap_or(drawn);
        setup.session = plan.session;
        let outcome = run_plan(plan.clone(), rng, Rc::new(setup), Box::new(()), traced);
        (plan, outcome)
    }
}

fn variable(name: &str) -> Option<u64> {
    let value = env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not {value:?}")))
}

/// Shrinks a plan by removing faults one at a time while the run still `fails`.
fn shrink(plan: &Plan, fails: impl Fn(&Plan) -> bool) -> Plan {
    let mut fewest = plan.clone();
    fewest.faults.clear();
    fewest.lose_nothing();
    if fails(&fewest) {
        return fewest;
    }
    fewest = plan.clone();
    for at in (0..plan.faults.len()).rev() {
        let mut fewer = fewest.clone();
        fewer.faults.remove(at);
        if fails(&fewer) {
            fewest = fewer;
        }
    }
    let mut lossless = fewest.clone();
    lossless.lose_nothing();
    if fewest.loses_any() && fails(&lossless) {
        lossless
    } else {
        fewest
    }
}

/// Reports that two runs of a seed differ, with their first difference.
fn different(seed: u64, first: &Outcome, second: &Outcome) -> String {
    let mut pairs = first.trace.iter().zip(&second.trace);
    let lines = pairs.find(|(first, second)| first != second);
    let lines = lines
        .map_or_default(|(first, second)| format!("First run:\n{first}\nSecond run:\n{second}\n"));
    format!("seed {seed} is nondeterministic.\n{lines}{RULES}")
}

const RULES: &str = "
A simulated process must depend only on the seed:
- time comes from `tokio::time`, not from `std::time`
- random numbers come from `fastrand`, which is seeded
- `tokio::select!` has `biased;`, or it starts with a random branch
- nothing depends on the order of a `HashMap` or `HashSet`: use a `BTreeMap`, or sort
- there are no threads and no real sockets
- nothing is kept from one run to the next, such as in a `static`";

fn report(seed: u64, plan: &Plan, fewest: &Plan, outcome: &Outcome, lines: usize) -> String {
    let mut text = String::new();
    let what = outcome.violation.as_ref().map(|violation| &violation.what);
    let _ = writeln!(text, "seed {seed} fails:");
    let _ = writeln!(text, "\n{}\n", what.map_or("", |what| what));
    let all = plan.faults.len();
    let left = fewest.faults.len();
    let _ = match (left, fewest.loses_any()) {
        (0, false) => writeln!(text, "It fails without any fault."),
        (0, true) => writeln!(
            text,
            "The only faults needed are random connection losses with a request or reply in flight."
        ),
        _ => writeln!(text, "Of {all} faults, these are needed:"),
    };
    for (begins, lasts, fault) in &fewest.faults {
        let seconds = begins / 1_000;
        let millis = begins % 1_000;
        let _ = writeln!(text, "{seconds:>4}.{millis:03} {}", fault.during(*lasts));
    }
    if left > 0 && fewest.loses_any() {
        let _ = writeln!(
            text,
            "and random connection losses with a request or reply in flight."
        );
    }
    let _ = writeln!(text, "\nEnd of the trace (time in seconds):");
    // The plan is shown above, and pings are noise.
    let is_relevant = |line: &&String| !line.ends_with("Ping") && !line.contains(" Plan {");
    let trace = outcome.trace.iter().filter(is_relevant);
    let last: Vec<_> = trace.rev().take(lines).collect();
    for line in last.iter().rev() {
        let _ = writeln!(text, "{line}");
    }
    let thread = thread::current();
    // With `--test-threads=1`, tests run on the main thread, which does not have their name.
    let test = thread.name().filter(|name| *name != "main");
    let _ = write!(
        text,
        "\nReplay this seed with a longer trace: QUORATE_SEED={seed} cargo test {}",
        test.unwrap_or_default()
    );
    text
}

/// Panics with advice in async code, where a simulation could not run its own runtime.
#[track_caller]
fn assert_can_block() {
    // `spawn_blocking` has a current runtime too, but may block. Only an attempt tells them apart.
    let can_block = tokio::runtime::Handle::try_current().map_or(true, |runtime| {
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(async {}))).is_ok()
    });
    assert!(
        can_block,
        "cannot run a simulation in async code, because it has its own runtime; \
         use `#[test]` instead of `#[tokio::test]`"
    );
}
