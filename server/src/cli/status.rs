//! `status`: queries a running server's mode.

use std::{
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use crate::runtime::word_client::{TlsQuery, WordQuery};
use crate::{admin::srvr, config::Config};
use quorate_proto::{Zxid, dial};
use tokio::{runtime::Runtime, time::timeout};

use crate::cli::{args::Options, moment::parse_zxid, pid_file, processes, server_files};
use crate::storage::{Storage, StorageError};
use crate::zab::EnsembleId;

/// The client port on which a server's state is queried.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StatePort<'a> {
    pub(crate) bound: Option<IpAddr>,
    pub(crate) port: u16,
    /// The configuration with the certificates to use, if the server accepts only TLS clients.
    pub(crate) tls: Option<&'a Config>,
}

impl StatePort<'_> {
    /// Returns the configured client port, if any.
    pub(crate) fn of(config: &Config) -> Option<StatePort<'_>> {
        let plain = config.client_port.map(|port| StatePort {
            bound: config.client_port_address,
            port,
            tls: None,
        });
        plain.or_else(|| {
            Some(StatePort {
                bound: config.secure_client_port_address,
                port: config.secure_client_port?,
                tls: Some(config),
            })
        })
    }

    /// Sends `srvr` to the first reachable address, and returns the response.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidData`] if a certificate is rejected. The server may still be
    /// running.
    pub(crate) fn query(&self, addresses: &[SocketAddr]) -> io::Result<String> {
        match self.tls {
            None => query(addresses),
            Some(config) => query_over_tls(config, addresses),
        }
    }
}

/// Queries the server's mode, and prints it in the format of `zkServer.sh status`.
///
/// Returns true if the server is serving.
pub(crate) fn print(config: &Config, options: &Options, out: &mut dyn Write) -> io::Result<bool> {
    let mode = mode_at_port(config, out)?;
    // The mode stays on the last line, where scripts expect it. `check` reports an unreadable id.
    if let Ok(Some(id)) = ensemble_id(config) {
        writeln!(out, "Ensemble id: {id}")?;
    }
    let why = match mode {
        Ok(mode) => {
            writeln!(out, "Mode: {mode}")?;
            return Ok(true);
        }
        Err(why) => why,
    };
    use io::ErrorKind::{ConnectionRefused, InvalidData, NotFound};
    let not_on_this_port = matches!(why.kind(), ConnectionRefused | InvalidData | NotFound);
    let pid =
        pid_file::server(&server_files::pid_file(config, options)).filter(|_| not_on_this_port);
    let elsewhere = pid.and_then(|pid| Some((pid, query_process(config, pid)?)));
    let Some((pid, (at, response))) = elsewhere else {
        writeln!(out, "{why}")?;
        return Ok(false);
    };
    let mode = srvr::mode(&response).unwrap_or_default();
    writeln!(
        out,
        "Process {pid} is serving at {at}. If the configuration has changed since startup, restart to apply it.\n\
         Mode: {mode}"
    )?;
    Ok(true)
}

/// Reads the ensemble id in a member's data directory, so the server need not be running. Returns
/// `None` if the server is standalone, or has no data directory yet.
pub(crate) fn ensemble_id(config: &Config) -> Result<Option<EnsembleId>, StorageError> {
    if config.ensemble.is_none() || !config.snapshot_dir().is_dir() {
        return Ok(None);
    }
    let storage = Storage::new(config.storage_options());
    // A running server writes the id before the epoch, so this order never shows the id as stale.
    let epochs = storage.inspect_epochs(Zxid(0));
    let identity = storage.identity()?;
    let current_epoch = epochs.map_or(identity.epoch, |epochs| epochs.current);
    Ok(Some(identity.id_in(current_epoch)))
}

/// Prints the configured client port, and returns the mode of the server on it, or the reason why
/// it is unknown.
fn mode_at_port(config: &Config, out: &mut dyn Write) -> io::Result<io::Result<String>> {
    let Some(target) = StatePort::of(config) else {
        let why =
            "Unable to find either secure or unsecure client port in any configs. Terminating.";
        return Ok(Err(io::Error::new(io::ErrorKind::NotFound, why)));
    };
    let port = target.port;
    let host = target
        .bound
        .map_or_else(|| "localhost".to_owned(), |ip| ip.to_string());
    writeln!(
        out,
        "Client port found: {port}. Client address: {host}. Client SSL: {}.",
        target.tls.is_some()
    )?;
    if port == 0 {
        let why = "The port was picked at startup; see the server's log.";
        return Ok(Err(io::Error::new(io::ErrorKind::NotFound, why)));
    }
    let other = io::ErrorKind::Other;
    let (kind, why) = match target.query(&[address(target.bound, port)]) {
        Ok(response) => match srvr::mode(&response) {
            Some(mode) => {
                if let Some(warning) = srvr::field(&response, "Warning:") {
                    writeln!(out, "Warning: {warning}")?;
                }
                return Ok(Ok(mode.to_owned()));
            }
            None if srvr::is_refusal(&response) => {
                return Ok(Err(io::Error::other(explain_refusal(response.trim()))));
            }
            None if response.is_empty() => (
                other,
                format!("port {port}: connection closed without a response"),
            ),
            None => (other, response.trim().to_owned()),
        },
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let why = format!(
                "Cannot query the server using its own certificate: {error}\n\
                 Set clientPort, with clientPortAddress=127.0.0.1 to keep it local."
            );
            return Ok(Err(io::Error::new(error.kind(), why)));
        }
        Err(error) => (error.kind(), format!("port {port}: {error}")),
    };
    let what = format!("Error contacting service. It is probably not running.\n{why}");
    Ok(Err(io::Error::new(kind, what)))
}

