//! Clients that stay with one member, so that both sides of a split brain receive writes.

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    ConnectResponse, Create2Response, ErrorCode, GetChildrenResponse, GetDataResponse, OpCode,
    PathRecord, Stat, path,
};
use quorate_testkit::raw::{self, Message, RawClient, Session};

use super::check::{Ack, Tree};

pub(super) const CONFIG: &str = "/zookeeper/config";

pub(super) const SESSION_TIMEOUT_MILLIS: i32 = 10_000;
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// A session on one member. Unlike [`RawClient`], it returns failures instead of panicking.
pub(super) struct Connection(RawClient);

impl Connection {
    /// Opens a new session. `timeout` applies to each reply.
    pub(super) fn open(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let mut client = RawClient::open(address)?;
        client.set_patience(timeout);
        client.send(&Session::new(SESSION_TIMEOUT_MILLIS).request(0, false))?;
        let frame = client.read_frame()?.unwrap_or_default();
        match ConnectResponse::from_slice(&frame) {
            Ok(response) if response.timeout > 0 => Ok(Connection(client)),
            _ => Err(io::Error::other("the member refused the session")),
        }
    }

    /// Sends a request and returns the body of a successful reply.
    pub(super) fn call(&mut self, op: OpCode, body: &impl Encode) -> io::Result<Vec<u8>> {
        self.send(op, body)?;
        self.receive()
    }

    fn send(&mut self, op: OpCode, body: &impl Encode) -> io::Result<()> {
        self.0.send(&raw::request(1, op, body))
    }

    fn receive(&mut self) -> io::Result<Vec<u8>> {
        match self.0.read()? {
            Message::Reply(header, body) if header.err == ErrorCode::OK => Ok(body),
            other => Err(io::Error::other(format!("request failed: {other:?}"))),
        }
    }

    /// Reads the whole tree after a sync.
    pub(super) fn read_tree(&mut self) -> io::Result<Tree> {
        self.call(OpCode::Sync, &PathRecord { path: "/" })?;
        let mut tree = Tree::new();
        let mut pending = vec!["/".to_owned()];
        while !pending.is_empty() {
            let batch = pending.split_off(pending.len().saturating_sub(100));
            for path in &batch {
                self.send(OpCode::GetData, &raw::read(path))?;
            }
            for path in &batch {
                let body = self.receive()?;
                let znode = GetDataResponse::from_slice(&body).map_err(io::Error::other)?;
                // Each member rewrites the configuration znode locally, so its stat may differ.
                let stat = if path == CONFIG {
                    Stat::default()
                } else {
                    znode.stat
                };
                let data = znode.data.unwrap_or_default().to_vec();
                tree.insert(path.clone(), (data, stat));
            }
            for parent in batch.iter().filter(|path| tree[*path].1.num_children > 0) {
                let body = self.call(OpCode::GetChildren, &raw::read(parent))?;
                let names = GetChildrenResponse::from_slice(&body).map_err(io::Error::other)?;
                pending.extend(names.children.iter().map(|name| path::join(parent, name)));
            }
        }
        Ok(tree)
    }
}

/// The shared state of the writers, one for each member.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// The path of the znodes' parent, or empty for the root.
    parent: &'static str,
    /// The interval between two writes through one member.
    interval: Duration,
    attempts: AtomicU64,
    acks: Mutex<Vec<Ack>>,
    pub(super) stopped: AtomicBool,
}

impl Writers {
    pub(super) fn new(parent: &'static str, interval: Duration) -> Self {
        Writers {
            parent,
            interval,
            ..Writers::default()
        }
    }

    /// Creates znodes through one member until `stopped` is set.
    pub(super) fn write(&self, member: usize, address: SocketAddr) {
        let mut connection = None;
        while !self.stopped.load(Ordering::Relaxed) {
            let attempt = self.attempts.fetch_add(1, Ordering::Relaxed);
            let path = format!("{}/w{member}-{attempt}", self.parent);
            connection = connection
                .or_else(|| Connection::open(address, WRITE_TIMEOUT).ok())
                .and_then(|mut open| self.create(&mut open, member, path).ok().map(|()| open));
            thread::sleep(self.interval);
        }
    }

    fn create(&self, connection: &mut Connection, member: usize, path: String) -> io::Result<()> {
        let invoked = Instant::now();
        let body = connection.call(OpCode::Create2, &raw::znode(&path, b"", 0))?;
        let acknowledged = Instant::now();
        let created = Create2Response::from_slice(&body).map_err(io::Error::other)?;
        self.acks.lock().unwrap().push(Ack {
            member,
            path,
            zxid: created.stat.czxid,
            invoked,
            acknowledged,
        });
        Ok(())
    }

    /// Returns the writes that have been acknowledged so far.
    pub(super) fn acks(&self) -> Vec<Ack> {
        self.acks.lock().unwrap().clone()
    }
}
