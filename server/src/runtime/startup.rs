//! Runs the steps of a server's startup that use files.

use tokio::task::spawn_blocking;

use crate::error::ServerError;

/// Starts a step on the blocking pool. It continues if the future is dropped.
pub(crate) fn run_blocking<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, ServerError> + Send + 'static,
) -> impl Future<Output = Result<T, ServerError>> {
    let task = spawn_blocking(step);
    async {
        let done = task.await;
        done.map_err(|panic| ServerError::Thread(panic.into()))?
    }
}
