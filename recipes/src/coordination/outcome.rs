//! How masters and workers treat a failed update of a task.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::Error as ClientError;
use tracing::warn;

use crate::error::Error;

/// The delay before a rejected request is retried. No event announces a restored permission or a
/// raised quota.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The tasks whose last update failed.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeSet<String>);

impl Failures {
    /// Turns an error that affects a single task into `None`, so that other tasks continue. The
    /// caller must retry. Logs only the first of a task's consecutive failures.
    pub(super) fn isolate<T>(
        &mut self,
        task: &str,
        outcome: Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        match outcome {
            Ok(value) => {
                self.0.remove(task);
                Ok(Some(value))
            }
            Err(error) if is_fatal(&error) => Err(error),
            Err(error) => {
                if self.0.insert(task.to_owned()) {
                    warn!(task, %error, "task update failed; retrying");
                }
                Ok(None)
            }
        }
    }
}

/// Returns whether an error ends the membership or the leadership, and so affects all tasks.
pub(super) fn is_fatal(error: &Error) -> bool {
    error.is_session_over() || matches!(error, Error::Lost { .. })
}

/// Returns whether a transaction is known to have committed. After `false`, which means a conflict
/// with another client or a lost reply, the caller must read the task again.
pub(super) fn is_committed<T>(outcome: Result<T, Error>) -> Result<bool, Error> {
    match outcome {
        Ok(_) => Ok(true),
        Err(error) if is_conflict(&error) => Ok(false),
        Err(Error::Client(error)) if error.is_transient() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns whether a transaction failed because another client has changed one of its znodes.
pub(super) fn is_conflict(error: &Error) -> bool {
    let Error::Client(ClientError::Transaction { source, .. }) = error else {
        return false;
    };
    matches!(
        **source,
        ClientError::BadVersion { .. }
            | ClientError::NoNode { .. }
            | ClientError::NodeExists { .. }
    )
}

/// Returns whether a transaction failed because the znode at `path` does not exist.
pub(super) fn is_missing(error: &ClientError, path: &str) -> bool {
    let ClientError::Transaction { source, .. } = error else {
        return false;
    };
    matches!(&**source, ClientError::NoNode { path: missing, .. } if missing == path)
}
