//! Opens the sessions of a process, and closes them on SIGTERM.

use std::time::Duration;

use futures::future::try_join_all;
use quorate_recipes::Client;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::Result;
use crate::events::report;

/// The delay before a program repeats a call that has failed.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The sessions start within this time, so that a fault meets their heartbeats in different phases.
const STAGGER: Duration = Duration::from_secs(1);

/// Runs `work` in each of `count` sessions until SIGTERM, and passes it the session's number.
pub(crate) async fn run(
    servers: &str,
    count: u32,
    work: impl AsyncFn(&Client, u32) -> Result,
) -> Result {
    let work = &work;
    let session = |number| async move {
        let mut terminated = signal(SignalKind::terminate())?;
        sleep(STAGGER * number / count).await;
        let client = Client::connect(servers).await?;
        report("started", number);
        tokio::select! {
            result = work(&client, number) => result?,
            _ = terminated.recv() => {}
        }
        Result::Ok(client.close().await?)
    };
    try_join_all((0..count).map(session)).await?;
    Ok(())
}
