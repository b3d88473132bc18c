//! Seed handling shared by both simulators: running many in parallel, and printing the trace of
//! one.

use std::io::{self, Write as _};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use mimalloc::MiMalloc;
use quorate_simulation::Violation;

/// The simulation is allocation-heavy, and this allocator cuts the time per seed by a third.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// The aggregated results of many seeds.
#[derive(Debug, Default)]
pub(crate) struct Total<C> {
    pub(crate) counts: C,
    pub(crate) seeds: u64,
    pub(crate) failed: Option<(u64, Violation)>,
}

/// Runs seeds until all are done or one fails. The default is one thread per CPU.
pub(crate) fn run_all<C: Default + Send>(
    seeds: Range<u64>,
    threads: Option<usize>,
    run: impl Fn(u64) -> (C, Option<Violation>) + Sync,
    add: fn(&mut C, &C),
) -> Total<C> {
    let shared = Mutex::new((seeds, Total::default()));
    let lock = || shared.lock().unwrap_or_else(PoisonError::into_inner);
    let next = || lock().0.next();
    let work = || {
        while let Some(seed) = next() {
            let (counts, violation) = run(seed);
            let (left, total) = &mut *lock();
            total.seeds += 1;
            add(&mut total.counts, &counts);
            if let Some(violation) = violation {
                *left = 0..0;
                let failed = total.failed.as_ref();
                if failed.is_none_or(|(failed, _)| seed < *failed) {
                    total.failed = Some((seed, violation));
                }
            }
        }
    };
    let available = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads.unwrap_or(available) {
            scope.spawn(work);
        }
    });
    shared.into_inner().unwrap_or_default().1
}

/// Returns a progress bar for the seeds. `heading` is a [`ProgressStyle`] template.
pub(crate) fn progress(heading: &str, seeds: u64) -> ProgressBar {
    let bar = ProgressBar::new(seeds);
    let style = heading.to_owned() + " [{wide_bar}] {pos} of {len} seeds, {per_sec}, {eta} left";
    if let Ok(style) = ProgressStyle::with_template(&style) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// Prints the last lines of a trace.
pub(crate) fn show_end(trace: &[String], lines: usize) -> io::Result<()> {
    let mut end = trace[trace.len().saturating_sub(lines)..].iter();
    end.try_for_each(|line| writeln!(io::stdout(), "{line}"))
}
