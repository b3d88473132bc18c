//! Distinguishes a slow server from a dead one if the client knows only one host (spec: client
//! behaviour, section 2.2).
//!
//! That host may be a single server, which is worth waiting for, or a load balancer that has sent
//! the connection to a dead server. The silence is the same in both cases, so the client keeps
//! waiting, and meanwhile opens a second connection to the host: the canary.
//!
//! A client without a session lets the canary open one. Otherwise the canary only sends `srvr`:
//! resuming the session would close the first connection, and opening another would add writes to
//! an ensemble that may already be struggling.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use crate::connect_string::Server;
use crate::net::dial::{Handshake, HandshakeParams, dial};
use crate::net::error::{ConnectError, is_permanent};
use crate::net::evidence::{Evidence, Verdict};
use crate::net::probe::four_letter_word;
use crate::net::reconnect::{History, Timing, is_slow_failure, plan, short_attempt};
use crate::net::resolver::ServerNames;
use crate::net::transport::Security;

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
        // The canary ends with the wait that it accompanies, so it needs no countdown of its own.
        let can_save_session = history.time_left().is_some();
        let history = History {
            untried: false,
            failures: 0,
            slow_failures: 0,
            is_overtaken: true,
            silence: can_save_session.then_some(Duration::ZERO),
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
            self.back_off(begun).await;
        }
    }

    /// Completes once there is [`Evidence`] that a new connection would serve the client better,
    /// and its first connection has had time to respond too.
    pub(crate) async fn overtake(mut self) {
        let mut evidence = Evidence::default();
        // The first probes of a stalled server follow quickly, because it may only be busy.
        let mut pause = short_attempt(&self.history) / 4;
        let longest_pause = Timing::new(self.history.timeout).sync.max(pause);
        loop {
            let begun = Instant::now();
            match self.probe(&mut evidence).await {
                Verdict::Overtaken => break,
                Verdict::Unavailable => self.back_off(begun).await,
                Verdict::Stalled => {
                    sleep(pause).await;
                    pause = (pause * 2).min(longest_pause);
                }
            }
        }
        // A server that wakes from a pause serves its connections in any order.
        sleep(self.history.timeout / 50).await;
    }

    /// Sends `srvr`, which servers enable regardless of their whitelist.
    async fn probe(&self, evidence: &mut Evidence) -> Verdict {
        let response = four_letter_word(&self.server, &self.security, "srvr");
        match timeout(short_attempt(&self.history), response).await {
            Ok(Ok(response)) => evidence.responded(&response),
            Ok(Err(error)) => {
                debug!(server = %self.server, %error, "second connection failed");
                Verdict::Unavailable
            }
            Err(_) => evidence.timed_out(),
        }
    }

    /// Counts the failure of an attempt that started at `begun`, and waits until the next is due.
    async fn back_off(&mut self, begun: Instant) {
        let history = &mut self.history;
        history.failures = history.failures.saturating_add(1);
        if is_slow_failure(begun.elapsed()) {
            history.slow_failures = history.slow_failures.saturating_add(1);
        }
        sleep_until(begun + plan(history, fastrand::f64()).after).await;
    }
}
