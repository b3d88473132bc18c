//! A connection of the load generator and its session, which survives reconnects.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    ConnectRequest, ConnectResponse, ErrorCode, ReplyHeader, frame, xid as special_xid,
};

use super::requests::{Kind, Work};
use super::stream::{Servers, Stream};
use super::tally::{Gaps, Tally};

/// The requested session timeout, long enough that idle connections of a short run need no
/// heartbeats.
const SESSION_TIMEOUT_MS: i32 = 60_000;

/// The timeout for the first connection, and for a period in which no server responds.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time limit for a reply before another server is tried.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between two connection attempts.
const PAUSE: Duration = Duration::from_millis(5);

/// A request in flight.
struct InFlight {
    xid: i32,
    kind: Kind,
    sent: Instant,
}

/// The size of a reply's length and header.
const HEAD: usize = frame::LENGTH_SIZE + ReplyHeader::MIN_SIZE;

pub(super) struct Connection {
    servers: Arc<Servers>,
    /// The index of the current server.
    server: usize,
    stream: Stream<TcpStream>,
    link: Link,
    session: Session,
    /// Encoded requests; the first `written` bytes have been sent.
    out: Vec<u8>,
    written: usize,
    /// The header of the incoming reply, of which `head_len` bytes have arrived.
    head: [u8; HEAD],
    head_len: usize,
    /// The number of bytes missing from its body.
    body_left: usize,
    flights: VecDeque<InFlight>,
    next_xid: i32,
    /// When the last bytes arrived.
    last_received: Instant,
}

/// The state of a connection.
enum Link {
    Up,
    /// Lost just now, for this reason.
    Broken(String),
    /// Not connected; the next attempt is at this time.
    Down(Instant),
    /// Waiting since this time for the reply to the handshake, of which these bytes have arrived.
    Joining(Instant, Vec<u8>),
}

#[derive(Default)]
struct Session {
    id: i64,
    password: Vec<u8>,
    /// The last zxid that it has seen.
    zxid: i64,
}

impl Connection {
    /// Connects to the server with this index and opens a session. Blocks.
    pub(super) fn open(servers: &Arc<Servers>, server: usize, depth: usize) -> io::Result<Self> {
        let server = server % servers.addresses.len();
        let socket =
            std::net::TcpStream::connect_timeout(&servers.addresses[server], IDLE_TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let mut stream = Stream::new(socket, servers, server)?;
        let mut session = Session::default();
        stream.write_all(&session.handshake())?;
        stream.flush()?;
        let mut reply = Vec::new();
        let mut buffer = [0; MAX_HANDSHAKE_REPLY];
        loop {
            match stream.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => reply.extend_from_slice(&buffer[..n]),
            }
            if session.on_handshake_reply(&reply)?.is_some() {
                break;
            }
        }
        if session.id == 0 {
            return Err(io::Error::other("the server rejected the session"));
        }
        stream.socket.set_nonblocking(true)?;
        Ok(Connection {
            servers: Arc::clone(servers),
            server,
            stream: stream.map(TcpStream::from_std),
            link: Link::Up,
            session,
            out: Vec::new(),
            written: 0,
            head: [0; HEAD],
            head_len: 0,
            body_left: 0,
            flights: VecDeque::with_capacity(depth),
            next_xid: 1,
            last_received: Instant::now(),
        })
    }

    pub(super) fn socket(&mut self) -> &mut TcpStream {
        &mut self.stream.socket
    }

    pub(super) fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// Returns whether no server has accepted the session since the connection was lost.
    pub(super) fn is_disconnected(&self) -> bool {
        !matches!(self.link, Link::Up)
    }

    /// Returns when the last bytes arrived.
    pub(super) fn last_received(&self) -> Instant {
        self.last_received
    }

    fn has_stream(&self) -> bool {
        matches!(self.link, Link::Up | Link::Joining(..))
    }

    /// Encodes requests until `depth` are in flight, and writes as much as the socket accepts.
    pub(super) fn send(&mut self, work: &mut impl Work, index: usize, depth: usize, now: Instant) {
        while matches!(self.link, Link::Up) && self.flights.len() < depth {
            let Some(kind) = work.next(index, self.next_xid, &mut self.out) else {
                break;
            };
            self.flights.push_back(InFlight {
                xid: self.next_xid,
                kind,
                sent: now,
            });
            self.next_xid = self.next_xid.checked_add(1).unwrap_or(1);
        }
        self.flush();
    }

