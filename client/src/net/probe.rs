//! Probes with four-letter words, and their use to find a read-write server while connected to a
//! read-only one (spec: client behaviour, section 8).

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::connect_string::Server;
use crate::net::transport::Security;

/// The delay before the first probe. It doubles after each probe.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The timeout for one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of response bytes to read.
const MAX_ANSWER_BYTES: u64 = 1024;

/// A server that probably accepts writes.
pub(crate) struct Found {
    pub(crate) server: Server,
    /// The delay with which to resume the search if the server turns out to be read-only.
    pub(crate) pause: Duration,
}

/// Probes the servers round-robin until one does not report that it is read-only.
pub(crate) async fn find_writer(
    mut servers: VecDeque<Server>,
    security: Security,
    mut pause: Duration,
) -> Found {
    loop {
        sleep(pause).await;
        pause = (pause * 2).min(MAX_PAUSE);
        if let Some(server) = servers.pop_front() {
            if let Ok(Ok(true)) = timeout(PROBE_TIMEOUT, may_write(&server, &security)).await {
                return Found { server, pause };
            }
            servers.push_back(server);
        }
    }
}

/// Returns whether a server may accept writes. Any response other than `ro` or `null` counts,
/// because `isro` is often not whitelisted.
async fn may_write(server: &Server, security: &Security) -> io::Result<bool> {
    let response = four_letter_word(server, security, "isro").await?;
    Ok(!matches!(response.as_str(), "" | "ro" | "null"))
}

/// Sends a four-letter word on a new connection, and returns the response.
pub(super) async fn four_letter_word(
    server: &Server,
    security: &Security,
    word: &str,
) -> io::Result<String> {
    let mut stream = security.open_any(server).await?;
    stream.write_all(word.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    stream
        .take(MAX_ANSWER_BYTES)
        .read_to_end(&mut answer)
        .await?;
    Ok(String::from_utf8_lossy_owned(answer))
}
