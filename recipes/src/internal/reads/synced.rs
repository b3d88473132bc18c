//! Reads that see every acknowledged write.

use quorate_client::{Client, Error as ClientError};

use crate::internal::runtime::backoff::session_retry;

/// Sends `read` right behind a sync with the leader, so that it sees every acknowledged write.
/// Retries both across reconnects.
pub(crate) async fn synced<T, F>(
    client: &Client,
    path: &str,
    mut read: impl FnMut() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let attempt = || {
        let (synced, found) = (client.sync(path), read());
        async {
            // A lazy `read` sends its request only when it is polled.
            let found = found.await;
            synced.await.and(found)
        }
    };
    session_retry().run(attempt).await
}
