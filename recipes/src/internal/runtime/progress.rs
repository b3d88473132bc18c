//! What a future reports to the timeouts that enclose it.
//!
//! The reports travel through a task-local, because `Requests::timeout` accepts any future and so
//! cannot pass it an argument. They have no effect on a future without a timeout.

use std::iter::successors;
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard, watch};

tokio::task_local! {
    /// The progress of the innermost future that is being [tracked](Progress::track).
    static PROGRESS: Progress;
}

/// What an attempt has reported about itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    has_blocked: watch::Sender<bool>,
    /// Locked during a step that is [finishing]. The mutex is fair, so no such step can start
    /// once a timeout waits for it.
    step: Arc<Mutex<()>>,
    /// The progress of the enclosing attempt, which is blocked whenever this one is.
    outer: Option<Arc<Progress>>,
}

impl Progress {
    /// Creates the progress of an attempt whose waits also count for the enclosing timeouts. The
    /// default progress hides the waits from them.
    pub(super) fn nested() -> Self {
        Progress {
            outer: PROGRESS.try_with(|outer| Arc::new(outer.clone())).ok(),
            ..Progress::default()
        }
    }

    /// Runs `attempt`, and records its reports.
    pub(crate) fn track<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        PROGRESS.scope(self.clone(), attempt)
    }

    /// Returns whether the attempt has ever had to wait for another client.
    pub(super) fn has_blocked(&self) -> bool {
        *self.has_blocked.borrow()
    }

    /// Waits until the attempt has had to wait for another client.
    pub(crate) async fn until_blocked(&self) {
        // Cannot fail, since `self` is a sender.
        let _ = self.has_blocked.subscribe().wait_for(|it| *it).await;
    }

    /// Waits until the attempt is not [finishing] a step.
    pub(super) async fn until_step_finished(&self) {
        drop(self.step.lock().await);
    }
}

/// Returns whether a timeout encloses the current future.
pub(crate) fn has_timeout() -> bool {
    PROGRESS.try_with(|_| ()).is_ok()
}

/// Reports that the current future has to wait for another client.
pub(crate) fn report_blocked() {
    let _ = PROGRESS.try_with(|innermost| {
        for progress in successors(Some(innermost), |it| it.outer.as_deref()) {
            progress.has_blocked.send_replace(true);
        }
    });
}

/// Defers the current future's timeout until the result is dropped, as long as the servers respond.
/// This is for a step that waits only for the servers, and is costly to abandon.
pub(crate) fn finishing() -> Option<OwnedMutexGuard<()>> {
    let step = PROGRESS.try_with(|progress| Arc::clone(&progress.step));
    step.ok()?.try_lock_owned().ok()
}
