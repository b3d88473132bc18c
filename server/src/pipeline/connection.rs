//! A client's connection as the rest of the server sees it: who is at the other end, and the outbox
//! for watch events and for the answers to queued requests.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering,
};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use atomic_waker::AtomicWaker;
use parking_lot::Mutex;
use quorate_proto::{Id, SessionId};

use super::{ClientPort, Latency};
use crate::session::Session;

/// A client that leaves more bytes unread is disconnected.
pub(super) const MAX_UNREAD_BYTES: usize = 64 << 20;
/// Bytes of all identities of a client: each request is checked against them, and an ACL entry of
/// the scheme `auth` stands for as much.
const MAX_IDS_BYTES: usize = 8 << 10;
/// A buffer that has grown beyond this is not kept.
const MAX_KEPT_BYTES: usize = 16 << 10;

/// Statistics of a connection, for operators.
#[derive(Debug, Default)]
pub(crate) struct ConnectionStats {
    pub(crate) received: AtomicU64,
    /// Answers.
    pub(crate) sent: AtomicU64,
    /// Watch events.
    pub(crate) events: AtomicU64,
    /// The opcode of the last request.
    pub(crate) last_op: AtomicI32,
    pub(crate) last_cxid: AtomicI64,
    pub(crate) last_zxid: AtomicI64,
    /// Milliseconds since 1970.
    pub(crate) last_response: AtomicI64,
    pub(crate) latency: Latency,
}

#[derive(Debug, Default)]
struct Outbox {
    bytes: Vec<u8>,
    /// How many answers to queued requests the bytes contain.
    answers: usize,
    end: CloseStage,
}

/// Whether and when the connection closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum CloseStage {
    #[default]
    Open,
    /// It closes as soon as it is idle.
    WhenIdle,
    /// It takes no more requests, and closes once all are answered.
    Draining,
    /// It closes once the outbox is sent. Nothing more is answered.
    Closed,
}

/// What was taken out of an outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Drained {
    pub(super) answers: usize,
    pub(super) end: CloseStage,
}

