//! Timeouts of recipes (spec: recipes, section 2.10).
//!
//! A timeout limits the wait for other clients. It must not reject a free resource merely because
//! it is shorter than the round trips of the first attempt, so recipes report when they start to
//! wait.

use std::future::pending;
use std::iter::successors;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, State};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::internal::runtime::background::in_any_session;

/// The time that the servers have to respond, however short the timeout is.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// How often per [`RESPONSE_TIME`] an attempt checks for responses.
const CHECKS: u32 = 10;

tokio::task_local! {
    /// That of the innermost future that is being [tracked](Progress::track).
    static PROGRESS: Progress;
}

/// What an attempt has reported about itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    is_blocked: watch::Sender<bool>,
    /// Locked during a step that is [finishing]. The mutex is fair, so no such step can start
    /// once a timeout waits for it.
    step: Arc<Mutex<()>>,
    /// That of the enclosing timeout, which is blocked whenever this attempt is.
    outer: Option<Arc<Progress>>,
}

impl Progress {
    /// Runs `attempt`, and records its reports.
    pub(crate) fn track<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        PROGRESS.scope(self.clone(), attempt)
    }

    /// Waits until the attempt has had to wait for another client.
    pub(crate) async fn until_blocked(&self) {
        // Cannot fail, since `self` is a sender.
        let _ = self.is_blocked.subscribe().wait_for(|it| *it).await;
    }
}

/// Reports that the current future is about to wait for another client.
pub(in crate::internal) fn blocked() {
    // Fails if the future has no timeout.
    let _ = PROGRESS.try_with(|innermost| {
        for progress in successors(Some(innermost), |it| it.outer.as_deref()) {
            progress.is_blocked.send_replace(true);
        }
    });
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
        blocked();
        pending().await
    };
    within(client, path, time, once).await
}

/// Runs `acquire` with a timeout of `within`. Past the timeout, it continues only until it is
/// [blocked] and not [finishing], or the servers fail to respond.
pub(crate) async fn within<T>(
    client: &Client,
    path: &str,
    within: Duration,
    acquire: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let progress = Progress {
        outer: PROGRESS.try_with(|outer| Arc::new(outer.clone())).ok(),
        ..Progress::default()
    };
    let mut acquire = pin!(progress.track(Box::pin(acquire)));
    if !within.is_zero()
        && let Ok(outcome) = timeout(within, &mut acquire).await
    {
        return outcome;
    }
    tokio::select! {
        biased;
        outcome = acquire => return outcome,
        () = expired(client, within, &progress) => {}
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
    let overdue = async {
        let _ = timeout(limit.saturating_sub(within), progress.until_blocked()).await;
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
