//! Queries servers with four-letter words (spec: client protocol, section 14).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::rustls::pki_types::{CertificateDer, ServerName};
use quorate_client::rustls::{self, CertificateError, ClientConfig};
use quorate_client::{ConnectString, Error, TlsOptions};
use quorate_proto::certificate::describe;
use quorate_proto::dial;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::connect::lookup::lookup;

/// The timeout for connecting to an address, and for the response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of response bytes to read. `cons` needs about 250 per connection.
const MAX_RESPONSE_BYTES: u64 = 1 << 26;

/// Sends four-letter words to servers, with or without TLS.
#[derive(Clone)]
pub(crate) struct Prober {
    tls: Option<Arc<ClientConfig>>,
}

/// The response to a four-letter word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WordResponse {
    Text(String),
    /// The server has no leader. Contains its reason, if it reported one.
    NotServing(String),
    /// The word is not in `4lw.commands.whitelist`.
    NotAllowed,
    /// The server is a secured replica, and the connection has no client certificate.
    NeedsCertificate,
}

impl WordResponse {
    pub(super) fn new(text: String) -> Self {
        if text.contains("is not in the whitelist for connections without a client certificate") {
            WordResponse::NeedsCertificate
        } else if text.contains("is not executed because it is not in the whitelist") {
            WordResponse::NotAllowed
        } else if text.contains("is not currently serving requests") {
            let reasons: Vec<&str> = text.lines().skip(1).collect();
            WordResponse::NotServing(reasons.join("; "))
        } else {
            WordResponse::Text(text)
        }
    }

    pub(super) fn from_bytes(response: &[u8]) -> Self {
        Self::new(String::from_utf8_lossy(response).into_owned())
    }

    /// Returns the response text, or `None` if the server did not execute the word.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            WordResponse::Text(text) => Some(text),
            _ => None,
        }
    }
}

impl Prober {
    pub(crate) fn with_tls(tls: Option<&TlsOptions>) -> Result<Self, Error> {
        let tls = tls.map(TlsOptions::config).transpose()?;
        Ok(Prober {
            tls: tls.map(Arc::new),
        })
    }

    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Sends a four-letter word to a server and returns the response.
    pub(crate) async fn query(&self, address: &str, word: &str) -> io::Result<WordResponse> {
        let response = self.exchange(address, word.as_bytes()).await?;
        Ok(WordResponse::from_bytes(&response))
    }

    /// Sends bytes on a new connection, and returns what the server sends until it closes it.
    pub(crate) async fn exchange(&self, address: &str, request: &[u8]) -> io::Result<Vec<u8>> {
        self.exchange_on(connect(address).await?, address, request)
            .await
    }

    /// Like [`Prober::exchange`], on a new connection to `address` that the caller has opened.
    pub(super) async fn exchange_on(
        &self,
        stream: TcpStream,
        address: &str,
        request: &[u8],
    ) -> io::Result<Vec<u8>> {
        let exchange = async {
            match &self.tls {
                None => send(stream, request).await,
                Some(tls) => send(secure(tls, address, stream).await?, request).await,
            }
        };
        let silent = || {
            let error = format!("no response within {} s", TIMEOUT.as_secs());
            io::Error::new(io::ErrorKind::TimedOut, error)
        };
        timeout(TIMEOUT, exchange).await.map_err(|_| silent())?
    }

    /// Returns the certificate of a server; `None` without TLS.
    pub(crate) async fn certificate(
        &self,
        address: &str,
    ) -> io::Result<Option<CertificateDer<'static>>> {
        let Some(tls) = &self.tls else {
            return Ok(None);
        };
        let stream = connect(address).await?;
        let exchange = async {
            let stream = secure(tls, address, stream).await?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            Ok(chain.first().cloned())
        };
        timeout(TIMEOUT, exchange).await?
    }
}

/// Connects to `host:port`, at whichever address of the name works.
pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    let found = lookup(address).await?;
    let (stream, _) = dial::connect(&found, TIMEOUT).await?;
    Ok(stream)
}

async fn secure(
    tls: &Arc<ClientConfig>,
    address: &str,
    stream: TcpStream,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::clone(tls))
        .connect(name, stream)
        .await
        .map_err(explain_tls)
}

/// Describes the rejections of a certificate for which `rustls` has no message.
pub(crate) fn explain_tls(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(cause @ CertificateError::Other(_))) => {
            io::Error::new(
                error.kind(),
                format!("the server's certificate {}", describe(cause)),
            )
        }
        _ => error,
    }
}

async fn send(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &[u8],
) -> io::Result<Vec<u8>> {
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    match stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_end(&mut response)
        .await
    {
        // Not every server sends `close_notify` before it closes the connection.
        Err(error) if response.is_empty() => Err(error),
        _ => Ok(response),
    }
}

/// Returns the addresses in a connect string, as `host:port`.
pub(crate) fn addresses(servers: &str) -> Result<Vec<String>, Error> {
    let servers: ConnectString = servers.parse()?;
    let address = |(host, port): (&str, u16)| {
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    };
    Ok(servers.servers().map(address).collect())
}
