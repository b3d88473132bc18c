//! A TCP proxy that balances connections, limits their rate and counts their bytes.
//!
//! The test kit's relay runs on a shared runtime, which cannot reach into a trial's network. The
//! threads of this proxy inherit the network namespace of the thread that starts it.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

/// A client has long given up on a connection when its server is unreachable for this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The most that a limited link delivers in one piece.
const CHUNK_BYTES: usize = 4096;

/// Forwards connections to its servers in turn, whether or not they respond.
pub(crate) struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The rate per second of each connection and direction, or 0 if there is no limit.
    kilobits: AtomicU32,
    bytes_to_clients: AtomicU64,
    is_dropped: AtomicBool,
}

impl Proxy {
    pub(crate) fn start(servers: Vec<SocketAddr>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Proxy {
            address: listener.local_addr().unwrap(),
            shared: Arc::default(),
        };
        let shared = Arc::clone(&proxy.shared);
        thread::spawn(move || accept(&listener, &servers, &shared));
        proxy
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets or removes the limit, in kilobits per second.
    pub(crate) fn limit(&self, kilobits: Option<u32>) {
        self.shared.kilobits.store(kilobits.unwrap_or(0), Relaxed);
    }

    /// Returns the bytes that clients were sent since the previous call.
    pub(crate) fn take_bytes_to_clients(&self) -> u64 {
        self.shared.bytes_to_clients.swap(0, Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Relaxed);
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

fn accept(listener: &TcpListener, servers: &[SocketAddr], shared: &Arc<Shared>) {
    for (client, &server) in listener.incoming().flatten().zip(servers.iter().cycle()) {
        if shared.is_dropped.load(Relaxed) {
            return;
        }
        let shared = Arc::clone(shared);
        thread::spawn(move || forward(&client, server, &shared));
    }
}

/// Forwards one connection until either side closes it.
fn forward(client: &TcpStream, server: SocketAddr, shared: &Shared) -> io::Result<()> {
    let server = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    thread::scope(|scope| {
        scope.spawn(|| copy(client, &server, shared, None));
        copy(&server, client, shared, Some(&shared.bytes_to_clients));
    });
    Ok(())
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, shared: &Shared, counter: Option<&AtomicU64>) {
    let mut chunk = [0; CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut chunk) {
        let bytes = length as u64;
        let kilobits = shared.kilobits.load(Relaxed);
        if kilobits > 0 {
            thread::sleep(Duration::from_millis(8 * bytes) / kilobits);
        }
        if to.write_all(&chunk[..length]).is_err() {
            break;
        }
        if let Some(counter) = counter {
            counter.fetch_add(bytes, Relaxed);
        }
    }
    // This also ends the copy in the other direction.
    let _ = to.shutdown(Shutdown::Both);
}