/// What becomes true of a connection, and stays so.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Flag {
    /// The client's handshake had the read-only flag, so that the answer needs it, too.
    KnowsReadOnly = 1,
    /// The client may only read, on a server without a leader.
    ReadOnly = 1 << 1,
    /// The client uses TLS.
    Secured = 1 << 2,
    /// The client has asked whether a `sync` makes its next read linearizable, and may rely on that.
    ReliesOnSync = 1 << 3,
    /// As far as the log shows, the client has come to another server since it was here.
    Superseded = 1 << 4,
    /// The connection's task has ended. Set with the watches locked, and only certain then.
    Gone = 1 << 5,
    /// The client leaves so much unread that the connection ends at once.
    Discarded = 1 << 6,
    /// The client has its session. All that it did before, elsewhere too, is applied here.
    Admitted = 1 << 7,
}

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Connection {
    id: u64,
    address: SocketAddr,
    /// When it was accepted, in milliseconds since 1970.
    pub(crate) established: i64,
    outbox: Mutex<Outbox>,
    /// True while the outbox has something: saves locking it before every read.
    filled: AtomicBool,
    /// Wakes the one task that serves the connection.
    task: AtomicWaker,
    ids: Mutex<Arc<[Id<'static>]>>,
    /// The session that the client has asked for.
    attached: OnceLock<SessionId>,
    session: OnceLock<Arc<Session>>,
    /// The [`Flag`]s that are set.
    flags: AtomicU8,
    /// The [`Extensions`](quorate_proto::Extensions) with which the client has asked about the past.
    asked: AtomicI32,
    /// Bytes that have left the outbox, and that the client has not taken.
    pub(super) unread: AtomicUsize,
    pub(super) port: ClientPort,
    /// Counts the requests of all connections that are queued or not yet applied.
    pub(super) outstanding: Arc<AtomicI64>,
    /// There is room for a four-letter word only.
    pub(crate) is_for_words: bool,
    pub(crate) stats: ConnectionStats,
}

impl Connection {
    pub(crate) fn new(id: u64, address: SocketAddr, established: i64) -> Self {
        let stats = ConnectionStats::default();
        stats.last_cxid.store(-1, Ordering::Relaxed);
        Connection {
            id,
            address,
            established,
            outbox: Mutex::default(),
            filled: AtomicBool::new(false),
            task: AtomicWaker::new(),
            ids: Mutex::new(Arc::from([Id::new("ip", address.ip().to_string())])),
            attached: OnceLock::new(),
            session: OnceLock::new(),
            flags: AtomicU8::new(0),
            asked: AtomicI32::new(0),
            unread: AtomicUsize::new(0),
            port: ClientPort::Usual,
            outstanding: Arc::default(),
            is_for_words: false,
            stats,
        }
    }

    /// Returns the connection's id, unique on this server.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the identities that the client has proved.
    pub(crate) fn ids(&self) -> Arc<[Id<'static>]> {
        Arc::clone(&self.ids.lock())
    }

    /// Adds an identity. Returns false if there are too many.
    pub(super) fn add_id(&self, id: Id<'static>) -> bool {
        let mut ids = self.ids.lock();
        if ids.contains(&id) {
            return true;
        }
        let with_it = ids.iter().chain([&id]);
        let size: usize = with_it.map(|id| id.scheme.len() + id.id.len()).sum();
        if size > MAX_IDS_BYTES {
            tracing::warn!(
                address = %self.address(), identities = ids.len(),
                "refused a credential, because all identities of a connection may take {MAX_IDS_BYTES} bytes: \
                 use several connections, or one identity for all that a client does"
            );
            return false;
        }
        *ids = ids.iter().cloned().chain([id]).collect();
        true
    }

    /// Returns the session, once there is one.
    pub(crate) fn session(&self) -> Option<&Arc<Session>> {
        self.session.get()
    }

    /// Returns the id of the session, once there is one.
    pub(crate) fn session_id(&self) -> Option<SessionId> {
        self.session().map(|session| session.id())
    }

    /// Returns the session that the client has asked for.
    pub(super) fn attached(&self) -> Option<SessionId> {
        self.attached.get().copied()
    }

    /// Sets the session that the client has asked for. It can do so once.
    pub(super) fn attach(&self, session: SessionId) {
        self.attached.get_or_init(|| session);
    }

    /// Sets the connection's session, which never changes.
    pub(super) fn set_session(&self, session: Arc<Session>) {
        self.session.get_or_init(|| session);
    }

    /// Returns true if the flag is set.
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.load(Ordering::SeqCst) & flag as u8 != 0
    }

    /// Sets a flag for good.
    pub(crate) fn set(&self, flag: Flag) {
        self.flags.fetch_or(flag as u8, Ordering::SeqCst);
    }

    /// Returns true if the client has not asked about the past with this feature yet. It may do so
    /// once.
    pub(super) fn asks_first(&self, feature: i32) -> bool {
        self.asked.fetch_or(feature, Ordering::Relaxed) & feature == 0
    }

    /// Returns true if the connection is closed, so that further answers would not be sent.
    pub(crate) fn is_over(&self) -> bool {
        self.has(Flag::Gone) || self.outbox.lock().end == CloseStage::Closed
    }

    /// Returns how many bytes the client has not taken yet.
    pub(super) fn backlog(&self) -> usize {
        self.unread.load(Ordering::Relaxed) + self.outbox.lock().bytes.len()
    }

    /// Adds the answer to a queued request. Returns true if the connection has to be
    /// [woken](Connection::wake), once for all that is added until then.
    #[must_use]
    pub(crate) fn answer(&self, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut outbox = self.outbox.lock();
        if outbox.end == CloseStage::Closed {
            return false;
        }
        write(&mut outbox.bytes);
        outbox.answers += 1;
        self.fill(outbox)
    }

    /// Adds a watch event, or an answer that has no place among the others. Returns true if the
    /// connection has to be [woken](Connection::wake).
    #[must_use]
    pub(crate) fn notify(&self, frame: &[u8]) -> bool {
        let mut outbox = self.outbox.lock();
        if outbox.end == CloseStage::Closed {
            return false;
        }
        outbox.bytes.extend_from_slice(frame);
        self.fill(outbox)
    }

    /// Closes the connection after what the outbox holds, instead of adding an event. The client
    /// must see nothing newer than that event before it sets its watches again, so that nothing is
    /// added any more. Returns true if the connection has to be [woken](Connection::wake).
    #[must_use]
    pub(crate) fn close_after_outbox(&self) -> bool {
        let mut outbox = self.outbox.lock();
        outbox.end = CloseStage::Closed;
        self.fill(outbox)
    }

    fn fill(&self, mut outbox: parking_lot::MutexGuard<'_, Outbox>) -> bool {
        if outbox.bytes.len() > MAX_UNREAD_BYTES {
            if outbox.end != CloseStage::Closed {
                tracing::warn!(address = %self.address, "closing a client that does not read");
            }
            outbox.end = CloseStage::Closed;
            outbox.bytes = Vec::new();
        }
        !self.filled.swap(true, Ordering::AcqRel)
    }

    /// Makes the connection's task look at the outbox.
    pub(crate) fn wake(&self) {
        self.task.wake();
    }

    /// Closes the connection once the outbox is sent.
    pub(crate) fn close(&self) {
        self.end(CloseStage::Closed);
    }

    /// Closes the connection at once, whatever the client has not taken yet.
    pub(super) fn discard(&self) {
        self.set(Flag::Discarded);
        self.close();
    }

    /// Closes the connection as soon as it is idle.
    pub(crate) fn close_when_idle(&self) {
        self.end(CloseStage::WhenIdle);
    }

    /// Takes no more requests, and closes the connection once all of them are answered.
    pub(crate) fn drain_requests(&self) {
        self.end(CloseStage::Draining);
    }

    fn end(&self, end: CloseStage) {
        let mut outbox = self.outbox.lock();
        outbox.end = outbox.end.max(end);
        drop(outbox);
        self.nudge();
    }

    /// Makes the connection's task look at the outbox, even if it is empty, and at whether the
    /// server serves.
    pub(super) fn nudge(&self) {
        self.filled.store(true, Ordering::Release);
        self.wake();
    }

    /// Waits until there is something in the outbox. Cancel safe.
    pub(crate) async fn wait_for_output(&self) {
        poll_fn(|cx| self.poll_output(cx)).await;
    }

    /// Likewise, as a poll.
    pub(crate) fn poll_output(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_until(cx, || self.filled.load(Ordering::Acquire))
    }

    /// Waits until the connection is [discarded](Connection::discard).
    pub(crate) async fn discarded(&self) {
        poll_fn(|cx| self.poll_until(cx, || self.has(Flag::Discarded))).await;
    }

    fn poll_until(&self, cx: &mut Context<'_>, holds: impl FnOnce() -> bool) -> Poll<()> {
        // First, so that no change after the look is missed.
        self.task.register(cx.waker());
        if holds() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Gives back the memory of the outbox, if that is empty.
    pub(super) fn release_outbox(&self) {
        let mut outbox = self.outbox.lock();
        if outbox.bytes.is_empty() {
            outbox.bytes = Vec::new();
        }
    }

    /// Moves the contents of the outbox to the end of `out`.
    ///
    /// Called with the tree locked, this finds every event about what the tree shows, because
    /// events are added before the lock of the change is released.
    pub(super) fn drain(&self, out: &mut Vec<u8>) -> Drained {
        if !self.filled.load(Ordering::Acquire) {
            return Drained::default();
        }
        let mut outbox = self.outbox.lock();
        self.filled.store(false, Ordering::Release);
        if out.is_empty() && out.capacity() < outbox.bytes.len() {
            std::mem::swap(out, &mut outbox.bytes);
        } else {
            out.append(&mut outbox.bytes);
        }
        if outbox.bytes.capacity() > MAX_KEPT_BYTES {
            outbox.bytes = Vec::new();
        }
        Drained {
            answers: std::mem::take(&mut outbox.answers),
            end: outbox.end,
        }
    }
}
