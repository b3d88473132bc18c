//! The input of a connection: routes each reply and event.

use std::io;
use std::task::{Context, Poll, ready};

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{ErrorCode, Extensions, GetDataResponse, OpCode, ReplyHeader, xid};
use tokio::time::Instant;

use super::{Barrier, Connection, Received};
use crate::net::wire::{Frame, write_request};
use crate::session::events::{catch_up, notify};
use crate::session::pipeline::Role;
use crate::session::request::{Failure, Response};
use crate::session::status::Status;
use crate::session::watch_replies::{register_watch, removed};
use crate::watch::registry::Registry;

impl Connection {
    /// Receives all available input, and handles every complete frame.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        registry: &mut Registry,
        status: &Status,
    ) -> Poll<io::Result<Received>> {
        let read = self.pipeline.wire.poll_read(cx);
        Poll::Ready(match ready!(read) {
            Ok(()) => {
                self.heartbeats.last_received = Instant::now();
                self.receive(registry, status)
            }
            Err(error) => Err(error),
        })
    }

    fn receive(&mut self, registry: &mut Registry, status: &Status) -> io::Result<Received> {
        let mut received = Received::default();
        let mut heartbeat = None;
        while let Some(frame) = self.pipeline.wire.take_frame()? {
            if frame.header.err == ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH {
                self.requires_auth = true;
                if !self.has_replied && heartbeat.is_none() {
                    self.rejected_all = true;
                    return Err(io::Error::other("the server requires authentication"));
                }
            }
            match frame.header.xid {
                xid::NOTIFICATION => {
                    received.events += 1;
                    if let Some(removal) = notify(&frame, registry, status)? {
                        self.pipeline.send_removal(removal);
                    }
                }
                xid::PING => heartbeat = self.heartbeats.pings.pop_front().or(heartbeat),
                xid::AUTH => {
                    let position = self.auths.pop_front().ok_or_else(|| unexpected(&frame))?;
                    self.rejected_credential |= frame.header.err != ErrorCode::OK;
                    received.auths.push((position, frame.header.err));
                }
                xid::SET_WATCHES => {
                    frame.header.err.into_result().map_err(io::Error::other)?;
                    self.pipeline.unset_watches = self.pipeline.unset_watches.saturating_sub(1);
                    self.note_reply(frame.header.zxid, status);
                }
                xid::RECALL | xid::RECALL_ENDED => {
                    // Later reads must reflect the replayed writes.
                    status.saw_zxid(frame.header.zxid);
                    self.in_doubt
                        .resolve(frame.header.err, &frame.body, &status.metrics);
                }
                xid::CHANGES => catch_up(&frame, registry, status),
                _ => {
                    heartbeat = Some(self.handle_reply(frame, registry, status, &mut received)?);
                }
            }
        }
        if self.pipeline.wire.is_receiving() {
            self.heartbeats.progress = self.heartbeats.last_received;
        }
        if let Some(sent) = heartbeat {
            self.has_replied = true;
            self.heartbeats
                .lease
                .heard(sent, self.heartbeats.last_received);
            status.heartbeat(sent);
        }
        Ok(received)
    }

    /// Records the zxid of a reply. It implies that all earlier events have arrived only once the
    /// server has restored all watches; until then, the next server must restore them from the same
    /// zxid as this one.
    fn note_reply(&self, zxid: i64, status: &Status) {
        if self.pipeline.unset_watches == 0 {
            status.saw_reply_zxid(zxid);
        } else {
            status.saw_zxid(zxid);
        }
    }

    /// Handles the reply to a request in flight, and returns when that request was sent.
    fn handle_reply(
        &mut self,
        frame: Frame,
        registry: &mut Registry,
        status: &Status,
        received: &mut Received,
    ) -> io::Result<Instant> {
        if status.detect_rollback(frame.header.zxid) {
            // Reconnect, so that the watches are set again relative to the servers' current
            // history.
            registry.invalidate_cursor();
            return Err(io::Error::other(
                "the servers have lost data that the client has already seen",
            ));
        }
        let expected = self.pipeline.take_request(&frame.header);
        let expected = expected.ok_or_else(|| unexpected(&frame))?;
        self.heartbeats.progress = self.heartbeats.last_received;
        self.note_reply(frame.header.zxid, status);
        let ReplyHeader {
            xid,
            zxid,
            err: code,
        } = frame.header;
        let previous_zxid = std::mem::replace(&mut self.last_zxid, zxid);
        match expected.role {
            Role::Respond {
                respond,
                operation,
                watch,
                synced,
                ..
            } => {
                if let Some(watch) = watch {
                    register_watch(&mut self.pipeline, operation, &frame, &watch, registry);
                }
                let took = self
                    .heartbeats
                    .last_received
                    .saturating_duration_since(expected.sent_at);
                status.metrics.answered(operation, code, took);
                if !self.answered.contains(&operation) {
                    self.answered.push(operation);
                }
                let body = frame.body;
                let code = match self.synced {
                    failed if synced && failed != ErrorCode::OK => failed,
                    _ => code,
                };
                let response = match frame.too_long {
                    Some(size) if code == ErrorCode::OK => {
                        let max = self.pipeline.wire.max_reply;
                        Err(Failure::TooLong { size, max })
                    }
                    _ => Ok(Response {
                        xid,
                        zxid,
                        code,
                        body,
                    }),
                };
                // Fails only if the caller has dropped the reply.
                let _ = respond.send(response);
            }
            Role::Barrier => self.synced = code,
            Role::Extensions => self.extensions(features(code, &frame.body), registry, status),
            Role::Fence if code == ErrorCode::OK => {}
            Role::Fence => self.in_doubt.abandon(&status.metrics),
            Role::Heartbeat if code == ErrorCode::OK => {
                let leader_confirms = self.barrier == Barrier::Sync;
                self.heartbeats
                    .relayed(expected.sent_at, &frame.body, leader_confirms, status);
            }
            Role::Heartbeat => self.heartbeats.rejected(expected.sent_at),
            Role::History if code == ErrorCode::OK => status.history.lock().compare(zxid),
            Role::Removal(removal) => removed(&mut self.pipeline, removal, code, registry),
            // If the zxid is unchanged, nothing happened while the server lacked the watch.
            Role::Renewal(path) if zxid != previous_zxid => registry.report_missed(&path),
            Role::Renewal(_) | Role::History => {}
            Role::WatchCheck(path) => self.watch_checks.checked(path, &frame, registry),
            Role::Close => received.closed = !self.requires_auth,
        }
        Ok(expected.sent_at)
    }

    /// Enables the protocol extensions that the server supports.
    fn extensions(&mut self, features: i32, registry: &mut Registry, status: &Status) {
        if features & Extensions::CONFIRMS != 0 {
            self.barrier = Barrier::Sync;
        }
        self.checks_znodes = features & Extensions::EXPECTED != 0;
        if features != 0 {
            registry.keep_all();
        }
        if features & Extensions::WITHHELD != 0 {
            self.watch_checks.start_last_round(registry);
        }
        let repeats_events = features & Extensions::CHANGES != 0;
        match registry.replay_request().filter(|_| repeats_events) {
            // Replay events first: the lost replies may reflect the changes that they report.
            Some(replay) if registry.is_behind() => {
                let output = self.pipeline.wire.output();
                write_request(output, xid::CHANGES, OpCode::Changes, |out| {
                    replay.encode(out);
                });
            }
            _ => registry.skip(),
        }
        let can_tell = self.in_doubt.set_features(features) && !self.read_only;
        status.set_extensions(features);
        if !self.is_recovering() {
            return;
        }
        if can_tell {
            self.send_recall();
        } else {
            self.in_doubt.abandon(&status.metrics);
        }
    }
}

/// Parses the flags of the protocol extensions that the server supports from its reply.
fn features(code: ErrorCode, body: &[u8]) -> i32 {
    if code != ErrorCode::OK {
        return 0;
    }
    let data = GetDataResponse::from_slice(body).ok();
    let extensions = data.and_then(|reply| Extensions::from_slice(reply.data?).ok());
    extensions.map_or(0, |extensions| extensions.features)
}

/// Returns the error for a reply that matches no request in flight.
fn unexpected(frame: &Frame) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("unexpected reply with xid {}", frame.header.xid),
    )
}
