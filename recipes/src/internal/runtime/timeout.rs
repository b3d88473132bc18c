//! Timeouts of recipes (spec: recipes, section 2.10).
//!
//! A timeout limits the wait for other clients. It must not reject a free resource merely because
//! it is shorter than the round trips of the first attempt, so recipes report when they start to
//! wait. Nor must it reject a resource that has just become free, so a waiter in a queue gets
//! [overtime] to find out whether it is first.

use std::convert::Infallible;
use std::future::pending;
use std::iter::successors;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use quorate_client::{Client, State};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::error::Error;
use crate::internal::runtime::background::in_any_session;

/// The time that the servers have to respond, however short the timeout is.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// How often per [`RESPONSE_TIME`] an attempt checks for responses.
const CHECKS: u32 = 10;
/// The longest overtime. Callers are promised one second, which includes the delays of scheduling.
const MAX_OVERTIME: Duration = Duration::from_millis(900);

tokio::task_local! {
    /// That of the innermost future that is being [tracked](Progress::track).
    static PROGRESS: Progress;
}

/// What an attempt and its timeout know about each other.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    reports: watch::Sender<Reports>,
    /// Turns `true` when the time is up, and closes when the timeout returns.
    is_due: Option<watch::Receiver<bool>>,
    /// Locked during a step that is [finishing]. The mutex is fair, so no such step can start
    /// once a timeout waits for it.
    step: Arc<Mutex<()>>,
    /// That of the enclosing timeout, which receives the same reports.
    outer: Option<Arc<Progress>>,
}

/// What an attempt has reported about itself.
#[derive(Debug, Default)]
struct Reports {
    /// Whether it has ever waited for another client.
    was_blocked: bool,
    /// The number of its current [waits for other clients](blocked).
    waits: usize,
    /// The number of its current acquisitions that get [overtime].
    acquisitions: usize,
}

impl Reports {
    fn needs_overtime(&self) -> bool {
        self.was_blocked && self.acquisitions > 0 && self.waits == 0
    }
}

impl Progress {
    /// Returns that of the current future; `None` if it has no timeout.
    fn current() -> Option<Progress> {
        PROGRESS.try_with(Progress::clone).ok()
    }

    /// Runs `attempt`, and records its reports.
    pub(crate) fn track<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        PROGRESS.scope(self.clone(), attempt)
    }

    /// Waits until the attempt has had to wait for another client.
    pub(crate) async fn until_blocked(&self) {
        self.until(|reports| reports.was_blocked).await;
    }

    async fn until(&self, condition: fn(&Reports) -> bool) {
        // Cannot fail, since `self` is a sender.
        let _ = self.reports.subscribe().wait_for(condition).await;
    }

    /// Yields this progress and that of each enclosing timeout.
    fn outwards(&self) -> impl Iterator<Item = &Progress> {
        successors(Some(self), |it| it.outer.as_deref())
    }

    fn report(&self, change: impl Fn(&mut Reports)) {
        for progress in self.outwards() {
            progress.reports.send_modify(&change);
        }
    }
}

/// Keeps a counter of the current future's [`Reports`] raised until it is dropped.
pub(crate) struct Activity {
    progress: Progress,
    counter: fn(&mut Reports) -> &mut usize,
}

impl Activity {
    fn begin(counter: fn(&mut Reports) -> &mut usize) -> Option<Self> {
        let progress = Progress::current()?;
        progress.report(|reports| *counter(reports) += 1);
        Some(Activity { progress, counter })
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.progress
            .report(|reports| *(self.counter)(reports) -= 1);
    }
}

/// Reports that the current future has to wait for another client, until the result is dropped.
#[must_use]
pub(in crate::internal) fn blocked() -> Option<Activity> {
    let wait = Activity::begin(|reports| &mut reports.waits)?;
    wait.progress.report(|reports| reports.was_blocked = true);
    Some(wait)
}

/// Lets the current future run past its timeout while it waits only for the servers, for at most
/// [`MAX_OVERTIME`] and until the result is dropped.
#[must_use]
pub(crate) fn overtime() -> Option<Activity> {
    Activity::begin(|reports| &mut reports.acquisitions)
}

/// The timeouts that enclosed a future at one moment.
#[derive(Debug, Default)]
pub(crate) struct Timeouts(Vec<watch::Receiver<bool>>);