    pub(super) fn flush(&mut self) {
        while self.has_stream() && self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(n) => self.written += n,
                Err(err) if err.kind() == io::ErrorKind::WouldBlock => return,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                Err(err) => self.fail(&err),
            }
        }
        self.out.clear();
        self.written = 0;
        // The rest is sent at the next event of the socket.
        let _ = self.stream.flush();
    }

    /// Reads all available input, and returns the time of its arrival.
    pub(super) fn receive(&mut self, buffer: &mut [u8], tally: &mut Tally, gaps: &Gaps) -> Instant {
        let mut now = Instant::now();
        let writes = tally.writes.len();
        while self.has_stream() {
            match self.stream.read(buffer) {
                Ok(0) => self.fail(&"closed by the server"),
                Ok(n) => {
                    now = Instant::now();
                    self.last_received = now;
                    self.accept(&buffer[..n], now, tally);
                    // A short read means that there is no more; the next byte wakes the loop.
                    if n < buffer.len() && !self.stream.may_buffer() {
                        break;
                    }
                }
                Err(err) if err.kind() == io::ErrorKind::WouldBlock => break,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                Err(err) => self.fail(&err),
            }
        }
        if tally.writes.len() > writes {
            gaps.acknowledged(now);
        }
        now
    }

    fn accept(&mut self, input: &[u8], now: Instant, tally: &mut Tally) {
        let Link::Joining(_, reply) = &mut self.link else {
            return self.parse(input, now, tally);
        };
        reply.extend_from_slice(input);
        match self.session.on_handshake_reply(reply) {
            Ok(None) => {}
            Ok(Some(end)) => {
                let rest = reply.split_off(end);
                self.link = Link::Up;
                if self.session.id == 0 {
                    tally.count_error(ErrorCode::SESSION_EXPIRED);
                    self.fail(&"the session has expired");
                } else {
                    self.parse(&rest, now, tally);
                }
            }
            Err(err) => self.fail(&err),
        }
    }

    /// Parses the headers of replies, and skips their bodies.
    fn parse(&mut self, mut input: &[u8], now: Instant, tally: &mut Tally) {
        while !input.is_empty() {
            if self.head_len < HEAD {
                let n = input.len().min(HEAD - self.head_len);
                self.head[self.head_len..self.head_len + n].copy_from_slice(&input[..n]);
                self.head_len += n;
                input = &input[n..];
                if self.head_len < HEAD {
                    return;
                }
                let [a, b, c, d, ..] = self.head;
                match usize::try_from(i32::from_be_bytes([a, b, c, d])) {
                    Ok(len) if len >= ReplyHeader::MIN_SIZE => {
                        self.body_left = len - ReplyHeader::MIN_SIZE;
                    }
                    _ => return self.fail(&"invalid reply length"),
                }
            }
            let n = input.len().min(self.body_left);
            self.body_left -= n;
            input = &input[n..];
            if self.body_left == 0 {
                self.head_len = 0;
                match ReplyHeader::from_slice(&self.head[frame::LENGTH_SIZE..]) {
                    Ok(header) => self.complete(&header, now, tally),
                    Err(err) => return self.fail(&err),
                }
            }
        }
    }

    fn complete(&mut self, header: &ReplyHeader, now: Instant, tally: &mut Tally) {
        if header.xid == special_xid::NOTIFICATION {
            tally.events += 1;
            return;
        }
        self.session.zxid = self.session.zxid.max(header.zxid);
        match self.flights.pop_front() {
            Some(flight) if flight.xid == header.xid => {
                tally.record(flight.kind, now - flight.sent, header.err);
            }
            _ => self.fail(&"unexpected or out-of-order reply"),
        }
    }

    fn fail(&mut self, reason: &dyn std::fmt::Display) {
        if let Link::Joining(..) = self.link {
            return self.leave(Instant::now() + PAUSE);
        }
        let server = self.servers.addresses[self.server];
        self.link = Link::Broken(format!("connection to {server}: {reason}"));
    }

    /// Counts a lost connection and its requests without a reply.
    pub(super) fn settle(&mut self, tally: &mut Tally) {
        let Link::Broken(reason) = &mut self.link else {
            return;
        };
        tally.lost.push(std::mem::take(reason));
        tally.unanswered += self.flights.len() as u64;
        self.leave(Instant::now());
    }

    /// Disconnects from the server, and schedules the next attempt.
    fn leave(&mut self, next_attempt: Instant) {
        // The socket may be closed already.
        let _ = self.stream.socket.shutdown(std::net::Shutdown::Both);
        self.flights.clear();
        self.out.clear();
        self.written = 0;
        self.head_len = 0;
        self.body_left = 0;
        self.server = (self.server + 1) % self.servers.addresses.len();
        self.link = Link::Down(next_attempt);
    }

    /// Disconnects from an unresponsive server, and tries the next one. Returns whether there is a
    /// new stream, which must be registered.
    pub(super) fn check_health(&mut self, now: Instant) -> bool {
        let is_late = |since: Instant| now.saturating_duration_since(since) >= REPLY_TIMEOUT;
        match &self.link {
            Link::Up => {
                let oldest = self.flights.front().map(|flight| flight.sent);
                if oldest.is_some_and(|sent| is_late(sent.max(self.last_received))) {
                    self.fail(&format_args!("no response for {REPLY_TIMEOUT:?}"));
                }
            }
            Link::Joining(since, _) if is_late(*since) => self.leave(now + PAUSE),
            Link::Down(at) if now >= *at => match self.dial() {
                Ok(stream) => {
                    self.stream = stream;
                    self.out = self.session.handshake();
                    self.link = Link::Joining(now, Vec::new());
                    return true;
                }
                Err(_) => self.leave(now + PAUSE),
            },
            _ => {}
        }
        false
    }

    fn dial(&self) -> io::Result<Stream<TcpStream>> {
        let socket = TcpStream::connect(self.servers.addresses[self.server])?;
        socket.set_nodelay(true)?;
        Stream::new(socket, &self.servers, self.server)
    }
}

