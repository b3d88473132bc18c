//! Distinguishes a slow server from a dead one if the client knows only one host (spec: client
//! behaviour, section 2.2).
//!
//! That host may be a single server, which is worth waiting for, or a load balancer that has sent
//! the connection to a dead server. The silence is the same in both cases, so the client keeps
//! waiting, and meanwhile opens a second connection to the host: the canary.
//!
//! The canary opens a session of its own, since resuming the client's would close the first
//! connection. It then sends a `sync`, which passes through the leader like the request that the
//! client is waiting for. A paused or slow server therefore responds to the older request first.

use std::future::pending;
use std::time::Duration;

use quorate_proto::jute::Encode;
use quorate_proto::{Extensions, OpCode, PathRecord};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::debug;

use crate::connect_string::Server;
use crate::net::dial::{Handshake, HandshakeParams, dial};
use crate::net::error::{ConnectError, is_permanent};
use crate::net::reconnect::{History, is_slow_failure, plan, short_attempt};
use crate::net::resolver::ServerNames;
use crate::net::transport::{Security, Transport};
use crate::net::wire::{Wire, write_request};

/// The timeout to request for a session that is never used. An attempt that the canary abandons may
/// still create one.
const UNUSED_SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// A second connection to the only host.
pub(crate) struct Canary {
    server: Server,
    names: ServerNames,
    security: Security,
    /// The canary's own attempts, which are short because any of them may reach the dead server.
    history: History,
}

impl Canary {
    /// Creates a canary for a client with this `history`.
    pub(crate) fn new(
        server: Server,
        names: ServerNames,
        security: Security,
        history: History,
    ) -> Self {
        let history = History {
            untried: false,
            failures: 0,
            slow_failures: 0,
            is_overtaken: true,
            silence: None,
            ..history
        };
        Canary {
            server,
            names,
            security,
            history,
        }
    }

    /// Connects until a server opens a session with `params`, or rejects the client for good.
    pub(crate) async fn open_session(
        &mut self,
        params: &HandshakeParams,
    ) -> Result<Handshake, ConnectError> {
        debug_assert!(params.session.is_none(), "a canary never resumes a session");
        loop {
            let begun = Instant::now();
            let limit = plan(&self.history, fastrand::f64()).limit;
            match dial(
                &self.server,
                &self.names,
                &self.security,
                params,
                limit,
                &[],
            )
            .await
            {
                Err(ConnectError::Unreachable(error)) if !is_permanent(&error) => {
                    debug!(server = %self.server, %error, "second connection failed");
                }
                outcome => return outcome,
            }
            self.count_failure(begun.elapsed());
            sleep_until(begun + plan(&self.history, fastrand::f64()).after).await;
        }
    }

    fn count_failure(&mut self, took: Duration) {
        let history = &mut self.history;
        history.failures = history.failures.saturating_add(1);
        if is_slow_failure(took) {
            history.slow_failures = history.slow_failures.saturating_add(1);
        }
    }

    /// Completes once a server has responded to the canary, and the client's first connection has
    /// had time to respond too. `last_zxid` is the last zxid that the client has seen.
    pub(crate) async fn overtake(mut self, last_zxid: i64) {
        let params = HandshakeParams {
            session: None,
            last_zxid,
            timeout: UNUSED_SESSION_TIMEOUT,
            read_only: false,
        };
        let session = loop {
            let begun = Instant::now();
            // A rejection is a response too.
            let Ok(Handshake { mut wire, .. }) = self.open_session(&params).await else {
                break None;
            };
            // A server opens a local session without its leader.
            if timeout(short_attempt(&self.history), sync(&mut wire))
                .await
                .is_ok()
            {
                break Some(wire);
            }
            self.count_failure(begun.elapsed());
        };
        // A server that wakes from a pause serves its connections in any order.
        let end = Instant::now() + self.history.timeout / 50;
        if let Some(mut wire) = session {
            write_request(wire.output(), 2, OpCode::CloseSession, |_| {});
            // If this fails, the session expires.
            let _ = timeout_at(end, wire.exchange()).await;
        }
        sleep_until(end).await;
    }
}

/// Sends a `sync`, and completes when the server responds to it.
async fn sync(wire: &mut Wire<Transport>) {
    let path = Extensions::PATH;
    write_request(wire.output(), 1, OpCode::Sync, |out| {
        PathRecord { path }.encode(out);
    });
    if wire.exchange().await.is_err() {
        pending::<()>().await;
    }
}
