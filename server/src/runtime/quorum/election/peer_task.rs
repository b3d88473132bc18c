//! The task that maintains the election connection to one other server.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::initial_message::Refusal;
use super::{Port, VoteOutbox};
use crate::config::HostPort;
use crate::runtime::quorum::security::{PreparedLogin, is_permanent};
use crate::runtime::quorum::{sasl, tcp};
use crate::runtime::stream::Stream;
use crate::zab::election::Notification;
use crate::zab::{Input, ServerId};

/// The maximum frame size.
const MAX_FRAME_BYTES: usize = 512 << 10;
/// The start of the alert that a TLS server sends to a plaintext peer. As a frame length it would
/// exceed the limit.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];
/// The size of one socket read.
const READ_BYTES: usize = 4 << 10;
/// The initial reconnect backoff. It doubles with each failure until a connection lasts.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The maximum reconnect backoff.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long to wait for a requested connection before repeating the request.
const CALL_BACK_TIMEOUT: Duration = Duration::from_millis(500);
/// A connection that ends sooner than this was closed deliberately, by the other server or by a
/// proxy that cannot reach it, so the task backs off before reconnecting.
pub(super) const MIN_CONNECTION_LIFE: Duration = Duration::from_secs(1);
/// How long a connection to a server of another ensemble stays open, so that it gets this member's
/// vote too.
const FOREIGN_CONNECTION_LIFE: Duration = Duration::from_millis(200);

/// An event from the accept loop.
#[derive(Debug)]
pub(super) enum PeerEvent {
    /// The server has connected; this connection replaces the current one.
    Accepted(Stream),
    /// The server requests a connection, at one of these addresses if none is configured.
    CallBack(Vec<HostPort>),
}

/// The state of the task. See the [module](self).
pub(super) struct PeerTask {
    port: Arc<Port>,
    sid: ServerId,
    outbox: Arc<VoteOutbox>,
    events: mpsc::Receiver<PeerEvent>,
    /// The addresses that the server announced.
    hint: Vec<HostPort>,
    /// The earliest time for the next attempt, unless the server requests one.
    not_before: Instant,
    /// When to reconnect.
    retry_at: Instant,
    pause: Duration,
    /// The last reported reachability.
    reachable: Option<bool>,
    /// The transient errors that have been logged since the last connection.
    logged_errors: BTreeSet<String>,
}

