//! A low-level client that can send arbitrary bytes and exposes every response.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use quorate_proto::jute::{Decode, Encode, Reader};
use quorate_proto::{
    Acl, AuthPacket, ConnectRequest, ConnectResponse, CreateRequest, CreateTtlRequest, ErrorCode,
    EventType, GetDataResponse, OpCode, PathRecord, Perms, ReconfigRequest, ReplyHeader,
    SetDataRequest, VersionRequest, WatchedRequest, WatcherEvent, frame, xid,
};
use socket2::SockRef;

use crate::PATIENCE;

/// The timeout, in milliseconds, of a session that must not expire. A [`RawClient`] sends no pings.
pub const LONG_SESSION: i32 = 60_000;

/// A session as the server granted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The session id; 0 if the server rejected the handshake.
    pub id: i64,
    /// The password to reattach with.
    pub password: Vec<u8>,
    /// The negotiated timeout in milliseconds; 0 if the server rejected the handshake.
    pub timeout: i32,
}

impl Session {
    /// Returns the parameters that request a new session, with `timeout` in milliseconds. With a
    /// timeout of 0, this equals a server's rejection.
    pub fn new(timeout: i32) -> Self {
        Session {
            id: 0,
            password: vec![0; 16],
            timeout,
        }
    }

    /// Returns the connect request frame for this session.
    pub fn request(&self, last_zxid_seen: i64, read_only: bool) -> Vec<u8> {
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen,
            timeout: self.timeout,
            session_id: self.id,
            password: Some(&self.password),
            read_only: Some(read_only),
        };
        framed(&request.to_vec())
    }
}

/// A message from the server after the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A reply header and its body.
    Reply(ReplyHeader, Vec<u8>),
    /// A watch event, with the zxid of its header.
    Event(i64, EventType, String),
    /// The connection was closed or reset.
    Closed,
}

impl Message {
    /// The xid and the code of a reply.
    #[track_caller]
    pub fn outcome(&self) -> (i32, ErrorCode) {
        match self {
            Message::Reply(header, _) => (header.xid, header.err),
            other => panic!("expected a reply, got {other:?}"),
        }
    }
}

/// A blocking connection to a server, driven by a test.
///
/// ```no_run
/// use quorate_proto::{OpCode, PathRecord};
/// use quorate_testkit::raw::RawClient;
///
/// let mut client = RawClient::connect("127.0.0.1:2181".parse().unwrap(), 10_000);
/// let (header, _stat) = client.call(OpCode::Sync, &PathRecord { path: "/" });
/// assert_eq!(header.err.0, 0);
/// ```
#[derive(Debug)]
pub struct RawClient {
    stream: TcpStream,
    session: Session,
    input: Vec<u8>,
    /// The number of bytes of `input` already consumed.
    used: usize,
    patience: Duration,
    next_xid: i32,
    /// Events that arrived before the reply that [`RawClient::call`] waited for.
    events: VecDeque<Message>,
}

