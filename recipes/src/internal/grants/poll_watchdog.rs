//! Detects waiters whose futures are no longer polled, for example in a `select!` loop while
//! another branch runs. Such a waiter must not block its successors (spec: recipes, section 2.9).

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use tokio::sync::watch;
use tokio::time::timeout;

/// How soon after a wake-up a future must be polled.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra time after the timeout: when the whole process has stalled, every task runs late.
const GRACE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The future is waiting for a wake-up.
    Polled,
    /// The future was woken and has not been polled since.
    Woken,
    /// The future has completed or was dropped.
    Finished,
}

/// A waker that records each wake-up for the watchdog.
struct WatchdogWaker {
    /// The waker of the task that polls the future.
    task: Mutex<Waker>,
    stage: watch::Sender<Stage>,
}

impl WatchdogWaker {
    fn transition(&self, from: Stage, to: Stage) {
        self.stage.send_if_modified(|stage| {
            let changes = *stage == from;
            if changes {
                *stage = to;
            }
            changes
        });
    }
}

impl Wake for WatchdogWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.transition(Stage::Polled, Stage::Woken);
        self.task.lock().wake_by_ref();
    }
}

/// Stops the watchdog when dropped.
struct StopOnDrop(Arc<WatchdogWaker>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stage.send_replace(Stage::Finished);
    }
}

/// Runs `future`, and starts `on_stall` whenever it is not polled within [`POLL_TIMEOUT`] of a
/// wake-up. The next poll cancels `on_stall`, but may be concurrent with its last step.
pub(crate) async fn with_watchdog<T, S: Future<Output = ()> + Send + 'static>(
    client: &Client,
    on_stall: impl FnMut() -> S + Send + 'static,
    mut future: impl Future<Output = T> + Unpin,
) -> T {
    let (stage, stages) = watch::channel(Stage::Polled);
    client.spawn(run_watchdog(stages, on_stall));
    let task = Mutex::new(Waker::noop().clone());
    let watchdog = Arc::new(WatchdogWaker { task, stage });
    let waker = Waker::from(Arc::clone(&watchdog));
    let end = StopOnDrop(watchdog);
    poll_fn(|cx| {
        end.0.task.lock().clone_from(cx.waker());
        end.0.transition(Stage::Woken, Stage::Polled);
        Pin::new(&mut future).poll(&mut Context::from_waker(&waker))
    })
    .await
}

/// Calls `on_stall` each time the future stalls, until it completes or is dropped.
async fn run_watchdog<S: Future<Output = ()>>(
    mut stages: watch::Receiver<Stage>,
    mut on_stall: impl FnMut() -> S,
) {
    loop {
        let woken = stages.wait_for(|stage| *stage != Stage::Polled).await;
        if woken.map_or(Stage::Finished, |stage| *stage) == Stage::Finished {
            return;
        }
        let polled = async { drop(stages.wait_for(|stage| *stage != Stage::Woken).await) };
        let mut polled = pin!(polled);
        if timeout(POLL_TIMEOUT, &mut polled).await.is_err()
            && timeout(GRACE, &mut polled).await.is_err()
        {
            tokio::select! {
                biased;
                () = &mut polled => {}
                // Stalls are rare, so their state must not enlarge every watchdog.
                () = Box::pin(on_stall()) => polled.await,
            }
        }
    }
}
