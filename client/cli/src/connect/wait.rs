//! Waits for a connection, and diagnoses the servers if that takes long.

use std::collections::HashSet;
use std::fmt::{self, Write as _};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, ClientBuilder, Error, TlsOptions};
use quorate_proto::dial;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::connect::lookup::lookup;
use crate::connect::probe::{self, Prober, WordResponse};
use crate::output::console::note;
use crate::output::result::Failure;

/// The shell prints a diagnosis after this long without a connection.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(2);
/// The timeout for each step of probing an address.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);

/// The result of probing a server address.
#[derive(Debug)]
enum ProbeResult {
    /// The connection was refused.
    Refused,
    /// The name does not resolve, or the network is unreachable.
    Unreachable(io::Error),
    /// The lookup of the name has not finished.
    SlowLookup,
    /// The connection attempt timed out.
    TimedOut,
    /// The port accepts connections, but does not respond.
    Stalled,
    /// The port closes connections before it has received anything.
    Closed,
    /// The server has no leader. Contains its reason, if it reported one.
    NoLeader(String),
    /// The port does not speak the client protocol.
    WrongProtocol,
    /// The server is serving other clients.
    Serving,
}

impl ProbeResult {
    /// Returns whether this state persists until an operator intervenes.
    fn needs_operator(&self) -> bool {
        matches!(
            self,
            ProbeResult::Refused | ProbeResult::Unreachable(_) | ProbeResult::WrongProtocol
        )
    }

    fn advice(&self) -> &'static str {
        match self {
            ProbeResult::Refused => {
                "Is a server running? `quorate-server cluster start` starts three on this \
                 machine; --server HOST:PORT selects others"
            }
            ProbeResult::Unreachable(_) => {
                "Is the host name correct? --server HOST:PORT selects another"
            }
            ProbeResult::SlowLookup => {
                "A name server may be slow or down; check this host's DNS settings"
            }
            ProbeResult::TimedOut => {
                "A firewall may be dropping the connection, or the host may be down"
            }
            ProbeResult::Stalled => {
                "The server may be overloaded or suspended; check its process and its log"
            }
            ProbeResult::Closed => {
                "The server may have too many connections from this host (`maxClientCnxns`) or in \
                 total (`maxCnxns`); check its log, and that this is its `clientPort`"
            }
            ProbeResult::NoLeader(_) => {
                "A majority of the servers must be running and able to reach each other; \
                 `quorate-cli doctor` shows which are not"
            }
            ProbeResult::WrongProtocol => {
                "Connect to `clientPort`, usually 2181; 2888 and 3888 are the quorum and election \
                 ports"
            }
            ProbeResult::Serving => {
                "The server's log may show why it rejects this client; `quorate-cli doctor` runs \
                 more checks"
            }
        }
    }
}

impl fmt::Display for ProbeResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProbeResult::Refused => f.write_str("nothing is listening (connection refused)"),
            ProbeResult::Unreachable(error) => write!(f, "{error}"),
            ProbeResult::SlowLookup => f.write_str("the name lookup has not finished"),
            ProbeResult::TimedOut => f.write_str("no response"),
            ProbeResult::Stalled => f.write_str("accepts connections, but does not respond"),
            ProbeResult::Closed => f.write_str("accepts connections, but closes them immediately"),
            ProbeResult::NoLeader(reason) if reason.is_empty() => {
                f.write_str("running, but has no leader: there is no quorum")
            }
            ProbeResult::NoLeader(reason) => write!(f, "running, but has no leader: {reason}"),
            ProbeResult::WrongProtocol => {
                f.write_str("the port does not speak the client protocol")
            }
            ProbeResult::Serving => f.write_str("serving other clients, but not this one"),
        }
    }
}

