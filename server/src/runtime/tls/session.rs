//! Non-blocking TLS on one connection.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::sync::Arc;

use rustls::{AlertDescription, Connection};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::{Certificate, certificate, verifier};
use crate::runtime::direct_send::or_send_directly;

/// One end of a TLS connection. Methods fail with [`ErrorKind::WouldBlock`] instead of waiting for
/// the socket.
#[derive(Debug)]
pub(crate) struct Session {
    connection: Connection,
    /// Plaintext bytes that are encrypted but not completely sent. The caller will write them
    /// again.
    unsent: usize,
    /// Present if the handshake may read a CRL. It then runs on the blocking pool, with a permit.
    crl_readers: Option<Arc<Semaphore>>,
}

impl Session {
    pub(super) fn new(connection: Connection, crl_readers: Option<Arc<Semaphore>>) -> Self {
        Session {
            connection,
            unsent: 0,
            crl_readers,
        }
    }

    /// Performs the handshake.
    pub(crate) async fn handshake(mut self, mut tcp: TcpStream) -> io::Result<(Self, TcpStream)> {
        let crl_readers = self.crl_readers.take();
        loop {
            let step;
            if let Some(readers) = &crl_readers {
                let permit = Arc::clone(readers).acquire_owned().await;
                let advance = move || {
                    let _permit = permit;
                    (self.advance_handshake(&tcp), self, tcp)
                };
                (step, self, tcp) = spawn_blocking(advance).await?;
            } else {
                step = self.advance_handshake(&tcp);
            }
            match step? {
                Some(interest) => tcp.ready(interest).await?,
                None => return Ok((self, tcp)),
            };
        }
    }

    /// Continues the handshake. Returns the readiness to wait for, or `None` when it is complete.
    fn advance_handshake(&mut self, tcp: &TcpStream) -> io::Result<Option<Interest>> {
        while self.connection.is_handshaking() || self.connection.wants_write() {
            let step = if self.connection.wants_write() {
                self.flush(tcp)
            } else {
                match self.receive(tcp) {
                    Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
                    received => received.map(drop),
                }
            };
            match step {
                Ok(()) => {}
                // Wait only for the blocked direction: the peer may keep sending without reading.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Ok(Some(if self.connection.wants_write() {
                        Interest::WRITABLE
                    } else {
                        Interest::READABLE
                    }));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns the peer's certificate, if it presented one.
    pub(crate) fn peer(&self) -> Option<Certificate> {
        certificate::read(self.connection.peer_certificates()?.first()?)
    }

    /// Flushes pending TLS data, such as an alert. Returns true if the socket is full.
    pub(crate) fn is_blocked(&mut self, tcp: &TcpStream) -> io::Result<bool> {
        match self.flush(tcp) {
            Ok(()) => Ok(false),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Sends `close_notify`, if the socket accepts it.
    pub(crate) fn end(&mut self, tcp: &TcpStream) {
        self.connection.send_close_notify();
        // The connection is closing anyway.
        let _ = self.flush(tcp);
    }

    pub(crate) fn read(&mut self, tcp: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        self.decrypted(tcp, |mut reader| reader.read(buffer))
    }

    /// Returns the next byte without consuming it, or `None` at the end of the stream.
    pub(crate) fn peek(&mut self, tcp: &TcpStream) -> io::Result<Option<u8>> {
        self.decrypted(tcp, |mut reader| Ok(reader.fill_buf()?.first().copied()))
    }

    /// Reads plaintext, receiving more from the socket if needed.
    fn decrypted<T: Default>(
        &mut self,
        tcp: &TcpStream,
        mut read: impl FnMut(rustls::Reader<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match read(self.connection.reader()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The framing layer detects a truncated stream.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(T::default()),
                read => return read,
            }
            self.receive(tcp)?;
        }
    }

    pub(crate) fn write(&mut self, tcp: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent == 0 {
            self.flush(tcp)?;
            self.unsent = self.connection.writer().write(bytes)?;
        }
        self.flush(tcp)?;
        let sent = self.unsent.min(bytes.len());
        self.unsent -= sent;
        Ok(sent)
    }

    /// Reads from the socket and sends any TLS protocol responses. Returns 0 at the end of the
    /// stream.
    fn receive(&mut self, tcp: &TcpStream) -> io::Result<usize> {
        // Flush first, or pending output would cause repeated wake-ups. Ignore a write error: the
        // peer may have sent an alert with the reason.
        let _ = self.flush(tcp);
        let received = self.connection.read_tls(&mut Socket(tcp))?;
        let processed = self.connection.process_new_packets();
        let _ = self.flush(tcp);
        match processed {
            Ok(_) => Ok(received),
            Err(error) => Err(io::Error::new(ErrorKind::InvalidData, explain(&error))),
        }
    }

    fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut Socket(tcp))?;
        }
        Ok(())
    }
}

/// Describes a TLS error. The text is stable, because callers use it to deduplicate log messages.
fn explain(error: &rustls::Error) -> String {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    let reason = match error {
        InvalidCertificate(error) => {
            return format!("the peer's certificate {}", verifier::describe(error));
        }
        InvalidMessage(rustls::InvalidMessage::InvalidContentType) => "the peer does not use TLS",
        AlertReceived(AlertDescription::CertificateExpired) => {
            "the peer reports that this server's certificate has expired or is not valid yet"
        }
        AlertReceived(AlertDescription::UnknownCA) => {
            "the peer does not trust the CA of this server's certificate"
        }
        AlertReceived(AlertDescription::UnsupportedCertificate) => {
            "the peer reports that this server's certificate is for another purpose: it needs \
             the extended key usages serverAuth and clientAuth"
        }
        AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRevoked
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied,
        ) => "the peer rejected this server's certificate; see its log",
        other => return other.to_string(),
    };
    reason.to_owned()
}

/// A non-blocking socket.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        or_send_directly(self.0.try_write(bytes), self.0, bytes)
    }

    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        let first = slices.iter().find(|slice| !slice.is_empty());
        let first: &[u8] = first.map_or(&[], |slice| slice);
        or_send_directly(self.0.try_write_vectored(slices), self.0, first)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
