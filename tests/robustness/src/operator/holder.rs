//! A client that relies on its ephemeral znode for as long as its session lives, as a lock does.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{ConnectResponse, ErrorCode, OpCode};
use quorate_testkit::raw::{self, Message, RawClient, Session};

use crate::check::Violation;
use crate::clients::{SESSION_TIMEOUT_MILLIS, WRITE_TIMEOUT};

const INTERVAL: Duration = Duration::from_millis(300);
const EPHEMERAL: i32 = 1;

/// Creates ephemeral znodes below `parent` until `stopped` is set, and fails over between servers.
pub(super) fn hold(
    servers: &[SocketAddr],
    parent: &str,
    stopped: &AtomicBool,
) -> Result<(), Violation> {
    let mut holder = Holder::new();
    let mut client = None;
    for attempt in (0_usize..).take_while(|_| !stopped.load(Ordering::Relaxed)) {
        let mut candidates = servers.iter().cycle().skip(attempt).take(servers.len());
        client = client.or_else(|| candidates.find_map(|server| holder.connect(*server)));
        let path = format!("{parent}/held-{:x}-{attempt}", holder.session.id);
        match client.as_mut().map(|client| holder.advance(client, path)) {
            Some(Ok(verdict)) => verdict?,
            _ => client = None,
        }
        thread::sleep(INTERVAL);
    }
    Ok(())
}

struct Holder {
    session: Session,
    last_zxid: i64,
    /// The newest ephemeral znode of the session.
    held: Option<String>,
}

impl Holder {
    fn new() -> Self {
        Holder {
            session: Session::new(SESSION_TIMEOUT_MILLIS),
            last_zxid: 0,
            held: None,
        }
    }

    /// Opens or resumes the session, and forgets it if it has expired.
    fn connect(&mut self, server: SocketAddr) -> Option<RawClient> {
        let mut client = RawClient::open(server).ok()?;
        client.set_patience(WRITE_TIMEOUT);
        client
            .send(&self.session.request(self.last_zxid, false))
            .ok()?;
        let frame = client.read_frame().ok()??;
        let response = ConnectResponse::from_slice(&frame).ok()?;
        if response.timeout <= 0 {
            *self = Holder::new();
            return None;
        }
        self.session.id = response.session_id;
        self.session.password = response.password?.to_vec();
        Some(client)
    }

    /// Looks for the held znode, and then creates the next, which proves that the session lives.
    fn advance(
        &mut self,
        client: &mut RawClient,
        next: String,
    ) -> io::Result<Result<(), Violation>> {
        let held = self.held.clone().unwrap_or_else(|| "/".to_owned());
        let found = self.call(client, OpCode::Exists, &raw::read(&held))?;
        if self.call(client, OpCode::Create, &raw::znode(&next, b"", EPHEMERAL))? != ErrorCode::OK {
            return Err(io::Error::other("the create was rejected"));
        }
        if found == ErrorCode::NO_NODE {
            let evidence = format!("{held} is gone, but its session has created {next}");
            return Ok(Err(Violation::LostEphemeral(evidence)));
        }
        self.held = Some(next);
        Ok(Ok(()))
    }

    fn call(
        &mut self,
        client: &mut RawClient,
        op: OpCode,
        body: &impl Encode,
    ) -> io::Result<ErrorCode> {
        client.send(&raw::request(1, op, body))?;
        let Message::Reply(header, _) = client.read()? else {
            return Err(io::Error::other("the connection was closed"));
        };
        self.last_zxid = self.last_zxid.max(header.zxid);
        Ok(header.err)
    }
}
