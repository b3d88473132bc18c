//! The scripted server.

use std::io;
use std::time::Duration;

use quorate_client::simulation::Stream;
use quorate_client::{Client, ClientBuilder};
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    ConnectRequest, ConnectResponse, ErrorCode, EventType, Extensions, GetDataResponse, OpCode,
    ReplyHeader, RequestHeader, Stat, StatResponse, WatcherEvent, frame, xid,
};
use quorate_testkit::raw::{Nothing, framed};
use quorate_testkit::soon;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;

use super::network::{client_builder, listen};

/// The session id that scripted servers grant.
pub(crate) const SESSION: i64 = 0x1234;
pub(crate) const PASSWORD: [u8; 16] = *b"0123456789abcdef";
/// The session timeout of tests that are not about timeouts.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// An in-memory listener on which a test accepts connections and plays the server.
pub(crate) struct Server {
    address: String,
    connections: Mutex<UnboundedReceiver<DuplexStream>>,
}

impl Server {
    pub(crate) fn start() -> Self {
        let (address, connections) = listen();
        Server {
            address,
            connections: Mutex::new(connections),
        }
    }

    pub(crate) fn address(&self) -> String {
        self.address.clone()
    }

    pub(crate) async fn accept(&self) -> Peer {
        let mut connections = self.connections.lock().await;
        Peer::new(soon("a connection", connections.recv()).await.unwrap())
    }

    /// Accepts a connection and grants the session.
    pub(crate) async fn serve(&self, timeout: Duration) -> Peer {
        let mut peer = self.accept().await;
        peer.hello().await;
        peer.welcome(timeout).await;
        peer
    }
}

/// Returns a server, a client without a chroot, and the server's end of the connection.
pub(crate) async fn connected() -> (Server, Client, Peer) {
    let server = Server::start();
    let (client, peer) = connect_with(client_builder(), &server, "", LONG).await;
    (server, client, peer)
}

/// The same with the chroot `/app`, so that the test also covers chroots.
pub(crate) async fn connected_to_app() -> (Server, Client, Peer) {
    let server = Server::start();
    let (client, peer) = connect_with(client_builder(), &server, "/app", LONG).await;
    (server, client, peer)
}

/// Returns a client that is connected to the first of two servers.
pub(crate) async fn connected_to_one_of_two(timeout: Duration) -> (Client, Peer, [Server; 2]) {
    let servers = [Server::start(), Server::start()];
    let addresses = servers.each_ref().map(Server::address).join(",");
    let builder = client_builder().shuffle(false);
    let (client, peer) = tokio::join!(builder.connect(&addresses), servers[0].serve(timeout));
    (client.unwrap(), peer, servers)
}

pub(crate) async fn connect_with(
    builder: ClientBuilder,
    server: &Server,
    chroot: &str,
    timeout: Duration,
) -> (Client, Peer) {
    let address = format!("{}{chroot}", server.address());
    let (client, peer) = tokio::join!(builder.connect(&address), server.serve(timeout));
    (client.unwrap(), peer)
}

/// The client's handshake.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) session: i64,
    pub(crate) password: Vec<u8>,
    pub(crate) last_zxid: i64,
    pub(crate) timeout: i32,
    pub(crate) read_only: Option<bool>,
}

/// A received request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) xid: i32,
    pub(crate) op: OpCode,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(crate) fn decode<'a, T: Decode<'a>>(&'a self) -> T {
        T::from_slice(&self.body).unwrap()
    }

    /// Returns the path with which most requests start.
    pub(crate) fn path(&self) -> &str {
        self.decode()
    }
}

/// The server's end of a connection.
pub(crate) struct Peer {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
}

impl Peer {
    pub(crate) fn new(stream: impl Stream + 'static) -> Self {
        Peer {
            stream: Box::new(stream),
            input: Vec::new(),
        }
    }

    /// The next frame; `None` when the client has closed the connection.
    async fn frame(&mut self) -> Option<Vec<u8>> {
        loop {
            let whole = frame::split(&self.input, 1 << 24).unwrap();
            if let Some(body) = whole.map(<[u8]>::to_vec) {
                self.input.drain(..frame::LENGTH_SIZE + body.len());
                return Some(body);
            }
            match soon("a request", self.stream.read_buf(&mut self.input)).await {
                Ok(0) => return None,
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return None,
                read => read.unwrap(),
            };
        }
    }

    async fn send(&mut self, body: &[u8]) {
        self.send_raw(&framed(body)).await;
    }

    pub(crate) async fn send_raw(&mut self, bytes: &[u8]) {
        self.try_send(bytes).await.unwrap();
    }