/// The size limit of the reply to a handshake; a larger one does not come from a ZooKeeper server.
const MAX_HANDSHAKE_REPLY: usize = 64;

impl Session {
    /// Returns the handshake, which resumes the session or requests a new one.
    fn handshake(&self) -> Vec<u8> {
        const NONE: [u8; 16] = [0; 16];
        let mut out = Vec::new();
        frame::write(&mut out, |out| {
            ConnectRequest {
                protocol_version: 0,
                last_zxid_seen: self.zxid,
                timeout: SESSION_TIMEOUT_MS,
                session_id: self.id,
                password: Some(if self.id == 0 { &NONE } else { &self.password }),
                read_only: Some(false),
            }
            .encode(out);
        });
        out
    }

    /// Handles the reply to the handshake, and forgets the session if the server rejects it.
    /// Returns the end of the reply, or `None` if it is incomplete.
    fn on_handshake_reply(&mut self, reply: &[u8]) -> io::Result<Option<usize>> {
        let wrong_protocol = || io::Error::other("the port does not speak the ZooKeeper protocol");
        let Some(body) = frame::split(reply, MAX_HANDSHAKE_REPLY).map_err(|_| wrong_protocol())?
        else {
            return Ok(None);
        };
        let response = ConnectResponse::from_slice(body).map_err(io::Error::other)?;
        if response.timeout <= 0 {
            *self = Session::default();
        } else {
            self.id = response.session_id;
            self.password = response.password.unwrap_or_default().to_vec();
        }
        Ok(Some(frame::LENGTH_SIZE + body.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_is_resumed_with_its_id_password_and_zxid() {
        let mut session = Session::default();
        let mut reply = Vec::new();
        frame::write(&mut reply, |out| {
            ConnectResponse {
                protocol_version: 0,
                timeout: 4000,
                session_id: 7,
                password: Some(&[9; 16]),
                read_only: Some(false),
            }
            .encode(out);
        });
        let length = reply.len();
        assert_eq!(
            session.on_handshake_reply(&reply[..length - 1]).unwrap(),
            None
        );
        reply.push(0);
        assert_eq!(session.on_handshake_reply(&reply).unwrap(), Some(length));
        session.zxid = 5;
        let handshake = session.handshake();
        let request = ConnectRequest::from_slice(&handshake[frame::LENGTH_SIZE..]).unwrap();
        assert_eq!((request.session_id, request.last_zxid_seen), (7, 5));
        assert_eq!(request.password, Some(&[9; 16][..]));
        assert!(
            session
                .on_handshake_reply(b"HTTP/1.1 400 Bad Request")
                .is_err()
        );
    }
}