impl RawClient {
    /// Opens a connection and sends nothing.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        crate::file_limit::raise();
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_nodelay(true)?;
        Ok(RawClient {
            stream,
            session: Session::new(0),
            input: Vec::new(),
            used: 0,
            patience: PATIENCE,
            next_xid: 1,
            events: VecDeque::new(),
        })
    }

    /// Opens a connection with a new session; `timeout` in milliseconds.
    pub fn connect(address: SocketAddr, timeout: i32) -> Self {
        Self::attach(address, &Session::new(timeout)).expect("the server grants a session")
    }

    /// Opens a connection and tries to resume `session`; [`RawClient::session`] returns the result.
    pub fn resume(address: SocketAddr, session: &Session) -> Self {
        let mut client = Self::open(address).expect("the server accepts");
        client.handshake(session, 0).expect("an answer");
        client
    }

    /// Opens a connection and resumes an existing session. Returns `None` if the server rejects it;
    /// use [`RawClient::open`] and [`RawClient::handshake`] to inspect the rejection.
    pub fn attach(address: SocketAddr, session: &Session) -> Option<Self> {
        let mut client = Self::open(address).expect("the server accepts");
        let granted = client.handshake(session, 0)?;
        (granted.timeout > 0).then_some(client)
    }

    /// Requests `session` (id 0 for a new one), and returns the session that the server grants.
    /// Returns `None` if the server closes the connection without a response.
    pub fn handshake(&mut self, session: &Session, last_zxid_seen: i64) -> Option<Session> {
        self.send(&session.request(last_zxid_seen, false)).ok()?;
        let answer = self.read_frame().expect("a response in time")?;
        let answer = ConnectResponse::from_slice(&answer).expect("a connect response");
        self.session = Session {
            id: answer.session_id,
            password: answer.password.unwrap_or_default().to_vec(),
            timeout: answer.timeout,
        };
        Some(self.session.clone())
    }

    /// The session of the connection.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Records the session granted to a handshake sent with [`RawClient::send_frame`].
    pub fn set_session(&mut self, session: Session) {
        self.session = session;
    }

    /// Returns the local address of the connection.
    pub fn local_addr(&self) -> SocketAddr {
        self.stream.local_addr().unwrap()
    }

    /// Sets the read timeout.
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Sends bytes without framing.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Sends `body` with a length prefix.
    pub fn send_frame(&mut self, body: &[u8]) -> io::Result<()> {
        self.send(&framed(body))
    }

    /// Sends a request with an arbitrary xid and opcode.
    pub fn send_request(&mut self, xid: i32, op: i32, body: &[u8]) -> io::Result<()> {
        self.send(&numbered(xid, op, body))
    }

    /// Shuts down the write half; responses can still be read.
    pub fn finish(&self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Closes the connection with a TCP reset.
    pub fn reset(self) {
        let socket = SockRef::from(&self.stream);
        socket.set_linger(Some(Duration::ZERO)).unwrap();
    }

    /// Returns the next frame, or `None` if the connection is closed.
    ///
    /// # Errors
    ///
    /// `TimedOut` if no complete frame arrives in time. Partial data is kept for the next call.
    pub fn read_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        let deadline = Instant::now() + self.patience;
        loop {
            let unread = &self.input[self.used..];
            let found = frame::split(unread, i32::MAX as usize)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            if let Some(body) = found {
                let body = body.to_vec();
                self.used += frame::LENGTH_SIZE + body.len();
                return Ok(Some(body));
            }
            self.input.drain(..self.used);
            self.used = 0;
            if !self.fill(deadline)? {
                return Ok(None);
            }
        }
    }

    /// Blocks until data is available, and buffers it. Returns false if the connection is closed.
    fn fill(&mut self, deadline: Instant) -> io::Result<bool> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(left))?;
        // Not `Vec::resize`, which writes one byte at a time in a debug build.
        let mut chunk = [0; 64 * 1024];
        match self.stream.read(&mut chunk) {
            Ok(n) => {
                self.input.extend_from_slice(&chunk[..n]);
                Ok(n > 0)
            }
            Err(e) if is_end(e.kind()) => Ok(false),
            Err(e) if e.kind() == ErrorKind::Interrupted => Ok(true),
            Err(e) if e.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
            Err(e) => Err(e),
        }
    }

    /// The next reply or event.
    ///
    /// # Errors
    /// `TimedOut` as for [`RawClient::read_frame`], `InvalidData` for bytes that are neither.
    pub fn read(&mut self) -> io::Result<Message> {
        self.events.pop_front().map_or_else(|| self.receive(), Ok)
    }

    fn receive(&mut self) -> io::Result<Message> {
        let invalid = |error| io::Error::new(ErrorKind::InvalidData, error);
        let Some(frame) = self.read_frame()? else {
            return Ok(Message::Closed);
        };
        let mut reader = Reader::new(&frame);
        let header: ReplyHeader = reader.read().map_err(invalid)?;
        if header.xid != xid::NOTIFICATION {
            return Ok(Message::Reply(header, reader.remaining().to_vec()));
        }
        let event: WatcherEvent<'_> = reader.read().map_err(invalid)?;
        Ok(Message::Event(
            header.zxid,
            event.kind,
            event.path.to_owned(),
        ))
    }

    /// Sends a request and waits for its reply; events that arrive before it are kept for
    /// [`RawClient::read`].
    pub fn call(&mut self, op: OpCode, body: &impl Encode) -> (ReplyHeader, Vec<u8>) {
        let xid = self.next_xid;
        self.next_xid += 1;
        self.send_request(xid, op.number(), &body.to_vec())
            .expect("the connection is open");
        loop {
            match self.receive().expect("a response in time") {
                Message::Reply(header, body) => {
                    assert_eq!(header.xid, xid, "a reply to another request");
                    return (header, body);
                }
                event @ Message::Event(..) => self.events.push_back(event),
                Message::Closed => {
                    panic!("the server closed the connection instead of replying to {op:?}")
                }
            }
        }
    }

    /// Sends a request and does not wait for its reply.
    pub fn post(&mut self, xid: i32, op: OpCode, body: &impl Encode) {
        let sent = self.send(&request(xid, op, body));
        sent.expect("the connection is open");
    }

    /// Returns the next reply or event, and panics on timeout.
    pub fn message(&mut self) -> Message {
        self.read().expect("a reply or an event in time")
    }

    /// Returns the type and path of the next message, which must be a watch event.
    pub fn event(&mut self) -> (EventType, String) {
        match self.message() {
            Message::Event(_, kind, path) => (kind, path),
            other => panic!("expected an event, got {other:?}"),
        }
    }

    /// Sends a request and returns the code of the reply.
    pub fn ask(&mut self, op: OpCode, body: &impl Encode) -> ErrorCode {
        self.call(op, body).0.err
    }

    /// Creates a znode with an open ACL, and returns the code.
    pub fn create(&mut self, path: &str, data: &[u8], flags: i32) -> ErrorCode {
        self.ask(OpCode::Create, &znode(path, data, flags))
    }

    /// Deletes a znode, and returns the code.
    pub fn delete(&mut self, path: &str) -> ErrorCode {
        self.ask(OpCode::Delete, &VersionRequest { path, version: -1 })
    }

    /// Sets the data of a znode, and returns the code.
    pub fn set(&mut self, path: &str, data: &[u8]) -> ErrorCode {
        self.ask(OpCode::SetData, &set(path, data))
    }

    /// Reads the data of a znode, and returns it with the code.
    pub fn get(&mut self, path: &str) -> (ErrorCode, Vec<u8>) {
        let (header, body) = self.call(OpCode::GetData, &read(path));
        let data =
            GetDataResponse::from_slice(&body).map(|read| read.data.unwrap_or_default().to_vec());
        (header.err, data.unwrap_or_default())
    }

    /// Returns whether the znode exists.
    pub fn exists(&mut self, path: &str) -> bool {
        self.ask(OpCode::Exists, &read(path)) == ErrorCode::OK
    }

    /// Sends `sync`, and waits until the server has applied all earlier writes.
    pub fn sync(&mut self) {
        let root = PathRecord { path: "/" };
        assert_eq!(self.ask(OpCode::Sync, &root), ErrorCode::OK);
    }

    /// Sends credentials, and returns the code.
    pub fn authenticate(&mut self, scheme: &str, credential: &[u8]) -> ErrorCode {
        let packet = AuthPacket {
            kind: 0,
            scheme,
            auth: Some(credential),
        };
        self.post(xid::AUTH, OpCode::Auth, &packet);
        self.message().outcome().1
    }
}