impl Timeouts {
    /// Returns those of the current future.
    pub(crate) fn current() -> Self {
        let innermost = Progress::current();
        let all = innermost.iter().flat_map(Progress::outwards);
        Timeouts(all.filter_map(|it| it.is_due.clone()).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits until one of them elapses. One that has already returned does not count.
    pub(crate) async fn elapsed(&self) -> Overdue {
        if self.is_empty() {
            return pending().await;
        }
        let waits = select_all(self.0.iter().cloned().map(Overdue::wait).map(Box::pin));
        waits.await.0
    }
}

/// A timeout of the current future that has elapsed.
pub(crate) struct Overdue(watch::Receiver<bool>);

impl Overdue {
    async fn wait(mut is_due: watch::Receiver<bool>) -> Self {
        let _ = is_due.wait_for(|is_due| *is_due).await;
        let has_returned = is_due.has_changed().is_err();
        if has_returned {
            return pending().await;
        }
        Overdue(is_due)
    }

    /// Ends the overtime, so that the timeout cancels the current future. This returns only if the
    /// timeout has merely borrowed the future, whose owner then polls it again.
    pub(crate) async fn give_up(mut self) {
        let _blocked = blocked();
        while self.0.changed().await.is_ok() {}
    }
}

/// Runs `is_hopeless` when the current future's overtime begins, and ends the overtime if that returns
/// `true`. This is for a waiter that needs more than the first place in its queue. It has been
/// blocked for its whole time, so a slightly stale read suffices.
pub(crate) async fn give_up_if(is_hopeless: impl Future<Output = bool>) -> Infallible {
    let overdue = Timeouts::current().elapsed().await;
    if let Some(progress) = Progress::current() {
        progress.until(Reports::needs_overtime).await;
    }
    if is_hopeless.await {
        overdue.give_up().await;
    }
    pending().await
}

/// Defers the current future's timeout until the result is dropped, as long as the servers respond.
/// This is for a step that waits only for the servers, and is costly to abandon.
pub(crate) fn finishing() -> Option<OwnedMutexGuard<()>> {
    let step = PROGRESS.try_with(|progress| Arc::clone(&progress.step));
    step.ok()?.try_lock_owned().ok()
}

/// Like [`within`], but a timeout of zero runs `try_acquire`, which decides for itself how long to
/// wait. Unlike an abandoned `acquire`, it can be repeated without starving other clients.
pub(crate) async fn within_or_try<T, F>(
    client: &Client,
    path: &str,
    time: Duration,
    acquire: impl Future<Output = Result<T, Error>>,
    try_acquire: impl FnMut() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Option<T>, Error>>,
{
    if !time.is_zero() {
        return within(client, path, time, acquire).await;
    }
    let once = async {
        let attempt = Box::pin(in_any_session(client, try_acquire));
        if let Some(acquired) = Progress::default().track(attempt).await? {
            return Ok(acquired);
        }
        let _blocked = blocked();
        pending().await
    };
    within(client, path, time, once).await
}

/// Runs `acquire` with a timeout of `within`. Past the timeout, it continues only until it is
/// [blocked] and neither in [overtime] nor [finishing], or the servers fail to respond.
pub(crate) async fn within<T>(
    client: &Client,
    path: &str,
    within: Duration,
    acquire: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let is_due = watch::Sender::new(false);
    let progress = Progress {
        is_due: Some(is_due.subscribe()),
        outer: Progress::current().map(Arc::new),
        ..Progress::default()
    };
    let mut acquire = pin!(progress.track(Box::pin(acquire)));
    if !within.is_zero()
        && let Ok(outcome) = timeout(within, &mut acquire).await
    {
        return outcome;
    }
    is_due.send_replace(true);
    // The attempt comes first, so that it can stop waiting before its reports are judged.
    tokio::select! {
        biased;
        outcome = acquire => return outcome,
        () = Box::pin(expired(client, within, &progress)) => {}
    }
    Err(Error::TimedOut {
        path: path.to_owned(),
        within,
        connected: client.state().is_connected(),
    })
}

/// Waits until an attempt that has already run for its timeout of `within` must be abandoned.
async fn expired(client: &Client, within: Duration, progress: &Progress) {
    // Zero cannot be meant as a limit on round trips.
    let session = client.session().filter(|_| within.is_zero());
    let limit = session.map_or(RESPONSE_TIME, |it| it.timeout().max(RESPONSE_TIME));
    let end_of_overtime = Instant::now() + MAX_OVERTIME;
    let overdue = async {
        let _ = timeout(limit.saturating_sub(within), progress.until_blocked()).await;
        let _ = timeout_at(end_of_overtime, overtime_ended(client, progress)).await;
        drop(progress.step.lock().await);
    };
    let mut state = client.watch_state();
    tokio::select! {
        biased;
        true = async { state.wait_for(|state| *state == State::Disconnected).await.is_ok() } => {}
        () = overdue => {}
        () = unresponsive(client) => {}
    }
}

/// Waits until the attempt needs no [overtime], or has no connection on which to use it.
async fn overtime_ended(client: &Client, progress: &Progress) {
    let mut state = client.watch_state();
    tokio::select! {
        biased;
        () = progress.until(|reports| !reports.needs_overtime()) => {}
        _ = state.wait_for(|state| *state != State::Connected) => {}
    }
}

/// Waits until the client has received no response for [`RESPONSE_TIME`].
async fn unresponsive(client: &Client) {
    let mut misses = 0;
    while misses < CHECKS {
        let before = client.last_heartbeat();
        sleep(RESPONSE_TIME / CHECKS).await;
        let has_responded = client.last_heartbeat() != before;
        misses = if has_responded { 0 } else { misses + 1 };
    }
}
