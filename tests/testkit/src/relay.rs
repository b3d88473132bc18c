//! A fault-injecting TCP proxy that can break connections, and stall, drop and count frames.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};

use bytes::BytesMut;
use quorate_proto::{Extensions, OpCode, frame, xid};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::soon;
#[cfg(feature = "tls")]
use crate::tls::{Authority, Certificate, acceptor};

/// Relays have their own runtime, so that they work in blocking tests.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// The maximum frame length. A larger length prefix indicates other data, such as a four-letter
/// word.
const MAX_FRAME: usize = 1 << 28;
/// The size of one socket read.
const READ_BYTES: usize = 64 << 10;

/// The offset of the path in a request frame.
const PATH_AT: usize = 16;

/// Forwards connections to a server, and gives clients a stable address across server restarts.
/// Dropping it closes all connections.
///
/// ```no_run
/// use quorate_testkit::ours::Quorate;
/// use quorate_testkit::process::{ServerProcess, Settings};
/// use quorate_testkit::relay::Relay;
///
/// let mut server = ServerProcess::start(Quorate::from_env(), Settings::default());
/// let relay = Relay::to(server.address());
/// println!("clients connect to {}", relay.address());
/// relay.cut();
/// server.kill();
/// server.restart();
/// relay.lead_to(server.address());
/// ```
#[derive(Debug)]
pub struct Relay {
    /// The connect string for clients.
    address: String,
    shared: Arc<Shared>,
    acceptor: AbortHandle,
}

struct Shared {
    line: watch::Sender<Line>,
    traffic: watch::Sender<Traffic>,
    #[cfg(feature = "tls")]
    tls: Option<tokio_rustls::TlsAcceptor>,
}

/// The state that applies to all connections.
#[derive(Clone)]
struct Line {
    server: SocketAddr,
    mode: Mode,
    /// Connections close when this changes.
    cuts: u64,
    /// New connections break after a random number of bytes from this range.
    lifetime: Option<Range<usize>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Open,
    /// Connections stay open, but nothing is forwarded.
    Frozen,
    /// New connections are closed immediately.
    Cut,
}

/// A one-time fault that drops a frame and closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Drops the next request of this type.
    LoseRequest(OpCode),
    /// Drops the reply to the next successful request of this type.
    LoseReply(OpCode),
}

/// Traffic counters and pending faults.
#[derive(Default, Debug)]
pub struct Traffic {
    faults: Vec<Fault>,
    connections: usize,
    notifications: usize,
    response_bytes: usize,
    requests: HashMap<i32, usize>,
    answers: HashMap<i32, usize>,
}

impl Traffic {
    /// Returns whether all injected faults have fired.
    pub fn is_through_with_faults(&self) -> bool {
        self.faults.is_empty()
    }

    /// Returns the number of connections forwarded to the server. Each reconnect adds one.
    pub fn connections(&self) -> usize {
        self.connections
    }

    /// Returns the number of watch events forwarded.
    pub fn notifications(&self) -> usize {
        self.notifications
    }

    /// Returns the number of requests forwarded, except those that can be heartbeats.
    pub fn total_requests(&self) -> usize {
        let counted = self.requests.iter().filter(|(op, _)| !is_heartbeat(**op));
        counted.map(|(_, count)| count).sum()
    }

    /// Returns the size of the replies to [those requests](Self::total_requests) and of all events.
    pub fn response_bytes(&self) -> usize {
        self.response_bytes
    }

    /// Returns the number of requests of this type forwarded.
    pub fn requests(&self, op: OpCode) -> usize {
        self.requests.get(&op.number()).copied().unwrap_or_default()
    }

    /// Returns the number of replies to requests of this type.
    pub fn answers(&self, op: OpCode) -> usize {
        self.answers.get(&op.number()).copied().unwrap_or_default()
    }
}

impl Relay {
    /// Starts a relay to a server, which may be followed by a chroot as in a connect string.
    pub fn to(server: impl Display) -> Self {
        Self::start("127.0.0.1", &server.to_string(), |line| Shared {
            line,
            traffic: watch::Sender::default(),
            #[cfg(feature = "tls")]
            tls: None,
        })
    }

    /// Starts a relay that terminates TLS and forwards plaintext to the server. With a CA, it
    /// requires client certificates signed by that CA.
    #[cfg(feature = "tls")]
    pub fn with_tls(
        server: impl Display,
        certificate: &Certificate,
        clients: Option<&Authority>,
    ) -> Self {
        Self::start("localhost", &server.to_string(), |line| Shared {
            line,
            traffic: watch::Sender::default(),
            tls: Some(acceptor(certificate, clients)),
        })
    }

    fn start(host: &str, server: &str, shared: impl FnOnce(watch::Sender<Line>) -> Shared) -> Self {
        let (server, chroot) = server.split_at(server.find('/').unwrap_or(server.len()));
        let shared = Arc::new(shared(watch::Sender::new(Line {
            server: server.parse().unwrap(),
            mode: Mode::Open,
            cuts: 0,
            lifetime: None,
        })));
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        Relay {
            address: format!("{host}:{port}{chroot}"),
            acceptor: RUNTIME
                .spawn(accept(listener, Arc::clone(&shared)))
                .abort_handle(),
            shared,
        }
    }