/// Returns `body` with a length prefix.
pub fn framed(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + frame::LENGTH_SIZE);
    frame::write(&mut out, |out| out.extend_from_slice(body));
    out
}

/// The frame of a request.
pub fn request(xid: i32, op: OpCode, body: &impl Encode) -> Vec<u8> {
    numbered(xid, op.number(), &body.to_vec())
}

/// Returns a request frame with an arbitrary xid, opcode and body.
pub fn numbered(xid: i32, op: i32, body: &[u8]) -> Vec<u8> {
    framed(&[&xid.to_be_bytes(), &op.to_be_bytes(), body].concat())
}

/// A request to create a znode with an open ACL.
pub fn znode<'a>(path: &'a str, data: &'a [u8], flags: i32) -> CreateRequest<'a> {
    CreateRequest {
        path,
        data: Some(data),
        acl: Some(vec![Acl::world(Perms::ALL)]),
        flags,
    }
}

/// Like [`znode`], with a TTL in milliseconds.
pub fn mortal<'a>(path: &'a str, data: &'a [u8], flags: i32, ttl: i64) -> CreateTtlRequest<'a> {
    CreateTtlRequest {
        path,
        data: Some(data),
        acl: Some(vec![Acl::world(Perms::ALL)]),
        flags,
        ttl,
    }
}

/// A request to set the data of a znode unconditionally.
pub fn set<'a>(path: &'a str, data: &'a [u8]) -> SetDataRequest<'a> {
    SetDataRequest {
        path,
        data: Some(data),
        version: -1,
    }
}

/// A read request without a watch.
pub fn read(path: &str) -> WatchedRequest<'_> {
    WatchedRequest { path, watch: false }
}

/// A read request that sets a watch.
pub fn watched(path: &str) -> WatchedRequest<'_> {
    WatchedRequest { path, watch: true }
}

/// A reconfig request that adds or changes members by server line, and removes members by id.
pub fn reconfig<'a>(joining: Option<&'a str>, leaving: Option<&'a str>) -> ReconfigRequest<'a> {
    ReconfigRequest {
        joining,
        leaving,
        new_members: None,
        config_id: -1,
    }
}

/// An empty request body.
#[derive(Debug)]
pub struct Nothing;

impl Encode for Nothing {
    fn encode(&self, _: &mut Vec<u8>) {}
}

/// Returns whether the error means that the peer closed the connection.
fn is_end(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe
    )
}
