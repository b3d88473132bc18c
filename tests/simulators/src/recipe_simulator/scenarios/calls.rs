//! Calls to a recipe: where they are cancelled, and which of their errors the faults explain.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use quorate_proto::ErrorCode;
use quorate_recipes::client::{Error as ClientError, Outcome};
use quorate_recipes::{Client, Error, State};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::time::timeout;

/// The time since the start of a call or of a sequence of calls.
pub(super) struct Period<'a> {
    host: &'a Host,
    client: &'a Client,
    is_calm: bool,
}

impl<'a> Period<'a> {
    /// Starts a period for the calls of `client`.
    pub(super) fn begin(host: &'a Host, client: &'a Client) -> Self {
        Period {
            host,
            client,
            is_calm: host.is_over() && has_recovered(host, client),
        }
    }

    /// Returns whether the faults were over, and the client had recovered from them, when the
    /// period began.
    pub(super) fn is_calm(&self) -> bool {
        self.is_calm
    }

    /// Returns whether the leader may not know yet that the client is back. A response proves only
    /// that the connected server knows, and learners report periodically.
    fn may_be_unreported(&self) -> bool {
        let session = self.client.session();
        session.is_some_and(|session| self.host.time_since_delays() < session.timeout() / 2)
    }

    /// Returns whether a fault of this run may have caused `error`. Whether a timeout is correct
    /// depends on the recipe, so no fault explains one.
    pub(super) fn explains(&self, error: &Error) -> bool {
        match error {
            _ if self.is_calm() => error.is_session_over() && self.may_be_unreported(),
            Error::Lost { .. } => true,
            Error::Client(ClientError::ReadOnly { .. }) => self.host.world.read_only,
            Error::Client(error) => {
                let is_provoked = |code| lock(&self.host.world.ensemble).has_provoked(code);
                // A write whose reply was lost stays in doubt if a server rejects its retry.
                let is_in_doubt = matches!(error, ClientError::ConnectionLoss { .. })
                    && error.outcome() == Outcome::Unknown
                    && (is_provoked(ErrorCode::NO_AUTH) || is_provoked(ErrorCode::QUOTA_EXCEEDED));
                error.is_session_over()
                    || (error.is_transient() && self.client.state().is_over())
                    || error.code().is_some_and(is_provoked)
                    || is_in_doubt
            }
            _ => false,
        }
    }
}

/// Returns whether the client has had no session yet, or one that has outlived the faults.
fn has_recovered(host: &Host, client: &Client) -> bool {
    let Some(heartbeat) = client.last_heartbeat() else {
        return client.session().is_none() && !client.state().is_over();
    };
    client.state() == State::Connected && heartbeat.elapsed() < host.time_since_faults()
}

/// Like [`cancel`] for one call in four until the faults are over. Other calls run to completion.
pub(super) async fn maybe_cancel<T>(
    host: &Host,
    call: &'static str,
    future: impl IntoFuture<Output = T>,
) -> Option<T> {
    // Keeps the caller's future small.
    let future = Box::pin(future.into_future());
    if !host.is_over() && fastrand::u32(..4) == 0 {
        cancel(host, call, future).await
    } else {
        Some(host.waits_in(call, future).await)
    }
}

/// Drops `future` at a point that the seed chooses, unless it completes first.
pub(super) async fn cancel<T>(
    host: &Host,
    call: &'static str,
    future: impl IntoFuture<Output = T>,
) -> Option<T> {
    // Most calls have few await points.
    let points = [4, 12, 40][fastrand::usize(..3)];
    let stopped = stop_at(fastrand::u32(..points), Box::pin(future.into_future()));
    let longest = Duration::from_millis(fastrand::u64(..3_000));
    let output = timeout(longest, stopped).await.ok().flatten();
    if output.is_none() {
        host.note(|| format!("cancels `{call}`"));
    }
    output
}

/// Polls `future` up to a point. Even points precede a poll, when a response may have arrived that
/// the future has not seen. Odd points follow one, when a request may be in flight.
async fn stop_at<T>(point: u32, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut earlier) = (pin!(future), 0..point);
    poll_fn(|cx| {
        if earlier.next().is_none() {
            return Poll::Ready(None);
        }
        match future.as_mut().poll(cx) {
            Poll::Pending if earlier.next().is_none() => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}
