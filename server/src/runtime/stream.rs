//! A client or quorum connection, with or without TLS.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;

use super::direct_send::or_send_directly;
use super::tls::{Certificate, Session, Tls};

/// The TLS mode of a port.
#[derive(Debug, Clone, Default)]
pub(crate) enum Security {
    /// Plaintext only.
    #[default]
    Plain,
    /// TLS only.
    Tls(Arc<Tls>),
    /// Port unification: detected for each connection.
    Either(Arc<Tls>),
}

/// The first byte of a TLS handshake. No other protocol on these ports starts with it.
pub(crate) const HANDSHAKE: u8 = 0x16;

impl Security {
    /// Returns the TLS context, if TLS is offered.
    pub(crate) fn tls(&self) -> Option<&Arc<Tls>> {
        match self {
            Security::Plain => None,
            Security::Tls(tls) | Security::Either(tls) => Some(tls),
        }
    }

    /// Performs the TLS handshake of an accepted connection, if required. Has no timeout.
    ///
    /// # Errors
    ///
    /// Fails if the peer does not use TLS, has no certificate from a trusted CA, or disconnects.
    pub(crate) async fn accept(&self, tcp: TcpStream) -> io::Result<Stream> {
        let tls = match self {
            Security::Plain => None,
            Security::Tls(tls) => Some(tls),
            Security::Either(tls) => {
                let mut first = [0];
                tcp.peek(&mut first).await?;
                (first == [HANDSHAKE]).then_some(tls)
            }
        };
        match tls {
            // Boxed, so that plaintext connections do not carry the handshake's state.
            Some(tls) => Box::pin(Stream::secured(tcp, tls.accept()?)).await,
            None => Ok(tcp.into()),
        }
    }
}

/// A connection that two tasks may read and write concurrently.
///
/// Data sent over TLS counts as written only once the socket has accepted all of it. Until then the
/// caller must retry with the same bytes, as with a full socket.
#[derive(Debug)]
pub(crate) struct Stream {
    tcp: TcpStream,
    tls: Option<Box<Mutex<Session>>>,
}

impl From<TcpStream> for Stream {
    fn from(tcp: TcpStream) -> Self {
        Stream { tcp, tls: None }
    }
}

impl Stream {
    /// Performs the TLS handshake.
    pub(crate) async fn secured(tcp: TcpStream, session: Session) -> io::Result<Self> {
        let (session, tcp) = Box::pin(session.handshake(tcp)).await?;
        Ok(Stream {
            tcp,
            tls: Some(Box::new(session.into())),
        })
    }

    /// Returns the socket.
    pub(crate) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Returns true if the connection uses TLS.
    pub(crate) fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the peer's certificate, if it presented one.
    pub(crate) fn peer(&self) -> Option<Certificate> {
        self.tls.as_ref()?.lock().peer()
    }

    /// Waits until the connection may be ready for one of the interests. Cancel safe.
    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        let Some(tls) = &self.tls else {
            return self.tcp.ready(interest).await;
        };
        loop {
            // No other task flushes pending TLS protocol messages.
            let blocked = tls.lock().is_blocked(&self.tcp)?;
            let wanted = if blocked {
                interest | Interest::WRITABLE
            } else {
                interest
            };
            let ready = self.tcp.ready(wanted).await?;
            if !blocked || interest.is_writable() || ready != Ready::WRITABLE {
                return Ok(ready);
            }
        }
    }

    /// Polls for read readiness. Only one task may wait in this way.
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // No other task flushes pending TLS protocol messages.
        while let Some(tls) = &self.tls
            && tls.lock().is_blocked(&self.tcp)?
            && self.tcp.poll_write_ready(cx)?.is_ready()
        {}
        self.tcp.poll_read_ready(cx)
    }

    /// Waits for the next byte without consuming it. Returns `None` at the end of the stream.
    /// Cancel safe.
    pub(crate) async fn peek(&self) -> io::Result<Option<u8>> {
        let Some(tls) = &self.tls else {
            let mut first = [0];
            let seen = self.tcp.peek(&mut first).await?;
            return Ok((seen > 0).then_some(first[0]));
        };
        loop {
            let peeked = tls.lock().peek(&self.tcp);
            match peeked {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                peeked => return peeked,
            }
            self.ready(Interest::READABLE).await?;
        }
    }

    /// Reads available data. Fails with [`ErrorKind::WouldBlock`] if there is none.
    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(tls) = &self.tls {
            return tls.lock().read(&self.tcp, buffer);
        }
        read_once(&self.tcp, buffer.len(), || self.tcp.try_read(buffer))
    }

    /// Like [`Stream::try_read`], but appends to `buffer`, which must have spare capacity.
    pub(crate) fn try_read_buf(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let Some(tls) = &self.tls else {
            let room = buffer.capacity() - buffer.len();
            return read_once(&self.tcp, room, || self.tcp.try_read_buf(buffer));
        };
        /// The maximum size of a TLS record.
        const RECORD_BYTES: usize = 16 << 10;
        let filled = buffer.len();
        buffer.resize(buffer.capacity().min(filled + RECORD_BYTES), 0);
        let read = tls.lock().read(&self.tcp, &mut buffer[filled..]);
        buffer.truncate(filled + *read.as_ref().unwrap_or(&0));
        read
    }

    /// Writes as much as the socket accepts. Fails with [`ErrorKind::WouldBlock`] if it is full.
    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(tls) = &self.tls {
            return tls.lock().write(&self.tcp, bytes);
        }
        self.tcp.try_write(bytes)
    }

    /// Like [`Stream::try_write`], but makes progress while all Tokio workers are blocked.
    pub(crate) fn write_now(&self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(tls) = &self.tls {
            return tls.lock().write(&self.tcp, bytes);
        }
        or_send_directly(self.tcp.try_write(bytes), &self.tcp, bytes)
    }
}

/// Reads up to `room` bytes. A short read means that the socket is drained, so its readiness is
/// cleared, which saves a system call. Tokio's own reads do the same. TCP urgent data also causes a
/// short read, but no client or member sends any.
fn read_once(
    tcp: &TcpStream,
    room: usize,
    read: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    let mut short_read = None;
    let outcome = tcp.try_io(Interest::READABLE, || match read()? {
        n if 0 < n && n < room => {
            short_read = Some(n);
            Err(ErrorKind::WouldBlock.into())
        }
        n => Ok(n),
    });
    short_read.map_or(outcome, Ok)
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some(tls) = &self.tls {
            tls.lock().end(&self.tcp);
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.try_read(buffer.initialize_unfilled()) {
                Ok(n) => {
                    buffer.advance(n);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
            ready!(self.tcp.poll_read_ready(cx))?;
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            match self.try_write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return Poll::Ready(done),
            }
            ready!(self.tcp.poll_write_ready(cx))?;
        }
    }

    /// Does nothing, because writes are not buffered.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(tls) = &self.tls {
            // Without `close_notify`, the peer would see a broken connection.
            tls.lock().end(&self.tcp);
        }
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
