//! Reading an item with a watch, which saves a round trip to claim it.

use bytes::Bytes;
use futures::FutureExt;
use quorate_client::{Client, OneshotWatch, Stat};

use crate::internal::reads::watched_read::is_unbroken;

/// Runs `claim`, and tries once to read the item at `path` right behind it. Returns the item only if
/// it is unchanged as of the claim: an event precedes every later response.
pub(super) async fn read_with<T>(
    client: &Client,
    path: &str,
    claim: impl Future<Output = T>,
) -> (T, Option<(Bytes, Stat, OneshotWatch)>) {
    let connection = client.watch_state();
    let (claim, read) = tokio::join!(biased; claim, async { client.get_data_watched(path).await });
    let is_current = |(_, _, watch): &mut (_, _, OneshotWatch)| {
        watch.now_or_never().is_none() && is_unbroken(&connection)
    };
    (claim, read.ok().take_if(is_current))
}