    /// Returns the connect string for clients. With TLS, the host is `localhost`, to match the
    /// certificate.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Closes all connections and rejects new ones.
    pub fn cut(&self) {
        self.shared.line.send_modify(|line| {
            line.mode = Mode::Cut;
            line.cuts += 1;
        });
    }

    /// Closes all connections but accepts new ones.
    pub fn interrupt(&self) {
        self.cut();
        self.heal();
    }

    /// Stalls all traffic in both directions.
    pub fn freeze(&self) {
        self.set(|line| line.mode = Mode::Frozen);
    }

    /// Resumes forwarding.
    pub fn heal(&self) {
        self.set(|line| line.mode = Mode::Open);
    }

    /// Resumes forwarding, and sends new connections to `server`.
    pub fn lead_to(&self, server: SocketAddr) {
        self.set(|line| line.server = server);
        self.heal();
    }

    /// Breaks each new connection after a random number of bytes from `lifetime`, possibly in the
    /// middle of a frame. `None` disables this.
    pub fn break_after(&self, lifetime: Option<Range<usize>>) {
        self.set(|line| line.lifetime = lifetime);
    }

    fn set(&self, change: impl FnOnce(&mut Line)) {
        self.shared.line.send_modify(change);
    }

    /// Injects a fault.
    pub fn inject(&self, fault: Fault) {
        let traffic = &self.shared.traffic;
        traffic.send_modify(|traffic| traffic.faults.push(fault));
    }

    /// Cancels all pending faults, and returns whether there were any.
    pub fn withdraw_faults(&self) -> bool {
        self.shared.traffic.send_if_modified(|traffic| {
            let left = !traffic.faults.is_empty();
            traffic.faults.clear();
            left
        })
    }

    /// Returns the traffic so far.
    pub fn traffic(&self) -> watch::Ref<'_, Traffic> {
        self.shared.traffic.borrow()
    }

    /// Waits until the traffic satisfies `expected`.
    pub async fn until(&self, expected: impl FnMut(&Traffic) -> bool) {
        let mut traffic = self.shared.traffic.subscribe();
        soon("traffic", traffic.wait_for(expected)).await.unwrap();
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.acceptor.abort();
        self.cut();
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.traffic.borrow().fmt(f)
    }
}

async fn accept(listener: std::net::TcpListener, shared: Arc<Shared>) {
    let listener = TcpListener::from_std(listener).unwrap();
    loop {
        let Ok((client, _)) = listener.accept().await else {
            continue;
        };
        let shared = Arc::clone(&shared);
        let mut line = shared.line.subscribe();
        let now = line.borrow_and_update().clone();
        if now.mode == Mode::Cut {
            continue;
        }
        tokio::spawn(async move {
            tokio::select! {
                _ = async { line.wait_for(|line| line.cuts != now.cuts).await.is_ok() } => {}
                _ = pass(client, &shared, &now) => {}
            }
        });
    }
}

/// Forwards one connection until both sides have closed it, or it breaks.
async fn pass(client: TcpStream, shared: &Shared, line: &Line) -> io::Result<()> {
    client.set_nodelay(true)?;
    let connection = Connection {
        shared,
        left: AtomicUsize::new(line.lifetime.clone().map_or(usize::MAX, fastrand::usize)),
        pending: Mutex::default(),
        watched: Mutex::default(),
    };
    #[cfg(feature = "tls")]
    if let Some(tls) = &shared.tls {
        // Some tests expect the handshake to fail.
        let client = tls.accept(client).await?;
        return connection.join(client, line.server).await;
    }
    connection.join(client, line.server).await
}

struct Connection<'a> {
    shared: &'a Shared,
    /// The number of bytes left before the connection breaks.
    left: AtomicUsize,
    /// In-flight requests, by xid.
    pending: Mutex<HashMap<i32, i32>>,
    /// The paths on which the client has set a one-shot watch.
    watched: Mutex<HashSet<Vec<u8>>>,
}

