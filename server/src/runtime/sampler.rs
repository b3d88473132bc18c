//! Samples a value whose source may hang, such as a volume, without hanging the caller.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// How long a measurement may take before callers get the previous value.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// Measures on demand, on at most one thread.
#[derive(Debug, Default)]
pub(super) struct Sampler<T> {
    state: Mutex<State<T>>,
    finished: Condvar,
}

#[derive(Debug, Default)]
struct State<T> {
    value: T,
    /// The number of finished measurements.
    finished: u64,
    /// When the measurement in progress began.
    running_since: Option<Instant>,
}

impl<T: Clone + Send + 'static> Sampler<T> {
    /// Returns a value that was measured after the call began, or the previous one after blocking
    /// for [`MAX_WAIT`]. Does not block while an earlier measurement is overdue.
    pub(super) fn get(self: &Arc<Self>, measure: impl Fn() -> T + Clone + Send + 'static) -> T {
        let called = Instant::now();
        let mut state = self.state.lock();
        // A measurement in progress may have missed a change that the caller has made.
        let wanted = state.finished + 1 + u64::from(state.running_since.is_some());
        while state.finished < wanted {
            if state.running_since.is_none() && self.start(measure.clone()) {
                state.running_since = Some(Instant::now());
            }
            let Some(since) = state.running_since else {
                break;
            };
            let deadline = since.min(called) + MAX_WAIT;
            if self.finished.wait_until(&mut state, deadline).timed_out() {
                break;
            }
        }
        state.value.clone()
    }

    /// Starts a measurement. Returns false if the thread cannot be created.
    fn start(self: &Arc<Self>, measure: impl FnOnce() -> T + Send + 'static) -> bool {
        let this = Arc::clone(self);
        // Not on the blocking pool, whose threads a runtime waits for when it is dropped.
        let thread = thread::Builder::new().name("sampler".to_owned());
        let started = thread.spawn(move || {
            let value = measure();
            let mut state = this.state.lock();
            state.value = value;
            state.running_since = None;
            state.finished += 1;
            this.finished.notify_all();
        });
        started.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use quorate_testkit::wait_until;

    use super::*;

    #[test]
    fn hanging_source_holds_one_thread_and_callers_get_the_previous_value() {
        let sampler = Arc::<Sampler<u32>>::default();
        wait_until("the first value", || {
            sampler.get(|| 7) == 7 && sampler.state.lock().running_since.is_none()
        });
        let (source, calls) = (Arc::new(Mutex::new(8)), Arc::<AtomicU32>::default());
        let (shared, counter) = (Arc::clone(&source), Arc::clone(&calls));
        let measure = move || {
            counter.fetch_add(1, Relaxed);
            *shared.lock()
        };
        let stall = source.lock();
        for _ in 0..100 {
            assert_eq!(sampler.get(measure.clone()), 7);
        }
        wait_until("the measurement", || calls.load(Relaxed) > 0);
        assert_eq!(calls.load(Relaxed), 1);
        drop(stall);
        wait_until("the new value", || sampler.get(measure.clone()) == 8);
    }
}
