//! Keeps a held session open after its runtime has shut down.
//!
//! A guard can outlive the runtime's tasks: Tokio drops those first, and then waits for blocking
//! work. Closing the session at that point would grant the lock to another client while the work
//! continues. The connection is parked instead. A thread sends its pings, and the last
//! [`SessionHold`](crate::SessionHold) closes the session. A parked connection is never
//! re-established; if it fails, the session expires.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use parking_lot::Mutex;
use quorate_proto::{OpCode, xid};
use tracing::warn;

use crate::net::transport::StdStream;
use crate::net::wire::write_request;

/// How long the last hold waits for the server to close a parked connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often it checks. The socket does not block, and no runtime is left to report its readiness.
const CLOSE_POLL: Duration = Duration::from_millis(1);

/// The parked connection of a session, if it has one.
#[derive(Clone, Default)]
pub(crate) struct Parking(Arc<Mutex<Option<Parked>>>);

struct Parked {
    stream: Box<dyn StdStream>,
    /// The xid of `closeSession`.
    close_xid: i32,
}

impl Parking {
    /// Parks a connection that has no unsent output, and sends a ping on it every `interval`.
    pub(super) fn park(&self, stream: Box<dyn StdStream>, close_xid: i32, interval: Duration) {
        *self.0.lock() = Some(Parked { stream, close_xid });
        let parking = self.clone();
        let thread = thread::Builder::new().name("quorate-parked".into());
        let spawned = thread.spawn(move || {
            while parking.ping() {
                thread::sleep(interval);
            }
        });
        if let Err(error) = spawned {
            warn!(%error, "cannot send heartbeats after runtime shutdown; the session will expire");
        }
    }

    /// Sends a ping. Returns whether the connection is still parked.
    fn ping(&self) -> bool {
        let mut parked = self.0.lock();
        parked.take_if(|parked| parked.send(xid::PING, OpCode::Ping).is_err());
        parked.is_some()
    }

    /// Closes the session if its connection is parked. This blocks the caller's thread, because
    /// the process may exit right afterwards.
    pub(crate) fn close(&self) {
        let parked = self.0.lock().take();
        // If the request fails, the session expires.
        if let Some(mut parked) = parked
            && parked.send(parked.close_xid, OpCode::CloseSession).is_ok()
        {
            parked.wait_for_end();
        }
    }
}

impl Parked {
    /// Sends a request that has no body, without blocking.
    fn send(&mut self, xid: i32, operation: OpCode) -> io::Result<()> {
        self.discard_replies();
        let mut frame = Vec::new();
        write_request(&mut frame, xid, operation, |_| {});
        self.stream.write_all(&frame)?;
        self.stream.flush()
    }

    /// Waits until the server closes the connection.
    ///
    /// A reply that reaches a closed socket resets the connection. A server or proxy that notices
    /// the reset first never reads `closeSession`.
    fn wait_for_end(&mut self) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while self.discard_replies() && Instant::now() < deadline {
            thread::sleep(CLOSE_POLL);
        }
    }

    /// Discards the replies that have arrived. Returns whether the connection is still open.
    fn discard_replies(&mut self) -> bool {
        let copied = io::copy(&mut self.stream, &mut io::sink());
        copied.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl fmt::Debug for Parking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Parking")
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connection_accepts_outstanding_replies_after_the_close() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let parked = Parked {
            stream: Box::new(client),
            close_xid: 1,
        };
        let parking = Parking(Arc::new(Mutex::new(Some(parked))));
        let closing = thread::spawn(move || parking.close());

        server.read_exact(&mut [0; 12]).unwrap();
        // A closed socket would reset the connection after the first of them.
        for _ in 0..1000 {
            server.write_all(&[0; 20]).unwrap();
        }
        drop(server);
        closing.join().unwrap();
    }

    #[test]
    fn close_returns_if_the_server_never_responds() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        let parking = Parking::default();
        parking.park(Box::new(client), 1, Duration::from_millis(10));
        parking.close();
        assert!(!parking.ping());
    }
}
