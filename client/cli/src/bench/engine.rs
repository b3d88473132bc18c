//! The load generator: one thread drives many connections.
//!
//! It shares the machine with the server under load, so it does as little as possible: it polls all
//! connections together, reads and writes everything that a connection has ready in one call, skips
//! the bodies of replies, and allocates nothing per operation.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Token};
use quorate_proto::OpCode;

use super::connection::{Connection, IDLE_TIMEOUT};
use super::error::BenchError;
use super::requests::{Once, Work, request};
use super::stream::Servers;
use super::tally::{Gaps, Tally};

/// The size of a read: many replies, but small enough for the CPU cache.
const READ_SIZE: usize = 64 * 1024;

const BOTH_WAYS: Interest = Interest::READABLE.add(Interest::WRITABLE);

/// The interval between connection checks: short while any connection is down, long otherwise.
const SOON: Duration = Duration::from_millis(5);
const LATER: Duration = Duration::from_secs(1);

/// The state shared by the threads of a run and the progress bar.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// The number of completed operations since the start of the phase.
    pub(super) done: AtomicU64,
    /// Set to end the measurement early.
    pub(super) stop: AtomicBool,
    pub(super) gaps: Gaps,
}

impl Shared {
    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// When a phase ends: after all replies, and these conditions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Goal {
    /// Stop sending requests at this time.
    pub(super) until: Option<Instant>,
    /// Wait for this number of watch events.
    pub(super) events: u64,
    /// Do not reconnect if a server closes the connection, since the session is being closed.
    pub(super) closing: bool,
}

/// The connections of a thread.
pub(super) struct Engine {
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    depth: usize,
    buffer: Vec<u8>,
}

impl Engine {
    /// Opens `count` connections with up to `depth` requests in flight each, spread over `servers`
    /// from the index `offset`.
    pub(super) fn connect(
        servers: &Arc<Servers>,
        offset: usize,
        count: usize,
        depth: usize,
    ) -> Result<Self, BenchError> {
        let poll = Poll::new()?;
        let mut connections = Vec::with_capacity(count);
        for index in 0..count {
            let server = offset + index;
            let connection = Connection::open(servers, server, depth);
            let mut connection = connection.map_err(|source| BenchError::Connect {
                server: servers.addresses[server % servers.addresses.len()],
                source,
            })?;
            poll.registry()
                .register(connection.socket(), Token(index), BOTH_WAYS)?;
            connections.push(connection);
        }
        Ok(Engine {
            poll,
            events: Events::with_capacity(1024),
            connections,
            depth,
            buffer: vec![0; READ_SIZE],
        })
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Sends the requests of `work` until `goal` is reached, and returns the measurements.
    pub(super) fn run(
        &mut self,
        work: &mut impl Work,
        goal: Goal,
        shared: &Shared,
    ) -> Result<Tally, BenchError> {
        let mut tally = Tally::new()?;
        let started = Instant::now();
        let mut last_received = started;
        let mut checked = started;
        let mut counted = 0;
        let open = |now| goal.until.is_none_or(|until| now < until) && !shared.is_stopped();
        for (index, connection) in self.connections.iter_mut().enumerate() {
            if open(started) {
                connection.send(work, index, self.depth, started);
            }
            connection.settle(&mut tally);
        }
        let mut pending = self.pending();
        loop {
            let rejoins = !goal.closing && pending.disconnected > 0 && open(Instant::now());
            let notified = tally.events >= goal.events || !tally.lost.is_empty();
            if pending.in_flight == 0 && !rejoins && (notified || shared.is_stopped()) {
                break;
            }
            let between = if pending.disconnected > 0 {
                SOON
            } else {
                LATER
            };
            match self.poll.poll(&mut self.events, Some(between)) {
                Err(err) if err.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            if self.events.is_empty() && last_received.elapsed() >= IDLE_TIMEOUT {
                return Err(BenchError::Unresponsive(IDLE_TIMEOUT));
            }
            for event in &self.events {
                let Token(index) = event.token();
                let connection = &mut self.connections[index];
                pending.remove(connection);
                let now = connection.receive(&mut self.buffer, &mut tally, &shared.gaps);
                last_received = last_received.max(connection.last_received());
                if open(now) {
                    connection.send(work, index, self.depth, now);
                } else {
                    connection.flush();
                }
                connection.settle(&mut tally);
                pending.add(connection);
            }
            shared
                .done
                .fetch_add(tally.operations() - counted, Ordering::Relaxed);
            counted = tally.operations();
            if !goal.closing && checked.elapsed() >= between {
                checked = Instant::now();
                self.check_health(checked, &mut tally)?;
                pending = self.pending();
            }
        }
        tally.elapsed = last_received - started;
        Ok(tally)
    }

    /// Disconnects from unresponsive servers, and reconnects to others.
    fn check_health(&mut self, now: Instant, tally: &mut Tally) -> io::Result<()> {
        for (index, connection) in self.connections.iter_mut().enumerate() {
            if connection.check_health(now) {
                let registry = self.poll.registry();
                let stream = connection.socket();
                registry.register(stream, Token(index), BOTH_WAYS)?;
            }
            connection.settle(tally);
        }
        Ok(())
    }

    fn pending(&self) -> Pending {
        let mut pending = Pending::default();
        for connection in &self.connections {
            pending.add(connection);
        }
        pending
    }

    /// Closes the sessions, so that they do not have to expire.
    pub(super) fn close(mut self) {
        let mut work = Once::new(0..self.connections(), |xid, out| {
            request(OpCode::CloseSession, xid, out, |_| {});
        });
        let goal = Goal {
            closing: true,
            ..Goal::default()
        };
        // If a server has gone by now, that does not affect the result.
        let _ = self.run(&mut work, goal, &Shared::default());
    }
}

/// The outstanding work of all connections.
#[derive(Default)]
struct Pending {
    /// The number of requests in flight.
    in_flight: usize,
    /// The number of connections that no server has accepted yet.
    disconnected: usize,
}

impl Pending {
    fn add(&mut self, connection: &Connection) {
        self.in_flight += connection.in_flight();
        self.disconnected += usize::from(connection.is_disconnected());
    }

    fn remove(&mut self, connection: &Connection) {
        self.in_flight -= connection.in_flight();
        self.disconnected -= usize::from(connection.is_disconnected());
    }
}
