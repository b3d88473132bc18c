//! Chooses the server for each connection attempt, and tracks the failures of earlier attempts.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::connect_string::Server;
use crate::net::canary::Canary;
use crate::net::dial::{Handshake, HandshakeParams, dial};
use crate::net::error::{ConnectError, is_permanent};
use crate::net::host_provider::HostProvider;
use crate::net::probe::{self, Found};
use crate::net::reconnect::{Attempt, History, Timing, is_slow_failure, plan, short_attempt};
use crate::net::resolver::ServerNames;
use crate::net::transport::Security;
use crate::session::closing::SessionEnd;
use crate::session::connection::Connection;
use crate::session::status::Status;

/// An attempt that takes longer than this is logged while it is still in progress.
const SLOW_ATTEMPT: Duration = Duration::from_secs(2);

/// The server selection of one session.
pub(super) struct Connector {
    servers: HostProvider,
    names: ServerNames,
    security: Security,
    status: Arc<Status>,
    /// The number of attempts since the last connection that served a request.
    failures: u32,
    /// The number of attempts since the last handshake that were slow to fail.
    slow_failures: u32,
    /// When the latest attempt began, after its backoff.
    attempt_begun: Instant,
    /// How long that attempt took, if it has failed.
    failed_after: Duration,
    /// The duration of the fastest successful attempt.
    fastest: Option<Duration>,
    /// The number of consecutive failures that a retry cannot fix.
    permanent_failures: usize,
    /// The number of consecutive servers that rejected a credential.
    auth_failures: usize,
    /// The number of consecutive servers that rejected all requests for lack of a credential.
    auth_demands: usize,
    /// The addresses to try last: those of the last connection that served a request, and of every
    /// connection since.
    try_last: Vec<SocketAddr>,
    /// The number of hosts that the last server's name resolved to.
    hosts_per_name: usize,
    /// The second connection to the only host, while the leader's response is late on the first.
    canary: Option<BoxFuture<'static, ()>>,
    /// Whether a canary has overtaken the current connection, or an attempt since the last one.
    is_overtaken: bool,
    /// The search for a read-write server, while connected to a read-only one.
    search: Option<BoxFuture<'static, Found>>,
    search_pause: Duration,
    /// When the client decided to move to another server.
    moving_since: Option<Instant>,
    /// The number of consecutive earlier sessions that expired soon after they were established.
    pub(super) short_lived: u32,
}

impl Connector {
    pub(super) fn new(servers: Vec<Server>, security: Security, status: Arc<Status>) -> Self {
        Connector {
            names: security.prepare_for(&servers),
            servers: HostProvider::new(servers),
            security,
            status,
            failures: 0,
            slow_failures: 0,
            attempt_begun: Instant::now(),
            failed_after: Duration::ZERO,
            fastest: None,
            permanent_failures: 0,
            auth_failures: 0,
            auth_demands: 0,
            try_last: Vec::new(),
            hosts_per_name: 1,
            canary: None,
            is_overtaken: false,
            search: None,
            search_pause: probe::FIRST_PAUSE,
            moving_since: None,
            short_lived: 0,
        }
    }

    /// Returns the servers in the order in which they would be tried next.
    pub(super) fn rotation(&self) -> Vec<Server> {
        self.servers.rotation()
    }

    /// Returns the estimated number of hosts behind all names in the server list.
    fn hosts(&self) -> usize {
        self.servers.list().len() * self.hosts_per_name
    }

    /// Returns whether the client has decided to move to another server.
    pub(super) fn is_moving(&self) -> bool {
        self.moving_since.is_some()
    }

    /// Returns whether to leave the connected server now. A move waits for the replies in flight,
    /// so that no request fails, but only for one heartbeat interval. No timer marks its end.
    pub(super) fn must_move(&self, connection: &Connection, timeout: Duration) -> bool {
        self.moving_since.is_some_and(|since| {
            connection.is_idle() || since.elapsed() > Timing::new(timeout).heartbeat
        })
    }

    /// Returns whether some server has not been tried since the last connection.
    pub(super) fn is_in_first_round(&self) -> bool {
        (self.failures as usize) < self.servers.list().len()
    }

