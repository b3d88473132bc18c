//! Reading an item with a watch, which saves a round trip to claim it and another to complete it.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use quorate_client::{Client, OneshotWatch, Stat, State};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::internal::reads::watched_read::is_unbroken;

/// How long the absence of an event is relied on. A stalled process may not have read its events.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The evidence that an item is as it was read.
#[derive(Debug)]
pub(super) struct Unchanged {
    watch: OneshotWatch,
    connection: watch::Receiver<State>,
    since: Instant,
}

impl Unchanged {
    /// Tries once to read the item at `path`.
    pub(super) async fn read(client: &Client, path: &str) -> Option<(Bytes, Stat, Self)> {
        let (connection, since) = (client.watch_state(), Instant::now());
        let (data, stat, watch) = client.get_data_watched(path).await.ok()?;
        Some((
            data,
            stat,
            Unchanged {
                watch,
                connection,
                since,
            },
        ))
    }

    /// Returns the evidence if it still holds. An event precedes every later response, so it covers
    /// the time up to the client's latest response.
    pub(super) fn verify(mut self) -> Option<Self> {
        let is_quiet = (&mut self.watch).now_or_never().is_none();
        (is_quiet && is_unbroken(&self.connection)).then_some(self)
    }

    /// Returns whether the evidence can be relied on without a new response.
    pub(super) fn is_recent(&self) -> bool {
        self.since.elapsed() < MAX_AGE
    }
}
