//! The network between clients and servers.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::SessionId;

use super::full_listings::erase_abridgements;
use super::old_watches;
use super::outstanding::Outstanding;
use super::srvr;
use super::{Conn, ConnId, Ensemble, Event, Millis};
use crate::executor::ProcessId;
use crate::messages::Requests;

/// The directions: client to server, and server to client.
const UP: usize = 0;
const DOWN: usize = 1;
/// The transmission time of one fragment on a slow network, in milliseconds.
const PART: usize = 20;

impl Ensemble {
    /// Returns how long a connection attempt takes, including any time for which traffic is
    /// blocked.
    pub fn way(&mut self, process: ProcessId, server: usize) -> Millis {
        let delay = self.delay() + 2 * self.profile.latency.client;
        // Fail fast, so that a client that accepts read-only servers tries the next one.
        if self.profile.read_only {
            delay
        } else {
            self.blocked_until(process, server).saturating_sub(self.now) + delay
        }
    }

    fn blocked_until(&self, process: ProcessId, server: usize) -> Millis {
        let blocked = self.blocked.get(&(process, server));
        blocked.map_or(0, |[up, down]| *up.max(down))
    }

    /// Connects, unless the server is down, refusing or unreachable.
    pub fn connect(&mut self, process: ProcessId, server: usize) -> Option<ConnId> {
        let target = self.members.get(server)?;
        if !target.up || target.refuses || self.blocked_until(process, server) > self.now {
            return None;
        }
        let exchange = target.accept();
        let id = self.next_conn;
        self.next_conn += 1;
        let conn = Conn {
            process,
            server,
            delivered: [self.now; 2],
            inbox: VecDeque::new(),
            ended: false,
            reader: None,
            exchange: Some(exchange),
            unread: Vec::new(),
            outstanding: Outstanding::default(),
            finished: false,
            reset: false,
            half_open: false,
            session: SessionId(0),
        };
        self.conns.insert(id, conn);
        self.note(|| format!("c{id}: {process} connects to server {server}"));
        Some(id)
    }

    /// Sends bytes from the client's end.
    pub fn send_up(&mut self, id: ConnId, bytes: &[u8]) {
        if let Some(conn) = self.conns.get(&id) {
            let process = conn.process;
            let server = conn.server;
            self.note(|| format!("c{id} {process} to server {server}: {}", Requests(bytes)));
        }
        let mut bytes = if self.profile.replaces_watches && bytes != srvr::WORD {
            old_watches::ask(bytes)
        } else {
            bytes.to_vec()
        };
        if !self.abridges_listings(id) {
            erase_abridgements(&mut bytes);
        }
        self.pass(id, UP, bytes.into(), Event::Up);
    }

    /// Returns whether the server of a connection abridges listings. Only every other Quorate server
    /// does, so that waiters fail over between both kinds, as during an upgrade.
    fn abridges_listings(&self, id: ConnId) -> bool {
        let server = self.conns.get(&id).map_or(0, |conn| conn.server);
        self.profile.repeats_replies && server.is_multiple_of(2)
    }

    /// Sends bytes from the server's end.
    pub(super) fn send_down(&mut self, id: ConnId, bytes: Vec<u8>) {
        self.pass(id, DOWN, bytes.into(), Event::Down);
    }

    /// Delivers bytes, in fragments if the network is slow.
    fn pass(
        &mut self,
        id: ConnId,
        way: usize,
        mut bytes: Bytes,
        event: fn(ConnId, Bytes) -> Event,
    ) {
        let congested = self.conns.get(&id);
        let congested = congested.and_then(|conn| self.congested.get(&conn.process));
        let Some(speed) = congested.copied().or(self.profile.speed) else {
            return self.deliver(id, way, event(id, bytes), 0);
        };
        let most = if self.profile.in_one_piece {
            bytes.len()
        } else {
            speed * PART
        };
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(most));
            let takes = part.len().div_ceil(speed);
            self.deliver(id, way, event(id, part), takes as Millis);
        }
    }

    /// Closes the client's end.
    pub fn hang_up(&mut self, id: ConnId) {
        self.deliver(id, UP, Event::UpEnds(id), 0);
    }

    /// Delivers EOF to the client.
    pub(super) fn end_down(&mut self, id: ConnId) {
        self.deliver(id, DOWN, Event::DownEnds(id), 0);
    }

    /// Schedules an arrival after all earlier data in the same direction. `takes` is its
    /// transmission time.
    fn deliver(&mut self, id: ConnId, direction: usize, event: Event, takes: Millis) {
        let delay = self.delay() + self.profile.latency.client;
        if let Some(conn) = self.conns.get_mut(&id) {
            let blocked = self.blocked.get(&(conn.process, conn.server));
            let open = blocked.map_or(0, |until| until[direction]);
            let delayed = self.delayed_until.entry(conn.process).or_default();
            *delayed = open.max(*delayed);
            let delivered = &mut conn.delivered[direction];
            *delivered = (*delivered).max(self.now.max(open) + delay) + takes;
            let when = *delivered;
            self.at(when, event);
        }
    }

    /// Blocks traffic between a process and a server for a while, in one or both directions.
    pub fn block(&mut self, process: ProcessId, server: usize, up: Millis, down: Millis) {
        let until = [self.now + up, self.now + down];
        self.blocked.insert((process, server), until);
        self.note(|| format!("traffic from {process} to server {server} is blocked for {up} ms, and back for {down} ms"));
    }

    /// Limits the connections of a process to `speed` bytes per millisecond, or removes the limit.
    pub fn congest(&mut self, process: ProcessId, speed: Option<usize>) {
        match speed {
            Some(speed) => self.congested.insert(process, speed),
            None => self.congested.remove(&process),
        };
    }

    /// Stops all output of a process that is about to be killed, including that of its destructors.
    pub fn silence(&mut self, process: ProcessId) {
        let conns = self.conns.values_mut();
        let of_process = conns.filter(|conn| conn.process == process);
        of_process.for_each(|conn| conn.ended = true);
    }

    /// Cuts one connection of a process, if it has one.
    pub fn cut(&mut self, process: ProcessId) {
        let mut conns = self.conns.iter();
        let of = conns.find(|(_, conn)| conn.process == process && conn.exchange.is_some());
        if let Some(id) = of.map(|(id, _)| *id) {
            self.close(id, "by the network");
        }
    }

    /// Drops a connection with a request in flight. The server may not notice, and still execute
    /// the request.
    pub(super) fn lose(&mut self, id: ConnId) {
        if !self.profile.stalls {
            return self.close(id, "with a request");
        }
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.half_open = true;
            self.note(|| format!("c{id} is half-open"));
            self.end_down(id);
        }
    }
}

impl Conn {
    pub(super) fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}