/// Probes an address.
async fn probe_address(prober: &Prober, address: &str) -> ProbeResult {
    let found = match timeout(PROBE_TIMEOUT, lookup(address)).await {
        Err(_) => return ProbeResult::SlowLookup,
        Ok(Err(error)) => return ProbeResult::Unreachable(error),
        Ok(Ok(found)) => found,
    };
    let connected = dial::connect(&found, PROBE_TIMEOUT).await;
    let (stream, reached) = match connected.map_err(io::Error::from) {
        Ok(connected) => connected,
        Err(error) => {
            return match error.kind() {
                io::ErrorKind::TimedOut => ProbeResult::TimedOut,
                io::ErrorKind::ConnectionRefused => ProbeResult::Refused,
                io::ErrorKind::ConnectionReset => ProbeResult::Closed,
                _ => ProbeResult::Unreachable(error),
            };
        }
    };
    let query = async {
        let response = prober.exchange_on(stream, address, b"srvr").await;
        response.map(|response| WordResponse::from_bytes(&response))
    };
    match timeout(PROBE_TIMEOUT, query).await {
        Ok(Ok(WordResponse::NotServing(reason))) => ProbeResult::NoLeader(reason),
        Ok(Ok(WordResponse::NotAllowed)) => ProbeResult::Serving,
        Ok(Ok(WordResponse::Text(text))) if !text.is_empty() => ProbeResult::Serving,
        Err(_) if prober.has_tls() || !closes_without_response(reached).await => {
            ProbeResult::Stalled
        }
        _ if closes_without_request(reached).await => ProbeResult::Closed,
        _ => ProbeResult::WrongProtocol,
    }
}

/// Distinguishes a server at its connection limit from another protocol's port, which waits for a
/// request or sends a greeting.
async fn closes_without_request(address: SocketAddr) -> bool {
    let greeting = async { TcpStream::connect(address).await?.read_u8().await };
    matches!(timeout(PROBE_TIMEOUT, greeting).await, Ok(Err(_)))
}

/// Distinguishes a stalled server from another protocol's port, which is only waiting for a longer
/// request, and so closes the connection at the end of the input.
async fn closes_without_response(address: SocketAddr) -> bool {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let response = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"srvr").await?;
        stream.shutdown().await?;
        let mut start = [0; 4];
        stream.read_exact(&mut start).await.map(|_| start)
    };
    // An HTTP server may report the incomplete request before it closes the connection.
    let ended = timeout(TIMEOUT, response).await;
    ended.is_ok_and(|start| start.ok().is_none_or(|start| start == *b"HTTP"))
}

/// Why no server is available, as far as this host can determine.
struct Diagnosis {
    /// Each address with the result of probing it.
    found: Vec<(String, ProbeResult)>,
}

impl Diagnosis {
    async fn find(servers: &str, tls: Option<&TlsOptions>) -> Result<Self, Error> {
        let prober = Prober::with_tls(tls)?;
        let probes = probe::addresses(servers)?.into_iter().map(async |address| {
            let found = probe_address(&prober, &address).await;
            (address, found)
        });
        let found = join_all(probes).await;
        Ok(Diagnosis { found })
    }

    /// Returns whether a server is running at any of the addresses.
    fn has_server(&self) -> bool {
        let runs =
            |found: &ProbeResult| matches!(found, ProbeResult::NoLeader(_) | ProbeResult::Serving);
        self.found.iter().any(|(_, found)| runs(found))
    }

    /// Returns whether no server can become available until an operator intervenes.
    fn needs_operator(&self) -> bool {
        self.found.iter().all(|(_, found)| found.needs_operator())
    }
}

/// One line per server, followed by the remedies.
impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut advice: Vec<&str> = Vec::new();
        let runs = self.has_server();
        let mut reasons = HashSet::new();
        for (address, found) in &self.found {
            match found {
                ProbeResult::NoLeader(reason) if !reason.is_empty() && !reasons.insert(reason) => {
                    writeln!(
                        f,
                        "  {address}: running, but has no leader, for the same reason"
                    )?;
                }
                _ => writeln!(f, "  {address}: {found}")?,
            }
            let is_irrelevant = runs && matches!(found, ProbeResult::Refused);
            if !is_irrelevant && !advice.contains(&found.advice()) {
                advice.push(found.advice());
            }
        }
        f.write_str(&advice.join(".\n"))?;
        f.write_char('.')
    }
}

/// Adds the option that remedies a TLS error. The client library, which has only the text of such
/// an error, does not know the options.
fn with_tls_option(error: &str) -> String {
    const HINTS: [(&str, &str); 5] = [
        ("speaks TLS on this port", "--tls-ca FILE enables TLS"),
        ("does not speak TLS", "omit --tls-ca for a plaintext port"),
        ("to the CA file", "--tls-ca names that file"),
        ("valid client certificate", "--tls-cert FILE presents one"),
        (
            "no unencrypted private key",
            "--tls-key names the key's file",
        ),
    ];
    match HINTS.iter().find(|(sign, _)| error.contains(sign)) {
        Some((_, hint)) => format!("{error} ({hint})"),
        None => error.replace("turn off `verify_host_name`", "add --tls-any-host"),
    }
}

