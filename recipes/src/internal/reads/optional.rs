//! Whether a client's servers have `multiRead` and `addWatch`, which ZooKeeper before 3.6 lacks
//! (spec: recipes, section 2.12).
//!
//! Such a server closes the connection, often before the client can attribute its error to the
//! request. Until one of these requests has succeeded, a connection loss therefore suspends them
//! too, for longer each time.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Client, Error, ErrorCode};
use tokio::time::Instant;
use tracing::debug;

const FIRST_PAUSE: Duration = Duration::from_secs(30);
const PAUSE_FACTOR: u32 = 16;
const MAX_PAUSE: Duration = Duration::from_secs(86_400);

/// What a client knows about its servers. All recipes share it.
#[derive(Debug, Default, Clone, Copy)]
enum Support {
    #[default]
    Unknown,
    Confirmed,
    Suspended {
        since: Instant,
        pause: Duration,
    },
}

impl Support {
    fn is_suspended(self) -> bool {
        matches!(self, Support::Suspended { since, pause } if since.elapsed() < pause)
    }

    fn record_failure(&mut self, error: &Error) {
        let pause = match (error.code(), *self) {
            (Some(ErrorCode::UNIMPLEMENTED), _) => MAX_PAUSE,
            // Concurrent requests fail together.
            _ if self.is_suspended() => return,
            (Some(ErrorCode::CONNECTION_LOSS), Support::Unknown) => FIRST_PAUSE,
            (Some(ErrorCode::CONNECTION_LOSS), Support::Suspended { pause, .. }) => {
                MAX_PAUSE.min(pause * PAUSE_FACTOR)
            }
            _ => return,
        };
        debug!(%error, ?pause, "optional request failed; using plain reads");
        *self = Support::Suspended {
            since: Instant::now(),
            pause,
        };
    }
}

/// Sends an optional request. Returns `None` if the servers seem to lack it.
pub(crate) async fn try_optional<T, F>(
    client: &Client,
    request: impl FnOnce() -> F,
) -> Result<Option<T>, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let support = client.attachment::<Mutex<Support>>();
    if support.lock().is_suspended() {
        return Ok(None);
    }
    let result = request().await;
    let mut support = support.lock();
    match &result {
        Ok(_) => *support = Support::Confirmed,
        Err(error) => support.record_failure(error),
    }
    if support.is_suspended() {
        return Ok(None);
    }
    result.map(Some)
}

/// Like [`try_optional`], for a caller that does without the request after any error.
pub(crate) async fn if_supported<T, F>(client: &Client, request: impl FnOnce() -> F) -> Option<T>
where
    F: Future<Output = Result<T, Error>>,
{
    try_optional(client, request).await.ok().flatten()
}

/// Records that a server has accepted one of these requests from a recipe that requires it.
pub(crate) fn confirm_support(client: &Client) {
    *client.attachment::<Mutex<Support>>().lock() = Support::Confirmed;
}

/// Returns whether the client currently sends no optional requests.
pub(crate) fn is_suspended(client: &Client) -> bool {
    client.attachment::<Mutex<Support>>().lock().is_suspended()
}
