//! A candidate that campaigns in the background.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_client::Error as ClientError;
use tokio::sync::{oneshot, watch};

use super::campaign::Election;
use super::leadership::Leadership;
use crate::error::Error;
use crate::internal::runtime::background::{RetryLoop, wait_for_outcome};
use crate::internal::writes::cleanup::CleanupOnDrop;

impl Election {
    /// Spawns a background candidate that campaigns again whenever it loses leadership, including
    /// after session expiry.
    ///
    /// It runs until the returned [`Candidacy`] [resigns](Candidacy::resign) or is dropped, or the
    /// client is closed. Other errors are logged and retried.
    #[doc(alias = "spawn_candidate")]
    pub fn stand(&self) -> Candidacy {
        let (state, current) = watch::channel(CandidateState::Waiting);
        let (resign, resigned) = oneshot::channel::<Reply>();
        let election = self.clone();
        let (on_drop, cleanup) = CleanupOnDrop::new(&self.settings.client, self.path());
        self.settings.client.spawn(async move {
            let resigned = tokio::select! {
                biased;
                resigned = resigned => resigned,
                error = stand(&election, &state) => {
                    state.send_replace(CandidateState::Ended(error));
                    return;
                }
            };
            let last = state.send_replace(CandidateState::Ended(ClientError::Closed.into()));
            if let (Ok(reply), CandidateState::Leading(leadership)) = (resigned, last) {
                // Fails only if the caller has stopped waiting.
                let _: Result<(), _> = reply.send(leadership.guard.end().await);
            }
            drop(state);
            cleanup.end_after_children().await;
        });
        Candidacy {
            state: current,
            resign: Arc::new(Resignation {
                _cleanup: on_drop,
                request: Mutex::new(Some(resign)),
            }),
        }
    }
}

/// Campaigns repeatedly, and returns the first fatal error.
async fn stand(election: &Election, state: &watch::Sender<CandidateState>) -> Error {
    let mut retries = RetryLoop::new(
        &election.settings.client,
        "election candidate",
        election.path(),
    );
    loop {
        let leadership = match election.campaign_notifying(|| retries.mark_healthy()).await {
            Ok(leadership) => leadership,
            Err(error) => {
                let report = |error: &Error| {
                    state.send_replace(CandidateState::Refused(error.clone()));
                };
                match retries.back_off_reporting(error, report).await {
                    Ok(()) => continue,
                    Err(error) => return error,
                }
            }
        };
        let lost = leadership.lost();
        state.send_replace(CandidateState::Leading(leadership));
        lost.await;
        state.send_replace(CandidateState::Waiting);
    }
}

/// A handle to a background candidate, created by [`Election::stand`]. Clones share the candidate,
/// and dropping the last one withdraws it.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// # let election = quorate_recipes::Election::new(&client, "/election").data("host-7");
/// let mut candidacy = election.stand();
/// let token = candidacy.leading().await?.fencing_token();
/// assert!(candidacy.is_leader());
/// println!("leading with token {token}");
///
/// candidacy.resign().await?;
/// assert!(election.leader().await?.is_none());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "dropping it ends the candidacy"]
pub struct Candidacy {
    state: watch::Receiver<CandidateState>,
    /// Stops the task, which replies after resigning if it was the leader.
    resign: Arc<Resignation>,
}

/// Stops a candidate's task, on request or when dropped.
#[derive(Debug)]
struct Resignation {
    _cleanup: CleanupOnDrop,
    request: Mutex<Option<oneshot::Sender<Reply>>>,
}

type Reply = oneshot::Sender<Result<(), Error>>;

#[derive(Debug)]
enum CandidateState {
    Waiting,
    /// A server rejected the candidate, which is retrying.
    Refused(Error),
    Leading(Leadership),
    Ended(Error),
}

impl Candidacy {
    /// Returns whether this candidate is currently the leader.
    pub fn is_leader(&self) -> bool {
        self.leadership().is_some()
    }

    /// Returns the leadership if this candidate is currently the leader. The candidate resigns once
    /// the candidacy and all clones of the returned value are dropped.
    pub fn leadership(&self) -> Option<Leadership> {
        match &*self.state.borrow() {
            CandidateState::Leading(leadership) if !leadership.state().is_lost() => {
                Some(leadership.clone())
            }
            _ => None,
        }
    }

    /// Waits until this candidate is the leader.
    ///
    /// # Errors
    ///
    /// Returns the error that ended the candidacy, for example because the client was closed. Also
    /// fails if a server rejects the candidate at startup, for example with
    /// [`NoAuth`](quorate_client::Error::NoAuth); the candidate keeps retrying then, and this
    /// method can be called again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn leading(&mut self) -> Result<Leadership, Error> {
        let leading = |state: &CandidateState, is_new| match state {
            CandidateState::Leading(leadership) if !leadership.state().is_lost() => {
                Some(Ok(leadership.clone()))
            }
            CandidateState::Ended(error) => Some(Err(error.clone())),
            CandidateState::Refused(error) if is_new => Some(Err(error.clone())),
            _ => None,
        };
        wait_for_outcome(&mut self.state, leading).await
    }

    /// Withdraws the candidate, for all clones. If it is the leader, all clones of its
    /// [leadership](Candidacy::leadership) are lost, and this waits until the next candidate can
    /// become leader. Like [`Guard::release`](crate::Guard::release), it does not wait for a clone that remains: the znode
    /// then stays until that is dropped, for at most the
    /// [time to stop](quorate_client::ClientBuilder::guard_margin).
    ///
    /// If no server responds for two thirds of the session timeout, this returns `Ok` so that a
    /// shutdown can continue. The candidate no longer leads then, but its successor has to wait for
    /// a reconnect or the end of the session.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the candidate resigns in the
    /// background.
    pub async fn resign(mut self) -> Result<(), Error> {
        let Some(resign) = self.resign.request.lock().take() else {
            // A clone has resigned. The channel closes when that is complete.
            while self.state.changed().await.is_ok() {}
            return Ok(());
        };
        let (reply, resigned) = oneshot::channel();
        // No reply means that the candidate was not the leader.
        let _: Result<(), _> = resign.send(reply);
        match resigned.await {
            Ok(Err(error @ Error::Client(_))) => Err(error),
            _ => Ok(()),
        }
    }
}
