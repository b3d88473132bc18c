//! Keeps the machine's load out of the results.
//!
//! A starved process misses its deadlines on both builds, which hides their differences. So a round
//! starts only while the machine has CPU time to spare, and does not count if it was starved.
//!
//! The load is the mean number of runnable threads per core. The delay of a timer would not do,
//! because the scheduler favours a thread that only sleeps.

use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// This many rounds may always run, so that the comparison also ends on a machine that stays busy.
const MIN_ROUNDS: usize = 4;
/// How long the machine is observed before each round.
const PROBE: Duration = Duration::from_millis(700);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The load above which no further round starts.
const BUSY: f64 = 15.0;
/// The load above which a round does not count.
const STARVED: f64 = 35.0;

#[derive(Default)]
pub(crate) struct Admission {
    /// Rounds are admitted one at a time, so that each probe feels the load of the previous round.
    turn: Mutex<()>,
    running: AtomicUsize,
}

impl Admission {
    /// Waits until the machine can take another round, and runs it.
    pub(crate) fn run<T: Send>(
        &self,
        round: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        self.admit();
        let (result, load) = thread::scope(|scope| {
            let round = scope.spawn(round);
            let load = load_until(|| round.is_finished());
            (round.join().unwrap(), load)
        });
        self.running.fetch_sub(1, Relaxed);
        if load > STARVED {
            return Err(format!(
                "the machine had {load:.0} runnable threads per core"
            ));
        }
        result
    }

    fn admit(&self) {
        let _turn = self.turn.lock().unwrap();
        loop {
            // Each probe takes some time, so this does not spin.
            if !is_busy() || self.running.load(Relaxed) < MIN_ROUNDS {
                break;
            }
        }
        self.running.fetch_add(1, Relaxed);
    }
}

fn is_busy() -> bool {
    let started = Instant::now();
    load_until(|| started.elapsed() > PROBE) > BUSY
}

/// Samples the load until `is_over`, and returns the mean.
fn load_until(is_over: impl Fn() -> bool) -> f64 {
    let mut samples = Vec::new();
    while samples.is_empty() || !is_over() {
        sleep(SAMPLE_INTERVAL);
        samples.push(runnable_threads());
    }
    let cores = thread::available_parallelism().unwrap().get();
    samples.iter().sum::<f64>() / (samples.len() * cores) as f64
}

fn runnable_threads() -> f64 {
    // The fourth field has the form `RUNNABLE/ALL`.
    let status = fs::read_to_string("/proc/loadavg").unwrap();
    let field = status.split([' ', '/']).nth(3).unwrap();
    field.parse().unwrap()
}
