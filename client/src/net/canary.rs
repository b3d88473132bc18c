//! Distinguishes a slow server from a dead one if the client knows only one host (spec: client
//! behaviour, section 2.2).
//!
//! That host may be a single server, which is worth waiting for, or a load balancer that has sent
//! the connection to a dead server. The silence is the same in both cases, so the client keeps
//! waiting, and meanwhile opens a second connection to the host: the canary.
//!
//! The canary requests a new session. That needs a leader and a write, like the request that the
//! client is waiting for, so a paused or slow server responds to the older request first. Resuming
//! the client's own session instead would close its first connection.

use std::time::Duration;

use quorate_proto::OpCode;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::debug;

use crate::connect_string::Server;
use crate::net::dial::{Handshake, HandshakeParams, dial};
use crate::net::error::{ConnectError, is_permanent};
use crate::net::reconnect::{History, is_slow_failure, plan};
use crate::net::resolver::ServerNames;
use crate::net::transport::Security;
use crate::net::wire::write_request;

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
        mut self,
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
    pub(crate) async fn overtake(self, last_zxid: i64) {
        let params = HandshakeParams {
            session: None,
            last_zxid,
            timeout: UNUSED_SESSION_TIMEOUT,
            read_only: false,
        };
        // A server that wakes from a pause serves its connections in any order.
        let grace = self.history.timeout / 50;
        let opened = self.open_session(&params).await;
        let end = Instant::now() + grace;
        if let Ok(Handshake { mut wire, .. }) = opened {
            write_request(wire.output(), 1, OpCode::CloseSession, |_| {});
            // If this fails, the session expires.
            let _ = timeout_at(end, wire.exchange()).await;
        }
        sleep_until(end).await;
    }
}
