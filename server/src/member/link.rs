//! Links to other members, and their send queues.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::{Flushed, Outbox};
use crate::zab::{Entry, Link, Packet, ServerId};

/// The transport of a link.
pub trait Socket: Debug {
    /// Writes without blocking, and returns the number of bytes written.
    ///
    /// # Errors
    ///
    /// Returns [`WouldBlock`](io::ErrorKind::WouldBlock) if the send buffer is full. Any other
    /// error means that the connection is broken; the link's reader reports that.
    fn write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Schedules [`MemberDriver::send_rest`](super::MemberDriver::send_rest) for when the socket is
    /// writable. A link that [is closing](LinkEnd::is_closing) ends once that call has sent
    /// everything.
    fn write_later(&self);

    /// Returns whether packets to this server may be sent now. Injected faults can delay them.
    fn is_clear(&self, _to: ServerId) -> bool {
        true
    }

    /// Called before a packet is queued, for simulators.
    fn takes(&self, _packet: impl FnOnce() -> Packet)
    where
        Self: Sized,
    {
    }
}

/// This member's end of a link.
#[derive(Debug)]
pub struct LinkEnd<S> {
    /// The link's ID.
    pub id: Link,
    /// The transport.
    pub socket: S,
    /// The server at the other end, once it is known.
    other: OnceLock<ServerId>,
    outbox: Mutex<Outbox>,
}

impl<S: Socket> LinkEnd<S> {
    /// Creates the end of a link on a connection.
    pub fn new(id: Link, socket: S) -> Arc<Self> {
        Arc::new(LinkEnd {
            id,
            socket,
            other: OnceLock::new(),
            outbox: Mutex::default(),
        })
    }

    /// Sets the ID of the server at the other end.
    pub fn identify(&self, sid: ServerId) {
        self.other.get_or_init(|| sid);
    }

    /// Returns the server at the other end, once it is known.
    pub fn other(&self) -> Option<ServerId> {
        self.other.get().copied()
    }

    /// Queues a packet for the next flush.
    pub(super) fn push(&self, packet: &Packet) {
        self.socket.takes(|| packet.clone());
        self.outbox.lock().push(packet);
    }

    /// Queues proposals for the next flush.
    pub(super) fn push_proposals(&self, entries: &[Entry]) {
        for entry in entries {
            self.socket.takes(|| Packet::Proposal(entry.clone()));
        }
        self.outbox.lock().push_proposals(entries);
    }

    /// Makes a flush return [`Flushed::Drained`] once everything added so far is sent.
    pub(super) fn mark(&self) {
        self.outbox.lock().mark();
    }

    /// Closes the link once all queued data is sent. Returns false if it was already closing.
    pub(crate) fn close(&self) -> bool {
        let mut outbox = self.outbox.lock();
        let was_open = !outbox.is_closing();
        outbox.close();
        drop(outbox);
        self.socket.write_later();
        was_open
    }

    /// Returns true if the link will close once all queued data is sent.
    pub fn is_closing(&self) -> bool {
        self.outbox.lock().is_closing()
    }

    /// Sends as much as the socket accepts.
    pub(super) fn flush(&self) -> Flushed {
        if self.is_held_back() {
            self.socket.write_later();
            return Flushed::Quiet;
        }
        self.flush_now()
    }

    /// Like [`flush`](Self::flush), but ignores simulated faults.
    pub(crate) fn flush_now(&self) -> Flushed {
        let mut outbox = self.outbox.lock();
        let flushed = self.send(&mut outbox);
        if flushed == Flushed::Drained {
            outbox.unmark();
        }
        flushed
    }

    /// Like [`flush`](Self::flush), for callers that cannot report [`Flushed::Drained`] to the
    /// peer.
    fn flush_quietly(&self) {
        if self.is_held_back() || self.send(&mut self.outbox.lock()) != Flushed::Quiet {
            self.socket.write_later();
        }
    }

    fn is_held_back(&self) -> bool {
        self.other().is_some_and(|sid| !self.socket.is_clear(sid))
    }

    fn send(&self, outbox: &mut Outbox) -> Flushed {
        outbox.send(|bytes| {
            let written = self.socket.write(bytes);
            written.inspect_err(|error| {
                if error.kind() == io::ErrorKind::WouldBlock {
                    self.socket.write_later();
                }
            })
        })
    }

    /// Suspends sending while the [`SendPause`] exists, unless the link is closing. Returns the
    /// unsent bytes, which the caller must send first.
    pub(super) fn pause_sending(self: &Arc<Self>) -> (SendPause<S>, Vec<u8>) {
        let unsent = self.outbox.lock().pause();
        (SendPause(Arc::clone(self)), unsent)
    }
}

/// Suspends the outbox during a snapshot transfer. Dropping it resumes sending.
#[derive(Debug)]
pub(super) struct SendPause<S: Socket>(pub(super) Arc<LinkEnd<S>>);

impl<S: Socket> Drop for SendPause<S> {
    fn drop(&mut self) {
        self.0.outbox.lock().resume();
        self.0.socket.write_later();
    }
}

/// The open links of a member.
#[derive(Debug)]
pub struct Links<S>(Mutex<BTreeMap<Link, Arc<LinkEnd<S>>>>);

impl<S> Default for Links<S> {
    fn default() -> Self {
        Links(Mutex::default())
    }
}

impl<S: Socket> Links<S> {
    /// Returns a link if it is open.
    pub fn get(&self, link: Link) -> Option<Arc<LinkEnd<S>>> {
        self.0.lock().get(&link).cloned()
    }

    /// Queues packets on a link and flushes it. Does nothing if the link is closed.
    pub fn send(&self, link: Link, packets: &[Packet]) {
        if let Some(link) = self.get(link) {
            packets.iter().for_each(|packet| link.push(packet));
            link.flush_quietly();
        }
    }

    /// Returns all links.
    pub(crate) fn all(&self) -> Vec<Arc<LinkEnd<S>>> {
        self.0.lock().values().cloned().collect()
    }

    /// Removes all links, and returns them.
    pub(crate) fn take(&self) -> Vec<Arc<LinkEnd<S>>> {
        std::mem::take(&mut *self.0.lock()).into_values().collect()
    }

    pub(super) fn insert(&self, link: Arc<LinkEnd<S>>) {
        self.0.lock().insert(link.id, link);
    }

    pub(super) fn remove(&self, link: Link) {
        // Dropped after the lock is released.
        let _removed = self.0.lock().remove(&link);
    }
}