    /// Chooses the next server. Returns it, and a future that backs off and then connects to it.
    ///
    /// `timeout` is the time that the servers share, and `last_contact` is the last time that a
    /// server was known to have the session.
    pub(super) fn next_attempt(
        &mut self,
        params: HandshakeParams,
        timeout: Duration,
        last_contact: Option<Instant>,
    ) -> (
        Server,
        impl Future<Output = Result<Handshake, ConnectError>> + use<>,
    ) {
        let history = self.history(timeout, last_contact);
        let Attempt { after, limit } = plan(&history, fastrand::f64());
        // An attempt that was slow to fail has already spared the servers for that long.
        let after = after.saturating_sub(std::mem::take(&mut self.failed_after));
        self.attempt_begun = Instant::now() + after;
        self.moving_since = None;
        let server = self.servers.next(fastrand::f64());
        let target = server.clone();
        let security = self.security.clone();
        let is_first = self.failures == 0;
        let try_last = self.try_last.clone();
        let names = self.names.clone();
        let canary = self.new_canary(history);
        let attempt = async move {
            sleep(after).await;
            tokio::select! {
                biased;
                outcome = dial(&target, &names, &security, &params, limit, &try_last) => outcome,
                outcome = race_canary(canary, short_attempt(&history), &params) => outcome,
                never = warn_when_slow(&target, limit.within), if is_first => match never {},
            }
        };
        (server, attempt)
    }

    fn history(&self, timeout: Duration, last_contact: Option<Instant>) -> History {
        History {
            servers: self.servers.list().len(),
            untried: self.servers.is_untried(),
            failures: self.failures,
            slow_failures: self.slow_failures,
            is_overtaken: self.is_overtaken,
            fastest: self.fastest,
            is_held: self.status.has_holds(),
            timeout,
            silence: last_contact.map(|at| at.elapsed()),
            short_lived: self.short_lived,
        }
    }

    /// Returns whether another connection could reach another server than the current one.
    pub(super) fn has_alternative(&self) -> bool {
        self.hosts() > 1 || self.is_overtaken
    }

    /// Returns a canary for the only host, unless an alternative is known already.
    fn new_canary(&self, history: History) -> Option<Canary> {
        if self.has_alternative() {
            return None;
        }
        let server = self.servers.list().first()?.clone();
        let names = self.names.clone();
        Some(Canary::new(server, names, self.security.clone(), history))
    }

    /// Looks for an [alternative](Self::has_alternative) for as long as the leader's response
    /// `is_late` on the current connection. `timeout` is the session timeout.
    pub(super) fn poll_canary(&mut self, cx: &mut Context<'_>, is_late: bool, timeout: Duration) {
        if !is_late {
            self.canary = None;
            self.is_overtaken = false;
            return;
        }
        if self.canary.is_none()
            && let Some(canary) = self.new_canary(self.history(timeout, Some(Instant::now())))
        {
            self.canary = Some(Box::pin(canary.overtake()));
        }
        if let Some(canary) = &mut self.canary
            && canary.as_mut().poll(cx).is_ready()
        {
            self.canary = None;
            self.is_overtaken = true;
        }
    }

    /// Records a failed attempt. Fails if no other server can accept the session either.
    pub(super) fn attempt_failed(
        &mut self,
        server: &Server,
        error: ConnectError,
    ) -> Result<(), SessionEnd> {
        match error {
            ConnectError::Expired => return Err(SessionEnd::Expired),
            ConnectError::Denied(error) => {
                warn!(%error, "authentication failed");
                self.auth_failures += 1;
                // Record it first, because counting it can wake a caller that then reads it.
                self.status.denied(error.clone());
                self.count_failure(io::Error::other(error), true);
                if self.auth_failures >= self.servers.list().len() {
                    return Err(SessionEnd::AuthFailed);
                }
            }
            ConnectError::Unreachable(error) => {
                match self.failures {
                    0 => warn!(%server, %error, "cannot connect, retrying"),
                    _ => debug!(%server, %error, "cannot connect"),
                }
                // This server may accept the credentials that the others rejected.
                self.auth_failures = 0;
                let is_permanent = is_permanent(&error);
                self.count_failure(error, is_permanent);
            }
            ConnectError::Overtaken => {
                self.is_overtaken = true;
                let reason = "no response, although a later connection to the host got one";
                let error = io::Error::new(io::ErrorKind::TimedOut, reason);
                return self.attempt_failed(server, error.into());
            }
        }
        Ok(())
    }

    fn count_failure(&mut self, error: io::Error, is_permanent: bool) {
        self.failures = self.failures.saturating_add(1);
        self.failed_after = self.attempt_begun.elapsed();
        let is_slow = is_slow_failure(self.failed_after);
        self.slow_failures = self.slow_failures.saturating_add(is_slow.into());
        self.status.metrics.attempt_failed();
        self.permanent_failures = if is_permanent {
            self.permanent_failures.saturating_add(1)
        } else {
            0
        };
        self.status.failed(error);
        if self.permanent_failures >= self.servers.list().len() {
            self.status.permanent_failure.notify_one();
        }
    }

