//! Resolves the addresses that the shell probes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::HostName;
use tokio::time::{Instant, timeout};

/// The timeout for the first lookup of a name. The system waits 5 s for each name server that is
/// down, and tries up to three.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout after that, so that a name that never resolves does not delay every probe.
const LATER_TIMEOUT: Duration = Duration::from_secs(1);

/// Each name with the time of its first use. Holding a name keeps its addresses known to later
/// probes and sessions.
static NAMES: Mutex<BTreeMap<String, (HostName, Instant)>> = Mutex::new(BTreeMap::new());

/// Resolves `host:port`, with the last known addresses as a fallback.
pub(crate) async fn lookup(address: &str) -> io::Result<Vec<SocketAddr>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address");
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;
    let host = host.trim_matches(['[', ']']);
    let (name, first_use) = NAMES
        .lock()
        .entry(host.to_owned())
        .or_insert_with(|| (HostName::new(host), Instant::now()))
        .clone();
    let limit = FIRST_TIMEOUT.saturating_sub(first_use.elapsed());
    let found = timeout(limit.max(LATER_TIMEOUT), name.resolve(port)).await;
    // Not `TimedOut`, which callers report as an unresponsive server.
    found.map_err(|_| io::Error::other(format!("lookup of {host} timed out")))?
}
