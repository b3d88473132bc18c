//! The session task while it is connected: moves requests and replies through the connection.

use std::io;
use std::task::{Context, Poll, ready};

use quorate_proto::ErrorCode;
use tracing::warn;

use super::Driver;
use crate::session::closing::{Leave, SessionEnd};
use crate::session::command::Control;
use crate::session::connection::{Connection, Received};
use crate::state::State;
use crate::watch::registry::Registry;

/// Requests are encoded only while fewer than this many bytes wait to be sent.
const MAX_UNSENT_BYTES: usize = 256 * 1024;
/// The task yields after this many watch events, so that a consumer on the same thread can drain
/// its bounded queue.
const EVENTS_PER_TURN: usize = 512;
/// The maximum number of requests taken from the queue in one batch.
const REQUESTS_PER_BATCH: usize = 256;

impl Driver {
    /// Makes all possible progress. Returns how the session ended, or the error that ended the
    /// connection.
    pub(super) fn poll_serve(
        &mut self,
        connection: &mut Connection,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SessionEnd>> {
        let mut events = 0;
        loop {
            let mut progressed = false;
            while let Poll::Ready(Some(control)) = self.control.poll_recv(cx) {
                self.control_connected(control, connection);
                progressed = true;
            }
            progressed |= self.poll_commands(connection, cx);
            let received = connection.poll_read(cx, &mut self.registry, &self.status);
            if let Poll::Ready(received) = received {
                let received = received?;
                events += received.events;
                if let Some(end) = self.received(received)? {
                    return Poll::Ready(Ok(end));
                }
                progressed = true;
            } else if let Poll::Ready(error) = connection.poll_timer(cx, &self.status) {
                return Poll::Ready(Err(error));
            }
            if self.closing.requested().is_none() && !self.registry.is_behind() {
                connection.check_watches(cx, &self.registry);
            }
            // Last, since everything above may have added output.
            if let Poll::Ready(written) = connection.poll_write(cx) {
                written?;
                progressed = true;
            }
            progressed |= self.poll_alternative(connection, cx);
            self.connector.poll_search(cx);
            if self.closing.requested().is_none()
                && self.connector.must_move(connection, self.negotiated)
            {
                return Poll::Ready(Err(io::Error::other("moving to another server")));
            }
            if self.closing.requested() == Some(Leave::Detach)
                && self.queue.is_empty()
                && connection.is_idle()
                && !connection.is_recovering()
            {
                return Poll::Ready(Ok(SessionEnd::Left(Ok(()))));
            }
            if !progressed {
                if connection.is_idle() {
                    connection.pipeline.wire.shrink();
                    self.end_watches_if_closed();
                }
                connection.observe(&self.registry, &self.status.metrics);
                return Poll::Pending;
            }
            if events >= EVENTS_PER_TURN {
                // Unlike a plain wake, this lets the `block_on` future run first.
                ready!(std::pin::pin!(tokio::task::yield_now()).poll(cx));
            }
        }
    }

    /// Ends the watches of a closed client whose session is held open, because a task that waits
    /// for one may have a hold. The connection must be idle, so that no reply adds a watch later.
    fn end_watches_if_closed(&mut self) {
        if self.closing.requested().is_some()
            && self.closing.is_held_open(&self.status)
            && self.queue.is_empty()
            && !self.registry.is_behind()
        {
            self.registry = Registry::default();
        }
    }

    /// Notifies the heartbeats whether failing over could help. Returns whether that has changed.
    fn poll_alternative(&mut self, connection: &mut Connection, cx: &mut Context<'_>) -> bool {
        let heartbeats = &mut connection.heartbeats;
        self.connector
            .poll_canary(cx, heartbeats.is_late, self.negotiated);
        heartbeats.set_alternative(self.connector.has_alternative())
    }

    /// Encodes queued requests while the in-flight and buffer limits allow.
    pub(super) fn poll_commands(
        &mut self,
        connection: &mut Connection,
        cx: &mut Context<'_>,
    ) -> bool {
        let mut progressed = false;
        let stays = !self.connector.is_moving() || self.closing.requested().is_some();
        // A reply must not reflect a change whose event the persistent watches have not received.
        let can_send = stays && !self.registry.is_behind() && !connection.blocks_new_requests();
        while can_send && connection.pipeline.wire.unsent() < MAX_UNSENT_BYTES {
            let limit = self.settings.max_in_flight;
            let room = limit.saturating_sub(connection.in_flight());
            if room == 0 {
                break;
            }
            match self.queue.poll_batch(cx, room.min(REQUESTS_PER_BATCH)) {
                Poll::Pending => break,
                Poll::Ready(0) => {
                    if self.closing.requested() == Some(Leave::Close)
                        && !self.closing.close_sent
                        && !self.closing.is_held_open(&self.status)
                        && !connection.is_recovering()
                    {
                        self.closing.close_sent = true;
                        // Set the state before the ensemble releases this session's locks.
                        self.status.set_state(State::Closed);
                        connection.pipeline.send_close();
                        progressed = true;
                    }
                    break;
                }
                Poll::Ready(_) => progressed = true,
            }
            // Remove watches that were dropped before these requests were issued first, so that the
            // requests cannot fire them.
            while let Ok(control) = self.control.try_recv() {
                self.control_connected(control, connection);
            }
            debug_assert!(!self.closing.close_sent, "a request follows the close");
            self.queue.send_batch(connection, &mut self.registry);
        }
        progressed
    }

    /// Handles a control message while connected.
    fn control_connected(&mut self, control: Control, connection: &mut Connection) {
        if matches!(control, Control::Hold) {
            connection.start_hold(&self.status);
        } else if let Some(removal) = self.control(control) {
            connection.pipeline.send_removal(removal);
        }
    }

    /// Handles the responses that affect the whole session.
    fn received(&mut self, received: Received) -> io::Result<Option<SessionEnd>> {
        let is_last_attempt = self.connector.is_last_auth_attempt();
        for (index, code) in received.auths {
            let Some(credential) = self.queue.credential(index) else {
                continue;
            };
            if code == ErrorCode::OK {
                self.queue.complete_auth(index, code);
                self.connector.auth_succeeded();
                continue;
            }
            let scheme = &credential.scheme;
            warn!(session = %self.status.session_id(), scheme, "authentication failed");
            if !is_last_attempt {
                return Err(io::Error::other("the server rejected a credential"));
            }
            self.queue.complete_auth(index, code);
            return Ok(Some(SessionEnd::AuthFailed));
        }
        Ok(received.closed.then_some(SessionEnd::Left(Ok(()))))
    }
}
