//! The last failure of a task, and its cause.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backoff::{backoff, doubled, millis};

/// The number of characters of an error that a task stores.
const MAX_ERROR_CHARS: usize = 256;

/// The bounds of the delay before a task whose handler has failed is retried. A retry harms no
/// other task, so this delay is much shorter than a backoff.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The errors of [`Cause::Crash`] and [`Cause::Poison`]. A stored failure without a cause is
/// recognized as a crash by these sentences.
const CRASH: &str = "the worker was lost while or soon after the task opened";
const POISON: &str = "the worker was lost while or soon after only this task opened";

/// A failure of a task's [handler](super::Worker::start), or a crash that the task may have caused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    /// The number of consecutive attempts that have failed.
    pub attempts: u32,
    /// The znode name of the worker that made the last attempt.
    pub worker: String,
    /// The first 256 characters of the error or panic message.
    pub error: String,
    /// The expected time of the retry, in milliseconds since the Unix epoch; 0 if the task does not
    /// record it.
    #[serde(default)]
    pub until_millis: u64,
    /// The cause, if the task records it. Otherwise [`cause`](Self::cause) infers it.
    #[serde(default, rename = "cause")]
    stored_cause: Option<Cause>,
    /// The backoff after a crash in milliseconds, until the task is assigned again.
    #[serde(default)]
    pub backoff_millis: u64,
    /// The sum of the task's backoffs as poison.
    #[serde(default)]
    pub(super) poison_millis: u64,
}

/// The kind of a [`Failure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// The task's worker crashed, and the task may have caused that.
    Crash,
    /// The task's workers keep crashing, and no other task can have caused the last crash.
    Poison,
    /// The handler failed, panicked, returned too early, or missed its deadline.
    #[serde(other)]
    Handler,
}

impl Failure {
    /// Returns the kind of the failure.
    pub fn cause(&self) -> Cause {
        match (self.stored_cause, self.error.as_str()) {
            (Some(cause), _) => cause,
            (None, POISON) if self.attempts > 1 => Cause::Poison,
            (None, POISON | CRASH) => Cause::Crash,
            (None, _) => Cause::Handler,
        }
    }

    pub(super) fn of_handler(attempts: u32, worker: &str, error: &str, wall_millis: u64) -> Self {
        Failure {
            attempts,
            worker: worker.to_owned(),
            error: error.chars().take(MAX_ERROR_CHARS).collect(),
            until_millis: wall_millis.saturating_add(millis(retry_delay(attempts))),
            stored_cause: Some(Cause::Handler),
            backoff_millis: 0,
            poison_millis: 0,
        }
    }

    pub(super) fn of_crash(
        cause: Cause,
        attempts: u32,
        worker: &str,
        backoff: Duration,
        wall_millis: u64,
    ) -> Self {
        let error = if cause == Cause::Poison {
            POISON
        } else {
            CRASH
        };
        Failure {
            attempts,
            worker: worker.to_owned(),
            error: error.to_owned(),
            until_millis: wall_millis.saturating_add(millis(backoff)),
            stored_cause: Some(cause),
            backoff_millis: millis(backoff),
            poison_millis: 0,
        }
    }

    pub(super) fn is_crash(&self) -> bool {
        matches!(self.cause(), Cause::Crash | Cause::Poison)
    }

    /// Returns whether both describe one event, even if its backoff has ended since.
    pub(super) fn is_same_as(&self, other: &Failure) -> bool {
        self.attempts == other.attempts
            && self.worker == other.worker
            && self.until_millis == other.until_millis
    }

    /// Returns how long the task stays offline.
    pub(super) fn delay(&self) -> Duration {
        match self.cause() {
            // Such a failure has only the end of its backoff, which is a time on another clock.
            Cause::Poison if self.stored_cause.is_none() => backoff(self.attempts),
            Cause::Poison | Cause::Crash => Duration::from_millis(self.backoff_millis),
            Cause::Handler => retry_delay(self.attempts),
        }
    }

    /// Records that the backoff has passed, so that a later move does not repeat it.
    pub(super) fn end_backoff(&mut self) {
        self.stored_cause = Some(self.cause());
        self.backoff_millis = 0;
    }
}

/// Returns the delay after this many consecutive failures of a handler.
fn retry_delay(attempts: u32) -> Duration {
    MAX_RETRY_DELAY.min(doubled(FIRST_RETRY_DELAY, attempts))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_its_limit() {
        let delays = [0, 1, 2, 3, 10, u32::MAX].map(|attempts| retry_delay(attempts).as_millis());
        assert_eq!(delays, [100, 100, 200, 400, 30_000, 30_000]);
    }

    #[test]
    fn crash_without_a_stored_cause_is_recognized_by_its_error() {
        for (error, cause) in [
            (
                "the worker was lost while or soon after the task opened",
                Cause::Crash,
            ),
            (
                "the worker was lost while or soon after only this task opened",
                Cause::Poison,
            ),
        ] {
            let stored = json!({"attempts": 2, "worker": "w,1", "error": error, "until_millis": 7});
            assert_eq!(Failure::deserialize(stored).unwrap().cause(), cause);
        }
    }

    #[test]
    fn error_of_a_handler_is_no_crash_whatever_it_says() {
        assert!(!Failure::of_handler(2, "w,1", POISON, 0).is_crash());
    }

    #[test]
    fn cause_of_a_later_release_leaves_the_task_readable() {
        let stored = json!({"attempts": 1, "worker": "w,1", "error": "", "cause": "eclipse"});
        assert_eq!(
            Failure::deserialize(stored).unwrap().cause(),
            Cause::Handler
        );
    }
}
