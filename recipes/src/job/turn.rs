//! What a planned stop waits for.

use std::time::SystemTime;

use tokio::sync::{Mutex, MutexGuard};
use tracing::warn;

use super::record::format_time;
use super::run::JobRun;

/// Held by each run of one host, from before its first record until its lock is released or lost.
/// The mutex is fair, so a stop that waits for it precedes the next run.
pub(super) type Turns = Mutex<()>;

/// The turn of a run that this host has claimed.
pub(super) struct Turn<'a> {
    path: &'a str,
    held: Option<MutexGuard<'a, ()>>,
    /// The moment of the run, while one of its steps is pending.
    pending: Option<SystemTime>,
}

impl<'a> Turn<'a> {
    /// Never resolves after a stop.
    pub(super) async fn begin(turns: &'a Turns, path: &'a str) -> Self {
        Turn {
            path,
            held: Some(turns.lock().await),
            pending: None,
        }
    }

    /// Awaits a step of the run. If the lock is lost meanwhile, a stop no longer waits for the step,
    /// which may last as long as an outage.
    pub(super) async fn step<F: Future + Unpin>(&mut self, run: &JobRun, mut step: F) -> F::Output {
        self.pending = Some(run.moment);
        let output = tokio::select! {
            biased;
            output = &mut step => output,
            _ = run.lost() => {
                self.held = None;
                step.await
            }
        };
        self.pending = None;
        output
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some(moment) = self.pending.map(format_time) {
            warn!(path = self.path, %moment, "job run interrupted: its future was dropped");
        }
    }
}
