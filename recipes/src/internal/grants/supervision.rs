//! Runs work for as long as a resource is held.

use crate::error::{Error, LostReason};

/// Runs the work that `start` returns, and cancels it when `lost` resolves. `check` fails from then
/// on.
pub(crate) async fn supervise<F: Future>(
    check: impl Fn() -> Result<(), Error>,
    lost: impl Future<Output = LostReason>,
    start: impl FnOnce() -> F,
) -> Result<F::Output, Error> {
    check()?;
    let loss = async {
        lost.await;
        check()
    };
    tokio::select! {
        biased;
        Err(error) = loss => Err(error),
        // Work that blocks its thread can outlast the guard within one poll.
        done = start() => check().map(|()| done),
    }
}
