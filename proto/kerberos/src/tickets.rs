//! Fetches tickets ahead of their use, and renews them in the background.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::error::{Cause, Error};
use crate::initiate::{Credentials, Initiation, Target, Ticket};
use crate::pool::Pool;

/// The threads that wait for the KDC.
static FETCHES: Pool = Pool::new();

/// The minimum time between two fetches for one target.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The maximum backoff after a failed fetch.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The tickets of one initiator. Each is renewed after half of its lifetime, and remains in use
/// until its replacement has arrived.
pub struct Tickets {
    credentials: Arc<Credentials>,
    kept: Mutex<HashMap<Target, Kept>>,
    runtime: Handle,
}

/// The ticket for one target, and the task that renews it.
struct Kept {
    state: watch::Receiver<State>,
    renew: Arc<Notify>,
    task: AbortHandle,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Default)]
struct State {
    ticket: Option<Arc<Ticket>>,
    /// The error of the last fetch, if it failed.
    error: Option<Error>,
}

impl State {
    /// Returns a valid ticket or the reason why there is none; `None` if a fetch must be awaited.
    fn outcome(&self) -> Option<Result<Arc<Ticket>, Error>> {
        let ticket = self.ticket.clone();
        let valid = ticket.filter(|ticket| ticket.remaining().is_some());
        valid.map(Ok).or_else(|| self.error.clone().map(Err))
    }
}

impl Tickets {
    /// Creates an empty set.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn new(credentials: Credentials) -> Self {
        Tickets {
            credentials: Arc::new(credentials),
            kept: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    /// Returns the source of the tickets.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Keeps a valid ticket for each of these targets from now on, and for no others.
    pub fn keep(&self, targets: impl IntoIterator<Item = Target>) {
        let targets: HashSet<Target> = targets.into_iter().collect();
        let mut kept = self.kept.lock();
        kept.retain(|target, _| targets.contains(target));
        for target in targets {
            kept.entry(target).or_insert_with_key(|target| {
                let (sender, state) = watch::channel(State::default());
                let renew = Arc::default();
                let credentials = Arc::clone(&self.credentials);
                let task = keep_valid(credentials, target.clone(), sender, Arc::clone(&renew));
                let task = self.runtime.spawn(task).abort_handle();
                Kept { state, renew, task }
            });
        }
    }

    /// Replaces a ticket early, because the acceptor has rejected it.
    pub fn renew(&self, target: &Target) {
        if let Some(kept) = self.kept.lock().get(target) {
            kept.renew.notify_waiters();
        }
    }

    /// Begins a login, and returns its first token. Waits for the KDC, for at most `time_limit`,
    /// only if there is neither a valid ticket nor a known reason why there is none.
    ///
    /// # Errors
    ///
    /// Fails if there is no valid ticket.
    pub async fn log_in(
        &self,
        target: &Target,
        time_limit: Duration,
    ) -> Result<(Initiation, Vec<u8>), Error> {
        let Ok(ticket) = timeout(time_limit, self.ticket(target)).await else {
            let what = format!("no ticket for {target} within {time_limit:?}");
            return Err(Error::new(Cause::KdcUnreachable, what));
        };
        Initiation::begin(ticket?).await
    }

    async fn ticket(&self, target: &Target) -> Result<Arc<Ticket>, Error> {
        let state = self.kept.lock().get(target).map(|kept| kept.state.clone());
        if let Some(mut state) = state {
            loop {
                let outcome = state.borrow_and_update().outcome();
                if !matches!(outcome, Some(Ok(_))) {
                    self.renew(target);
                }
                if let Some(outcome) = outcome {
                    return outcome;
                }
                if state.changed().await.is_err() {
                    break;
                }
            }
        }
        fetch(&self.credentials, target).await
    }
}

impl fmt::Debug for Tickets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tickets").field(&self.credentials).finish()
    }
}

async fn fetch(credentials: &Arc<Credentials>, target: &Target) -> Result<Arc<Ticket>, Error> {
    let own = Arc::clone(credentials);
    let service = target.clone();
    let fetched = FETCHES.run(move || Ticket::fetch(&own, &service)).await;
    fetched.map(Arc::new).map_err(|error| {
        error.during(format_args!(
            "cannot obtain a ticket for {target} as {credentials}"
        ))
    })
}

/// Fetches a ticket for `target` whenever one is due or requested, until the task is aborted.
async fn keep_valid(
    credentials: Arc<Credentials>,
    target: Target,
    state: watch::Sender<State>,
    renew: Arc<Notify>,
) {
    let mut backoff = MIN_PAUSE;
    let mut failing = None;
    loop {
        let fetched = fetch(&credentials, &target).await;
        // Subscribe before publishing: this result satisfies all earlier requests, but no later.
        let requested = renew.notified();
        let due = match fetched {
            Ok(ticket) => {
                if failing.take().is_some() {
                    info!(%target, "obtained a Kerberos ticket again");
                }
                backoff = MIN_PAUSE;
                let due = ticket.remaining().unwrap_or_default() / 2;
                state.send_replace(State {
                    ticket: Some(ticket),
                    error: None,
                });
                due
            }
            Err(error) => {
                if failing.replace(error.cause) != Some(error.cause) {
                    warn!("{error}");
                }
                state.send_modify(|state| state.error = Some(error));
                backoff = (backoff * 2).min(MAX_BACKOFF);
                backoff
            }
        };
        sleep(MIN_PAUSE).await;
        let _ = timeout(due.saturating_sub(MIN_PAUSE), requested).await;
    }
}
