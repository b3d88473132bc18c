//! Closes the session of a process that has ended, by resuming it and sending `closeSession`.
//!
//! This uses no [`Client`](crate::Client), whose log and metrics would report the session as the
//! application's own.

use std::io;
use std::time::Duration;

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{AuthPacket, ErrorCode, OpCode, ReplyHeader, xid};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::contents::Record;
use crate::connect_string::Server;
use crate::net::dial::{HandshakeParams, dial};
use crate::net::error::ConnectError;
use crate::net::reconnect::Limit;
use crate::net::resolver::ServerNames;
use crate::net::transport::{Security, Transport};
use crate::net::wire::{Wire, invalid, write_request};
use crate::session::command::Credential;

/// The bounds of the time limit for a handshake, and for the reply to `closeSession`.
const FIRST_LIMIT: Duration = Duration::from_secs(1);
const MAX_LIMIT: Duration = Duration::from_secs(16);
/// The shortest pause between two rounds.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// How often to resume a session without closing it. Each time restarts its timeout, so endless
/// attempts with a wrong password would keep it alive for ever.
const MAX_RENEWALS: u32 = 5;
/// The xid of `closeSession`.
const CLOSE_XID: i32 = 1;

/// The means with which a client proves its identity to servers.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) security: Security,
    pub(crate) credentials: Vec<Credential>,
}

/// An orphan, and the progress of the attempts to close it.
///
/// They continue for as long as no server is reachable, because an ensemble that restarts gives every
/// session a new timeout.
pub(super) struct Orphan {
    record: Record,
    access: Access,
    names: ServerNames,
    attempts: usize,
    /// Whether a `closeSession` may have reached a server.
    has_sent_close: bool,
    begun: Instant,
    last_failure: Option<String>,
}

/// A connection on which an orphan has been resumed.
struct Resumed(Wire<Transport>);

/// The result of an attempt to close an orphan.
pub(super) enum Attempt {
    Closed,
    /// The session had already ended.
    Ended,
    Failed,
    /// Servers have resumed the session several times, but have not closed it. It is left to expire.
    Refused,
}

impl Orphan {
    pub(super) fn new(record: Record, access: Access) -> Self {
        debug_assert!(record.is_condemned);
        Orphan {
            names: access.security.prepare_for(&record.servers),
            record,
            access,
            attempts: 0,
            has_sent_close: false,
            begun: Instant::now(),
            last_failure: None,
        }
    }

    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the number of times that every server has been tried.
    pub(super) fn rounds(&self) -> usize {
        self.attempts / self.record.servers.len()
    }

    /// Returns why the last attempt failed.
    pub(super) fn last_failure(&self) -> &str {
        self.last_failure.as_deref().unwrap_or("no response")
    }

    /// Resumes the session on the next server, and closes it.
    pub(super) async fn try_close(&mut self) -> Attempt {
        if self.record.renewals >= MAX_RENEWALS {
            return Attempt::Refused;
        }
        let index = self.attempts % self.record.servers.len();
        if index == 0 && self.attempts > 0 {
            sleep(self.pause()).await;
        }
        let limit = Limit::of(time_limit(self.rounds()));
        self.attempts += 1;
        let params = HandshakeParams {
            session: Some((self.record.id, self.record.password)),
            last_zxid: 0,
            timeout: self.record.timeout,
            read_only: false,
        };
        let server = &self.record.servers[index];
        let security = &self.access.security;
        let reason = match dial(server, &self.names, security, &params, limit, &[]).await {
            Ok(handshake) => match self.close(Resumed(handshake.wire)).await {
                Ok(()) => return Attempt::Closed,
                Err(error) => error.to_string(),
            },
            Err(ConnectError::Expired) if self.has_sent_close => return Attempt::Closed,
            Err(ConnectError::Expired) => return Attempt::Ended,
            Err(ConnectError::Denied(error)) => {
                self.record.renewals += 1;
                error.to_string()
            }
            Err(ConnectError::Unreachable(error)) => error.to_string(),
            Err(ConnectError::Overtaken) => "no response".to_owned(),
        };
        self.failed(&reason);
        Attempt::Failed
    }

    async fn close(&mut self, resumed: Resumed) -> io::Result<()> {
        let limit = time_limit(self.record.renewals as usize);
        self.record.renewals += 1;
        self.has_sent_close = true;
        timeout(limit, resumed.close(&self.access.credentials)).await?
    }

    /// Returns the pause before the next round. It ends up longer than the session timeout, in case the
    /// handshakes renew the session while their responses are lost.
    fn pause(&self) -> Duration {
        let pause = self.begun.elapsed() / 10;
        pause.min(self.record.timeout * 2).max(MIN_PAUSE)
    }

    fn failed(&mut self, error: &str) {
        let session = self.record.id;
        let server = self.last_server().clone();
        if self.attempts == self.record.servers.len() {
            warn!(%session, %server, error, "cannot close the previous owner's session, retrying");
        } else {
            debug!(%session, %server, error, "cannot close the previous owner's session");
        }
        self.last_failure = Some(format!("{server}: {error}"));
    }

    fn last_server(&self) -> &Server {
        &self.record.servers[(self.attempts - 1) % self.record.servers.len()]
    }
}

/// Returns a time limit that doubles with each earlier failure.
fn time_limit(failures: usize) -> Duration {
    MAX_LIMIT.min(FIRST_LIMIT * (1 << failures.min(8)))
}

impl Resumed {
    async fn close(self, credentials: &[Credential]) -> io::Result<()> {
        let Resumed(mut wire) = self;
        // A server that enforces authentication lets no anonymous client close a resumed session.
        for credential in credentials {
            let packet = AuthPacket {
                kind: 0,
                scheme: &credential.scheme,
                auth: Some(&credential.data),
            };
            write_request(wire.output(), xid::AUTH, OpCode::Auth, |out| {
                packet.encode(out);
            });
        }
        write_request(wire.output(), CLOSE_XID, OpCode::CloseSession, |_| {});
        loop {
            let reply = wire.exchange().await?;
            let header = ReplyHeader::from_slice(&reply).map_err(invalid)?;
            if header.err != ErrorCode::OK {
                let error = format!("the server rejected the request: {}", header.err);
                return Err(io::Error::other(error));
            }
            if header.xid == CLOSE_XID {
                return Ok(());
            }
        }
    }
}
