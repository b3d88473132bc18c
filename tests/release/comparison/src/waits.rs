//! Waits that poll slowly, because many trials wait concurrently.

use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_testkit::PATIENCE;

const POLL: Duration = Duration::from_millis(200);

/// Waits until `count` returns zero, and returns its last result. A timeout is an outcome here, and
/// not an error.
pub(crate) fn remaining_after(timeout: Duration, mut count: impl FnMut() -> usize) -> usize {
    let deadline = Instant::now() + timeout;
    loop {
        let remaining = count();
        if remaining == 0 || Instant::now() >= deadline {
            return remaining;
        }
        sleep(POLL);
    }
}

/// Waits for a condition without which the trial cannot continue, and panics on timeout.
pub(crate) fn require(what: &str, mut holds: impl FnMut() -> bool) {
    let unmet = remaining_after(PATIENCE, || usize::from(!holds()));
    assert!(unmet == 0, "not within {PATIENCE:?}: {what}");
}
