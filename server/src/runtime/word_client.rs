//! The client for four-letter words, with which the command line and the console query servers.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::stream::Stream;
use super::tls::{ClientCertPolicy, Tls};
use crate::config::Config;

/// A four-letter word to send.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WordQuery<'a> {
    /// The word and its argument.
    pub(crate) request: &'a str,
    /// The size at which the response is truncated.
    pub(crate) max_response_bytes: u64,
    /// Whether to shut down the sending side after the request. A port that speaks another protocol
    /// then closes the connection instead of waiting for more.
    pub(crate) half_close: bool,
}

impl<'a> WordQuery<'a> {
    /// Creates a query for a response of up to 1 MiB.
    pub(crate) fn new(request: &'a str) -> Self {
        WordQuery {
            request,
            max_response_bytes: 1 << 20,
            half_close: false,
        }
    }

    /// Sends the query on a new connection, and returns the response. Has no timeout.
    pub(crate) async fn send(self, mut stream: Stream) -> io::Result<String> {
        let sent = stream.write_all(self.request.as_bytes()).await;
        // If a TLS write fails, the following read reports the peer's alert.
        if !stream.is_secured() {
            sent?;
        }
        if self.half_close {
            stream.shutdown().await?;
        }
        let mut response = Vec::new();
        let mut limited = stream.take(self.max_response_bytes);
        // With `read_to_end`, every read would zero all spare capacity of the response.
        tokio::io::copy(&mut limited, &mut response).await?;
        Ok(String::from_utf8_lossy_owned(response))
    }
}

/// Sends a four-letter word over TLS, using the server's own certificate, and returns the response.
/// Has no timeout.
///
/// # Errors
///
/// Returns [`io::ErrorKind::InvalidData`] if the TLS settings or the certificates are invalid.
pub async fn ask_with_tls(config: &Config, address: SocketAddr, word: &str) -> io::Result<String> {
    let query = TlsQuery::new(config)?;
    query.send(TcpStream::connect(address).await?, word).await
}

/// The two steps of [`ask_with_tls`], for a caller that opens the connection itself.
pub(crate) struct TlsQuery(Tls);

impl TlsQuery {
    /// Loads the certificates.
    pub(crate) fn new(config: &Config) -> io::Result<Self> {
        let unusable = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let mut settings = config.client_tls.clone();
        if settings.trust_store.is_none() {
            // Trust the server's own certificate, regardless of its issuer.
            settings.trust_store = settings.key_store.clone();
            settings.trust_store_password = settings.key_store_password.clone();
            settings.trust_store_password_file = settings.key_store_password_file.clone();
        }
        let tls = Tls::load(&settings, "ssl.", ClientCertPolicy::Clients).map_err(unusable)?;
        Ok(TlsQuery(tls))
    }

    /// Sends a four-letter word on a new connection, and returns the response.
    pub(crate) async fn send(self, tcp: TcpStream, word: &str) -> io::Result<String> {
        let session = self.0.connect(&tcp.peer_addr()?.ip().to_string())?;
        let stream = Stream::secured(tcp, session).await?;
        WordQuery::new(word).send(stream).await
    }
}
