//! Retrying operations.

use std::time::Duration;

use backoff::backoff::Backoff;
use backoff::exponential::{ExponentialBackoff, ExponentialBackoffBuilder};
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::error::Error;

/// An effectively infinite delay that does not overflow when added to others.
const FOREVER: Duration = Duration::from_secs(1 << 32);

/// A policy for retrying after transient errors: exponential backoff with jitter, up to a time
/// limit.
///
/// Requests that are issued while the client is disconnected wait for a connection anyway, so
/// retries mainly concern requests that are in flight when a connection is lost.
///
/// Set the policy [on the builder](crate::ClientBuilder::retry_policy), and choose by what is retried:
///
/// | Unit | Method |
/// |---|---|
/// | One request: the usual case | [`Client::retrying`](crate::Client::retrying) |
/// | Several requests together | [`Client::retry`](crate::Client::retry) |
/// | A write that is safe to apply twice | [`Client::retry_idempotent`](crate::Client::retry_idempotent) |
///
/// [`run`](Self::run) and [`run_idempotent`](Self::run_idempotent) are for code that must not depend on
/// the client's policy, such as a recipe.
///
/// # Examples
///
/// ```no_run
/// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use std::time::Duration;
/// use quorate_client::RetryPolicy;
///
/// let policy = RetryPolicy::default().give_up_after(Duration::from_secs(600));
/// let names = policy.run(|| client.get_children("/workers")).await?;
/// # let _ = names;
/// # Ok(())
/// # }
/// ```
#[doc(alias("ExponentialBackoffRetry", "backoff"))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryPolicy {
    first_pause: Duration,
    longest_pause: Duration,
    give_up_after: Option<Duration>,
}

/// Backs off from 50 ms to 2 s, with ±50% jitter, for up to one minute.
impl Default for RetryPolicy {
    fn default() -> Self {
        RetryPolicy {
            first_pause: Duration::from_millis(50),
            longest_pause: Duration::from_secs(2),
            give_up_after: Some(Duration::from_secs(60)),
        }
    }
}

impl RetryPolicy {
    /// Sets the delay before the first retry. Each later delay is 1.5 times the previous one.
    #[must_use]
    pub fn first_pause(mut self, pause: Duration) -> Self {
        self.first_pause = pause.min(FOREVER);
        self
    }

    /// Sets the maximum delay between retries.
    #[must_use]
    pub fn longest_pause(mut self, pause: Duration) -> Self {
        self.longest_pause = pause.min(FOREVER);
        self
    }

    /// Sets the time limit, after which the last error is returned. With `None`, retries continue
    /// until a non-retryable error occurs, such as the end of the session.
    #[must_use]
    pub fn give_up_after(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.give_up_after = limit.into();
        self
    }

    /// Runs `operation`, and retries it after a transient error if it is known to have had no
    /// effect: reads always, and writes that were not sent.
    ///
    /// # Errors
    ///
    /// The first error that cannot be retried, or the last error once the time limit is reached.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the retries, but does not cancel a request that is already queued.
    pub async fn run<T, F>(&self, operation: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.run_while(operation, Error::permits_retry).await
    }

    /// Runs an idempotent operation, and retries it after a transient error even if it may have
    /// been executed. The retry may have a different result, such as [`Error::NoNode`] for a delete
    /// that had already succeeded.
    ///
    /// # Errors
    ///
    /// The same as [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// The same as [`run`](Self::run).
    pub async fn run_idempotent<T, F>(&self, operation: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.run_while(operation, Error::is_transient).await
    }

    /// Runs `operation`, and retries it after errors for which `again` returns `true`.
    pub(crate) async fn run_while<T, F>(
        &self,
        mut operation: impl FnMut() -> F,
        mut again: impl FnMut(&Error) -> bool,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut pauses = self.pauses();
        loop {
            let error = match operation().await {
                Err(error) if again(&error) => error,
                outcome => return outcome,
            };
            let Some(pause) = pauses.next_backoff() else {
                return Err(error);
            };
            let pause = pause.mul_f64(0.5 + fastrand::f64());
            debug!(%error, ?pause, "retrying");
            sleep(pause).await;
        }
    }

    /// Returns the delays without jitter.
    fn pauses(&self) -> ExponentialBackoff<Clock> {
        ExponentialBackoffBuilder::<Clock>::new()
            .with_randomization_factor(0.0)
            .with_initial_interval(self.first_pause)
            .with_max_interval(self.longest_pause)
            .with_max_elapsed_time(self.give_up_after)
            .build()
    }
}

/// Tokio's clock, for the backoff.
#[derive(Debug, Default)]
struct Clock;

impl backoff::Clock for Clock {
    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use quorate_proto::OpCode;

    use super::*;

    fn lost(sent: bool) -> Error {
        Error::ConnectionLoss {
            operation: OpCode::SetData,
            path: "/a".into(),
            sent,
        }
    }

    fn policy() -> RetryPolicy {
        RetryPolicy::default()
            .first_pause(Duration::from_millis(1))
            .longest_pause(Duration::from_millis(1))
    }

    /// Returns the given errors one after the other, then success.
    async fn run(errors: Vec<Error>, idempotent: bool) -> (Result<(), Error>, usize) {
        let left = errors.len();
        let errors = RefCell::new(errors.into_iter());
        let operation = || ready(errors.borrow_mut().next().map_or(Ok(()), Err));
        let outcome = if idempotent {
            policy().run_idempotent(operation).await
        } else {
            policy().run(operation).await
        };
        (outcome, left - errors.borrow().len())
    }

    #[tokio::test]
    async fn retry_repeats_operations_that_had_no_effect() {
        let (outcome, used) = run(vec![lost(false), lost(false)], false).await;
        assert!(outcome.is_ok());
        assert_eq!(used, 2);
    }

    #[tokio::test]
    async fn retry_repeats_an_unknown_outcome_only_if_idempotent() {
        let (outcome, used) = run(vec![lost(true), lost(true)], false).await;
        assert!(matches!(outcome, Err(Error::ConnectionLoss { .. })));
        assert_eq!(used, 1);
        assert!(run(vec![lost(true), lost(true)], true).await.0.is_ok());
    }

    #[tokio::test]
    async fn retry_stops_at_a_permanent_error() {
        let refusal = Error::NoNode {
            path: "/a".into(),
            chroot: None,
        };
        let (outcome, used) = run(vec![refusal, lost(false)], true).await;
        assert!(matches!(outcome, Err(Error::NoNode { .. })));
        assert_eq!(used, 1);
    }

    #[tokio::test]
    async fn retry_stops_at_the_time_limit() {
        let outcome = policy()
            .give_up_after(Duration::ZERO)
            .run(|| ready(Err::<(), _>(lost(false))))
            .await;
        assert!(matches!(outcome, Err(Error::ConnectionLoss { .. })));
    }
}
