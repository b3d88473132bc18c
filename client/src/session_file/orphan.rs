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

/// The time limit for a server in the first round. It doubles with each round, up to the last.
const FIRST_LIMIT: Duration = Duration::from_secs(1);
const MAX_LIMIT: Duration = Duration::from_secs(16);
/// The shortest pause between two rounds.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// How often to resume a session without closing it. Each time restarts its timeout, so endless
/// attempts with a wrong password would keep it alive for ever.
const MAX_RENEWALS: usize = 5;
/// How long to wait for the reply to `closeSession`. Without one, the next attempt learns the outcome.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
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
    /// The number of attempts that are known to have restarted the session's timeout.
    renewals: usize,
    begun: Instant,
    last_failure: Option<String>,
}

/// A connection on which an orphan has been resumed.
pub(super) struct Resumed(Wire<Transport>);

/// The result of an attempt to resume an orphan.
pub(super) enum Attempt {
    Resumed(Box<Resumed>),
    /// The session has already ended.
    Ended,
    Failed,
    /// Servers have resumed the session several times, but have not closed it. It is left to expire.
    Refused,
}

impl Orphan {
    pub(super) fn new(record: Record, access: Access) -> Self {
        Orphan {
            names: access.security.prepare_for(&record.servers),
            record,
            access,
            attempts: 0,
            renewals: 0,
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

    /// Resumes the session on the next server. That alone ends no session, so it needs no lock.
    pub(super) async fn resume(&mut self) -> Attempt {
        if self.renewals == MAX_RENEWALS {
            return Attempt::Refused;
        }
        let index = self.attempts % self.record.servers.len();
        if index == 0 && self.attempts > 0 {
            sleep(self.pause()).await;
        }
        let doublings = self.rounds().min(8) as u32;
        let limit = Limit::of(MAX_LIMIT.min(FIRST_LIMIT * 2u32.pow(doublings)));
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
            Ok(handshake) => {
                self.renewals += 1;
                return Attempt::Resumed(Box::new(Resumed(handshake.wire)));
            }
            Err(ConnectError::Expired) => return Attempt::Ended,
            Err(ConnectError::Denied(error)) => {
                self.renewals += 1;
                error.to_string()
            }
            Err(ConnectError::Unreachable(error)) => error.to_string(),
            Err(ConnectError::Overtaken) => "no response".to_owned(),
        };
        self.failed(&reason);
        Attempt::Failed
    }

    /// Closes the session, and returns whether the server confirmed it. The caller must hold the lock
    /// of the file that lists the session.
    pub(super) async fn close(&mut self, resumed: Resumed) -> bool {
        let closing = resumed.close(&self.access.credentials);
        let closed = timeout(REPLY_TIMEOUT, closing).await;
        let closed = closed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if let Err(error) = &closed {
            self.failed(&error.to_string());
        }
        closed.is_ok()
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