    /// Records a successful handshake.
    pub(super) fn connected(&mut self, handshake: &Handshake) {
        let took = handshake.took;
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
        self.slow_failures = 0;
        self.is_overtaken = false;
        self.hosts_per_name = handshake.hosts;
        self.servers.on_connected();
        self.status.set_server(handshake.server);
        if handshake.read_only {
            self.start_search();
        } else {
            self.search_pause = probe::FIRST_PAUSE;
        }
    }

    /// Counts a failed attempt as another demand for a credential, if a server has made one and
    /// this server has closed the connection. A server that admits only certificates rejects a
    /// resume in that way. Returns whether all hosts have now made that demand.
    pub(super) fn count_rejected_resume(&mut self, error: &ConnectError) -> bool {
        let is_closed = matches!(
            error,
            ConnectError::Unreachable(error) if error.kind() == io::ErrorKind::UnexpectedEof
        );
        if !is_closed || self.auth_demands == 0 {
            return false;
        }
        self.auth_demands += 1;
        self.auth_demands >= self.hosts()
    }

    /// Records that a server accepted a credential, or that there is none to reject.
    pub(super) fn auth_succeeded(&mut self) {
        self.auth_failures = 0;
    }

    /// Returns whether all other hosts have already rejected a credential.
    pub(super) fn is_last_auth_attempt(&self) -> bool {
        self.auth_failures + 1 >= self.hosts()
    }

    /// Records the loss of a connection. Returns whether to resend its requests to another server,
    /// because this one rejected all of them for lack of a credential.
    pub(super) fn connection_lost(&mut self, connection: &Connection) -> bool {
        if let Some(late) = connection.heartbeats.stall() {
            warn!(
                session = %self.status.session_id(),
                "heartbeats delayed by {late:?} because the process was paused or the runtime was \
                 blocked; move blocking or CPU-heavy work out of async code, into `spawn_blocking`"
            );
        }
        // A server that accepts the session and then closes the connection counts as a failure, so
        // that the client backs off.
        if connection.has_served_request() {
            self.failures = 0;
            self.auth_failures = 0;
            self.auth_demands = 0;
            self.try_last.clear();
        } else {
            self.failures = self.failures.saturating_add(1);
            self.auth_failures += usize::from(connection.rejected_credential());
        }
        self.try_last.extend(self.status.server());
        self.canary = None;
        self.search = None;
        self.auth_demands += usize::from(connection.rejected_all_requests());
        connection.rejected_all_requests() && self.auth_demands < self.hosts()
    }

    fn start_search(&mut self) {
        let servers = self.servers.rotation();
        let security = self.security.clone();
        let search = probe::find_writer(servers.into(), security, self.search_pause);
        self.search = Some(Box::pin(search));
    }

    /// Polls the search for a read-write server, and starts to move to it once one is found.
    pub(super) fn poll_search(&mut self, cx: &mut Context<'_>) {
        if let Some(search) = &mut self.search
            && let Poll::Ready(found) = search.as_mut().poll(cx)
        {
            self.search = None;
            self.search_pause = found.pause;
            self.servers.prefer(&found.server);
            self.moving_since = Some(Instant::now());
        }
    }

    /// Replaces the server list. `current_index` is the position of the connected server in `list`
    /// if it is listed under another name; `keep_current` keeps that server even if it is missing.
    pub(super) fn replace_servers(
        &mut self,
        mut list: Vec<Server>,
        current_index: Option<usize>,
        keep_current: bool,
    ) {
        if keep_current && current_index.is_none() {
            self.servers.add_current(&mut list);
        }
        self.names = self.security.prepare_for(&list);
        let moves = self.servers.update(list, current_index, fastrand::f64());
        let session = self.status.session_id();
        info!(%session, servers = self.servers.list().len(), moves, "server list updated");
        if moves {
            self.moving_since = Some(Instant::now());
        } else if self.search.is_some() {
            self.start_search();
        }
    }
}

/// Races `canary` against an attempt with `params` that should take no longer than `expected`.
async fn race_canary(
    canary: Option<Canary>,
    expected: Duration,
    params: &HandshakeParams,
) -> Result<Handshake, ConnectError> {
    let Some(mut canary) = canary else {
        return pending().await;
    };
    if params.session.is_none() {
        // The canary's new session is as good as the attempt's.
        sleep(expected).await;
        return Box::pin(canary.open_session(params)).await;
    }
    // The attempt must be repeated afterwards, so the canary starts early.
    sleep(expected / 2).await;
    Box::pin(canary.overtake()).await;
    Err(ConnectError::Overtaken)
}

/// Logs that a server is slow to respond, before the attempt times out.
async fn warn_when_slow(server: &Server, within: Duration) -> ! {
    sleep(SLOW_ATTEMPT).await;
    warn!(%server, "still connecting: no response yet, timing out after {within:?}");
    pending().await
}