impl PeerTask {
    pub(super) fn new(
        port: Arc<Port>,
        sid: ServerId,
        outbox: Arc<VoteOutbox>,
        events: mpsc::Receiver<PeerEvent>,
    ) -> Self {
        PeerTask {
            port,
            sid,
            outbox,
            events,
            hint: Vec::new(),
            not_before: Instant::now(),
            retry_at: Instant::now(),
            pause: MIN_RETRY_PAUSE,
            reachable: None,
            logged_errors: BTreeSet::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut connection = None;
        loop {
            connection = match connection {
                Some(stream) => self.talk(stream).await,
                None if self.retires() => return,
                None => self.wait().await,
            };
        }
    }

    /// Removes a disconnected server that is in no configuration. Returns true if the task must
    /// exit.
    fn retires(&self) -> bool {
        let mut peers = self.port.peers.lock();
        let over = !self.is_member() && self.events.is_empty() && self.reachable.is_some();
        if over {
            peers.remove(&self.sid);
            self.port.security.note_handshake(self.sid, false);
            self.port.security.forget_obstacle(self.sid);
        }
        over
    }

    fn is_member(&self) -> bool {
        self.port.addresses.read().contains_key(&self.sid)
    }

    /// Waits until a connection is needed, and returns it if one was established.
    async fn wait(&mut self) -> Option<Stream> {
        let outbox = &self.outbox;
        let not_before = self.not_before;
        let retry_at = self.retry_at;
        // Even without a vote to send: Zab's timeouts depend on which members are reachable.
        let retries = self.is_member() || !outbox.is_empty();
        let wanted = async {
            tokio::select! {
                () = outbox.filled.notified() => sleep_until(not_before).await,
                () = sleep_until(retry_at), if retries => {}
            }
        };
        tokio::select! {
            Some(event) = self.events.recv() => match event {
                PeerEvent::Accepted(stream) => return Some(stream),
                PeerEvent::CallBack(hint) => self.hint = hint,
            },
            () = wanted => {}
        }
        self.connect().await
    }

    /// Connects, unless the other server connects first.
    async fn connect(&mut self) -> Option<Stream> {
        let port = Arc::clone(&self.port);
        let hint = self.hint.clone();
        let mut dialing = pin!(dial(&port, self.sid, &hint));
        let since = Instant::now();
        let mut may_restart = true;
        let dialed = loop {
            tokio::select! {
                dialed = &mut dialing => break dialed,
                Some(event) = self.events.recv() => match event {
                    PeerEvent::Accepted(stream) => return Some(stream),
                    PeerEvent::CallBack(given) => {
                        self.hint = given;
                        // The server is up now, while an older attempt may be in SYN backoff.
                        if since.elapsed() >= CALL_BACK_TIMEOUT && std::mem::take(&mut may_restart) {
                            dialing.set(dial(&port, self.sid, &hint));
                        }
                    }
                },
            }
        };
        match dialed {
            Ok(Some(stream)) => return Some(stream),
            Ok(None) => {
                self.not_before = Instant::now() + CALL_BACK_TIMEOUT;
                self.retry_at = self.not_before;
            }
            Err(error) => {
                self.explain(&error);
                self.back_off();
            }
        }
        None
    }

    /// Exchanges votes until the connection ends, and returns its replacement, if any.
    async fn talk(&mut self, stream: Stream) -> Option<Stream> {
        let since = Instant::now();
        // The queued vote may be from an election that has ended. The report yields a current one.
        self.outbox.take();
        self.report(true);
        self.logged_errors.clear();
        let port = Arc::clone(&self.port);
        let outbox = Arc::clone(&self.outbox);
        let mut conversation = pin!(exchange_votes(&port, self.sid, &outbox, stream));
        // The server may have requested a connection before it saw this one, or because it lost it.
        let mut called = false;
        let end = loop {
            tokio::select! {
                end = &mut conversation => break end,
                Some(event) = self.events.recv() => match event {
                    PeerEvent::Accepted(newer) => return Some(newer),
                    PeerEvent::CallBack(hint) => {
                        self.hint = hint;
                        called = true;
                    }
                },
            }
            if called && since.elapsed() >= MIN_CONNECTION_LIFE {
                called = false;
                let hint = self.hint.clone();
                tokio::select! {
                    end = &mut conversation => break end,
                    dialed = dial(&port, self.sid, &hint) => if let Ok(Some(newer)) = dialed {
                        return Some(newer);
                    }
                }
            }
        };
        if let Err(error) = end {
            self.explain(&error);
        }
        let has_lasted = since.elapsed() >= MIN_CONNECTION_LIFE;
        if has_lasted {
            self.pause = MIN_RETRY_PAUSE;
        }
        if called || self.is_member() && has_lasted {
            // A killed process briefly still accepts connections, so the server counts as
            // unreachable until votes are exchanged again.
            self.report(false);
            return self.connect().await;
        }
        self.back_off();
        // Every new connection yields a vote, so a vote must not shorten this backoff.
        self.not_before = self.retry_at;
        None
    }

    /// Logs each cause of a connection failure once, unless the peer is not a member but a probe,
    /// such as `quorate-server check`. Only a permanent error is a warning: restarts are routine.
    fn explain(&mut self, error: &io::Error) {
        let server = self.sid;
        let is_new = || self.port.security.note_obstacle(server, &error.to_string());
        if is_permanent(error) && self.is_member() && is_new() {
            let addresses = self.port.addresses.read().get(&server).cloned();
            let address = addresses.and_then(|known| known.first().map(HostPort::to_string));
            tracing::warn!(%server, address, %error, "election connection failed");
        } else if !is_permanent(error)
            && self.is_member()
            && self.logged_errors.insert(error.to_string())
        {
            tracing::info!(%server, %error, "server is unreachable on its election port");
        } else {
            tracing::debug!(%server, %error, "election connection failed");
        }
    }

    fn back_off(&mut self) {
        let now = Instant::now();
        self.not_before = now + MIN_RETRY_PAUSE;
        self.retry_at = now + self.pause;
        self.pause = (self.pause * 2).min(MAX_RETRY_PAUSE);
        self.report(false);
    }

    fn report(&mut self, reachable: bool) {
        let sid = self.sid;
        let was_reachable = self.reachable.replace(reachable) == Some(true);
        if reachable != was_reachable {
            match reachable {
                // A probe, such as `quorate-server check`.
                _ if !self.is_member() => {
                    tracing::debug!(server = %sid, reachable, "election connection from a non-member");
                }
                true => tracing::info!(server = %sid, "election connection established"),
                false => tracing::info!(server = %sid, "election connection ended"),
            }
        }
        (self.port.on_event)(Input::Reachable { sid, reachable });
    }
}

/// Connects to a server and sends the initial message. Returns `None` if this only requested a
/// connection from that server.
async fn dial(port: &Port, sid: ServerId, hint: &[HostPort]) -> io::Result<Option<Stream>> {
    let mut candidates = port.addresses.read().get(&sid).cloned().unwrap_or_default();
    candidates.extend_from_slice(hint);
    let is_secured = &AtomicBool::new(false);
    let prepare = |host: String| async move {
        port.faults.connect(sid).await;
        port.security.prepare_login(Some(sid), &host).await
    };
    let handshake = |host: String, login, stream| async move {
        call(port, sid, &host, login, stream, is_secured).await
    };
    let dialed = tcp::dial(candidates, port.connect_timeout, prepare, handshake).await;
    port.security.note_handshake(sid, is_secured.load(Relaxed));
    dialed.map(|(stream, _)| stream)
}

/// Like [`dial`], on one connection. Sets `is_secured` once a TLS handshake has completed.
async fn call(
    port: &Port,
    sid: ServerId,
    host: &str,
    login: PreparedLogin<'_>,
    stream: TcpStream,
    is_secured: &AtomicBool,
) -> io::Result<Option<Stream>> {
    // If a vote is not acknowledged, fail quickly so that it is resent on a new connection.
    tcp::adjust(&stream, port.connect_timeout);
    let mut stream = port.security.connect(stream, host).await?;
    is_secured.store(stream.is_secured(), Relaxed);
    // Use one write: the peer may treat its first read as the whole message.
    stream.write_all(&port.greeting()).await?;
    login.run(&mut stream).await?;
    if sid > port.id {
        stream.shutdown().await?;
        if stream.is_secured() {
            // With TLS 1.3, a rejected client certificate is only reported after the handshake.
            let end = timeout(CALL_BACK_TIMEOUT, stream.read_u8()).await;
            if let Ok(Err(error)) = end
                && is_permanent(&error)
            {
                return Err(error);
            }
        }
        return Ok(None);
    }
    Ok(Some(stream))
}

/// Exchanges votes until the connection ends.
///
/// # Errors
///
/// Returns only permanent errors, which a retry cannot fix.
async fn exchange_votes(
    port: &Port,
    sid: ServerId,
    outbox: &VoteOutbox,
    stream: Stream,
) -> io::Result<()> {
    let address = stream.tcp().peer_addr();
    let (input, output) = split(stream);
    let end = tokio::select! {
        // Read first: the input may contain the reason why writing fails.
        biased;
        end = read(port, sid, input, address.as_ref().ok()) => end,
        end = write(port, sid, outbox, output) => end.map_err(Refusal::Broken),
    };
    match (end, address) {
        (Err(error @ Refusal::UnexpectedTls), _) => {
            let reason = error.to_string();
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        (Err(error @ (Refusal::Garbage(_) | Refusal::UnexpectedLogin)), Ok(address)) => {
            port.refuse(address, &error);
        }
        (Err(Refusal::Broken(error)), _) if is_permanent(&error) => return Err(error),
        (Err(error), _) => {
            tracing::debug!(server = %sid, %error, "election connection lost");
        }
        (Ok(()), _) => tracing::debug!(server = %sid, "election connection closed"),
    }
    Ok(())
}

async fn write(
    port: &Port,
    sid: ServerId,
    outbox: &VoteOutbox,
    mut output: WriteHalf<Stream>,
) -> io::Result<()> {
    loop {
        while outbox.is_empty() {
            outbox.filled.notified().await;
        }
        port.faults.outbound(sid).await;
        if let Some(frame) = outbox.take() {
            output.write_all(&frame).await?;
        }
    }
}

async fn read(
    port: &Port,
    sid: ServerId,
    mut input: ReadHalf<Stream>,
    address: Option<&SocketAddr>,
) -> Result<(), Refusal> {
    let mut buffer = BytesMut::with_capacity(READ_BYTES);
    loop {
        let read = input.read_buf(&mut buffer).await;
        port.faults.inbound(sid).await;
        if read? == 0 {
            return Ok(());
        }
        let mut has_foreign_vote = false;
        while let Some(frame) = take_frame(&mut buffer)? {
            match Notification::decode(frame) {
                Ok(notification) => {
                    port.security.forget_obstacle(sid);
                    port.security.note_handshake(sid, false);
                    has_foreign_vote |= address
                        .is_some_and(|at| port.foreign.note_vote(sid, at.ip(), &notification));
                    (port.on_event)(Input::Notified {
                        from: sid,
                        notification,
                    });
                }
                Err(error) => {
                    if let Some(address) = address {
                        port.refuse(*address, &Refusal::Vote(error));
                    }
                }
            }
        }
        if has_foreign_vote {
            // The connection has displaced that of the member with this server id.
            sleep(FOREIGN_CONNECTION_LIFE).await;
            return Ok(());
        }
        buffer.reserve(READ_BYTES);
    }
}

/// Removes a frame from the buffer; `None` if it is incomplete.
pub(super) fn take_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, Refusal> {
    let Some(length) = buffer.first_chunk::<4>() else {
        return Ok(None);
    };
    if length[0] == sasl::FIRST_BYTE {
        return Err(Refusal::UnexpectedLogin);
    }
    if length.starts_with(&TLS_ALERT) {
        return Err(Refusal::UnexpectedTls);
    }
    let length = i32::from_be_bytes(*length);
    let valid = usize::try_from(length).ok();
    let Some(length) = valid.filter(|length| (1..=MAX_FRAME_BYTES).contains(length)) else {
        return Err(Refusal::Garbage(format!("invalid frame length {length}")));
    };
    if buffer.len() < 4 + length {
        return Ok(None);
    }
    buffer.advance(4);
    Ok(Some(buffer.split_to(length).freeze()))
}