    /// Like `send_raw`, but the client may have disconnected.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    pub(crate) async fn hello(&mut self) -> Hello {
        let frame = self.frame().await.expect("a connect request");
        let request = ConnectRequest::from_slice(&frame).unwrap();
        Hello {
            session: request.session_id,
            password: request.password.unwrap().to_vec(),
            last_zxid: request.last_zxid_seen,
            timeout: request.timeout,
            read_only: request.read_only,
        }
    }

    pub(crate) async fn welcome(&mut self, timeout: Duration) {
        self.answer_hello(SESSION, timeout, false).await;
    }

    /// Reports that the session has expired.
    pub(crate) async fn expired(&mut self) {
        self.answer_hello(0, Duration::ZERO, false).await;
    }

    pub(crate) async fn answer_hello(&mut self, id: i64, timeout: Duration, read_only: bool) {
        let response = ConnectResponse {
            protocol_version: 0,
            timeout: i32::try_from(timeout.as_millis()).unwrap(),
            session_id: id,
            password: Some(&PASSWORD),
            read_only: Some(read_only),
        };
        self.send(&response.to_vec()).await;
    }

    /// Returns the next request of any kind, or `None` if the client has closed the connection.
    pub(crate) async fn any_request(&mut self) -> Option<Request> {
        let frame = self.frame().await?;
        let header = RequestHeader::from_slice(&frame).unwrap();
        Some(Request {
            xid: header.xid,
            op: OpCode::try_from(header.op).unwrap(),
            body: frame[8..].to_vec(),
        })
    }

    /// Returns the next request other than a ping or the extensions query. Those are handled here,
    /// as by a server without extensions.
    pub(crate) async fn request(&mut self) -> Request {
        // Each ping arrives in time, so the wait as a whole needs its own deadline.
        soon("a request other than a ping", self.skip_to_request()).await
    }

    async fn skip_to_request(&mut self) -> Request {
        loop {
            let request = self.any_request().await.expect("a request");
            let err = match request.op {
                OpCode::Ping => ErrorCode::OK,
                OpCode::GetData if request.path() == Extensions::PATH => ErrorCode::NO_NODE,
                _ => return request,
            };
            self.reply(&request, 0, err, &Nothing).await;
        }
    }

    /// Receives the extensions query that starts a connection.
    pub(crate) async fn query(&mut self) -> Request {
        let query = self.any_request().await.expect("the question");
        assert_eq!(query.path(), Extensions::PATH);
        query
    }

    /// Responds to the extensions query with `features` and `zxid`.
    pub(crate) async fn offer(&mut self, query: &Request, features: i32, zxid: i64) {
        let data = Extensions {
            version: 1,
            features,
        };
        let (data, stat) = (data.to_vec(), Stat::default());
        let data = Some(&data[..]);
        let offer = GetDataResponse { data, stat };
        self.reply(query, zxid, ErrorCode::OK, &offer).await;
    }

    /// Returns the next request, which must have this opcode.
    pub(crate) async fn expect(&mut self, op: OpCode) -> Request {
        let request = self.request().await;
        assert_eq!(request.op, op, "{request:?}");
        request
    }

    /// Responds to a four-letter word.
    pub(crate) async fn four_letter_word(&mut self, word: &str, answer: &str) {
        let mut reconnected = [0; 4];
        soon(
            "a four-letter word",
            self.stream.read_exact(&mut reconnected),
        )
        .await
        .unwrap();
        assert_eq!(reconnected, word.as_bytes());
        self.send_raw(answer.as_bytes()).await;
        self.stream.shutdown().await.unwrap();
    }

    /// Receives this many bytes, and ignores them.
    pub(crate) async fn discard(&mut self, bytes: usize) {
        let mut discarded = vec![0; bytes];
        let read = self.stream.read_exact(&mut discarded);
        soon("the bytes to discard", read).await.unwrap();
    }

    /// Waits until the client closes the connection, and returns its unparsed input.
    pub(crate) async fn ignore(mut self) -> Vec<u8> {
        let input = self.stream.read_to_end(&mut self.input);
        soon("the end of the connection", input).await.unwrap();
        self.input
    }

    /// Waits until the client closes the connection, discarding its input.
    pub(crate) async fn gone(mut self) {
        while self.frame().await.is_some() {}
    }

    pub(crate) async fn reply(
        &mut self,
        request: &Request,
        zxid: i64,
        err: ErrorCode,
        body: &impl Encode,
    ) {
        let xid = request.xid;
        let mut out = ReplyHeader { xid, zxid, err }.to_vec();
        body.encode(&mut out);
        self.send(&out).await;
    }

    pub(crate) async fn ok(&mut self, request: &Request, body: &impl Encode) {
        self.reply(request, 7, ErrorCode::OK, body).await;
    }

    pub(crate) async fn refuse(&mut self, request: &Request, err: ErrorCode) {
        self.reply(request, 7, err, &Nothing).await;
    }

    /// Responds to the next request, which must have this opcode.
    pub(crate) async fn answer(&mut self, op: OpCode, body: &impl Encode) {
        let request = self.expect(op).await;
        self.ok(&request, body).await;
    }

    /// Rejects the next request, which must have this opcode.
    pub(crate) async fn deny(&mut self, op: OpCode, err: ErrorCode) {
        let request = self.expect(op).await;
        self.refuse(&request, err).await;
    }

    pub(crate) async fn event(&mut self, kind: EventType, path: &str, zxid: i64) {
        self.send(&notification(kind, path, zxid)).await;
    }
}

/// Returns the body of the frame with an event.
pub(crate) fn notification(kind: EventType, path: &str, zxid: i64) -> Vec<u8> {
    let (xid, err) = (xid::NOTIFICATION, ErrorCode::OK);
    let mut out = ReplyHeader { xid, zxid, err }.to_vec();
    WatcherEvent::new(kind, path).encode(&mut out);
    out
}

/// Returns the body of a reply with an empty stat.
pub(crate) fn stat() -> StatResponse {
    let stat = Stat::default();
    StatResponse { stat }
}
