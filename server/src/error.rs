//! Fatal server errors.

use std::net::SocketAddr;

use quorate_proto::jute::DecodeError;
use thiserror::Error;

use crate::config::ConfigError;
use crate::runtime::tls::TlsError;
use crate::storage::StorageError;

/// The reason a server failed to start or stopped unexpectedly.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A temporary data directory could not be created.
    #[error("failed to create a temporary data directory: {0}")]
    Scratch(#[source] std::io::Error),
    /// Stored data could not be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The client port could not be bound.
    #[error(
        "failed to bind the client port {address}: {source}; {}",
        advice(source, CLIENT_PORT_ADVICE)
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// TLS is configured for clients or members, but could not be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Kerberos is configured, but its library or a keytab is unusable.
    #[error("failed to set up Kerberos: {0}")]
    Kerberos(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A thread could not be spawned.
    #[error("failed to spawn a thread: {0}")]
    Thread(#[source] std::io::Error),
    /// A critical task or thread panicked. This is a bug.
    #[error("a critical server task panicked; see the server log for the location")]
    Panicked,
    /// This server's host name in the ensemble configuration could not be resolved.
    #[error(
        "failed to resolve this server's host name {host:?}: {source}; {}",
        advice(source, "fix DNS, or its server line")
    )]
    OwnHost {
        /// The host name.
        host: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The quorum port or the election port could not be bound.
    #[error(
        "failed to bind the quorum or election port {address}: {source}; {}",
        advice(source, QUORUM_PORT_ADVICE)
    )]
    QuorumPort {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The ensemble did not elect a leader in time.
    #[error(
        "no leader elected within {time:?}; check the server logs and that a quorum is running"
    )]
    NoLeader {
        /// The timeout that elapsed.
        time: std::time::Duration,
    },
    /// The server had no leader when [`Server::serving`](crate::Server::serving) timed out.
    #[error("the server is not serving after {time:?}: {}", explain(reasons))]
    #[non_exhaustive]
    NotServing {
        /// The timeout that elapsed.
        time: std::time::Duration,
        /// What is missing, as far as the server knows.
        reasons: Vec<String>,
    },
    /// A transaction that this server wrote could not be decoded.
    #[error("failed to decode a transaction written by this server: {0}")]
    OwnRecord(#[source] DecodeError),
}

const CLIENT_PORT_ADVICE: &str = "\
    check whether another server is using it or the address does not belong to this host, or \
    choose another port with clientPort or --client-port";
const QUORUM_PORT_ADVICE: &str = "\
    check whether another server with the same myid is running or the address does not belong to \
    this host (quorumListenOnAllIPs=true binds all addresses)";
const REPLICA_PORT_ADVICE: &str = "\
    check whether another program is using it. A replica that has never run can get other ports \
    instead: write its entry in the list, or its address, as \
    host:quorumPort:electionPort;clientPort, for example localhost:2889:3889;2182";

impl ServerError {
    /// Replaces advice about settings that a `Replica` lacks. The variant stays the same.
    pub(crate) fn for_replica(self) -> Self {
        match self {
            ServerError::Listen { address, source } => {
                let source = with_advice(source, REPLICA_PORT_ADVICE);
                ServerError::Listen { address, source }
            }
            ServerError::QuorumPort { address, source } => {
                let source = with_advice(source, REPLICA_PORT_ADVICE);
                ServerError::QuorumPort { address, source }
            }
            ServerError::OwnHost { host, source } => {
                let source = with_advice(source, "fix DNS");
                ServerError::OwnHost { host, source }
            }
            ServerError::Tls(mut error) => {
                if let Some((_key, file)) = error.at.split_once('=') {
                    error.at = format!("the file {file} of `Security::tls`");
                }
                ServerError::Tls(error)
            }
            other => other,
        }
    }
}

/// An I/O error that carries its own advice, because a public variant cannot gain a field.
#[derive(Debug, Error)]
#[error("{cause}")]
struct Advised {
    cause: std::io::Error,
    advice: &'static str,
}

fn with_advice(cause: std::io::Error, advice: &'static str) -> std::io::Error {
    std::io::Error::new(cause.kind(), Advised { cause, advice })
}

fn advice(error: &std::io::Error, default: &'static str) -> &'static str {
    let advised = error.get_ref().and_then(|it| it.downcast_ref::<Advised>());
    advised.map_or(default, |it| it.advice)
}

fn explain(reasons: &[String]) -> String {
    if reasons.is_empty() {
        return "it is still electing a leader, or synchronizing with it".to_owned();
    }
    reasons.join(". Also, ")
}
