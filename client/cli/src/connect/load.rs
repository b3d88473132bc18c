//! The report of the four-letter word `load`, which only Quorate servers have.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::connect::probe::{Prober, WordResponse};

/// The sources of a server's load.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Load {
    pub(crate) connections: Vec<Traffic>,
    pub(crate) short_connections: Vec<HostTraffic>,
    pub(crate) hot_paths: Vec<HotPath>,
    pub(crate) slow_requests: Vec<SlowRequest>,
}

/// The totals of a connection.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Traffic {
    pub(crate) client: String,
    pub(crate) session: String,
    pub(crate) identities: Vec<String>,
    pub(crate) requests: u64,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) last_operation: String,
}

/// The totals of a host's connections that closed within a second.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct HostTraffic {
    pub(crate) host: IpAddr,
    pub(crate) requests: u64,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
}

/// The estimated rates on a path.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct HotPath {
    pub(crate) path: String,
    pub(crate) reads_per_second: f64,
    pub(crate) writes_per_second: f64,
    pub(crate) bytes_per_second: f64,
}

/// A request that took long.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct SlowRequest {
    /// When it completed, in milliseconds since the Unix epoch.
    pub(crate) time: i64,
    pub(crate) millis: u64,
    pub(crate) operation: String,
    pub(crate) path: Option<String>,
    pub(crate) client: String,
    pub(crate) session: String,
}

/// Why a server sent no report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoLoad {
    /// The server does not know the word. It logs a warning whenever it receives it.
    Unsupported,
    /// The word is not in `4lw.commands.whitelist`.
    NotAllowed,
    /// The server is a secured replica, and the connection has no client certificate.
    NeedsCertificate,
    /// The server is unreachable or has no leader.
    Unavailable,
}

/// Returns whether the server has replaced the end of a path, which the caller may not list.
pub(crate) fn is_abridged(path: &str) -> bool {
    path.ends_with("/...")
}

impl Load {
    /// Returns whether any of its paths is abridged.
    pub(crate) fn has_abridged_path(&self) -> bool {
        let slow = self.slow_requests.iter().flat_map(|request| &request.path);
        let hot = self.hot_paths.iter().map(|hot| &hot.path);
        hot.chain(slow).any(|path| is_abridged(path))
    }

    /// Queries a server.
    pub(crate) async fn query(prober: &Prober, address: &str) -> Result<Load, NoLoad> {
        let response = prober.exchange(address, b"load").await;
        let response = response.map_err(|_| NoLoad::Unavailable)?;
        serde_json::from_slice(&response).map_err(|_| match WordResponse::from_bytes(&response) {
            _ if response.is_empty() => NoLoad::Unsupported,
            WordResponse::NotAllowed => NoLoad::NotAllowed,
            WordResponse::NeedsCertificate => NoLoad::NeedsCertificate,
            _ => NoLoad::Unavailable,
        })
    }
}