impl Connection<'_> {
    async fn join(
        &self,
        client: impl AsyncRead + AsyncWrite,
        server: SocketAddr,
    ) -> io::Result<()> {
        let server = TcpStream::connect(server).await?;
        server.set_nodelay(true)?;
        let traffic = &self.shared.traffic;
        traffic.send_modify(|traffic| traffic.connections += 1);
        let (from_client, to_client) = tokio::io::split(client);
        let (from_server, to_server) = tokio::io::split(server);
        let requests = self.copy(from_client, to_server, |frame| self.loses_request(frame));
        let replies = self.copy(from_server, to_client, |frame| self.loses_reply(frame));
        tokio::try_join!(requests, replies).map(drop)
    }

    /// Forwards frames in one direction. The first frame is the handshake, and is never dropped.
    async fn copy(
        &self,
        from: impl AsyncRead,
        to: impl AsyncWrite,
        loses: impl Fn(&[u8]) -> bool,
    ) -> io::Result<()> {
        let (mut from, mut to) = (std::pin::pin!(from), std::pin::pin!(to));
        let (mut input, mut first) = (BytesMut::new(), true);
        while let Some(frame) = next_frame(&mut from, &mut input).await? {
            self.opening().await;
            let carried = frame.len().min(self.left.load(Ordering::Relaxed));
            let left = self.left.fetch_sub(carried, Ordering::Relaxed) - carried;
            let lost = !first && loses(&frame);
            if !lost {
                to.write_all(&frame[..carried]).await?;
                to.flush().await?;
            }
            if lost || left == 0 {
                return Err(ErrorKind::ConnectionAborted.into());
            }
            first = false;
        }
        self.opening().await;
        to.shutdown().await
    }

    /// Waits while the line is frozen.
    async fn opening(&self) {
        let mut line = self.shared.line.subscribe();
        let _ = line.wait_for(|line| line.mode == Mode::Open).await;
    }

    fn loses_request(&self, frame: &[u8]) -> bool {
        let (Some(xid), Some(op)) = (number(frame, 4), number(frame, 8)) else {
            return false;
        };
        // Ignore the extension probe that starts every connection.
        let asks_for_extensions = frame.get(PATH_AT..).is_some_and(|path| {
            path.starts_with(Extensions::PATH.as_bytes()) && op == OpCode::GetData.number()
        });
        if asks_for_extensions {
            return false;
        }
        let lost = |fault| matches!(fault, Fault::LoseRequest(lost) if lost.number() == op);
        if self.shared.takes(lost) {
            return true;
        }
        if self.is_watch_check(op, frame) {
            return false;
        }
        self.pending.lock().unwrap().insert(xid, op);
        let traffic = &self.shared.traffic;
        traffic.send_modify(|traffic| *traffic.requests.entry(op).or_default() += 1);
        false
    }

    /// Records watches, and returns whether the request may be a periodic check of one. Those depend
    /// on time, and are not counted.
    fn is_watch_check(&self, op: i32, frame: &[u8]) -> bool {
        let reads = [OpCode::Exists, OpCode::GetData, OpCode::GetChildren2];
        let mut watched = self.watched.lock().unwrap();
        match frame.get(PATH_AT..) {
            Some([path @ .., 0]) => op == OpCode::Exists.number() && watched.contains(path),
            Some([path @ .., 1]) if reads.iter().any(|read| read.number() == op) => {
                watched.insert(path.to_vec());
                false
            }
            _ => false,
        }
    }

    fn loses_reply(&self, frame: &[u8]) -> bool {
        let (Some(xid), Some(err)) = (number(frame, 4), number(frame, 16)) else {
            return false;
        };
        let op = self.pending.lock().unwrap().remove(&xid);
        self.shared.traffic.send_modify(|traffic| {
            traffic.notifications += usize::from(xid == xid::NOTIFICATION);
            if xid == xid::NOTIFICATION || op.is_some_and(|op| !is_heartbeat(op)) {
                traffic.response_bytes += frame.len();
            }
            if let Some(op) = op {
                *traffic.answers.entry(op).or_default() += 1;
            }
        });
        let lost = |fault| matches!(fault, Fault::LoseReply(lost) if Some(lost.number()) == op);
        err == 0 && self.shared.takes(lost)
    }
}

impl Shared {
    /// Removes the first fault for which `applies` is true.
    fn takes(&self, applies: impl Fn(Fault) -> bool) -> bool {
        self.traffic.send_if_modified(|traffic| {
            let position = traffic.faults.iter().position(|fault| applies(*fault));
            position
                .map(|position| traffic.faults.remove(position))
                .is_some()
        })
    }
}

/// Returns the next frame with its length prefix, or any unframed data. Returns nothing at the end
/// of the stream.
async fn next_frame(
    from: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
) -> io::Result<Option<BytesMut>> {
    loop {
        // The response to a four-letter word is unframed, and some clients read it with a single
        // call.
        input.reserve(READ_BYTES);
        match frame::split(input, MAX_FRAME).map(|body| body.map(<[u8]>::len)) {
            Ok(Some(length)) => return Ok(Some(input.split_to(frame::LENGTH_SIZE + length))),
            Ok(None) if from.read_buf(input).await? > 0 => {}
            _ => return Ok(Some(input.split()).filter(|rest| !rest.is_empty())),
        }
    }
}

/// Returns whether clients also send requests of this type on a timer.
fn is_heartbeat(op: i32) -> bool {
    op == OpCode::Ping.number() || op == OpCode::Sync.number()
}

fn number(frame: &[u8], at: usize) -> Option<i32> {
    let bytes = frame.get(at..at + 4)?;
    Some(i32::from_be_bytes(bytes.try_into().ok()?))
}