/// Describes a server that is not serving. Its reasons, if any, follow the first line of `response`.
fn explain_refusal(response: &str) -> String {
    let mut text = format!("The server is running but not serving.\n{response}");
    if response.lines().count() == 1 {
        text += "\nIt is starting, electing a leader, or synchronizing with one. If this persists, \
                 run `quorate-server check`, which tests the other servers.";
    }
    text
}

/// Queries the ports that process `pid` listens on, for a server whose configuration has changed
/// since startup. Returns its client address and its `srvr` response.
pub(crate) fn query_process(config: &Config, pid: u32) -> Option<(SocketAddr, String)> {
    let members = config.ensemble.iter();
    let members = members.flat_map(|ensemble| ensemble.members.servers.values());
    let between_servers: Vec<u16> = members
        .flat_map(|member| &member.addresses)
        .flat_map(|address| [address.quorum_port, address.election_port])
        .collect();
    let is_state = |response: &String| srvr::mode(response).is_some();
    for bound in processes::addresses_of(pid) {
        let at = address(Some(bound.ip()), bound.port());
        if between_servers.contains(&at.port()) {
            continue;
        }
        let plain = query(&[at]).ok().filter(is_state);
        let secure = || query_over_tls(config, &[at]).ok().filter(is_state);
        if let Some(response) = plain.or_else(secure) {
            return Some((at, response));
        }
    }
    None
}

/// Returns the server's response if it is running but not serving.
pub(crate) fn refusal(config: &Config) -> Option<String> {
    refusal_in(&srvr_response(config)?)
}

/// Returns whether the server is running without a leader, possibly in read-only mode.
pub(crate) fn is_leaderless(config: &Config) -> bool {
    let lacks_leader = |response: String| {
        srvr::is_refusal(&response) || srvr::mode(&response) == Some("read-only")
    };
    config.ensemble.is_some() && srvr_response(config).is_some_and(lacks_leader)
}

/// Returns the response of the server at this client address if it is not serving.
pub(crate) fn refusal_at(address: SocketAddr) -> Option<String> {
    refusal_in(&srvr_response_at(address)?)
}

/// Returns the `srvr` response of the server at this client address.
pub(crate) fn srvr_response_at(address: SocketAddr) -> Option<String> {
    query(&[address]).ok()
}

/// Returns the version of the server at this client address, if it is serving.
pub(crate) fn version_at(address: SocketAddr) -> Option<String> {
    srvr::version(&srvr_response_at(address)?).map(str::to_owned)
}

fn refusal_in(response: &str) -> Option<String> {
    srvr::is_refusal(response).then(|| response.trim().replace('\n', "; "))
}

/// Returns the `srvr` response of the server with this configuration.
fn srvr_response(config: &Config) -> Option<String> {
    let target = StatePort::of(config).filter(|target| target.port != 0)?;
    target.query(&[address(target.bound, target.port)]).ok()
}

/// Returns the server's last applied zxid, if it is serving.
pub(crate) fn zxid(config: &Config) -> Option<Zxid> {
    parse_zxid(srvr::field(&srvr_response(config)?, "Zxid:")?).ok()
}

/// Returns the address at which a port bound to `bound` is reachable locally.
fn address(bound: Option<IpAddr>, port: u16) -> SocketAddr {
    let bound = bound.filter(|bound| !bound.is_unspecified());
    SocketAddr::new(bound.unwrap_or(Ipv4Addr::LOCALHOST.into()), port)
}

/// The timeout for connecting, and for the response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for a response for at most [`QUERY_TIMEOUT`].
async fn with_timeout(response: impl Future<Output = io::Result<String>>) -> io::Result<String> {
    timeout(QUERY_TIMEOUT, response).await.unwrap_or_else(|_| {
        let what = format!("no response within {} s", QUERY_TIMEOUT.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, what))
    })
}

/// Returns a current-thread runtime for querying servers.
pub(crate) fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Like [`query`], over TLS.
fn query_over_tls(config: &Config, addresses: &[SocketAddr]) -> io::Result<String> {
    let query = TlsQuery::new(config)?;
    runtime()?.block_on(async {
        let (socket, _) = dial::connect(addresses, QUERY_TIMEOUT).await?;
        with_timeout(query.send(socket, "srvr")).await
    })
}

/// Sends `srvr` to the first reachable address, and returns the response.
pub(crate) fn query(addresses: &[SocketAddr]) -> io::Result<String> {
    let query = WordQuery {
        half_close: true,
        ..WordQuery::new("srvr")
    };
    runtime()?.block_on(async {
        let (socket, _) = dial::connect(addresses, QUERY_TIMEOUT).await?;
        with_timeout(query.send(socket.into())).await
    })
}