/// The connection settings.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The connect string.
    pub(crate) servers: String,
    pub(crate) session_timeout: Duration,
    /// How long to wait for the first connection.
    pub(crate) connect_timeout: Duration,
    pub(crate) tls: Option<TlsOptions>,
    pub(crate) uses_kerberos: bool,
    /// Whether commands wait for servers that are not running yet.
    pub(crate) waits: bool,
    /// Whether `--waitforconnection` exempts connecting from the time limit of a command.
    pub(crate) connects_first: bool,
    /// A likely cause if the login fails.
    pub(crate) login_hint: Option<String>,
    /// The maximum size of a request.
    pub(crate) max_frame: usize,
    /// The client's other settings.
    pub(crate) client: ClientBuilder,
}

impl Settings {
    /// Returns whether the shell may send requests above the servers' default limit.
    pub(crate) fn has_raised_limit(&self) -> bool {
        self.max_frame > quorate_proto::frame::DEFAULT_MAX_FRAME
    }

    /// Lowers the time to wait for the first connection to `limit`.
    pub(crate) fn limit_connect_time(&mut self, limit: Duration) {
        self.connect_timeout = self.connect_timeout.min(limit);
        self.client = self.client.clone().connect_timeout(self.connect_timeout);
    }

    /// Connects with the settings of `builder`; see [`wait_connected`](Self::wait_connected).
    pub(crate) async fn connect(
        &self,
        builder: ClientBuilder,
        servers: &str,
    ) -> Result<Client, Failure> {
        self.wait_connected(servers, builder.connect(servers)).await
    }

    /// Waits for a connection to one of `servers`, and prints a diagnosis if that takes long. For
    /// an interactive user, fails early if the servers need intervention.
    pub(crate) async fn wait_connected<T>(
        &self,
        servers: &str,
        connected: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        let has_explained = AtomicBool::new(false);
        let explained = async {
            let started = Instant::now();
            sleep(DIAGNOSE_AFTER.min(self.connect_timeout / 2)).await;
            let why = Diagnosis::find(servers, self.tls.as_ref()).await?;
            if why.needs_operator() && !self.waits {
                return Err(Failure::Unreachable(format!(
                    "cannot connect to {servers}:\n{why}"
                )));
            }
            let left = self.connect_timeout.saturating_sub(started.elapsed());
            note(format_args!(
                "cannot connect to {servers} yet, retrying for another {:.0} s:\n{why}",
                left.as_secs_f64()
            ));
            has_explained.store(true, Relaxed);
            std::future::pending().await
        };
        let connected = tokio::select! {
            biased;
            connected = connected => connected,
            failure = explained => return failure,
        };
        if let (Err(Error::SaslFailed { .. } | Error::AuthFailed), Some(hint)) =
            (&connected, &self.login_hint)
        {
            note(format_args!("note: {hint}"));
        }
        match connected {
            // The client gives up before the timeout if a retry cannot help.
            Err(Error::Connect { within, source, .. }) if within < self.connect_timeout => {
                let cause = with_tls_option(&source.to_string());
                Err(Failure::Unreachable(format!(
                    "cannot connect to {servers}: {cause}"
                )))
            }
            Err(error @ Error::TlsFile { .. }) => {
                Err(Failure::Unreachable(with_tls_option(&error.to_string())))
            }
            // Repeat the diagnosis: users read the last lines, and the error covers only one
            // attempt.
            Err(error @ Error::Connect { .. }) if has_explained.load(Relaxed) => {
                let why = Diagnosis::find(servers, self.tls.as_ref()).await?;
                Err(Failure::Unreachable(format!("{error}\n{why}")))
            }
            connected => Ok(connected?),
        }
    }

    /// Waits for a probe of the servers, and prints a diagnosis meanwhile if none seems to be
    /// running.
    pub(crate) async fn with_diagnosis<T>(&self, probing: impl Future<Output = T>) -> T {
        let explained = async {
            sleep(DIAGNOSE_AFTER).await;
            let why = Diagnosis::find(&self.servers, self.tls.as_ref()).await;
            if let Some(why) = why.ok().filter(|why| !why.has_server()) {
                note(format_args!(
                    "no response from {} yet:\n{why}",
                    self.servers
                ));
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            response = probing => response,
            never = explained => never,
        }
    }
}
